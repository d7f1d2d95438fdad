//! An HTTP/1.1 server for tests.
//!
//! The server parses requests and leaves the connection to the test, which can also hang, stop in the middle of an
//! answer, or send nonsense. A request body needs a `Content-Length`.
#![allow(clippy::unwrap_used, reason = "a failed expectation is the message of a test")]

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::tasks::Tasks;

/// A free port on the loopback address.
pub struct Listener(TcpListener);

impl Listener {
    pub async fn bind() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    pub async fn accept(&self) -> Connection {
        let (stream, _) = self.0.accept().await.unwrap();
        stream.set_nodelay(true).ok();
        Connection::new(stream)
    }

    /// Runs `handle` for every connection until `tasks` stops. Errors are ignored: a client may leave at any time.
    pub fn serve<F>(self, tasks: &Tasks, handle: impl Fn(Connection) -> F + Send + 'static)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let group = tasks.clone();
        tasks.spawn_until_stopped("test server", async move {
            loop {
                let connection = self.accept().await;
                let handled = handle(connection);
                group.spawn_until_stopped("test connection", async move { drop(handled.await) });
            }
        });
    }
}

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    /// Includes the query.
    pub path: String,
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// The body, or `null` if it is not JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Closed when it is dropped.
pub struct Connection<S = TcpStream>(BufReader<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// The stream, for example to start TLS on it before the first request.
    pub fn into_stream(self) -> S {
        self.0.into_inner()
    }

    /// Reads the next request. Fails when the client has closed the connection.
    pub async fn request(&mut self) -> io::Result<Request> {
        let first = self.line().await?;
        let [method, path, "HTTP/1.1"] = first.split(' ').collect::<Vec<_>>()[..] else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = self.line().await?.split_once(':') {
            let append = |earlier: &mut String| earlier.extend([", ", value.trim()]);
            headers.entry(name.to_ascii_lowercase()).and_modify(append).or_insert_with(|| value.trim().to_owned());
        }
        let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        Ok(Request { method: method.to_owned(), path: path.to_owned(), headers, body })
    }

    /// Sends any bytes, for example a [`response`].
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.0.write_all(bytes.as_ref()).await
    }

    /// Sends the last bytes, and closes the connection in an orderly way.
    pub async fn finish(mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.send(bytes).await?;
        self.0.shutdown().await
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.0.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line.trim_end().to_owned())
    }
}

/// A complete response. Each of `headers` is a line such as `location: /new`.
pub fn response(status: u16, headers: &[&str], body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let head = format!("HTTP/1.1 {status} Test\r\n{headers}content-length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}
