//! A certificate and its key, read from PEM files and checked before they are used.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ciro_domain::Timestamp;
use ciro_submission::json_format::time;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, ServerConfig};
use x509_parser::time::ASN1Time;

/// Largest part of a file that is read, in bytes.
const FILE_MAX: u64 = 1 << 20;

/// Where a certificate and its key are stored, in PEM.
#[derive(Clone, Debug)]
pub struct Files {
    /// The certificate, followed by those of its authorities that clients may not know.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Why a certificate and a key can not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PairError {
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, io::ErrorKind),
    #[error("the certificate is missing, incomplete or not PEM")]
    Certificate,
    #[error("the certificate has X.509 version 1; sign it again with `-extfile <(echo subjectAltName=DNS:HOST)`")]
    Version,
    #[error("the node's certificate must come first in its file, before those of the authorities")]
    Order,
    #[error("the key is missing, incomplete or not PEM")]
    Key,
    #[error("the key is encrypted; remove its password with `openssl pkey -in FILE -out NEW_FILE`")]
    Encrypted,
    #[error("the key is of an unknown kind; supported are RSA of 2048 to 8192 bits, P-256, P-384, P-521 and Ed25519")]
    KeyKind,
    #[error("the key does not fit the certificate")]
    Mismatch,
    #[error("the certificate is valid only from {} on", time(*.0))]
    Early(Timestamp),
    #[error("the certificate expired at {}", time(*.0))]
    Expired(Timestamp),
}

/// A certificate with its key, ready to be used.
#[derive(Clone, Debug)]
pub struct Pair {
    /// The certificate and those of its authorities.
    pub chain: Vec<CertificateDer<'static>>,
    /// The first end of a certificate in the chain.
    pub expires: Timestamp,
    pub config: Arc<ServerConfig>,
}

impl Pair {
    /// # Errors
    ///
    /// The files can not be read, are incomplete, do not fit each other, or the certificate is not valid now.
    pub fn read(files: &Files, now: Timestamp) -> Result<Self, PairError> {
        Self::parse(&content(&files.certificate)?, &content(&files.key)?, now)
    }

    /// As [`Self::read`], from the files' content.
    pub fn parse(certificate: &[u8], key: &[u8], now: Timestamp) -> Result<Self, PairError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
        let chain = chain.map_err(|_| PairError::Certificate)?;
        let (begins, expires) = chain.first().and_then(validity).ok_or(PairError::Certificate)?;
        if now < begins {
            return Err(PairError::Early(begins));
        }
        if now >= expires {
            return Err(PairError::Expired(expires));
        }
        let is_encrypted = key.windows(9).any(|word| word == b"ENCRYPTED");
        let unreadable = |otherwise| if is_encrypted { PairError::Encrypted } else { otherwise };
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| unreadable(PairError::Key))?;
        let fits = |other: &CertificateDer<'static>| server_config(vec![other.clone()], key.clone_key()).is_ok();
        let config = server_config(chain.clone(), key.clone_key()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) if chain.iter().any(fits) => PairError::Order,
            rustls::Error::InconsistentKeys(_) => PairError::Mismatch,
            rustls::Error::InvalidCertificate(_) if format!("{error}").contains("Version") => PairError::Version,
            rustls::Error::InvalidCertificate(_) => PairError::Certificate,
            _ => unreadable(PairError::KeyKind),
        })?;
        let expires = chain.iter().filter_map(validity).fold(expires, |first, (_, end)| first.min(end));
        Ok(Self { chain, expires, config: Arc::new(config) })
    }
}

/// The first [`FILE_MAX`] bytes of a file.
pub fn content(path: &Path) -> Result<Vec<u8>, PairError> {
    let mut bytes = vec![];
    let read = File::open(path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
    read.map_err(|error| PairError::Unreadable(path.to_owned(), error.kind()))?;
    Ok(ciro_base::text_input::as_utf8(bytes))
}

/// From when and until when the certificate is valid.
fn validity(certificate: &CertificateDer<'static>) -> Option<(Timestamp, Timestamp)> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let at = |time: &ASN1Time| Timestamp(u64::try_from(time.timestamp()).unwrap_or(0) * 1_000);
    let validity = certificate.validity();
    Some((at(&validity.not_before), at(&validity.not_after)))
}

/// Fails if the key does not fit the certificate.
fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    Ok(config)
}
