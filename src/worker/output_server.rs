//! Serves stored outputs that are too large for the log.
//!
//! Coordinators request one part at a time. The number of parts read at once is bounded; further requests are refused
//! as busy.

use std::sync::Arc;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{FetchRange, FetchReply};
use ciro_domain::Digest;
use ciro_mesh::{BUSY, Reply, fetch};
use tokio::sync::Semaphore;
use tracing::{error, warn};

use super::blob_store::{BlobStore, Missing};

/// Parts read at once.
const READS_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct OutputServer {
    pub blobs: BlobStore,
    reads: Arc<Semaphore>,
}

impl OutputServer {
    pub fn new(blobs: BlobStore) -> Self {
        Self { blobs, reads: Arc::new(Semaphore::new(READS_MAX)) }
    }

    /// Answers a coordinator in the background. False if the request is malformed.
    pub fn answer(&self, question: Bytes, reply: Reply, tasks: &Tasks) -> bool {
        let parsed = wire::decode::<FetchRange>(question).filter(|range| range.length <= fetch::PART_MAX);
        let Some((range, digest)) = parsed.and_then(|range| wire::digest(&range.sha256).map(|digest| (range, digest)))
        else {
            reply.refuse("malformed request");
            return false;
        };
        let Ok(permit) = Arc::clone(&self.reads).try_acquire_owned() else {
            reply.refuse(BUSY);
            return true;
        };
        let blobs = self.blobs.clone();
        tasks.spawn_until_stopped("fetch", async move {
            let read = blobs.read(&digest, range.offset, range.length).await;
            let answer = match read {
                Ok(data) => FetchReply { code: String::new(), data },
                Err(missing) => FetchReply { code: code(&digest, &missing).to_owned(), data: Bytes::new() },
            };
            reply.send(wire::encode(&answer));
            drop(permit);
        });
        true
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
