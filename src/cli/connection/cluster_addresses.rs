//! The addresses that people are given for a cluster: URLs for logins, and multiaddrs for workers.

use std::collections::BTreeSet;

use ciro_domain::access::Invitation;
use serde_json::Value;

use super::node_url;
use crate::error::{Failure, printable};

const FROM_ADMINISTRATOR: &str =
    "the administrator gets the whole command from `sudo ciro-coordinator --local cluster address`";

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub urls: Vec<String>,
    pub multiaddrs: Vec<String>,
}

impl Addresses {
    /// Those in a node's answer.
    pub fn of(answer: &Value) -> Self {
        let texts = |key: &str| answer[key].as_array().into_iter().flatten().filter_map(Value::as_str).map(printable);
        Self { urls: texts("urls").collect(), multiaddrs: texts("multiaddrs").collect() }
    }

    pub fn parse(typed: &[String]) -> Result<Self, Failure> {
        if Invitation::is_in(&typed.join(" ")) {
            return Err(Failure::usage("this is an invitation, and not an address").hint(FROM_ADMINISTRATOR));
        }
        let mut all = Self::default();
        for word in typed.iter().flat_map(|text| text.split([',', ' ', '\n', '\r'])).filter(|word| !word.is_empty()) {
            if word.starts_with("https://") {
                all.urls.push(node_url::without_credentials(&node_url::parse(word)?));
            } else if word.starts_with('/') && ciro_worker::settings::parse_peer(word).is_some() {
                all.multiaddrs.push(word.to_owned());
            } else {
                let message =
                    "expected only addresses like https://PEER_ID@HOST:8080 and /dns/HOST/tcp/4001/p2p/PEER_ID";
                return Err(Failure::usage(message).hint(FROM_ADMINISTRATOR));
            }
        }
        Ok(all)
    }

    /// The hosts of all addresses, each once.
    pub fn hosts(&self) -> Vec<String> {
        let of_urls = self.urls.iter().filter_map(|url| Some(node_url::parse(url).ok()?.host_str()?.to_owned()));
        let of_multiaddrs = self.multiaddrs.iter().map(|address| host_of(address).to_owned());
        let hosts = of_urls.chain(of_multiaddrs).map(|host| host.trim_matches(['[', ']']).to_owned());
        hosts.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// One for each address that only its own server can reach.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let urls = self.urls.iter().filter(|url| node_url::parse(url).is_ok_and(|url| node_url::is_local(&url)));
        let of_urls = urls.map(|url| {
            format!(
                "warning: clients on other machines cannot reach {url}, which is on loopback. In that node's \
                 configuration, set api.bind = \"0.0.0.0:8080\", correct api.public_url if it has one, and restart it"
            )
        });
        let multiaddrs = self.multiaddrs.iter().filter(|address| node_url::is_local_host(host_of(address)));
        of_urls.chain(multiaddrs.map(|address| {
            format!(
                "warning: workers on other machines cannot reach {address}. In that node's configuration, set \
                 network.listen_address = \"0.0.0.0\", correct network.external_addresses if it has any, and restart it"
            )
        }))
    }

    pub fn lacks(what: &str) -> Failure {
        Failure::usage(format!("the addresses have none for the {what}, so it was not moved")).hint(FROM_ADMINISTRATOR)
    }
}

fn host_of(multiaddr: &str) -> &str {
    multiaddr.split('/').nth(2).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    #[test]
    fn only_addresses_that_prove_who_answers_are_taken() {
        let id = PeerId([1; 32]);
        let (url, multiaddr) = (format!("https://{id}@a:8080"), format!("/dns/a/tcp/4001/p2p/{id}"));
        let parsed = Addresses::parse(&[format!("{url}/,{multiaddr}")]).unwrap();
        assert_eq!(parsed, Addresses { urls: vec![url], multiaddrs: vec![multiaddr] });
        for wrong in ["a", "a:8080", "http://a:8080", "/dns/a/tcp/4001", "ciro_j_hunter2", "ciro_t_hunter2"] {
            let failure = Addresses::parse(&[wrong.to_owned()]).unwrap_err();
            assert!(failure.code() == 2 && !failure.to_string().contains("hunter2"), "{failure}");
        }
    }

    #[test]
    fn each_address_that_only_its_server_reaches_gets_a_warning() {
        let warnings = |urls: &[&str], multiaddrs: &[&str]| {
            Addresses::of(&serde_json::json!({ "urls": urls, "multiaddrs": multiaddrs })).warnings().count()
        };
        assert_eq!(warnings(&["https://a:1", "https://[2001:db8::1]:1"], &["/dns/a/tcp/1", "/ip4/10.0.0.1/tcp/1"]), 0);
        assert_eq!(warnings(&["https://a:1", "https://127.0.1.1:1", "https://[::1]:1", "https://0.0.0.0:1"], &[]), 3);
        assert_eq!(warnings(&[], &["/dns/a/tcp/1", "/dns/localhost/tcp/1", "/ip6/::1/tcp/1"]), 2);
    }
}
