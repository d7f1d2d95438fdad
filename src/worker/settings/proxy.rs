//! The variables by which a client's code reaches the internet as the worker's machine does.
//!
//! Invariant: a proxy's password stays with the owner, unless the job type names the variable in `pass_env`.

use std::net::IpAddr;
use std::path::Path;

use reqwest::Url;

use crate::executor::is_of_system;

const PROXIES: [&str; 3] = ["http_proxy", "https_proxy", "all_proxy"];
const DIRECT: &str = "no_proxy";
const CERTIFICATES: [&str; 4] = ["SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"];

/// Those of the worker's variables that work in a sandbox. Programs differ in the case that they read, so both are set.
pub(super) fn variables(of_worker: impl Fn(&str) -> Option<String>) -> Vec<(String, String)> {
    let in_any_case = |name: &str| of_worker(name).or_else(|| of_worker(&name.to_uppercase()));
    let mut proxies = Vec::new();
    for name in PROXIES {
        proxies.extend(in_any_case(name).filter(|url| is_for_jobs(url)).map(|url| (name, url)));
    }
    if !proxies.is_empty() {
        let named = in_any_case(DIRECT).into_iter().filter(|hosts| !hosts.is_empty());
        let hosts: Vec<String> = named.chain(["localhost,127.0.0.1,::1".to_owned()]).collect();
        proxies.push((DIRECT, hosts.join(",")));
    }
    let mut found = Vec::new();
    for (name, value) in proxies {
        found.push((name.to_uppercase(), value.clone()));
        found.push((name.to_owned(), value));
    }
    for name in CERTIFICATES {
        found.extend(of_worker(name).filter(|path| is_of_system(Path::new(path))).map(|path| (name.to_owned(), path)));
    }
    found
}

/// A sandbox has its own loopback.
fn is_for_jobs(proxy: &str) -> bool {
    let with_scheme = if proxy.contains("://") { proxy.to_owned() } else { format!("http://{proxy}") };
    let Ok(url) = Url::parse(&with_scheme) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    !is_loopback && !proxy.contains('@')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passed(of_worker: &[(&str, &str)]) -> Vec<String> {
        let found = variables(|name| of_worker.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()));
        found.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn jobs_get_a_proxy_in_both_cases_and_reach_their_own_ports_directly() {
        let all = passed(&[("HTTPS_PROXY", "proxy:3128"), ("no_proxy", ".lab"), ("SSL_CERT_FILE", "/etc/lab.pem")]);
        let expected = [
            "HTTPS_PROXY=proxy:3128",
            "https_proxy=proxy:3128",
            "NO_PROXY=.lab,localhost,127.0.0.1,::1",
            "no_proxy=.lab,localhost,127.0.0.1,::1",
            "SSL_CERT_FILE=/etc/lab.pem",
        ];
        assert_eq!(all, expected);
    }

    #[test]
    fn jobs_get_no_password_and_nothing_that_a_sandbox_cannot_reach() {
        for proxy in
            ["http://ben:secret@proxy", "ben:secret@proxy:80", "http://localhost:1", "[::1]:80", "127.0.0.2", ""]
        {
            assert_eq!(passed(&[("http_proxy", proxy), ("SSL_CERT_FILE", "/home/ben/ca.pem")]), [""; 0], "{proxy}");
        }
    }
}
