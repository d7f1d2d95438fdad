//! A minimal HTTP client for one connection.
//!
//! A node answers a read or a submission in some tens of microseconds. A general HTTP client takes as long
//! again on the same cores, so half of the measured time would be its own. This one supports
//! neither chunked answers nor redirects.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hyper::Uri;
use hyper::header::HeaderValue;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Most headers of an answer; nodes send about a dozen.
const HEADERS_MAX: usize = 64;

pub(super) struct Connection {
    /// Host and port.
    node: String,
    /// The headers of every request, and the empty line after them.
    headers: String,
    connection: Option<TcpStream>,
    /// The bytes of the current answer so far.
    answer: Vec<u8>,
}

impl Connection {
    /// `node` as `http://host:port`; `token`: the `Authorization` header.
    pub(super) fn new(node: &str, token: Option<&HeaderValue>) -> anyhow::Result<Self> {
        let uri: Uri = node.parse().with_context(|| format!("{node} is not a URL"))?;
        ensure!(uri.scheme_str() == Some("http"), "{node}: reads can only be measured over http, not https");
        let host = uri.host().with_context(|| format!("{node} has no host"))?;
        let node = format!("{host}:{}", uri.port_u16().unwrap_or(80));
        let token = match token {
            Some(token) => format!("authorization: {}\r\n", token.to_str()?),
            None => String::new(),
        };
        let headers = format!("host: {node}\r\n{token}\r\n");
        Ok(Self { node, headers, connection: None, answer: Vec::new() })
    }

    /// Reads `path` and discards the answer.
    pub(super) async fn read(&mut self, path: &str) -> Result<(), String> {
        self.send(format!("GET {path} HTTP/1.1\r\n{}", self.headers)).await
    }

    /// Submits a job in JSON with an idempotency key, and discards the answer.
    pub(super) async fn submit(&mut self, key: &str, job: &str) -> Result<(), String> {
        let (length, headers) = (job.len(), &self.headers);
        let own = format!("content-type: application/json\r\ncontent-length: {length}\r\nidempotency-key: {key}");
        self.send(format!("POST /jobs HTTP/1.1\r\n{own}\r\n{headers}{job}")).await
    }

    async fn send(&mut self, request: String) -> Result<(), String> {
        match tokio::time::timeout(TIMEOUT, self.exchange(&request)).await {
            Ok(answered) => answered.map_err(|error| format!("{}: {error:#}", self.node)),
            Err(_) => Err(format!("{} did not answer within {TIMEOUT:?}", self.node)),
        }
    }

    /// The connection is kept only after a good answer.
    async fn exchange(&mut self, request: &str) -> anyhow::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        connection.write_all(request.as_bytes()).await?;
        self.answer.clear();
        let mut whole = None;
        while whole.is_none_or(|whole| self.answer.len() < whole) {
            ensure!(connection.read_buf(&mut self.answer).await? > 0, "the connection ended within an answer");
            if whole.is_none() {
                whole = length(&self.answer)?;
            }
        }
        self.connection = Some(connection);
        Ok(())
    }

    async fn connect(&self) -> anyhow::Result<TcpStream> {
        let connection = TcpStream::connect(&self.node).await?;
        connection.set_nodelay(true)?;
        Ok(connection)
    }
}

/// Total length of an answer with its head; `None` while the head is incomplete.
///
/// # Errors
///
/// The status is not 2xx, or there is no Content-Length.
fn length(answer: &[u8]) -> anyhow::Result<Option<usize>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(begin) = head.parse(answer)? else { return Ok(None) };
    let status = head.code.unwrap_or_default();
    if !(200..300).contains(&status) {
        bail!("answered {status}");
    }
    let length = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok());
    Ok(Some(begin + length.context("the answer has no Content-Length")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_ends_after_its_content_length() {
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(length(answer).unwrap(), Some(answer.len()));
        assert_eq!(length(&answer[..20]).unwrap(), None, "the head is incomplete");
        assert!(length(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 3\r\n\r\n").is_err());
        assert!(length(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
    }
}
