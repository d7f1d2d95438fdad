//! Reads a database URL. The client library knows neither `sslrootcert` nor the modes that verify a certificate, so
//! these two parameters are taken out first. Others of libpq are given the library's names.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::error::{Error, Kind};

/// Load balancers forget connections that are silent for some minutes, and tell neither side.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The values of `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    Disable,
    /// Encrypts, and accepts any certificate unless a file of authorities is named.
    Require,
    VerifyCa,
    VerifyFull,
}

pub struct Target {
    pub config: Config,
    pub tls: TlsMode,
    pub ca_file: Option<PathBuf>,
}

pub fn parse(url: &str) -> Result<Target, Error> {
    let url: &str = &with_encoded_parameters(url);
    // A password may contain a question mark.
    let start = url.find('@').unwrap_or(0);
    let (base, query) = url[start..].find('?').map_or((url, ""), |at| (&url[..start + at], &url[start + at + 1..]));
    let is_ours = |pair: &&str| pair.starts_with("sslmode=") || pair.starts_with("sslrootcert=");
    if base.split_once('@').is_some_and(|(_, rest)| rest.split('/').next().is_some_and(|hosts| hosts.contains('@'))) {
        return Err(misconfigured("is not valid: write an @ in the password as %40"));
    }
    let others: Vec<_> =
        query.split('&').filter(|pair| !pair.is_empty() && !is_ours(pair)).filter_map(renamed).collect();
    let plain = if others.is_empty() { base.to_owned() } else { format!("{base}?{}", others.join("&")) };
    let mut config: Config = plain.parse().map_err(|error| invalid(url, &error))?;
    if parameter(query, "keepalives_idle").is_none() {
        config.keepalives_idle(KEEPALIVE);
    }
    if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
        return Err(misconfigured("has no host; for a socket, add host=/var/run/postgresql as a parameter"));
    }
    let tls = match parameter(query, "sslmode").as_deref() {
        None if is_local(&config) => TlsMode::Disable,
        None | Some("verify-full") => TlsMode::VerifyFull,
        Some("verify-ca") => TlsMode::VerifyCa,
        Some("require") => TlsMode::Require,
        Some("disable") => TlsMode::Disable,
        Some(_) => {
            return Err(misconfigured(
                "needs sslmode verify-full, verify-ca, require or disable; with prefer or allow, anybody in between \
                 could turn TLS off",
            ));
        }
    };
    let ca_file = parameter(query, "sslrootcert").filter(|file| file != "system").map(PathBuf::from);
    Ok(Target { config, tls, ca_file })
}

/// Encodes each @ in the parameters of a URL without a user, since the library takes it for the end of a user's name.
fn with_encoded_parameters(url: &str) -> String {
    // Unlike the start of `user:pass?word@host`, such a URL is valid without its parameters.
    let is_whole = |base: &str| !base.contains('@') && (reqwest::Url::parse(base).is_ok() || base.contains(','));
    match url.split_once('?') {
        Some((base, query)) if is_whole(base) && query.split('@').next().is_some_and(|start| start.contains('=')) => {
            format!("{base}?{}", query.replace('@', "%40"))
        }
        _ => url.to_owned(),
    }
}

/// A parameter as the library knows it. `None` if it asks for what the library does anyway.
fn renamed(pair: &str) -> Option<String> {
    match pair.split_once('=') {
        Some(("gssencmode", "disable" | "prefer") | ("client_encoding", "UTF8" | "utf8")) => None,
        Some(("keepalives_count", count)) => Some(format!("keepalives_retries={count}")),
        Some(("target_session_attrs", "primary")) => Some("target_session_attrs=read-write".to_owned()),
        Some(("target_session_attrs", "standby")) => Some("target_session_attrs=read-only".to_owned()),
        _ => Some(pair.to_owned()),
    }
}

fn parameter(query: &str, name: &str) -> Option<String> {
    let url = reqwest::Url::parse(&format!("query:?{}", query.replace('+', "%2B"))).ok()?;
    url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// Whether the connection stays on this machine.
fn is_local(config: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()),
        Host::Unix(_) => true,
    };
    config.get_hosts().iter().all(is_local) && config.get_hostaddrs().iter().all(IpAddr::is_loopback)
}

fn invalid(url: &str, error: &tokio_postgres::Error) -> Error {
    // With a second @, a part of the password is taken for something else, and the cause could quote it.
    let cause = std::error::Error::source(error).filter(|_| url.matches('@').count() < 2);
    let cause = cause.map_or_else(|| "write an @ in the password as %40".to_owned(), ToString::to_string);
    misconfigured(&format!("is not valid: {cause}"))
}

fn misconfigured(problem: &str) -> Error {
    Error::new(Kind::Misconfigured, format!("the URL of the database {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_at_sign_in_a_parameter_does_not_end_a_users_name() {
        for url in [
            "postgresql://db/ciro?user=ciro&password=p?w&application_name=node@a",
            "postgresql://ciro:p?w@db/ciro?application_name=node@a",
        ] {
            let config = parse(url).unwrap().config;
            assert_eq!(
                (config.get_user(), config.get_password(), config.get_application_name()),
                (Some("ciro"), Some(&b"p?w"[..]), Some("node@a"))
            );
        }
    }

    #[test]
    fn certificates_are_verified_unless_the_database_is_on_this_machine() {
        for (url, tls) in [
            ("postgresql://localhost/ciro", TlsMode::Disable),
            ("postgres://ciro@[::1]:5433/ciro", TlsMode::Disable),
            ("postgresql:///ciro?host=/var/run/postgresql", TlsMode::Disable),
            ("postgresql://db.example/ciro", TlsMode::VerifyFull),
            ("postgresql://localhost,db.example/ciro", TlsMode::VerifyFull),
            ("postgresql://localhost/ciro?hostaddr=192.0.2.1", TlsMode::VerifyFull),
            ("postgresql://localhost/ciro?sslmode=require", TlsMode::Require),
            ("postgresql://db.example/ciro?connect_timeout=3&sslmode=verify-ca", TlsMode::VerifyCa),
        ] {
            assert_eq!(parse(url).unwrap().tls, tls, "{url}");
        }
    }

    #[test]
    fn passwords_and_files_may_have_special_characters() {
        let target = parse("postgresql://ciro:a?b%40c@db/ciro?sslrootcert=/a%20b/c+d.pem&application_name=x").unwrap();
        assert_eq!(target.config.get_password(), Some(&b"a?b@c"[..]));
        assert_eq!((target.ca_file, target.config.get_application_name()), (Some("/a b/c+d.pem".into()), Some("x")));
    }

    #[test]
    fn parameters_of_libpq_are_understood_and_idle_connections_are_probed() {
        let config = parse("postgresql://db/ciro?target_session_attrs=primary&gssencmode=disable&keepalives_count=3")
            .unwrap()
            .config;
        assert_eq!((config.get_keepalives_retries(), config.get_keepalives_idle()), (Some(3), KEEPALIVE));
    }

    #[test]
    fn errors_name_the_cause_and_never_the_password() {
        for (url, cause) in [
            ("postgresql://ciro:hunter2@db/ciro?sslmode=prefer", "could turn TLS off"),
            ("postgresql://ciro:hunter2@db/ciro?colour=red", "colour"),
            ("postgresql://ciro:a@b?hunter2=x@db/ciro", "%40"),
            ("postgresql://ciro:top@hunter2@db/ciro", "%40"),
            ("postgresql:///ciro", "has no host"),
        ] {
            let message = parse(url).err().unwrap().to_string();
            assert!(message.contains(cause) && !message.contains("hunter2"), "{message}");
        }
    }
}
