//! Text that may contain credentials, and how to show it without them.

use std::fmt;

use serde::Deserialize;

/// `Debug` hides the text, `Display` shows it [`redacted`].
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text with its credentials. Never log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redacted(&self.0))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// A URL without user, password, query, and parts of its path that look like an access key.
pub fn redacted(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return if url.is_empty() { String::new() } else { "***".to_owned() };
    };
    // Is it a password with '?' in it, or a query with '@'? Either may be secret.
    if rest.find(['?', '#']).is_some_and(|query| rest[query..].contains('@')) {
        return format!("{scheme}://***");
    }
    let (rest, query) = rest.split_once(['?', '#']).map_or((rest, ""), |(rest, _)| (rest, "?***"));
    // A password may itself hold '/' or '@': everything before the last '@' goes.
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("***@", rest));
    let path: Vec<&str> = rest
        .split('/')
        .enumerate()
        .map(|(i, part)| if i > 0 && looks_like_a_key(part) { "***" } else { part })
        .collect();
    format!("{scheme}://{user}{}{query}", path.join("/"))
}

fn looks_like_a_key(part: &str) -> bool {
    part.len() >= 16 && part.bytes().any(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_keeps_what_tells_hosts_apart() {
        assert_eq!(redacted("http://127.0.0.1:5050"), "http://127.0.0.1:5050");
        assert_eq!(redacted("postgres://a:p/w@x@h:1/d"), "postgres://***@h:1/d");
        assert_eq!(redacted("postgres://a:p?w@h/d"), "postgres://***");
        assert_eq!(redacted("postgres://a:p#w@h/d?x=y"), "postgres://***");
        assert_eq!(redacted("https://h/path?key=a@b"), "https://***");
        assert_eq!(redacted("not a url"), "***");
        assert_eq!(redacted(""), "");
    }
}
