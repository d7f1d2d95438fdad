//! Certificate authorities that an operator trusts in addition to the public ones.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};

use crate::text_input::as_utf8;

pub type Authority = CertificateDer<'static>;

/// Largest certificate file that is accepted, in bytes.
const FILE_MAX: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot be read")]
    Read(#[from] std::io::Error),
    #[error("is longer than {FILE_MAX} bytes")]
    Long,
    #[error("holds no certificate in PEM")]
    None,
    #[error("is not PEM")]
    Damaged(#[source] pem::Error),
}

/// Reads a file of concatenated PEM certificates.
///
/// # Errors
///
/// The file is unreadable, too large or empty, or a certificate is damaged.
pub fn read(path: &Path) -> Result<Vec<Authority>, Error> {
    if std::fs::metadata(path)?.len() > FILE_MAX {
        return Err(Error::Long);
    }
    let found: Result<Vec<_>, _> = Authority::pem_slice_iter(&as_utf8(std::fs::read(path)?)).collect();
    let found = found.map_err(Error::Damaged)?;
    if found.is_empty() { Err(Error::None) } else { Ok(found) }
}

/// Where systems keep the authorities that they trust.
const SYSTEM: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The authorities that this machine trusts: see [`files_of_system`].
pub fn of_system(variable: impl Fn(&str) -> Option<OsString>) -> Vec<Authority> {
    files_of_system(variable).iter().filter_map(|path| read(path).ok()).flatten().collect()
}

/// The files that `SSL_CERT_FILE` and `SSL_CERT_DIR` name, as for other programs, else the system's. `variable` reads
/// one of them.
fn files_of_system(variable: impl Fn(&str) -> Option<OsString>) -> Vec<PathBuf> {
    let named = |name: &str| variable(name).filter(|path| !path.is_empty()).map(PathBuf::from);
    let directory = named("SSL_CERT_DIR").and_then(|path| std::fs::read_dir(path).ok());
    let listed = directory.into_iter().flatten().filter_map(|entry| entry.ok().map(|entry| entry.path()));
    let files: Vec<PathBuf> = named("SSL_CERT_FILE").into_iter().chain(listed).collect();
    if files.is_empty() {
        return SYSTEM.iter().map(PathBuf::from).find(|path| read(path).is_ok()).into_iter().collect();
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::egress::test_server::Https;

    #[tokio::test]
    async fn a_certificate_file_needs_at_least_one_valid_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        let with = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read(&path).map(|found| found.len()).map_err(|error| error.to_string())
        };
        let pem = Https::start(b"").await.authority.clone();
        assert_eq!((with(&pem), with(&pem.repeat(3))), (Ok(1), Ok(3)));
        assert_eq!(with("nothing of the kind"), Err("holds no certificate in PEM".to_owned()));
        assert_eq!(with("-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n"), Err("is not PEM".to_owned()));
        assert!(with(&"x".repeat(2 << 20)).unwrap_err().contains("longer than"));
        assert!(matches!(read(&dir.path().join("none")), Err(Error::Read(_))));
    }
}
