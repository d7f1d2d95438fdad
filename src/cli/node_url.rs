//! URLs of nodes as people type them.

use std::net::IpAddr;

use ciro_domain::PeerId;
use reqwest::Url;

use super::error::Failure;

/// The URL of a node, with `http://` unless a scheme was typed, and a slash at the end.
pub fn parse(node: &str) -> Result<Url, Failure> {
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
