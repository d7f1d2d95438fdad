//! Which certificates are used, and what is reported about the others.

use std::os::unix::fs::PermissionsExt as _;

use ciro_base::egress;
use rcgen::{CertificateParams, KeyPair};

use super::*;

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// A directory with the operator's files, and certificates that read them.
struct Operator {
    directory: tempfile::TempDir,
    files: Files,
}

impl Operator {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        Self { files: Files { certificate: path("chain.pem"), key: path("key.pem") }, directory }
    }

    fn write(&self, (certificate, key): &(String, String)) {
        std::fs::write(&self.files.certificate, certificate).unwrap();
        std::fs::write(&self.files.key, key).unwrap();
    }

    fn open(&self) -> Certificates {
        let identity = Identity::from_secret([1; 32]);
        Certificates::open(Some(self.files.clone()), self.directory.path(), &identity, vec![], None).unwrap()
    }
}

/// A certificate that ends in the year `year`, and its key.
fn ending_in(year: i32) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["node.example".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

#[test]
fn only_a_complete_and_valid_certificate_with_its_key_replaces_the_old_one() {
    let (operator, good) = (Operator::new(), ending_in(3000));
    operator.write(&good);
    let certificates = operator.open();
    assert_eq!(certificates.warning(), None);
    let expires = certificates.expires();
    let (other, old) = (ending_in(3001), ending_in(2001));
    for (pair, expected) in [
        ((other.0.clone(), good.1.clone()), "does not fit"),
        ((other.0[..other.0.len() / 2].to_owned(), other.1.clone()), "the certificate is missing, incomplete"),
        ((other.0.clone(), other.1[..other.1.len() / 2].to_owned()), "the key is missing, incomplete"),
        ((String::new(), other.1.clone()), "the certificate is missing"),
        (old, "expired at 2001-01-01"),
    ] {
        operator.write(&pair);
        certificates.refresh(clock::now());
        let warning = certificates.warning().unwrap();
        assert!(warning.contains(expected), "{expected}: {warning}");
        assert_eq!(certificates.expires(), expires, "{expected}");
    }
    std::fs::remove_file(&operator.files.key).unwrap();
    certificates.refresh(clock::now());
    assert!(certificates.warning().unwrap().contains("key.pem cannot be read"));
    operator.write(&other);
    certificates.refresh(clock::now());
    assert!(certificates.warning().is_none() && certificates.expires() > expires);
}

#[test]
fn the_end_of_a_certificate_is_reported_three_weeks_before() {
    let operator = Operator::new();
    operator.write(&ending_in(3000));
    let certificates = operator.open();
    assert_eq!(*certificates.0.logged.lock(), None);
    certificates.refresh(Timestamp(certificates.expires().0 - 20 * DAY_MS));
    assert!(certificates.0.logged.lock().is_some(), "the log tells it too, without a restart");
    let shown = certificates.0.shown.lock();
    let days_before = |days: u64| warning(&shown, Timestamp(shown.pair.expires.0 - days * DAY_MS));
    assert_eq!(days_before(22), None);
    assert!(days_before(20).unwrap().contains("expires at 3000-01-01"));
}

#[test]
fn a_node_starts_with_its_own_certificate_until_the_files_are_right() {
    let operator = Operator::new();
    let certificates = operator.open();
    assert!(certificates.warning().unwrap().contains("cannot be read"));
    let own = certificates.expires();
    operator.write(&ending_in(3000));
    certificates.refresh(clock::now());
    assert!(certificates.warning().is_none() && certificates.expires() < own);
}

#[test]
fn a_node_makes_its_certificate_once_and_another_node_makes_a_new_one() {
    let directory = tempfile::tempdir().unwrap();
    let chain = |secret: u8| {
        let identity = Identity::from_secret([secret; 32]);
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
        let chain = own::load_or_make(directory.path(), &identity, names, clock::now()).unwrap().chain;
        assert_eq!(egress::node_of(&chain[0]), Some(identity.id()));
        chain
    };
    let first = chain(1);
    assert_eq!(chain(1), first);
    assert_ne!(chain(2), first);
    let mode = std::fs::metadata(directory.path().join("tls.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}
