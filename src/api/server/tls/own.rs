//! The certificate that a node makes itself, for operators who have none.
//!
//! The node makes it once, signs it with its identity key, and keeps it in its data directory. The command line checks
//! the peer id in it: `https://PEER_ID@host:port`. Other programs can be told to trust the file.

use std::io::{self, Write as _};
use std::path::Path;

use ciro_base::{egress, files};
use ciro_domain::Timestamp;
use ciro_mesh::Identity;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256,
    PublicKeyData as _,
};

use super::pair::{Files, Pair, PairError};

/// Names of the files in the data directory.
const CERTIFICATE_FILE: &str = "tls.crt";
const KEY_FILE: &str = "tls.key";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("make a certificate")]
    Make(#[from] rcgen::Error),
    #[error("use the certificate that was made")]
    Use(#[from] PairError),
}

/// Reads the node's certificate, or makes it. `names`: the names and addresses of this machine.
///
/// # Errors
///
/// The certificate can not be made. If only its files can not be written, the node makes another one at the next start.
pub fn load_or_make(directory: &Path, identity: &Identity, names: Vec<String>, now: Timestamp) -> Result<Pair, Error> {
    let stored = Files { certificate: directory.join(CERTIFICATE_FILE), key: directory.join(KEY_FILE) };
    let is_ours = |pair: &Pair| pair.chain.first().and_then(egress::node_of) == Some(identity.id());
    if let Some(pair) = Pair::read(&stored, now).ok().filter(is_ours) {
        return Ok(pair);
    }
    let (certificate, key) = make(identity, names)?;
    if let Err(error) = store(&stored, &certificate, &key) {
        tracing::warn!(%error, path = %stored.certificate.display(), "cannot store the certificate of the API");
    }
    Ok(Pair::parse(certificate.as_bytes(), key.as_bytes(), now)?)
}

/// Makes a certificate and its key, in PEM.
pub fn make(identity: &Identity, names: Vec<String>) -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(names)?;
    // By default it ends in the year 4096. The beginning is before every date that a wrong clock can have.
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, identity.id().to_string());
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let extension = egress::node_extension(identity.id(), &key.subject_public_key_info(), |text| identity.sign(text));
    params.custom_extensions = vec![extension];
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// If the process ends between the two files, they do not fit each other, and the next start makes new ones.
fn store(stored: &Files, certificate: &str, key: &str) -> io::Result<()> {
    let draft = files::temporary_name(&stored.key);
    files::publish(&draft, &stored.key, files::PRIVATE, |file| file.write_all(key.as_bytes()))?;
    files::replace(&stored.certificate, certificate.as_bytes())
}
