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
            return Self::new(Kind::Down, format!("{error}{cause}{}", advice(&format!("{error}{cause}"))));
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

fn advice(message: &str) -> &'static str {
    if message.contains("UnknownIssuer") || message.contains("CaUsedAsEndEntity") {
        "; name the file of the server's certificate authority in history.ca_file"
    } else if message.contains("not valid for name") {
        "; use a host name of the certificate in the URL, or add sslmode=verify-ca"
    } else if message.contains("does not support TLS") {
        "; enable TLS on the server, or add sslmode=disable to the URL"
    } else {
        ""
    }
}
