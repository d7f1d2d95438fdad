//! The authorities that are trusted for a database. A named file replaces those of the machine.

use std::path::Path;

use ciro_base::egress::{self, Check, Trust};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::error::{Error, Kind};
use super::url::TlsMode;

/// Reads the authorities. Blocking.
pub fn connector(mode: TlsMode, ca_file: Option<&Path>) -> Result<MakeRustlsConnect, Error> {
    let check = match (mode, ca_file) {
        (TlsMode::Disable, _) | (TlsMode::Require, None) => Check::Nothing,
        (TlsMode::Require | TlsMode::VerifyCa, _) => Check::Issuer,
        (TlsMode::VerifyFull, _) => Check::IssuerAndName,
    };
    let misconfigured = |message| Error::new(Kind::Misconfigured, message);
    let trusted = match (check, ca_file) {
        (Check::Nothing, _) => vec![],
        (_, Some(file)) => egress::read_authorities(file)
            .map_err(|error| misconfigured(format!("read {}: {}", file.display(), egress::innermost(&error))))?,
        (_, None) => egress::system_authorities(|name| std::env::var_os(name)),
    };
    let config = egress::client_config(Trust::only(check, trusted), None);
    let mut config = config.map_err(|error| misconfigured(format!("set up TLS: {error}")))?;
    // With `sslnegotiation=direct` the server demands it.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}
