//! `X-Ciro-Deadline`: the time at which a client gives a request up.
//!
//! A node that hangs still reads its requests when it wakes, and cannot see how long they have waited. Without a
//! deadline, such a write could undo what its client has done through another node meanwhile.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::Timestamp;
use warp::http::HeaderMap;

use crate::json_format;
use crate::problem::{Code, Problem};

const NAME: &str = "X-Ciro-Deadline";

/// The request's deadline, if it has one.
///
/// # Errors
///
/// The header is not a time, or that time has passed.
pub fn of(headers: &HeaderMap) -> Result<Option<Instant>, Problem> {
    let Some(value) = headers.get(NAME) else { return Ok(None) };
    // Read first, so that a pause between the two clocks cannot extend the time.
    let before = clock::instant();
    Ok(before.checked_add(left(value.to_str().unwrap_or_default(), clock::now())?))
}

fn left(text: &str, now: Timestamp) -> Result<Duration, Problem> {
    let invalid =
        || Problem::new(Code::InvalidHeader, format!("{NAME} must be {}", json_format::TIME_RULE)).field(NAME);
    let deadline = json_format::parse_time(text).ok_or_else(invalid)?;
    if deadline <= now {
        let detail = format!("the request came too late: this node's time is {}", json_format::time(now));
        return Err(Problem::new(Code::RequestExpired, detail).field(NAME));
    }
    Ok(Duration::from_millis(deadline.since(now)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_a_time_that_has_not_passed() {
        let at = |text, now| left(text, Timestamp(now)).map_err(|problem| problem.code);
        assert_eq!(at("1970-01-01T00:00:10Z", 9_000), Ok(Duration::from_secs(1)));
        assert_eq!(at("1970-01-01T00:00:10Z", 10_000), Err(Code::RequestExpired));
        assert_eq!(at("soon", 0), Err(Code::InvalidHeader));
    }
}
