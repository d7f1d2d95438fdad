//! Recognises the answers with which a server asks for a later request.
//!
//! They follow the documentation of S3 ("Error best practices"), Google Cloud Storage ("Retry strategy"), GitHub ("Rate
//! limits for the REST API") and Hugging Face ("Hub Rate limits"). 520 to 524 are Cloudflare's answers for a server
//! behind it that fails.

use std::time::Duration;

use ciro_base::egress::parse_retry_after;
use ciro_domain::Timestamp;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;

/// The least wait after a 429 that names no time, and after GitHub's 403 that names none.
const AFTER_429: Duration = Duration::from_secs(10);
const AFTER_403: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    Named(Duration),
    /// The pauses grow from answer to answer.
    AtLeast(Duration),
}

/// `None` if waiting does not help. `body` is the beginning of an answer with the status 403.
pub(super) fn wait_after(status: StatusCode, headers: &HeaderMap, body: &[u8], now: Timestamp) -> Option<Wait> {
    let named = named_wait(headers, now);
    let least = match status.as_u16() {
        403 if named.is_some() => Duration::ZERO,
        403 if String::from_utf8_lossy(body).to_lowercase().contains("rate limit") => AFTER_403,
        429 => AFTER_429,
        408 | 425 | 500 | 502..=504 | 520..=524 => Duration::ZERO,
        _ => return None,
    };
    Some(named.filter(|named| !named.is_zero()).map_or(Wait::AtLeast(least), Wait::Named))
}

/// Servers send the time at which a limit is reset with every answer, so it counts only if no request is left.
fn named_wait(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let of_github = || {
        let reset = header("x-ratelimit-reset").filter(|_| header("x-ratelimit-remaining") == Some("0"))?;
        Some(Duration::from_secs(reset.parse::<u32>().ok()?.into()).saturating_sub(Duration::from_millis(now.0)))
    };
    let of_hugging_face = || {
        let parts: Vec<&str> = header("ratelimit")?.split(';').map(str::trim).collect();
        let secs = parts.iter().find_map(|part| part.strip_prefix("t=")).filter(|_| parts.contains(&"r=0"))?;
        Some(Duration::from_secs(secs.parse::<u32>().ok()?.into()))
    };
    header("retry-after").and_then(|said| parse_retry_after(said, now)).or_else(of_github).or_else(of_hugging_face)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(status: u16, headers: &[(&'static str, &str)], body: &str) -> Option<Wait> {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        wait_after(StatusCode::from_u16(status).unwrap(), &headers, body.as_bytes(), Timestamp(1_000_000))
    }

    #[test]
    fn the_documented_answers_give_their_waits() {
        let (named, growing) =
            (|secs| Some(Wait::Named(Duration::from_secs(secs))), Some(Wait::AtLeast(Duration::ZERO)));
        let github = |left, reset| [("x-ratelimit-remaining", left), ("x-ratelimit-reset", reset)];
        assert_eq!([408, 500, 502, 503, 504, 522].map(|status| wait(status, &[], "")), [growing; 6]);
        assert_eq!(wait(429, &[], ""), Some(Wait::AtLeast(AFTER_429)));
        assert_eq!(wait(403, &[("retry-after", "7")], ""), named(7));
        assert_eq!(wait(403, &github("0", "1030"), ""), named(30));
        assert_eq!(wait(403, &github("0", "990"), ""), growing, "this machine's clock is ahead");
        assert_eq!(wait(403, &github("9", "1030"), "a secondary Rate Limit"), Some(Wait::AtLeast(AFTER_403)));
        assert_eq!(wait(429, &[("ratelimit", "\"resolvers\";r=0;t=55")], ""), named(55));
    }

    #[test]
    fn a_refusal_is_no_overload() {
        assert_eq!(wait(403, &[("ratelimit", "\"resolvers\";r=2999;t=55")], "gated"), None);
        assert_eq!(wait(403, &[("x-ratelimit-remaining", "9"), ("x-ratelimit-reset", "1030")], ""), None);
        assert_eq!([400, 404, 501].map(|status| wait(status, &[("retry-after", "7")], "")), [None; 3]);
    }
}
