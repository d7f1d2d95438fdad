//! Gets the checkpoints of attempts into the cluster. [`crate::executor`] packs them.
//!
//! A checkpoint stays in a store of its own only while a coordinator copies it. An attempt has one copy under way, and
//! of those that wait only the newest is kept.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{FileReply, FileRequest, SaveCheckpoint, file_request};
use ciro_blobs::blob_store::{self, BlobStore, Pin};
use ciro_domain::files::FileRef;
use ciro_mesh::Lane;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

use crate::coordinator_client::{ANSWER_LIMIT, CoordinatorClient};
use crate::executor::{Attempt, Packed};

/// Failed requests after which a checkpoint is given up, and the pause between two requests.
const FAILURES_MAX: u32 = 60;
const PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Checkpoints {
    blobs: BlobStore,
    coordinators: CoordinatorClient,
    /// Each attempt that may still save has a clone.
    attempts: Arc<()>,
}

/// A checkpoint that coordinators can read until this is dropped.
struct Offered<'a> {
    blobs: &'a BlobStore,
    pin: Option<Pin>,
    file: FileRef,
}

impl Drop for Offered<'_> {
    fn drop(&mut self) {
        drop(self.pin.take());
        self.blobs.discard(&self.file.sha256);
    }
}

impl Checkpoints {
    /// The attempts of an earlier process have ended, so its checkpoints are removed.
    pub fn new(blobs: BlobStore, coordinators: CoordinatorClient) -> Self {
        blobs.digests().iter().for_each(|digest| blobs.discard(digest));
        Self { blobs, coordinators, attempts: Arc::default() }
    }

    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.attempts) == 1
    }

    /// Stores the checkpoints of an attempt until their sender is dropped.
    pub async fn store_all(&self, work: &Attempt, mut packed: mpsc::Receiver<Packed>) {
        let (_active, mut number) = (Arc::clone(&self.attempts), 0);
        while let Some(Packed { archive, used, stored }) = packed.recv().await {
            if !packed.is_empty() {
                continue;
            }
            number += 1;
            match self.store(work, number, archive, used).await {
                Ok(()) => _ = stored.send(()),
                Err(why) => work.tell(&format!("a checkpoint was not stored: {why}")),
            }
        }
    }

    async fn store(&self, work: &Attempt, number: u32, archive: std::fs::File, used: Duration) -> Result<(), String> {
        let offered = self.offer(archive.into()).await.map_err(|error| error.to_string())?;
        let (job, attempt) = work.key;
        self.ask(SaveCheckpoint {
            attempt: Some(wire::attempt_ref(job, attempt)),
            number,
            file: Some(wire::file_to_proto(offered.file)),
            used_ms: u64::try_from(used.as_millis()).unwrap_or(u64::MAX),
        })
        .await?;
        tracing::info!(%job, attempt, number, bytes = offered.file.size, "checkpoint stored");
        Ok(())
    }

    async fn offer(&self, mut archive: tokio::fs::File) -> Result<Offered<'_>, blob_store::Error> {
        let (mut draft, mut part) = (self.blobs.draft().await?, vec![0; 1 << 20]);
        while let size @ 1.. = archive.read(&mut part).await? {
            draft.write(&part[..size]).await?;
        }
        let (sha256, size) = draft.keep().await?;
        Ok(Offered { blobs: &self.blobs, pin: self.blobs.pin(&sha256), file: FileRef { sha256, size } })
    }

    /// Stays with one coordinator while that copies. The coordinator limits the time without progress.
    async fn ask(&self, save: SaveCheckpoint) -> Result<(), String> {
        let request = wire::encode(&FileRequest { body: Some(file_request::Body::Save(save)) });
        let mut why = "no coordinator has answered".to_owned();
        for _ in 0..FAILURES_MAX {
            if let Some(node) = self.coordinators.next() {
                let ask = || self.coordinators.mesh.request(node, Lane::Files, request.clone(), ANSWER_LIMIT);
                while let Some(FileReply { code, detail, .. }) = ask().await.ok().and_then(wire::decode) {
                    match code.as_str() {
                        "" => return Ok(()),
                        "refused" => return Err(detail),
                        "copying" => tokio::time::sleep(PAUSE).await,
                        _ => {
                            why = detail;
                            break;
                        }
                    }
                }
                self.coordinators.coordinators.avoid(node, clock::instant());
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(why)
    }
}
