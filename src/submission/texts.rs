//! Reads the fields of a submission that are texts with a format: payloads, amounts, times and addresses.

use ciro_domain::{Price, Timestamp};

use super::{FieldError, invalid, json_format};

pub(super) fn from_base64(text: &str) -> Result<Vec<u8>, FieldError> {
    json_format::parse_base64(text)
        .ok_or_else(|| invalid("payload", "payload must be base64, such as `base64 -w0 FILE` prints".to_owned()))
}

/// Reads an amount in the token's smallest unit.
///
/// # Errors
///
/// The text is no such amount.
pub fn price(field: &'static str, text: &str) -> Result<Price, FieldError> {
    let refused = || invalid(field, format!("{field} must be a decimal string of at most 38 digits"));
    if text.len() > 38 {
        return Err(refused());
    }
    text.parse().map_err(|_| refused())
}

pub(super) fn deadline(text: &str) -> Result<Timestamp, FieldError> {
    json_format::parse_time(text)
        .ok_or_else(|| invalid("deadline", format!("deadline must be {}", json_format::TIME_RULE)))
}

/// Parses a number in the range of addresses (below 2^251), and returns it in one form.
pub fn address(text: &str) -> Result<String, FieldError> {
    let refused =
        || invalid("client_address", "client_address must be 0x and hex digits of a number below 2^251".to_owned());
    let digits = text.strip_prefix("0x").ok_or_else(refused)?;
    if digits.is_empty() || digits.len() > 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(refused());
    }
    let digits = digits.trim_start_matches('0').to_ascii_lowercase();
    if digits.len() > 63 || (digits.len() == 63 && digits.as_str() >= "8") {
        return Err(refused());
    }
    Ok(if digits.is_empty() { "0x0".to_owned() } else { format!("0x{digits}") })
}
