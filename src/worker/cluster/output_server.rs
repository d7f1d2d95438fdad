//! Serves stored outputs that are too large for the log, and the logs of jobs.
//!
//! Coordinators request one part at a time. The number of parts read at once is bounded; further requests wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::{FetchRange, FetchReply, LogPart};
use ciro_base::{clock, wire};
use ciro_domain::{Digest, Timestamp};
use ciro_mesh::{Reply, fetch};
use tokio::sync::Semaphore;
use tracing::{error, warn};

use crate::attempts::running_attempts::Key;
use crate::files::checkpoints;
use crate::files::job_logs::{JobLogs, Stream};
use ciro_blobs::blob_store::{BlobStore, Missing};

/// Parts read at once.
const READS_MAX: usize = 16;

/// Milliseconds without a new output or a read, after which no copy is under way. It covers a report and a first read.
const QUIET_MS: u64 = 3_000;

#[derive(Clone, Debug)]
pub(crate) struct OutputServer {
    pub blobs: BlobStore,
    checkpoints: checkpoints::Store,
    logs: JobLogs,
    reads: Arc<Semaphore>,
    read_at: Arc<AtomicU64>,
}

impl OutputServer {
    pub fn new(blobs: BlobStore, checkpoints: checkpoints::Store, logs: JobLogs) -> Self {
        Self { blobs, checkpoints, logs, reads: Arc::new(Semaphore::new(READS_MAX)), read_at: Arc::default() }
    }

    /// Whether the leader is probably copying an output, or about to. If the worker ends now, its job runs again.
    pub fn is_being_read(&self) -> bool {
        let last = self.blobs.newest().unwrap_or_default().max(Timestamp(self.read_at.load(Ordering::Relaxed)));
        clock::now().since(last) < QUIET_MS
    }

    /// Answers a coordinator in the background. False if the request is malformed.
    pub fn answer(&self, question: Bytes, reply: Reply, tasks: &Tasks) -> bool {
        let parsed = wire::decode::<FetchRange>(question).filter(|range| range.length <= fetch::PART_MAX);
        let Some((wanted, range)) = parsed.and_then(|range| Some((Wanted::of(&range)?, range))) else {
            reply.refuse("malformed request");
            return false;
        };

        let server = self.clone();
        tasks.spawn_until_stopped("fetch", async move {
            if let Wanted::Log(key, stream) = wanted
                && range.log.as_ref().is_some_and(|log| log.wait)
            {
                let _ =
                    tokio::time::timeout(fetch::LOG_WAIT, server.logs.until_beyond(key, stream, range.offset)).await;
            }
            let permit = server.reads.acquire().await;
            let answer = match wanted {
                Wanted::Output(digest) => server.read_output(&digest, &range).await,
                Wanted::Log(key, stream) => server.read_log(key, stream, &range).await,
            };
            reply.send(wire::encode(&answer));
            drop(permit);
        });
        true
    }

    async fn read_output(&self, digest: &Digest, range: &FetchRange) -> FetchReply {
        // The leader asks for the first byte again and again, to see that an output without room in the cluster exists.
        let is_probe = range.offset == 0 && range.length == 1;
        if !is_probe {
            self.read_at.store(clock::now().0, Ordering::Relaxed);
        }
        let read = match self.blobs.size(digest) {
            Some(_) => self.blobs.read(digest, range.offset, range.length).await,
            None => self.checkpoints.read(digest, range.offset, range.length).await,
        };
        match read {
            Ok(data) => FetchReply { data, ..FetchReply::default() },
            Err(Missing::Gone) if self.checkpoints.is_preparing() => {
                FetchReply { code: "failed".to_owned(), ..FetchReply::default() }
            }
            Err(missing) => FetchReply { code: code(digest, &missing).to_owned(), ..FetchReply::default() },
        }
    }

    async fn read_log(&self, key: Key, stream: Stream, range: &FetchRange) -> FetchReply {
        let (code, (part, data)) = match self.logs.read(key, stream, range.offset, range.length).await {
            Ok(Some(read)) => ("", read),
            Ok(None) => ("gone", <(LogPart, _)>::default()),
            Err(error) => {
                error!(job = %key.0, attempt = key.1, %error, "cannot read a job's log");
                ("failed", Default::default())
            }
        };
        FetchReply { code: code.to_owned(), data: data.into(), log: Some(part) }
    }
}

enum Wanted {
    Output(Digest),
    Log(Key, Stream),
}

impl Wanted {
    /// `None` if the request is malformed.
    fn of(range: &FetchRange) -> Option<Self> {
        let Some(log) = &range.log else { return wire::digest(&range.sha256).map(Self::Output) };
        let stream = match (log.merged, log.stdout) {
            (true, _) => Stream::Merged,
            (false, true) => Stream::Stdout,
            (false, false) => Stream::Stderr,
        };
        Some(Self::Log(wire::parse_attempt(log.attempt.as_ref())?, stream))
    }
}

fn code(sha256: &Digest, missing: &Missing) -> &'static str {
    match missing {
        Missing::Gone => "gone",
        Missing::Range => "range",
        Missing::Damaged => {
            warn!(%sha256, "a stored output is damaged");
            "damaged"
        }
        Missing::File(error) => {
            error!(%sha256, %error, "cannot read an output");
            "failed"
        }
    }
}
