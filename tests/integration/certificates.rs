//! Certificates for the API that the operator brings, and what a node tells about them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ciro_base::clock;
use rcgen::{CertificateParams, KeyPair};
use serde_json::Value;
use time::OffsetDateTime;

use crate::node::Node;

/// Longer than the interval at which nodes read the files.
const LIMIT: Duration = Duration::from_secs(60);

/// Writes a certificate that ends at this Unix time, and its key.
fn write_pair(certificate: &Path, key: &Path, ends: u64) {
    let pair = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.not_after = OffsetDateTime::from_unix_timestamp(i64::try_from(ends).unwrap()).unwrap();
    fs::write(certificate, params.self_signed(&pair).unwrap().pem()).unwrap();
    fs::write(key, pair.serialize_pem()).unwrap();
}

/// The status and the detail of the certificate in `/health`, and its end in the metrics.
async fn told(node: &Node) -> (Value, String, u64) {
    let mut health = node.get("/health").await.body;
    let tls = health["components"]["tls"].take();
    let metrics = node.get("/metrics?format=json").await.body;
    let ends = &metrics["metrics"]["ciro_tls_expires_timestamp_seconds"]["samples"][0]["value"];
    let ends = Duration::from_secs_f64(ends.as_f64().unwrap()).as_secs();
    (tls["status"].clone(), tls["detail"].as_str().unwrap().to_owned(), ends)
}

#[tokio::test]
async fn a_certificate_that_ends_soon_is_reported_until_its_files_are_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = (dir.path().join("api.crt"), dir.path().join("api.key"));
    let now = clock::now().0 / 1_000;
    let (soon, late) = (now + 600, now + 365 * 24 * 3_600);
    write_pair(&certificate, &key, soon);
    let files = [
        ("CIRO__API__TLS_CERTIFICATE_FILE", certificate.to_str().unwrap()),
        ("CIRO__API__TLS_KEY_FILE", key.to_str().unwrap()),
    ];
    let node = Node::start_with(&files).await;
    let (status, detail, ends) = told(&node).await;
    assert_eq!((&status, ends), (&Value::from("degraded"), soon), "{detail}");
    assert!(detail.contains("api.tls_certificate_file expires at"), "{detail}");
    let begun = clock::instant();
    while !node.log().contains(&detail) {
        assert!(begun.elapsed() < LIMIT, "the log does not tell it");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    write_pair(&certificate, &key, late);
    while told(&node).await.2 != late {
        assert!(begun.elapsed() < LIMIT, "the new certificate is not used");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (status, detail, _) = told(&node).await;
    assert_eq!(status, "healthy", "{detail}");
}
