//! Validation of an input that is given by reference.

use ciro_domain::jobs::job::Input;
use ciro_domain::{Digest, files};
use reqwest::Url;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::{ErrorKind, FieldError, integer, invalid};

/// Longest URI, in characters.
const URI_MAX: usize = 2_000;

/// Maximum size of an input. No worker downloads more.
pub(super) const SIZE_MAX: u64 = 1 << 40;

/// A reference to the input, with its expected digest and size.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = InputIn)]
pub struct InputDto {
    /// `ciro:` for a file that was uploaded with PUT /files/{sha256}. Or an http, https or file URI, which only workers
    /// download whose operators allow it.
    #[schema(
        required,
        nullable = false,
        max_length = 2000,
        pattern = "^((https?|file)://|ciro:$)",
        example = "https://example.org/data.bin"
    )]
    pub(super) uri: Option<String>,
    /// SHA-256 of the input, 64 hex digits. Workers refuse an input with another digest.
    #[schema(required, nullable = false, pattern = "^(0x)?[0-9a-fA-F]{64}$")]
    pub(super) sha256: Option<String>,
    /// Size of the input in bytes.
    #[schema(required, nullable = false, value_type = u64, minimum = 0, maximum = 1099511627776_u64)]
    pub(super) size: Option<Int>,
}

impl InputDto {
    pub fn check(self) -> Result<Input, FieldError> {
        let uri = self.uri.ok_or_else(|| missing("input.uri", "input.uri is required"))?;
        check_uri("input.uri", &uri)?;
        let sha256 = self.sha256.ok_or_else(|| missing("input.sha256", "input.sha256 is required"))?;
        let size = self.size.ok_or_else(|| missing("input.size", "input.size is required"))?;
        Ok(Input {
            sha256: digest("input.sha256", &sha256)?,
            size: integer("input.size", Some(size), 0..=SIZE_MAX, 0)?,
            uri: Some(uri.into()),
        })
    }
}

/// The input, and its bytes if the submission contains them.
pub(super) fn given(
    input: Option<InputDto>,
    bytes: Option<Result<Vec<u8>, FieldError>>,
    inline_bytes: usize,
) -> Result<(Input, Option<Vec<u8>>), FieldError> {
    match input {
        None => {
            let bytes = payload(bytes, inline_bytes)?;
            Ok((Input { sha256: Digest::of(&bytes), size: bytes.len() as u64, uri: None }, Some(bytes)))
        }
        Some(input) => Ok((input.check()?, None)),
    }
}

fn payload(payload: Option<Result<Vec<u8>, FieldError>>, inline_bytes: usize) -> Result<Vec<u8>, FieldError> {
    let Some(bytes) = payload else {
        return Err(FieldError {
            fault: ErrorKind::Missing,
            field: "payload",
            detail: "payload or input is required".to_owned(),
            hint: Some(
                "Set payload to the input in base64 (an empty string for no input), or set input to a reference.",
            ),
        });
    };
    let bytes = bytes?;
    if bytes.len() > inline_bytes {
        let detail = format!("payload has {} bytes, the limit is {inline_bytes}", bytes.len());
        return Err(FieldError { fault: ErrorKind::TooLarge, field: "payload", detail, hint: None });
    }
    Ok(bytes)
}

fn missing(field: &'static str, detail: &str) -> FieldError {
    let hint = Some("Workers verify the downloaded input. `sha256sum FILE` and `stat -c %s FILE` print the values.");
    FieldError { fault: ErrorKind::Missing, field, detail: detail.to_owned(), hint }
}

pub(super) fn digest(field: &'static str, text: &str) -> Result<Digest, FieldError> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let bytes = hex::decode(digits).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.map(Digest).ok_or_else(|| invalid(field, format!("{field} must be 64 hex digits")))
}

pub(super) fn check_uri(field: &'static str, uri: &str) -> Result<(), FieldError> {
    let refuse = |what: &str| Err(invalid(field, format!("{field} {what}")));
    if uri == files::URI {
        return Ok(());
    }
    if uri.len() > URI_MAX {
        return refuse(&format!("must have at most {URI_MAX} characters, not {}", uri.len()));
    }
    let known = ["http://", "https://", "file://"].iter().any(|scheme| uri.starts_with(scheme));
    if !known {
        return refuse("must begin with http://, https:// or file://, or be \"ciro:\" for an uploaded file");
    }
    if !uri.bytes().all(|byte| byte.is_ascii_graphic()) {
        return refuse("must be visible ASCII characters; percent-encode all others");
    }
    let Ok(url) = Url::parse(uri) else { return refuse("is not a URI") };
    if !url.username().is_empty() || url.password().is_some() {
        return refuse("must not contain a user name or password, because every node and worker sees it");
    }
    if url.fragment().is_some() {
        return refuse("must not have a fragment");
    }
    match (url.scheme(), url.host_str()) {
        ("file", Some(_)) => refuse("must have no host if it is a file: URI, such as file:///srv/data/x"),
        ("file", None) if url.path().ends_with('/') => refuse("must have the path of a file"),
        _ => Ok(()),
    }
}
