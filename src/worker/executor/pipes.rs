//! Bounded reading and writing of a command's pipes.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::process::{ChildStderr, ChildStdin};
use tokio_util::sync::CancellationToken;

use crate::files::job_logs::{AttemptLog, Stream};

/// The largest pipe that a process without privileges can ask for, by default.
const PIPE_BYTES_MAX: usize = 1 << 20;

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

/// Reads both outputs into the log during `step`, so that a process that prints while it ends is not blocked. Then
/// reads what is left in them.
pub(super) async fn drain_during(
    stdout: &mut (impl AsyncRead + AsFd + Unpin),
    stderr: &mut ChildStderr,
    log: &AttemptLog,
    step: impl Future<Output = ()>,
) {
    let state = &PipeState::default();
    let read = async {
        tokio::join!(
            drain(Watched { source: &mut *stdout, state, log, stream: Stream::Stdout }),
            drain(Watched { source: &mut *stderr, state, log, stream: Stream::Stderr })
        );
        pending().await
    };
    tokio::select! {
        () = read => {}
        () = step => {}
    }
    read_rest(stdout, log, Stream::Stdout);
    read_rest(stderr, log, Stream::Stderr);
}

/// Reads what a pipe holds now. It asks the kernel, because the runtime may not have noticed the last bytes. It does
/// not wait for the pipe's end, because a process that could not be killed may keep it open.
fn read_rest(pipe: &impl AsFd, log: &AttemptLog, stream: Stream) {
    let mut buffer = [0; 8 << 10];
    for _ in 0..PIPE_BYTES_MAX / buffer.len() {
        let Ok(size @ 1..) = nix::unistd::read(pipe, &mut buffer) else { return };
        log.append(stream, &buffer[..size]);
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[tokio::test]
    async fn what_a_command_printed_just_before_it_exited_is_in_the_log() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo result; seq 5000 >&2"]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut stdout = tokio::process::ChildStdout::from_std(child.stdout.take().unwrap()).unwrap();
        let mut stderr = ChildStderr::from_std(child.stderr.take().unwrap()).unwrap();
        // This blocks, so the runtime does not learn that the pipes are readable.
        child.wait().unwrap();
        let log = AttemptLog::default();
        drain_during(&mut stdout, &mut stderr, &log, async {}).await;
        assert_eq!(log.last_text(Stream::Stdout), "result");
        assert!(log.last_text(Stream::Stderr).ends_with("\n4999\n5000"));
    }
}
