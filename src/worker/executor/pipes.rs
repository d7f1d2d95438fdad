//! Bounded reading and writing of a command's pipes.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::process::ChildStdin;
use tokio_util::sync::CancellationToken;

/// Bytes kept from the end of an output, for the report.
pub(super) const TAIL: usize = 2 * 1024;

/// How far an output of the command has been read.
#[derive(Default)]
pub(super) struct PipeState {
    bytes: AtomicU64,
    is_being_stored: AtomicBool,
    closed: CancellationToken,
}

impl PipeState {
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether the reader is busy with what it read last, so that writers may be waiting for it.
    pub fn is_being_stored(&self) -> bool {
        self.is_being_stored.load(Ordering::Relaxed)
    }

    /// Completes when everything was read, and no process has the pipe open.
    pub async fn until_closed(&self) {
        self.closed.cancelled().await;
    }
}

/// A reader that keeps a [`PipeState`] up to date.
pub(super) struct Watched<'a, R> {
    pub source: R,
    pub state: &'a PipeState,
}

impl<R: AsyncRead + Unpin> AsyncRead for Watched<'_, R> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (before, state) = (into.filled().len(), self.state);
        state.is_being_stored.store(false, Ordering::Relaxed);
        ready!(Pin::new(&mut self.source).poll_read(context, into))?;
        match into.filled().len() - before {
            0 if into.remaining() > 0 => state.closed.cancel(),
            size => {
                state.bytes.fetch_add(size as u64, Ordering::Relaxed);
                state.is_being_stored.store(true, Ordering::Relaxed);
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes the payload to standard input. The command need not read all of it.
pub(super) async fn feed(stdin: Option<ChildStdin>, input: &Bytes) {
    if let Some(mut stdin) = stdin
        && let Err(error) = stdin.write_all(input).await
    {
        tracing::debug!(%error, "command did not read all of its input");
    }
}

/// Reads to the end; `None` if there are more than `limit` bytes.
pub(super) async fn read_bounded(source: impl AsyncRead + Unpin, limit: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    source.take(limit.saturating_add(1)).read_to_end(&mut bytes).await?;
    Ok((bytes.len() as u64 <= limit).then_some(bytes))
}

/// Reads to the end into `tail`, keeping the last [`TAIL`] bytes.
pub(super) async fn read_tail(mut source: impl AsyncRead + Unpin, tail: &mut Vec<u8>) {
    let mut chunk = [0; 4_096];
    while let Ok(size @ 1..) = source.read(&mut chunk).await {
        tail.extend_from_slice(&chunk[..size]);
        let surplus = tail.len().saturating_sub(TAIL);
        tail.drain(..surplus);
    }
}

/// The end of an output as text.
pub(super) fn tail_text(tail: &[u8]) -> String {
    String::from_utf8_lossy(tail).trim_end().to_owned()
}
