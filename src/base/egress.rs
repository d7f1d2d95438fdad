//! Restricts where clients may make this machine connect to.
//!
//! Workers download from URLs that clients name, and the leader posts to such URLs. Addresses that are reachable only
//! from the operator's network are therefore refused, unless the operator allows them. The HTTP clients use this
//! module's resolver, which returns only allowed addresses, so the checked address is the one that is connected to. An
//! IP address in the URL bypasses the resolver, and must be checked with [`refuses`] before.
//!
//! Servers are trusted by their certificate: [`trust`] for those of others, [`node_certificate`] for nodes.
//!
//! The system resolves names, on blocking threads that storage needs too. So the number of concurrent lookups is
//! bounded, and an abandoned lookup counts until it ends.

mod address;
mod ca_certificates;
mod node_certificate;
mod retry_after;
#[cfg(any(test, feature = "testing"))]
pub mod test_server;
mod trust;

use std::error::Error as StdError;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, NoProxy, Proxy, Url};
use tokio::sync::Semaphore;

pub use address::is_public;
pub use ca_certificates::{
    Authority, Error as AuthorityError, of_system as system_authorities, read as read_authorities,
};
pub use node_certificate::{node_extension, node_of, trusting_nodes};
pub use retry_after::{parse_retry_after, retry_after};
pub use trust::{Check, Trust, advice, client_config, trusting};

use crate::tasks::Tasks;

/// Concurrent lookups. Further ones wait.
const LOOKUPS_MAX: usize = 32;

/// The host has no address that may be connected to.
#[derive(Debug, thiserror::Error)]
#[error("no public address")]
struct NotPublic;

pub type LookupError = Box<dyn StdError + Send + Sync>;

/// A DNS resolver that returns only allowed addresses.
pub struct Resolver {
    allow_private: bool,
    lookups: Arc<Semaphore>,
    tasks: Tasks,
}

impl Resolver {
    pub fn new(allow_private: bool) -> Self {
        Self { allow_private, lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)), tasks: Tasks::new() }
    }

    /// The allowed addresses that the system finds for `name` now, with port 0.
    pub fn look_up(&self, name: String) -> impl Future<Output = Result<Vec<SocketAddr>, LookupError>> + use<> {
        let (allow_private, lookups, tasks) = (self.allow_private, Arc::clone(&self.lookups), self.tasks.clone());
        async move {
            let permit = lookups.acquire_owned().await?;
            let lookup = move || {
                let found = (name.as_str(), 0).to_socket_addrs();
                drop(permit);
                found
            };
            let found = tasks.spawn_blocking(lookup).await??;
            let usable: Vec<SocketAddr> = found.filter(|found| allow_private || is_public(found.ip())).collect();
            if usable.is_empty() { Err(NotPublic.into()) } else { Ok(usable) }
        }
    }

    /// Simulates that all lookups are in use and none returns.
    #[cfg(any(test, feature = "testing"))]
    pub fn hang(&self) {
        self.lookups.forget_permits(LOOKUPS_MAX);
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let found = self.look_up(name.as_str().to_owned());
        Box::pin(async move { Ok(Box::new(found.await?.into_iter()) as Addrs) })
    }
}

/// The authorities that clients' servers may have besides the well-known ones: those in `file`, unless its name is
/// empty, and those that this machine trusts. See [`system_authorities`].
///
/// # Errors
///
/// Those of [`read_authorities`].
pub fn further_authorities(
    file: &Path,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Vec<Authority>, AuthorityError> {
    let mut found = if file.as_os_str().is_empty() { vec![] } else { read_authorities(file)? };
    found.extend(system_authorities(variable));
    Ok(found)
}

/// Makes an HTTP client for outside services that the operator names. Like other programs, it trusts the authorities of
/// this machine and uses the proxies of the environment. Servers on this machine are always reached directly.
///
/// # Errors
///
/// The library can not make a client from `builder`.
pub fn operators_client(
    builder: ClientBuilder,
    variable: impl Fn(&str) -> Option<OsString>,
) -> reqwest::Result<Client> {
    let text = |name: &str| variable(name).or_else(|| variable(&name.to_lowercase()))?.into_string().ok();
    let direct = NoProxy::from_string(&format!("localhost,127.0.0.0/8,::1,{}", text("NO_PROXY").unwrap_or_default()));
    let proxies =
        [text("HTTPS_PROXY").map(Proxy::https), text("HTTP_PROXY").map(Proxy::http), text("ALL_PROXY").map(Proxy::all)];
    let proxies = proxies.into_iter().flatten().flatten().map(|proxy| proxy.no_proxy(direct.clone()));
    proxies.fold(trusting(builder.no_proxy(), &system_authorities(&variable)), ClientBuilder::proxy).build()
}

/// Whether the URL's host is an IP address that may not be connected to.
pub fn refuses(url: &Url, allow_private: bool) -> bool {
    let host = url.host_str().unwrap_or_default();
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    bare.parse::<IpAddr>().is_ok_and(|ip| !allow_private && !is_public(ip))
}

/// Whether a request failed because none of the host's addresses may be connected to.
pub fn is_not_public(error: &(dyn StdError + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        if error.is::<NotPublic>() {
            return true;
        }
        next = error.source();
    }
    false
}

/// The innermost cause of an error, such as "Connection refused", with [`advice`] if there is some.
pub fn innermost(error: &dyn StdError) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    let text = innermost.to_string();
    advice(&text).map_or(text.clone(), |advice| format!("{text}: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::egress::test_server::Https;

    #[tokio::test]
    async fn the_operators_servers_may_have_an_authority_that_the_machine_trusts() {
        let server = Https::start(b"").await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &server.authority).unwrap();
        let answers = async |variable: &str| {
            let named = |name: &str| (name == variable).then(|| file.path().as_os_str().to_owned());
            let client = operators_client(Client::builder(), named).unwrap();
            client.get(server.url("localhost", "/")).send().await.is_ok()
        };
        assert!(answers("SSL_CERT_FILE").await);
        assert!(!answers("").await, "nobody trusts this authority by default");
    }

    #[tokio::test]
    async fn clients_servers_may_have_an_authority_that_the_machine_or_the_configuration_names() {
        let server = Https::start(b"").await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &server.authority).unwrap();
        let named = |name: &str| (name == "SSL_CERT_FILE").then(|| file.path().as_os_str().to_owned());
        for authorities in [further_authorities(Path::new(""), named), further_authorities(file.path(), |_| None)] {
            let client = trusting(Client::builder().no_proxy(), &authorities.unwrap()).build().unwrap();
            assert!(client.get(server.url("localhost", "/")).send().await.is_ok());
        }
        assert!(further_authorities(Path::new("/no/such/file"), named).is_err());
    }

    #[tokio::test]
    async fn the_proxy_of_the_environment_is_used_for_other_machines_only() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [proxy_url, local] = [&proxy, &server].map(|it| format!("http://{}", it.local_addr().unwrap()));
        let client = operators_client(Client::builder(), |name| (name == "http_proxy").then(|| (&proxy_url).into()));
        let client = client.unwrap();
        for (url, is_proxied) in [(&*local, false), ("http://collector.invalid", true)] {
            tokio::select! {
                _ = proxy.accept() => assert!(is_proxied, "{url}"),
                _ = server.accept() => assert!(!is_proxied, "{url}"),
                answer = client.get(url).send() => panic!("{answer:?}"),
            }
        }
    }

    #[test]
    fn ip_addresses_in_urls_are_checked_in_every_notation() {
        let refused = |url: &str, allow_private| refuses(&Url::parse(url).unwrap(), allow_private);
        for private in ["http://127.0.0.1/", "http://[::1]:80/", "http://0x7f.1/", "http://2130706433/", "http://10.1/"]
        {
            assert!(refused(private, false) && !refused(private, true), "{private}");
        }
        for public in ["http://1.1.1.1/", "https://[2606:4700::1111]/", "http://localhost/"] {
            assert!(!refused(public, false), "{public}");
        }
    }

    #[tokio::test]
    async fn names_of_private_addresses_are_resolved_only_if_allowed() {
        let resolve = |allow_private| Resolver::new(allow_private).resolve("localhost".parse().unwrap());
        assert!(resolve(true).await.unwrap().all(|found| found.ip().is_loopback()));
        let error = resolve(false).await.map(|_| ()).unwrap_err();
        assert!(is_not_public(&*error), "{error}");
    }
}
