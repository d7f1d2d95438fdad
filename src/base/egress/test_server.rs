//! An HTTPS server for tests, and certificate authorities. By default a server has an authority of its own.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed expectation is the message of a test")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::tasks::Tasks;
use crate::test_http::{Connection, Listener, response};

/// An authority that nobody knows.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    #[expect(clippy::new_without_default, reason = "every authority has a new key")]
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { issuer: CertifiedIssuer::self_signed(params, key).unwrap() }
    }

    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Signs a certificate for `localhost`. Returns its key, too.
    pub fn sign(&self) -> (Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    /// A certificate for a client, followed by its key, in PEM.
    pub fn sign_client(&self) -> String {
        let (certificate, key) = self.sign();
        certificate.pem() + &key.serialize_pem()
    }
}

/// Answers every request with the same body.
pub struct Https {
    port: u16,
    /// The certificate of its authority, in PEM.
    pub authority: String,
    answered: Arc<AtomicUsize>,
    tasks: Tasks,
}

impl Drop for Https {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

impl Https {
    /// A server with a certificate for `localhost`, signed by an authority that nobody else knows.
    pub async fn start(body: &'static [u8]) -> Self {
        let authority = Authority::new();
        let (certificate, key) = authority.sign();
        let mut server = Self::with(&certificate, &key, body).await;
        server.authority = authority.pem();
        server
    }

    /// A server with this certificate, which is its own authority.
    pub async fn with(certificate: &Certificate, key: &KeyPair, body: &'static [u8]) -> Self {
        let acceptor = TlsAcceptor::from(Arc::new(config(certificate, key)));
        let listener = Listener::bind().await;
        let port = listener.address().port();
        let (tasks, answered) = (Tasks::new(), Arc::<AtomicUsize>::default());
        let count = Arc::clone(&answered);
        listener.serve(&tasks, move |connection| {
            let handshake = acceptor.accept(connection.into_stream());
            let count = Arc::clone(&count);
            async move {
                // A client that does not trust the certificate disconnects during the handshake.
                let mut connection = Connection::new(handshake.await?);
                connection.request().await?;
                count.fetch_add(1, Ordering::SeqCst);
                connection.finish(response(200, &["connection: close"], body)).await
            }
        });
        Self { port, authority: certificate.pem(), answered, tasks }
    }

    /// The certificate of the server's authority.
    pub fn trusted(&self) -> super::Authority {
        PemObject::from_pem_slice(self.authority.as_bytes()).unwrap()
    }

    pub fn url(&self, host: &str, path: &str) -> String {
        format!("https://{host}:{}{path}", self.port)
    }

    pub fn answered(&self) -> usize {
        self.answered.load(Ordering::SeqCst)
    }
}

fn config(certificate: &Certificate, key: &KeyPair) -> ServerConfig {
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap()
}
