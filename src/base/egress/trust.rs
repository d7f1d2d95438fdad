//! The one place that decides which servers a client trusts: for HTTPS and for the database, in both programs.
//!
//! A trusted certificate is also accepted as the server's own, because `openssl req -x509` marks a self-signed one as
//! an authority.

use std::sync::Arc;

use reqwest::ClientBuilder;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::Authority;

/// The checks of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Nothing,
    Issuer,
    IssuerAndName,
}

#[derive(Debug)]
pub struct Trust {
    check: Check,
    trusted: Vec<Authority>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Trusts these certificates and no others.
    pub fn only(check: Check, trusted: Vec<Authority>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self { check, trusted, roots, algorithms: aws_lc_rs::default_provider().signature_verification_algorithms }
    }

    /// Trusts the well-known authorities, and these.
    pub fn public_and(trusted: &[Authority]) -> Self {
        let mut trust = Self::only(Check::IssuerAndName, trusted.to_vec());
        trust.roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        trust
    }
}

/// The settings of a TLS client. `shown`: the client's own certificate and its key, in PEM, for servers that ask.
///
/// # Errors
///
/// The certificate or its key is damaged, or they do not fit each other.
pub fn client_config(verifier: impl ServerCertVerifier + 'static, shown: Option<&[u8]>) -> Result<ClientConfig, Error> {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some(shown) = shown else { return Ok(config.with_no_client_auth()) };
    let damaged = |error: pem::Error| Error::General(error.to_string());
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(shown).collect();
    config.with_client_auth_cert(chain.map_err(damaged)?, PrivateKeyDer::from_pem_slice(shown).map_err(damaged)?)
}

/// Makes an HTTP client trust these certificates beside the well-known authorities.
pub fn trusting(builder: ClientBuilder, authorities: &[Authority]) -> ClientBuilder {
    match client_config(Trust::public_and(authorities), None) {
        Ok(config) => builder.tls_backend_preconfigured(config),
        // The library refuses its own defaults, and `build` reports that.
        Err(_) => builder,
    }
}

/// The cause and the cure of a failed handshake that other programs complete. The library tells them only in `message`.
pub fn advice(message: &str) -> Option<&'static str> {
    [
        (
            "UnsupportedCertVersion",
            "the certificate has X.509 version 1; sign it again with \
             `openssl x509 -req … -extfile <(echo subjectAltName=DNS:HOST)`",
        ),
        (
            "not valid for any names",
            "a name only in CN does not count; make the certificate with `-addext subjectAltName=DNS:HOST`",
        ),
        ("HandshakeFailure", "the server's key must be RSA, P-256, P-384, P-521 or Ed25519"),
    ]
    .into_iter()
    .find_map(|(words, advice)| message.contains(words).then_some(advice))
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed)
}

/// The TLS library reads no key from a certificate of version 1.
fn parse_version_1<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse(certificate).filter(|parsed| parsed.version() == X509Version::V1)
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_trusted_itself =
            || self.trusted.contains(own) && parse(own).is_some_and(|own| own.validity().is_valid());
        if self.check != Check::Nothing && !is_trusted_itself() {
            let parsed = ParsedCertificate::try_from(own)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, self.algorithms.all)?;
        }
        if self.check == Check::IssuerAndName {
            verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = parse_version_1(certificate) else {
            return crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let key = &parsed.public_key().subject_public_key.data;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        let is_signed =
            algorithms.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok());
        is_signed.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(parsed) = parse_version_1(certificate) else {
            return crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms);
        };
        crypto::verify_tls13_signature_with_raw_key(message, &parsed.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;
    use crate::egress::innermost;
    use crate::egress::test_server::Https;

    #[tokio::test]
    async fn a_self_signed_authority_serves_if_it_is_trusted_valid_and_has_the_name() {
        for (is_trusted, names, last_year, expected) in [
            (true, &["localhost"][..], 3_000, "200"),
            (false, &["localhost"], 3_000, "invalid peer certificate"),
            (true, &["localhost"], 2_001, "expired"),
            (true, &["other"], 3_000, "not valid for name"),
            (true, &[], 3_000, "-addext subjectAltName"),
        ] {
            let key = KeyPair::generate().unwrap();
            let mut params =
                CertificateParams::new(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
            let certificate = params.self_signed(&key).unwrap();
            let server = Https::with(&certificate, &key, b"").await;
            let trusted = Vec::from_iter(is_trusted.then(|| certificate.der().clone()));
            let client = trusting(reqwest::Client::builder().no_proxy(), &trusted).build().unwrap();
            let answer = client.get(server.url("localhost", "/")).send().await;
            let said = answer.map_or_else(|error| innermost(&error), |answer| answer.status().to_string());
            assert!(said.contains(expected), "{said}");
        }
    }
}
