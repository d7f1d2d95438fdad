//! The handshake of a WebSocket (RFC 6455), and the handover of its connection.
//!
//! A handler answers 101, and leaves the rest of its work with the connection. The [server](crate::server) continues
//! with that work in the connection's own task, so the limits of connections still count it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::io::{AsyncRead, AsyncWrite};
use warp::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use warp::reply::Response;

use crate::problem::{Code, Problem};

/// The standard's constant, by which a server shows that it has understood the request.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Repeats a refusal, because libraries for WebSockets hide the body of one.
pub const REFUSAL: &str = "x-ciro-refusal";

/// The requests and responses of a connection, without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Gets the connection, and the bytes that were already read from it.
pub type Continuation = Box<dyn FnOnce(Box<dyn Stream>, Bytes) -> BoxFuture<'static, ()> + Send>;

/// What follows when HTTP has ended on a connection.
#[derive(Default)]
pub struct Upgrade(Mutex<Option<Continuation>>);

impl Upgrade {
    pub fn set(&self, continuation: Continuation) {
        *self.0.lock() = Some(continuation);
    }

    pub fn take(&self) -> Option<Continuation> {
        self.0.lock().take()
    }
}

impl std::fmt::Debug for Upgrade {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Upgrade")
    }
}

/// The response that accepts a request for a WebSocket.
pub fn acceptance(headers: &HeaderMap) -> Result<Response, Problem> {
    require(headers, header::UPGRADE, "websocket")?;
    require(headers, header::CONNECTION, "upgrade")?;
    require(headers, header::SEC_WEBSOCKET_VERSION, "13")?;
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.filter(|key| STANDARD.decode(key.as_bytes()).is_ok_and(|bytes| bytes.len() == 16));
    let key = key.ok_or_else(|| invalid(&header::SEC_WEBSOCKET_KEY, "16 bytes in base64"))?;
    let proof = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), KEY_SUFFIX].concat()));

    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.extend(HeaderValue::try_from(proof).ok().map(|proof| (header::SEC_WEBSOCKET_ACCEPT, proof)));
    Ok(response)
}

/// Whether a header lists the word.
fn lists(headers: &HeaderMap, name: &HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|part| part.trim().eq_ignore_ascii_case(word))
}

fn require(headers: &HeaderMap, name: HeaderName, word: &str) -> Result<(), Problem> {
    if lists(headers, &name, word) { Ok(()) } else { Err(invalid(&name, word)) }
}

const HINT: &str = "This route is a WebSocket, which `ciro ssh` uses. A proxy must pass on Upgrade and Connection.";

fn invalid(name: &HeaderName, expected: &str) -> Problem {
    let problem = Problem::new(Code::InvalidHeader, format!("the header {name} must be {expected}"));
    problem.field(name.as_str()).hint(HINT)
}

/// The value of [`REFUSAL`], if the request asks for a WebSocket.
pub fn refusal(headers: &HeaderMap, problem: &Problem) -> Option<HeaderValue> {
    if !lists(headers, &header::UPGRADE, "websocket") {
        return None;
    }
    let hint = problem.hint.as_deref().unwrap_or(problem.code.hint());
    let json = serde_json::json!({"code": problem.code.as_str(), "detail": problem.detail, "hint": hint}).to_string();
    let in_ascii = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    HeaderValue::try_from(json.encode_utf16().map(in_ascii).collect::<String>()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of the standard.
    fn request() -> HeaderMap {
        let headers = [
            (header::UPGRADE, "WebSocket"),
            (header::CONNECTION, "keep-alive, Upgrade"),
            (header::SEC_WEBSOCKET_VERSION, "13"),
            (header::SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        headers.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn a_handshake_is_accepted_only_with_all_its_headers() {
        let accepted = acceptance(&request()).unwrap();
        assert_eq!(accepted.headers()[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        for name in request().keys() {
            let mut wrong = request();
            wrong.insert(name, HeaderValue::from_static("8"));
            assert_eq!(acceptance(&wrong).unwrap_err().field.as_deref(), Some(name.as_str()));
        }
    }

    #[test]
    fn the_header_of_a_refusal_is_json_in_ascii() {
        let problem = Problem::new(Code::NotRunning, "é\n\u{7f}\"🦀");
        let header = refusal(&request(), &problem).unwrap();
        let json: serde_json::Value = serde_json::from_str(header.to_str().unwrap()).unwrap();
        assert_eq!(
            json,
            serde_json::json!({"code": "not_running", "detail": problem.detail, "hint": problem.code.hint()})
        );
        assert_eq!(refusal(&HeaderMap::new(), &problem), None);
    }
}
