//! Fields that several requests about money have, and their checks.

use ciro_domain::money::books::{Month, NOTE_MAX, is_note};
use ciro_domain::{Price, State, Timestamp};
use ciro_submission::invalid;

use crate::problem::{Code, Problem};
use crate::request::Request;

pub fn note(text: Option<String>) -> Result<Box<str>, Problem> {
    let refused = || invalid("note", format!("note must have at most {NOTE_MAX} bytes, without control characters"));
    Ok(Some(text.unwrap_or_default()).filter(|text| is_note(text)).ok_or_else(refused)?.into())
}

pub fn positive_amount(text: &str) -> Result<Price, Problem> {
    let amount = ciro_submission::price("amount", text)?;
    if amount.0 == 0 { Err(invalid("amount", "amount must be more than 0".to_owned()).into()) } else { Ok(amount) }
}

pub fn month(request: &Request) -> Option<Month> {
    request.text("month")?.parse().ok()
}

/// The time at which the books begin.
pub fn books_since(state: &State) -> Result<Timestamp, Problem> {
    state.books().since().ok_or_else(|| Problem::new(Code::NoStatement, "the books have not begun"))
}
