//! Nodes that are named with their peer id, `https://PEER_ID@host:port`, and the certificate that calls show.
//!
//! If peer ids are named, the client accepts only these nodes, by the certificates that they made themselves. Their
//! names, dates and authorities do not matter.

use std::fs::File;
use std::io::{self, Read as _};

use ciro_base::egress;
use ciro_base::operator_files::{check_path, mode_open_to_all};
use ciro_base::text_input::{as_utf8, without_line_end};
use ciro_domain::PeerId;
use reqwest::{ClientBuilder, Identity, Url};

use crate::error::Failure;
use crate::terminal::output::say;

/// Number of bytes that are read of a certificate's file.
const FILE_MAX: u64 = 1 << 20;

/// The hint if a node ends the handshake.
pub const REFUSED: &str = "if the node asks for a certificate, --client-certificate must be from the CA in its \
                           api.tls_client_ca_file, and valid now";

/// Removes the peer ids from the URLs, because an HTTP client would send them as user names. Returns them.
///
/// # Errors
///
/// Only some of the https nodes have a peer id, or one without https has.
pub fn take_peer_ids(nodes: &mut [Url]) -> Result<Vec<PeerId>, Failure> {
    let mut ids = vec![];
    for node in nodes.iter_mut() {
        let Ok(id) = node.username().parse() else { continue };
        if node.scheme() != "https" {
            return Err(Failure::usage(format!("{node} has a peer id, which only https can check"))
                .hint("write https:// instead of http://"));
        }
        node.set_username("").ok();
        ids.push(id);
    }
    let encrypted = nodes.iter().filter(|node| node.scheme() == "https").count();
    if !ids.is_empty() && ids.len() < encrypted {
        return Err(Failure::usage("only some of the https nodes have a peer id")
            .hint("write https://PEER_ID@host:port for all of them, or for none"));
    }
    Ok(ids)
}

/// Makes a client that accepts only these nodes over https or, without any, the certificates of `authorities` and of
/// the well-known ones. It shows them `certificate`.
///
/// # Errors
///
/// The certificate can not be used.
pub fn trusting(
    ids: Vec<PeerId>,
    authorities: &[egress::Authority],
    certificate: Option<&[u8]>,
) -> Result<ClientBuilder, Failure> {
    let builder = reqwest::Client::builder();
    let made = if ids.is_empty() {
        let config = egress::client_config(egress::Trust::public_and(authorities), certificate);
        config.map(|config| builder.tls_backend_preconfigured(config))
    } else {
        egress::trusting_nodes(builder, ids, certificate)
    };
    let unusable = |error| format!("the client certificate cannot be used: {}", egress::innermost(&error));
    made.map_err(|error| Failure::new(crate::error::Kind::Failed, unusable(error)))
}

/// Reads the certificate that calls show, and its key, from a PEM file. An empty name counts as not set.
///
/// # Errors
///
/// The file can not be read, or lacks the certificate or the key.
pub fn read_certificate(file: Option<&str>) -> Result<Option<Vec<u8>>, Failure> {
    let Some(path) = file.map(without_line_end).filter(|path| !path.trim().is_empty()) else { return Ok(None) };
    check_path(path).map_err(|problem| Failure::usage(format!("client certificate {path:?} {problem}")))?;
    let cannot = |error: io::Error| Failure::usage(format!("read client certificate {path}: {error}"));
    let file = File::open(path).map_err(cannot)?;
    if mode_open_to_all(&file).map_err(cannot)?.is_some() {
        say(&format!("warning: every user of this machine can read the certificate's key: run `chmod o= {path}`"));
    }
    let mut pem = vec![];
    file.take(FILE_MAX).read_to_end(&mut pem).map_err(cannot)?;
    let pem = as_utf8(pem);
    let incomplete = |_| {
        Failure::usage(format!("{path} does not contain a certificate and its key in PEM"))
            .hint("write both into one file, the key without a password")
    };
    Identity::from_pem(&pem).map_err(incomplete)?;
    Ok(Some(pem))
}

#[cfg(test)]
mod tests {
    use ciro_api::{CertificateFiles, Certificates};
    use ciro_base::egress::test_server::Authority;
    use ciro_mesh::Identity as NodeIdentity;
    use tokio::net::TcpListener;

    use super::*;

    /// Here the node's certificate is of an authority. `api/server.rs` tests the same with nodes' peer ids.
    #[tokio::test]
    async fn the_certificate_in_the_file_is_shown_to_a_node_that_asks() {
        let (directory, authority) = (tempfile::tempdir().unwrap(), Authority::new());
        let path = |name: &str| directory.path().join(name);
        let (certificate, key) = authority.sign();
        for (name, pem) in [
            ("node.crt", certificate.pem()),
            ("node.key", key.serialize_pem()),
            ("authority.crt", authority.pem()),
            ("client.pem", authority.sign_client()),
        ] {
            std::fs::write(path(name), pem).unwrap();
        }
        let files = CertificateFiles { certificate: path("node.crt"), key: path("node.key") };
        let (identity, clients) = (NodeIdentity::from_secret([1; 32]), Some(path("authority.crt")));
        let node = Certificates::open(Some(files), directory.path(), &identity, vec![], clients).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());

        let read = |name: &str| read_certificate(path(name).to_str());
        let shown = read("client.pem").unwrap();
        let authorities = egress::read_authorities(&path("authority.crt")).unwrap();
        let client = trusting(vec![], &authorities, shown.as_deref()).unwrap().no_proxy().build().unwrap();
        let handshake = async {
            let stream = node.accept(listener.accept().await.unwrap().0).await.unwrap();
            stream.get_ref().1.peer_certificates().is_some()
        };
        let is_shown = tokio::select! {
            is_shown = handshake => is_shown,
            answer = client.get(url).send() => panic!("{answer:?}"),
        };
        assert!(is_shown);
        for name in ["node.crt", "node.key", "missing"] {
            assert_eq!(read(name).unwrap_err().code(), 2, "{name}");
        }
        assert_eq!(read_certificate(Some("")).unwrap(), None);
    }

    #[test]
    fn peer_ids_are_taken_from_the_urls_of_all_https_nodes_or_none() {
        let (a, b) = (PeerId([1; 32]), PeerId([2; 32]));
        let taken = |nodes: &[String]| {
            let mut nodes: Vec<Url> = nodes.iter().map(|node| node.parse().unwrap()).collect();
            let ids = take_peer_ids(&mut nodes).map_err(|failure| failure.message)?;
            Ok::<_, String>((ids, nodes.iter().map(Url::to_string).collect::<Vec<_>>()))
        };
        let named = [format!("https://{a}@10.0.0.7:1/"), format!("https://{b}@x/"), "http://y/".to_owned()];
        let bare = ["https://10.0.0.7:1/", "https://x/", "http://y/"].map(str::to_owned);
        assert_eq!(taken(&named), Ok((vec![a, b], bare.to_vec())));
        assert_eq!(taken(&bare), Ok((vec![], bare.to_vec())));
        let user = ["https://user:password@x/".to_owned()];
        assert_eq!(taken(&user), Ok((vec![], user.to_vec())), "credentials for a proxy stay");
        assert!(taken(&[named[0].clone(), bare[1].clone()]).unwrap_err().contains("only some"));
        assert!(taken(&[format!("http://{a}@x/")]).unwrap_err().contains("only https"));
    }
}
