//! Whether a response has reached its client.
//!
//! The kernel takes megabytes that the client may never read. A client that leaves bytes unread resets the connection.
//! So a response has arrived when the client sends its next request, or closes the connection without a reset.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// How long the node waits for the client's close after its own. A response that takes longer does not count.
const CLOSE_WAIT: Duration = Duration::from_secs(30);

/// Of the current response of one connection.
#[derive(Debug, Default)]
pub struct Arrival(Mutex<Option<oneshot::Sender<()>>>);

impl Arrival {
    /// The receiver gets a value if the response arrives, and an error if the connection ends otherwise.
    pub fn expect(&self) -> oneshot::Receiver<()> {
        let (arrived, arrival) = oneshot::channel();
        *self.0.lock() = Some(arrived);
        arrival
    }

    pub fn confirm(&self) {
        if let Some(arrived) = self.0.lock().take() {
            let _ = arrived.send(());
        }
    }

    /// Decides when HTTP has ended on the connection without an error.
    pub async fn await_close<S: AsyncRead + Unpin>(&self, mut stream: Watched<S>) {
        if self.0.lock().is_none() {
            return;
        }
        let closed = tokio::time::timeout(CLOSE_WAIT, stream.read(&mut [0])).await;
        if closed.is_ok() && !stream.has_failed {
            self.confirm();
        }
    }
}

/// A stream that remembers an error. Hyper hides one that comes between two requests.
pub struct Watched<S> {
    stream: S,
    has_failed: bool,
}

impl<S> Watched<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, has_failed: false }
    }

    fn watch<T>(&mut self, poll: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>>
    where
        S: Unpin,
    {
        let polled = poll(Pin::new(&mut self.stream));
        // Many clients close TCP without ending TLS first.
        self.has_failed |= matches!(&polled, Poll::Ready(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof);
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.watch(|stream| stream.poll_read(context, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.watch(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.watch(|stream| stream.poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.watch(|stream| stream.poll_shutdown(context))
    }
}
