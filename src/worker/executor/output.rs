//! Collects outputs: small ones in memory, large ones in the worker's store.

use tokio::io::{AsyncRead, AsyncReadExt};

use super::pipes;
use super::{AttemptResult, Failure};
use ciro_blobs::blob_store::{self, BlobStore, BlobWriter};

const CHUNK: usize = 256 * 1024;

/// Where outputs are stored that are too large for the log.
#[derive(Clone, Debug)]
pub struct OutputPolicy {
    pub blobs: BlobStore,
    /// Largest output that is sent with its report, in bytes.
    pub inline_max: u64,
}

impl OutputPolicy {
    /// Moves an output into the store if it is too large for its report.
    pub async fn store_output(&self, ended: AttemptResult) -> AttemptResult {
        match ended {
            AttemptResult::Output { bytes, exit_code } if bytes.len() as u64 > self.inline_max => {
                let stored = async {
                    let mut draft = self.blobs.draft().await?;
                    draft.write(&bytes).await?;
                    draft.keep().await
                };
                kept(stored.await, exit_code)
            }
            ended => ended,
        }
    }
}

/// Limit and destination of an attempt's output.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sink<'a> {
    /// Largest output, in bytes.
    pub max: u64,
    pub output_policy: Option<&'a OutputPolicy>,
}

/// The collected output of an attempt.
#[derive(Debug)]
pub(super) enum Taken {
    Small(Vec<u8>),
    Large(Box<BlobWriter>),
    /// Over the limit.
    TooLarge,
    /// The store has no space, or failed.
    NoPlace(blob_store::Error),
    /// Reading failed, so the output is incomplete.
    Unread(std::io::Error),
}

impl Sink<'_> {
    /// Reads to the end, or until the limit is exceeded.
    pub async fn take(&self, mut source: impl AsyncRead + Unpin) -> Taken {
        let Some(output_policy) = self.output_policy else {
            return match pipes::read_bounded(source, self.max).await {
                Ok(Some(bytes)) => Taken::Small(bytes),
                Ok(None) => Taken::TooLarge,
                Err(error) => Taken::Unread(error),
            };
        };
        let inline = self.max.min(output_policy.inline_max);
        let mut head = Vec::new();
        if let Err(error) = (&mut source).take(inline.saturating_add(1)).read_to_end(&mut head).await {
            return Taken::Unread(error);
        }
        match head.len() as u64 {
            size if size <= inline => Taken::Small(head),
            size if size > self.max => Taken::TooLarge,
            _ => self.store_large(output_policy, &head, source).await.unwrap_or_else(Taken::NoPlace),
        }
    }

    async fn store_large(
        &self,
        output_policy: &OutputPolicy,
        head: &[u8],
        mut source: impl AsyncRead + Unpin,
    ) -> Result<Taken, blob_store::Error> {
        let mut draft = Box::new(output_policy.blobs.draft().await?);
        draft.write(head).await?;
        let mut chunk = vec![0; CHUNK];
        loop {
            match source.read(&mut chunk).await {
                Ok(0) => return Ok(Taken::Large(draft)),
                Ok(size) if draft.size() + size as u64 > self.max => return Ok(Taken::TooLarge),
                Ok(size) => draft.write(&chunk[..size]).await?,
                Err(error) => return Ok(Taken::Unread(error)),
            }
        }
    }

    pub fn too_large(&self) -> Failure {
        Failure::permanent("output_too_large", format!("the output has more than {} bytes", self.max))
    }

    /// The result of an attempt that succeeded with this output.
    pub async fn end(&self, taken: Taken) -> AttemptResult {
        match taken {
            Taken::Small(bytes) => AttemptResult::Output { bytes: bytes.into(), exit_code: 0 },
            Taken::Large(draft) => kept(draft.keep().await, 0),
            Taken::TooLarge => AttemptResult::Failed(self.too_large()),
            Taken::NoPlace(error) => AttemptResult::Failed(no_place(&error)),
            Taken::Unread(error) => {
                AttemptResult::Failed(Failure::of_worker("workspace", format!("read output: {error}")))
            }
        }
    }
}

fn kept(stored: Result<(ciro_domain::Digest, u64), blob_store::Error>, exit_code: i32) -> AttemptResult {
    match stored {
        Ok((sha256, size)) => AttemptResult::StoredOnWorker { sha256, size, exit_code },
        Err(error) => AttemptResult::Failed(no_place(&error)),
    }
}

fn no_place(error: &blob_store::Error) -> Failure {
    match error {
        blob_store::Error::Full(_) => Failure::retryable("output_no_room", error.to_string()),
        blob_store::Error::File(_) => Failure::of_worker("output_no_room", error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use tokio::io::ReadBuf;

    use super::*;

    /// A reader that returns an error.
    struct Broken;

    impl AsyncRead for Broken {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::Error::other("broken")))
        }
    }

    #[tokio::test]
    async fn an_output_that_cannot_be_read_completely_is_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let blobs = BlobStore::open(directory.path(), 1 << 20, Duration::from_secs(60)).unwrap();
        let output_policy = OutputPolicy { blobs, inline_max: 10 };
        for output_policy in [None, Some(&output_policy)] {
            for before in [&b""[..], b"a part", b"more than fits into a report"] {
                let sink = Sink { max: 1_000, output_policy };
                let ended = sink.end(sink.take(before.chain(Broken)).await).await;
                assert_eq!(ended, AttemptResult::Failed(Failure::of_worker("workspace", "read output: broken")));
            }
        }
    }
}
