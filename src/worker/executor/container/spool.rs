//! Takes the standard output of Docker's client in a file, and passes it on at the worker's own pace.
//!
//! Two seconds after a container's exit, Docker's daemon drops the output that its client has not taken, and the client
//! still exits with 0. With a file, a slow or paused worker does not hold up the client. If the client was late anyway,
//! the output does not count.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use tokio::io::BufReader;
use tokio::net::unix::pipe;
use tokio_util::sync::CancellationToken;

/// The daemon buffers a megabyte before a slow client holds it up, so a cut output is never below this.
const CUT_BYTES_MIN: u64 = 500_000;

/// A client whose last write is at most this late was not cut off, in milliseconds.
const IN_TIME_MS: i64 = 1_900;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(super) struct Spool {
    pub file: File,
    ended: CancellationToken,
}

impl Spool {
    /// Creates the file. The pipe gives what is written to it, and closes after [`Self::end`].
    pub fn create(path: &Path) -> io::Result<(Self, pipe::Receiver)> {
        let spool = Self { file: File::create_new(path)?, ended: CancellationToken::new() };
        let (sender, receiver) = pipe::pipe()?;
        let copy = forward(File::open(path)?, sender, spool.ended.clone());
        // After an error the pipe has fewer bytes than the file, which `is_whole` finds.
        Tasks::new().spawn("container output", async move { drop(copy.await) });
        Ok((spool, receiver))
    }

    /// Call it when the client has exited.
    pub fn end(&self) {
        self.ended.cancel();
    }

    /// Whether the `read` bytes are all that the container printed. `exit_ms` gives the time of its exit.
    pub async fn is_whole(&self, read: u64, exit_ms: impl Future<Output = Option<i64>>) -> bool {
        let Some(about) = self.file.metadata().ok().filter(|about| about.len() == read) else { return false };
        let written_ms = about.mtime() * 1_000 + about.mtime_nsec() / 1_000_000;
        read < CUT_BYTES_MIN || exit_ms.await.is_some_and(|exit_ms| written_ms - exit_ms <= IN_TIME_MS)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.end();
    }
}

async fn forward(file: File, mut to: pipe::Sender, ended: CancellationToken) -> io::Result<()> {
    let mut file = BufReader::with_capacity(256 << 10, tokio::fs::File::from_std(file));
    loop {
        let is_last = ended.is_cancelled();
        tokio::io::copy_buf(&mut file, &mut to).await?;
        if is_last {
            return Ok(());
        }
        ended.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await;
    }
}
