//! Validation of a job's callback URL.

use ciro_base::egress;
use reqwest::Url;

use super::{FieldError, invalid, unavailable};

/// Longest URL, in characters.
const URL_MAX: usize = 2_000;

/// Rules for the callback URLs of submissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Callbacks {
    /// Whether loopback, link-local and private addresses are allowed too.
    pub allow_private: bool,
}

/// The URL in its normal form. `rules` is `None` if callbacks are disabled.
///
/// # Errors
///
/// The URL is not valid, or not allowed.
pub fn check(url: Option<&str>, rules: Option<Callbacks>) -> Result<Option<Box<str>>, FieldError> {
    let Some(text) = url else { return Ok(None) };
    let rules = rules.ok_or_else(|| {
        unavailable(
            "callback_url",
            "callback_url is not available, because callbacks are disabled",
            "Omit it, and use GET /events or GET /jobs/{id}?wait=terminal instead.",
        )
    })?;
    let refused = |what: String, hint: &'static str| {
        let error = invalid("callback_url", format!("callback_url {what}"));
        Err(FieldError { hint: Some(hint), ..error })
    };
    const FORM: &str = "Set an http or https URL, such as https://example.org/hooks/ciro.";
    if text.len() > URL_MAX {
        return refused(format!("must have at most {URL_MAX} characters, not {}", text.len()), FORM);
    }
    if !["http://", "https://"].iter().any(|scheme| text.starts_with(scheme)) {
        return refused("must begin with http:// or https://".to_owned(), FORM);
    }
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return refused("must be visible ASCII characters; percent-encode all others".to_owned(), FORM);
    }
    let Ok(url) = Url::parse(text) else { return refused("is not a URL".to_owned(), FORM) };
    if !url.username().is_empty() || url.password().is_some() {
        let hint = "Every node sees the URL. Use a secret path or query instead, or verify signatures: see \
                    docs/guides/callbacks.md.";
        return refused("must not contain a user name or password".to_owned(), hint);
    }
    if url.fragment().is_some() {
        return refused(
            "must not have a fragment".to_owned(),
            "Fragments are never sent. Remove # and the text after it.",
        );
    }
    if egress::refuses(&url, rules.allow_private) {
        return Err(not_public());
    }
    let spelt = url.as_str();
    if spelt.len() > URL_MAX {
        return refused(format!("must have at most {URL_MAX} characters after percent-encoding"), FORM);
    }
    Ok(Some(spelt.into()))
}

/// As [`check`], and it looks the host up, as the leader does before each post.
///
/// # Errors
///
/// The leader would not post to it now.
pub async fn check_host(url: &str, rules: Option<Callbacks>, resolver: &egress::Resolver) -> Result<(), FieldError> {
    let url = check(Some(url), rules)?.and_then(|url| Url::parse(&url).ok());
    let Some(host) = url.as_ref().and_then(Url::domain) else { return Ok(()) };
    match resolver.look_up(host.to_owned()).await {
        Ok(_) => Ok(()),
        Err(error) if egress::is_not_public(&*error) => Err(not_public()),
        Err(_) => Err(invalid("callback_url", format!("callback_url has the host {host}, which the node cannot find"))),
    }
}

fn not_public() -> FieldError {
    let detail = "callback_url must not have a loopback, link-local or private address".to_owned();
    let hint = "Use a host on the public internet, or ask the operator to set callbacks.allow_private.";
    FieldError { hint: Some(hint), ..invalid("callback_url", detail) }
}

#[cfg(test)]
mod tests {
    use super::super::{Rejected, Submission, SubmissionLimits, ValidSubmission, code, decode};
    use super::Callbacks;

    fn submit(url: &str, allow_private: bool) -> Result<ValidSubmission, Rejected> {
        let body = serde_json::json!({"type": "sha256", "payload": "aGk=", "callback_url": url}).to_string();
        let limits = SubmissionLimits { callbacks: Some(Callbacks { allow_private }), ..SubmissionLimits::from(16) };
        Ok(decode::json::<Submission>(body.as_bytes())?.check(limits)?)
    }

    #[test]
    fn callback_urls_are_normalised() {
        let (plain, spelt) = (submit("https://example.org/", false), submit("https://EXAMPLE.org:443", false));
        let (plain, spelt) = (plain.unwrap(), spelt.unwrap());
        assert_eq!(plain.spec.callback_url.as_deref(), Some("https://example.org/"));
        assert_eq!(plain.fingerprint(), spelt.fingerprint());
        assert_ne!(plain.fingerprint(), submit("https://example.org/a", false).unwrap().fingerprint());
        assert!(submit(&format!("https://example.org/{}", "a".repeat(1_980)), false).is_ok());
        for local in ["http://127.0.0.1:9/x?y=z", "http://[::1]/", "http://169.254.169.254/latest"] {
            assert!(submit(local, true).is_ok(), "{local}");
        }
    }

    #[test]
    fn invalid_and_forbidden_callback_urls_are_refused() {
        let long = format!("https://example.org/{}", "a".repeat(1_981));
        let encoded = format!("https://example.org/{}", "\"".repeat(1_000));
        let cases = [
            ("", "must begin with http:// or https://"),
            ("ftp://example.org/", "must begin with http:// or https://"),
            ("file:///etc/passwd", "must begin with http:// or https://"),
            ("//example.org/", "must begin with http:// or https://"),
            ("https://example.org/ü", "must be visible ASCII"),
            ("https://example.org/\r\nHost:x", "must be visible ASCII"),
            ("https://", "is not a URL"),
            ("http://example.org:99999/", "is not a URL"),
            ("https://user@example.org/", "must not contain a user"),
            ("https://user:pass@example.org/", "must not contain a user"),
            ("https://example.org/#top", "must not have a fragment"),
            ("http://127.0.0.1/", "must not have a loopback"),
            ("http://0x7f.0.0.1/", "must not have a loopback"),
            ("http://[::ffff:169.254.169.254]/", "must not have a loopback"),
            ("http://10.0.0.7:8080/", "must not have a loopback"),
            (&long, "must have at most 2000 characters, not 2001"),
            (&encoded, "after percent-encoding"),
        ];
        for (url, detail) in cases {
            let rejected = submit(url, false).expect_err(url);
            assert_eq!(
                (rejected.field.as_deref(), rejected.code),
                (Some("callback_url"), code::INVALID_FIELD),
                "{url}"
            );
            assert!(rejected.message.contains(detail), "{url}: {}", rejected.message);
            assert!(!rejected.message.contains("pass@"), "{}", rejected.message);
        }
    }

    #[test]
    fn callback_urls_are_refused_if_callbacks_are_disabled() {
        let body = r#"{"type":"sha256","payload":"aGk=","callback_url":"https://example.org/"}"#;
        let refused = decode::json::<Submission>(body.as_bytes()).unwrap().check(16).unwrap_err();
        assert_eq!((refused.field, refused.fault), ("callback_url", super::super::ErrorKind::NotAvailable));
        assert!(refused.hint.is_some());
        let none = r#"{"type":"sha256","payload":"aGk=","callback_url":null}"#;
        assert_eq!(decode::json::<Submission>(none.as_bytes()).unwrap().check(16).unwrap().spec.callback_url, None);
    }
}
