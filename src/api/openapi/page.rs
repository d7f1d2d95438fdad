//! HTML pages, with the policy that browsers enforce on them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ciro_domain::Digest;
use warp::http::{HeaderValue, header};
use warp::reply::Response;

use crate::respond;

pub const HTML: &str = "text/html; charset=utf-8";

/// A page whose scripts and styles are inline.
pub struct Page {
    html: Bytes,
    policy: HeaderValue,
}

impl Page {
    pub fn new(html: impl Into<Bytes>) -> Self {
        let html: Bytes = html.into();
        let policy = policy(&String::from_utf8_lossy(&html));
        Self { html, policy: HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("default-src 'none'")) }
    }

    pub fn response(&self) -> Response {
        let mut response = respond::text(HTML, self.html.clone());
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, self.policy.clone());
        response
    }
}

/// Lets the page's own scripts and styles take effect, by their digests, and nothing else. So text that somebody
/// smuggles into the page can not run, and can not read the token that the web UI keeps. The page may only connect
/// to the node that it came from.
fn policy(html: &str) -> String {
    format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'",
        digests(html, "<script>", "</script>"),
        digests(html, "<style>", "</style>")
    )
}

/// The digests of all texts between `open` and `close`.
fn digests(html: &str, open: &str, close: &str) -> String {
    let texts = html.split(open).skip(1).filter_map(|rest| rest.split_once(close));
    let digest = |text: &str| format!("'sha256-{}'", BASE64.encode(Digest::of(text.as_bytes()).0));
    let digests: Vec<String> = texts.map(|(text, _)| digest(text)).collect();
    if digests.is_empty() { "'none'".to_owned() } else { digests.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_names_the_inline_texts_by_their_digest() {
        let policy = policy("<style></style><script>a</script><p>x</p><script></script>");
        let empty = "'sha256-47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU='";
        let script = "'sha256-ypeBEsobvcr6wjGzmiPcTaeG7/gUfE5yuYB3ha/uSLs='";
        assert!(policy.contains(&format!("script-src {script} {empty}; style-src {empty};")), "{policy}");
        assert!(super::policy("<p>x</p>").contains("script-src 'none'; style-src 'none';"));
    }
}
