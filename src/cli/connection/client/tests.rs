//! Tests which certificates the client trusts.

use ciro_base::egress::test_server::Https;

use super::*;

#[tokio::test]
async fn a_private_authority_is_trusted_only_if_it_is_named() {
    let server = Https::start(b"{}").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &server.authority).unwrap();
    let node = parse(&server.url("localhost", "")).unwrap();
    let ask = async |authorities: &[egress::Authority]| {
        let http = with_settings(tls::trusting(vec![], authorities, None).unwrap()).build().unwrap();
        let client = Client::with(http, vec![node.clone()], Duration::from_secs(60)).unwrap();
        client.call(&Call::get("/status")).await
    };
    let named = egress::system_authorities(|name| (name == "SSL_CERT_FILE").then(|| file.path().into()));
    assert_eq!((named.len(), ask(&named).await.unwrap().status), (1, 200));
    let started = clock::instant();
    let refused = ask(&[]).await.unwrap_err();
    assert!(started.elapsed() < Duration::from_secs(30), "a refused certificate is not retried");
    assert!(refused.hint.unwrap().contains("SSL_CERT_FILE"));
}
