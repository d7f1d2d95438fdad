//! What to do if a node cannot be reached at a URL, or is not trusted there.

use reqwest::Url;

use super::node_url;

const USUAL: &str = "check that the node is running, or choose others with --node or CIRO_NODE";

pub const OTHER_SERVER: &str = "the server at this address is not the node that the invitation, login or URL names, so \
                                nothing was sent to it";

pub const MOVED: &str = "If the cluster has moved or was restored, run `ciro-coordinator move ADDRESS…` with the \
                         addresses from its administrator, who gets them from `cluster address`";

pub fn unreachable(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    match url.port() {
        None => format!("the URL has no port, and nodes listen on 8080 by default: try {}://{host}:8080", url.scheme()),
        Some(_) if node_url::is_loopback(url) => USUAL.to_owned(),
        Some(port) => format!(
            "{USUAL}. A node listens only on loopback until its configuration has api.bind = \"0.0.0.0:{port}\", and a \
             firewall must let port {port} pass"
        ),
    }
}

/// For a node that needs HTTPS, and has made its certificate itself.
pub fn with_peer_id(url: &Url) -> String {
    format!(
        "name the node with its peer id, https://PEER_ID@{}:{}, which `ciro-coordinator --local status` on its machine \
         shows as node_id. Or ask its operator for a line from `ciro-coordinator invite`",
        url.host_str().unwrap_or_default(),
        url.port_or_known_default().unwrap_or_default()
    )
}

pub fn unknown_certificate(url: &Url) -> String {
    format!("{}. If it has a certificate from your own CA, set SSL_CERT_FILE to the CA's (PEM)", with_peer_id(url))
}
