//! Certificates of nodes: they prove a peer id, whatever the address, the name and the date.
//!
//! A node signs the key of its certificate with its identity key. The signature is in the extension that the TLS
//! specification of libp2p defines. So a client that knows the peer id of a node needs no certificate authority.

use ciro_domain::PeerId;
use rcgen::CustomExtension;
use reqwest::ClientBuilder;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::trust::client_config;

/// The extension's object identifier.
const EXTENSION: [u64; 9] = [1, 3, 6, 1, 4, 1, 53594, 1, 1];

/// Precedes the certificate's key in the signed text.
const SIGNED_PREFIX: &[u8] = b"libp2p-tls-handshake:";

/// The protobuf encoding of an ed25519 key is this header and the key.
const KEY_HEADER: [u8; 4] = [0x08, 0x01, 0x12, 0x20];

/// Tags of ASN.1.
const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;

/// The extension by which `node` signs `public_key`, the certificate's key in DER. `sign` signs with the node's
/// identity key. The extension is not critical, because browsers refuse certificates with critical ones that they do
/// not know.
pub fn node_extension(node: PeerId, public_key: &[u8], sign: impl FnOnce(&[u8]) -> Vec<u8>) -> CustomExtension {
    let signature = sign(&[SIGNED_PREFIX, public_key].concat());
    let signer = [&KEY_HEADER[..], &node.0].concat();
    let parts = [element(OCTET_STRING, &signer), element(OCTET_STRING, &signature)].concat();
    CustomExtension::from_oid_content(&EXTENSION, element(SEQUENCE, &parts))
}

/// An element in DER. All elements here have less than 128 bytes, so their length takes one byte.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    debug_assert!(content.len() < 128, "{} bytes need a longer length", content.len());
    let mut element = vec![tag, u8::try_from(content.len()).unwrap_or(u8::MAX)];
    element.extend(content);
    element
}

/// The node that has signed the certificate. `None` for any other certificate.
pub fn node_of(certificate: &CertificateDer<'_>) -> Option<PeerId> {
    let certificate = libp2p_tls::certificate::parse(certificate).ok()?;
    certificate.peer_id().to_string().parse().ok()
}

/// Makes an HTTP client that accepts these nodes, and no other server, over TLS. `shown`: the client's own certificate
/// and its key, in PEM, for nodes that ask for one.
///
/// # Errors
///
/// The certificate or its key is damaged, or they do not fit each other.
pub fn trusting_nodes(
    builder: ClientBuilder,
    nodes: Vec<PeerId>,
    shown: Option<&[u8]>,
) -> Result<ClientBuilder, Error> {
    let config = client_config(NodeVerifier { nodes, provider: aws_lc_rs::default_provider() }, shown)?;
    Ok(builder.tls_backend_preconfigured(config))
}

#[derive(Debug)]
struct NodeVerifier {
    nodes: Vec<PeerId>,
    provider: CryptoProvider,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let node = node_of(certificate);
        if node.is_some_and(|node| self.nodes.contains(&node)) {
            return Ok(ServerCertVerified::assertion());
        }
        // The error's text names the peer id of the certificate.
        let presented = node.iter().map(PeerId::to_string).collect();
        Err(CertificateError::NotValidForNameContext { expected: server.to_owned(), presented }.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, PublicKeyData as _};
    use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

    use super::*;
    use crate::egress::test_server::Https;

    /// The peer id of an identity key.
    fn id(identity: &KeyPair) -> PeerId {
        PeerId(identity.public_key_raw().try_into().unwrap())
    }

    /// A certificate for `key` that `identity` has signed in the name of `node`.
    fn certificate(node: PeerId, identity: &KeyPair, key: &KeyPair) -> rcgen::Certificate {
        let sign = |text: &[u8]| {
            let identity = PrivatePkcs8KeyDer::from(identity.serialize_der());
            let signer = aws_lc_rs::sign::any_eddsa_type(&identity).unwrap().choose_scheme(&[SignatureScheme::ED25519]);
            signer.unwrap().sign(text).unwrap()
        };
        let mut params = CertificateParams::new(vec!["elsewhere.example".to_owned()]).unwrap();
        params.custom_extensions = vec![node_extension(node, &key.subject_public_key_info(), sign)];
        params.self_signed(key).unwrap()
    }

    #[test]
    fn a_certificate_proves_the_peer_id_of_the_node_that_signed_it() {
        let (identity, other) =
            (KeyPair::generate_for(&PKCS_ED25519).unwrap(), KeyPair::generate_for(&PKCS_ED25519).unwrap());
        let key = KeyPair::generate().unwrap();
        assert_eq!(node_of(certificate(id(&identity), &identity, &key).der()), Some(id(&identity)));
        assert_eq!(node_of(certificate(id(&identity), &other, &key).der()), None, "signed by another node");
        let plain = CertificateParams::new(vec![]).unwrap().self_signed(&key).unwrap();
        assert_eq!(node_of(plain.der()), None);
    }

    #[tokio::test]
    async fn a_client_accepts_only_the_nodes_it_knows() {
        let (identity, key) = (KeyPair::generate_for(&PKCS_ED25519).unwrap(), KeyPair::generate().unwrap());
        let node = Https::with(&certificate(id(&identity), &identity, &key), &key, b"{}").await;
        let other = Https::start(b"{}").await;
        let ask = async |server: &Https, known: PeerId| {
            let builder = trusting_nodes(reqwest::Client::builder().no_proxy(), vec![known], None).unwrap();
            let answer = builder.build().unwrap().get(server.url("127.0.0.1", "/")).send().await;
            answer.map(|answer| answer.status().as_u16()).map_err(|error| format!("{error:?}"))
        };
        assert_eq!(ask(&node, id(&identity)).await, Ok(200), "the name in the certificate does not matter");
        let refused = ask(&node, PeerId([7; 32])).await.unwrap_err();
        assert!(refused.contains(&id(&identity).to_string()), "{refused}");
        assert!(ask(&other, id(&identity)).await.is_err(), "the certificate of an authority proves no peer id");
        assert_eq!((node.answered(), other.answered()), (1, 0));
    }
}
