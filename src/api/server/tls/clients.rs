//! Certificates of clients. They are an additional condition for calls, and do not tell who calls: tokens do.
//!
//! The operator names a file with the authorities that sign them. The handshake asks for a certificate, but succeeds
//! without one, because the probes of load balancers have none. The router demands it for all other routes.
//!
//! Invariants
//!
//! * Every handshake checks the certificate by the newest file that could be used.
//! * As long as there was no such file, no client has a certificate, and the router refuses them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, RootCertStore, ServerConfig};

use super::pair::{PairError, content};

/// The authorities that sign certificates of clients.
pub struct ClientAuthorities {
    file: PathBuf,
    loaded: Mutex<Loaded>,
}

#[derive(Default)]
struct Loaded {
    /// Checks certificates by the newest file that could be used.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// Why the present file is not used.
    problem: Option<PairError>,
}

impl ClientAuthorities {
    pub fn open(file: PathBuf) -> Self {
        let authorities = Self { file, loaded: Mutex::default() };
        authorities.refresh();
        authorities
    }

    /// Reads the file. If it can not be used, the authorities stay as they are.
    pub fn refresh(&self) {
        let read = read(&self.file);
        let mut loaded = self.loaded.lock();
        match read {
            Ok(verifier) => *loaded = Loaded { verifier: Some(verifier), problem: None },
            Err(problem) => loaded.problem = Some(problem),
        }
    }

    /// Why the operator should replace the file.
    pub fn warning(&self) -> Option<String> {
        let loaded = self.loaded.lock();
        let problem = loaded.problem.as_ref()?;
        let effect = match loaded.verifier {
            Some(_) => "The API keeps the CAs that it has",
            None => "Until then the API refuses all clients that need a certificate",
        };
        Some(format!("api.tls_client_ca_file cannot be used: {problem}. {effect}"))
    }

    /// Returns a configuration of the handshake that also asks the client for its certificate.
    ///
    /// # Errors
    ///
    /// The TLS library refuses its default settings.
    pub fn asked_in(&self, config: Arc<ServerConfig>) -> Result<Arc<ServerConfig>, rustls::Error> {
        let Some(verifier) = self.loaded.lock().verifier.clone() else { return Ok(config) };
        let mut asking = ServerConfig::builder_with_provider(Arc::clone(config.crypto_provider()))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::clone(&config.cert_resolver));
        asking.alpn_protocols.clone_from(&config.alpn_protocols);
        // The certificate of a resumed session would not be checked again.
        asking.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Arc::new(asking))
    }
}

fn read(file: &Path) -> Result<Arc<dyn ClientCertVerifier>, PairError> {
    let pem = content(file)?;
    let mut authorities = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&pem) {
        let certificate = certificate.map_err(|_| PairError::Certificate)?;
        authorities.add(certificate).map_err(|_| PairError::Certificate)?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(authorities), provider);
    // Fails if the file has no certificate.
    verifier.allow_unauthenticated().build().map_err(|_| PairError::Certificate)
}

#[cfg(test)]
mod tests {
    use ciro_base::egress::test_server::Authority;

    use super::*;

    #[test]
    fn a_file_that_can_not_be_used_is_reported_and_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("clients.pem");
        let authorities = ClientAuthorities::open(file.clone());
        let warning = authorities.warning().unwrap();
        assert!(warning.contains("clients.pem cannot be read") && warning.contains("refuses all"), "{warning}");
        let pem = Authority::new().pem();
        let becomes = |text: &str| {
            std::fs::write(&file, text).unwrap();
            authorities.refresh();
            let verifier = authorities.loaded.lock().verifier.clone();
            (verifier.unwrap(), authorities.warning())
        };
        let (first, warning) = becomes(&pem);
        assert_eq!(warning, None);
        for text in ["", "no certificate", &pem[..pem.len() / 2]] {
            let (now, warning) = becomes(text);
            assert!(Arc::ptr_eq(&first, &now), "{text:?}");
            assert!(warning.unwrap().contains("keeps the CAs"), "{text:?}");
        }
        assert_eq!(becomes(&pem).1, None);
    }
}
