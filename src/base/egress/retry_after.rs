//! The header `Retry-After` in the answers of other servers.

use std::time::Duration;

use ciro_domain::Timestamp;
use reqwest::{Response, StatusCode, header};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use crate::clock;

/// How long an overloaded server asks to be left alone.
pub fn retry_after(response: &Response) -> Option<Duration> {
    let busy = matches!(response.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
    let said = response.headers().get(header::RETRY_AFTER).filter(|_| busy)?.to_str().ok()?;
    parse_retry_after(said, clock::now())
}

/// Parses seconds or an HTTP date.
pub fn parse_retry_after(said: &str, now: Timestamp) -> Option<Duration> {
    if let Ok(seconds) = said.trim().parse::<u32>() {
        return Some(Duration::from_secs(seconds.into()));
    }
    let at = OffsetDateTime::parse(said.trim(), &Rfc2822).ok()?;
    let at = u64::try_from(at.unix_timestamp()).ok()?.checked_mul(1_000)?;
    Some(Duration::from_millis(at.saturating_sub(now.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_parsed_as_seconds_or_as_a_date() {
        // 1994-11-06T08:49:37Z.
        let now = Timestamp(784_111_777_000);
        let secs = |secs| Some(Duration::from_secs(secs));
        assert_eq!(parse_retry_after(" 120 ", now), secs(120));
        assert_eq!(parse_retry_after("Sun, 06 Nov 1994 08:50:37 GMT", now), secs(60));
        assert_eq!(parse_retry_after("Sun, 06 Nov 1994 08:00:00 GMT", now), secs(0), "a date in the past");
        for unfit in ["", "soon", "-1", "1.5", "99999999999999999999"] {
            assert_eq!(parse_retry_after(unfit, now), None, "{unfit}");
        }
    }
}
