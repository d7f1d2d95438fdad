//! Bounded reading and writing of a command's pipes.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::process::ChildStdin;
use tokio_util::sync::CancellationToken;

use crate::job_logs::{AttemptLog, Stream};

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

/// A reader that keeps a [`PipeState`] up to date, and copies to the attempt's log.
pub(super) struct Watched<'a, R> {
    pub source: R,
    pub state: &'a PipeState,
    pub log: &'a AttemptLog,
    pub stream: Stream,
}

impl<R: AsyncRead + Unpin> AsyncRead for Watched<'_, R> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (before, state) = (into.filled().len(), self.state);
        state.is_being_stored.store(false, Ordering::Relaxed);
        ready!(Pin::new(&mut self.source).poll_read(context, into))?;
        match into.filled().len() - before {
            0 if into.remaining() > 0 => state.closed.cancel(),
            size => {
                self.log.append(self.stream, &into.filled()[before..]);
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

/// Reads to the end, for the log only.
pub(super) async fn drain(mut source: Watched<'_, impl AsyncRead + Unpin>) {
    let _ = tokio::io::copy(&mut source, &mut tokio::io::sink()).await;
}
