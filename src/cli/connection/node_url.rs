//! URLs of nodes as people type them.

use std::net::IpAddr;

use ciro_domain::PeerId;
use ciro_domain::access::Invitation;
use reqwest::Url;

use crate::error::Failure;

/// The URL of a node, with `http://` unless a scheme was typed, and a slash at the end.
pub fn parse(node: &str) -> Result<Url, Failure> {
    if Invitation::is_in(node) || node.starts_with("ciro_t_") {
        let hint = "give an invitation to `ciro-coordinator login`, and a token in CIRO_TOKEN";
        return Err(Failure::usage("a secret is in the place of a node's URL").hint(hint));
    }
    let full = if node.contains("://") { node.to_owned() } else { format!("http://{node}") };
    let url = Url::parse(&format!("{}/", full.trim_end_matches('/')));
    match url {
        Ok(url) if matches!(url.scheme(), "http" | "https") && url.has_host() => Ok(url),
        _ => Err(Failure::usage(format!("{node:?} is not the URL of a node")).hint("e.g. http://127.0.0.1:8080")),
    }
}

/// The node's URL without credentials. A peer id is none: it tells which node is meant.
pub fn without_credentials(url: &Url) -> String {
    let mut url = url.clone();
    url.set_password(None).ok();
    if url.username().parse::<PeerId>().is_err() {
        url.set_username("").ok();
    }
    url.as_str().trim_end_matches('/').to_owned()
}

pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Whether other machines would reach themselves at this URL.
pub fn is_local(url: &Url) -> bool {
    is_local_host(url.host_str().unwrap_or_default().trim_matches(['[', ']']))
}

pub fn is_local_host(host: &str) -> bool {
    let is_local = |address: IpAddr| address.to_canonical().is_loopback() || address.is_unspecified();
    host.to_ascii_lowercase().split('.').any(|label| label == "localhost") || host.parse().is_ok_and(is_local)
}
