//! Errors of the database, by what an operator does about them.

use std::error::Error as _;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: Kind,
    message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The URL or a file that it needs can not be used.
    Misconfigured,
    /// No connection, or no answer in time.
    Down,
    /// The database answers with an error.
    Refused,
    /// The database does not accept a value in a row.
    InvalidValue,
    /// A table or the schema does not exist.
    Missing,
    /// Another cluster writes to the schema.
    OtherCluster,
    /// A newer version has changed the schema so that this one must not write.
    SchemaTooNew,
}

impl Error {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(answer) = error.as_db_error() else {
            let cause = error.source().map_or_else(String::new, |cause| format!(": {cause}"));
            let advice = advice(&format!("{error}{cause}")).map_or_else(String::new, |advice| format!("; {advice}"));
            return Self::new(Kind::Down, format!("{error}{cause}{advice}"));
        };
        let code = answer.code().code();
        let kind = match (code, code.get(..2)) {
            ("42P01" | "3F000", _) => Kind::Missing,
            // Data exceptions, and values beyond a limit.
            (_, Some("22" | "54")) => Kind::InvalidValue,
            // Connection exceptions, and a server that starts or stops.
            (_, Some("08" | "57")) => Kind::Down,
            _ => Kind::Refused,
        };
        // Without the error's detail, which may quote a row.
        Self::new(kind, format!("{} (SQLSTATE {code})", answer.message()))
    }
}

fn advice(message: &str) -> Option<&'static str> {
    let own = [
        ("UnknownIssuer", "name the file of the server's certificate authority in history.ca_file"),
        ("CaUsedAsEndEntity", "name the file of the server's certificate authority in history.ca_file"),
        ("not valid for name", "use a host name of the certificate in the URL, or add sslmode=verify-ca"),
        ("does not support TLS", "enable TLS on the server, or add sslmode=disable to the URL"),
        ("password missing", "write the password into the URL, or set PGPASSWORD"),
    ];
    let own = || own.into_iter().find_map(|(words, advice)| message.contains(words).then_some(advice));
    ciro_base::egress::advice(message).or_else(own)
}
