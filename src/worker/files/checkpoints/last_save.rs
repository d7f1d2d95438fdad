//! Delivers the [last save](crate::executor::LastSave) of a run's attempt, and keeps it until a better copy is safe.
//!
//! Invariants
//!
//! * Only the cluster's answer or the owner deletes it: no limit and no time does.
//! * The attempt's report is held until the cluster has the save, or knows that this worker keeps it.
//! * A stop of the worker waits for the first copy, and never for a save that the cluster has refused.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{self as proto, SaveCheckpoint};
use ciro_blobs::blob_store::{self, BlobStore};
use ciro_blobs::checkpoint::Packed;
use ciro_domain::files::FileRef;
use ciro_domain::jobs::project_run::RESULT_MAX;

use super::{Answer, Checkpoints, FAILURES_MAX, NOTICE_FAILURES_MAX, Offer, within_limit};
use crate::attempts::running_attempts::Key;
use crate::executor::{Ended, LastSave, tree_bytes};
use crate::owner::status::KeptSave;

/// The pause between two offers of a kept save. It grows by as much for each [`KEPT_PER_PAUSE`] of them.
const OFFER_PAUSE: Duration = Duration::from_secs(5);
const KEPT_PER_PAUSE: usize = 50;
const READ_BYTES: u64 = 1 << 20;

/// One client's kept saves may have this part of the worker's disk.
const DISK_SHARE: u64 = 4;

/// The saves that the cluster has not taken.
#[derive(Default)]
pub(crate) struct Kept(BTreeMap<Key, KeptSave>);

impl Kept {
    pub fn all(&self) -> Vec<KeptSave> {
        self.0.values().cloned().collect()
    }

    /// Whether this client's runs are refused. `client` is empty for callers without a token.
    pub fn exceeds_share(&self, client: &str, disk_bytes: u64) -> bool {
        let refused = self.0.values().filter(|save| !save.cause.is_empty());
        let own = refused.filter(|save| save.client.as_deref().unwrap_or_default() == client);
        own.map(|save| save.bytes).sum::<u64>() > disk_bytes / DISK_SHARE
    }
}

/// A last save on its way.
pub(crate) struct Delivery {
    save: LastSave,
    archive: Option<Arc<Packed>>,
    /// While it exists, coordinators can read the archive.
    offer: Option<Arc<Offer>>,
    /// See [`super::Store::is_preparing`].
    preparing: Option<Arc<()>>,
}

/// The outcome of the first offers.
pub(crate) enum Delivered {
    /// The worker has deleted its files.
    Needless,
    /// With the cause.
    Kept(String),
    /// The worker stops. Its next process continues.
    Interrupted,
}

impl Delivery {
    pub fn key(&self) -> Key {
        self.save.key
    }

    pub fn is_of_container(&self) -> bool {
        self.save.record.is_of_container
    }

    /// The attempt's report must be on the disk, since a success is known only from that. If the record cannot be
    /// written, the next process takes the files for half written.
    pub async fn note_end(&self) {
        let save = self.save.clone();
        if let Ok(Err(error)) = Tasks::new().spawn_blocking(move || save.write_record()).await {
            tracing::warn!(job = %self.save.key.0, attempt = self.save.key.1, %error, "cannot note the end of a run");
        }
    }

    /// A smaller save may be the run's result too, which must not change.
    async fn has_large_temporary_files(&self) -> bool {
        let directory = [self.save.temporary_files()];
        let is_large = self.archive.as_ref().is_none_or(|it| it.size() > RESULT_MAX) || self.save.drops_temporary;
        let has_any = move || tree_bytes(&directory, READ_BYTES).is_ok_and(|bytes| bytes >= READ_BYTES);
        is_large && Tasks::new().spawn_blocking(has_any).await.unwrap_or(false)
    }

    /// With a `trouble`, the cluster only notes that this worker keeps the save.
    fn request(&self, trouble: Option<&str>) -> SaveCheckpoint {
        let ((job, attempt), end) = (self.save.key, self.save.record.end);
        let is_removed = self.offer.is_none();
        let is_for_checkpoint = end.is_whole && !is_removed && trouble.is_none();
        let failure = "the worker keeps its last save until all nodes are upgraded, and the feature level is raised";
        let trouble = within_limit(trouble.unwrap_or_default().to_owned());
        let file = self.offer.as_ref().map_or(FileRef { sha256: Default::default(), size: 0 }, |offer| offer.file);
        SaveCheckpoint {
            attempt: Some(wire::attempt_ref(job, attempt)),
            number: end.number,
            file: Some(wire::file_to_proto(file)),
            parts: self.offer.iter().flat_map(|offer| &offer.parts).copied().map(wire::file_to_proto).collect(),
            used_ms: end.used_ms,
            is_final: end.is_final,
            failure: if is_for_checkpoint { String::new() } else { failure.to_owned() },
            last: Some(proto::LastSave { is_whole: end.is_whole, is_removed, trouble }),
            ..SaveCheckpoint::default()
        }
    }
}

impl Checkpoints {
    pub fn delivery(&self, Ended { save, archive }: Ended) -> Delivery {
        Delivery { save, archive, offer: None, preparing: Some(Arc::clone(&self.store.preparing.0)) }
    }

    /// Offers the save until the cluster has it, or knows that this worker keeps it.
    pub async fn deliver(&self, delivery: &mut Delivery, outputs: &BlobStore) -> Delivered {
        let mut delivered = self.offer_until_answered(delivery, outputs).await;
        // The temporary files go only if that lets the cluster take the others.
        for drops_temporary in [true, false] {
            if !matches!(delivered, Delivered::Kept(_)) || !delivery.has_large_temporary_files().await {
                break;
            }
            (delivery.save.drops_temporary, delivery.archive, delivery.offer) = (drops_temporary, None, None);
            delivered = self.offer_until_answered(delivery, outputs).await;
        }
        delivered
    }

    async fn offer_until_answered(&self, delivery: &mut Delivery, outputs: &BlobStore) -> Delivered {
        loop {
            match self.offer_once(delivery, outputs).await {
                Delivered::Interrupted if !self.is_stopping.load(Ordering::Relaxed) => {}
                delivered => return delivered,
            }
        }
    }

    /// Offers a save again and again that the cluster has refused for this reason. It may be dropped at any time.
    pub async fn keep(&self, mut delivery: Delivery, mut why: String, outputs: &BlobStore) {
        let (job, attempt) = delivery.key();
        tracing::warn!(%job, attempt, why, "the cluster has not stored a last save, so this worker keeps it");
        loop {
            let kept = self.note_kept(&delivery, &why);
            tokio::time::sleep(OFFER_PAUSE * u32::try_from(1 + kept / KEPT_PER_PAUSE).unwrap_or(u32::MAX)).await;
            match self.offer_once(&mut delivery, outputs).await {
                Delivered::Needless => break,
                Delivered::Kept(cause) => why = cause,
                Delivered::Interrupted => {}
            }
        }
    }

    /// Returns the number of kept saves.
    fn note_kept(&self, Delivery { save, archive, .. }: &Delivery, why: &str) -> usize {
        let bytes = archive.as_ref().map_or(0, |archive| archive.size());
        let mut kept = self.kept.lock();
        kept.0.insert(save.key, KeptSave { cause: why.to_owned(), ..KeptSave::of(save, bytes) });
        kept.0.len()
    }

    async fn offer_once(&self, delivery: &mut Delivery, outputs: &BlobStore) -> Delivered {
        let prepared = self.prepare_offer(delivery).await;
        delivery.preparing = None;
        if let Err(why) = prepared {
            return Delivered::Kept(format!("the worker cannot read it: {why}"));
        }
        // The owner sees it also while no coordinator answers.
        if delivery.offer.is_some() && !self.kept.lock().0.contains_key(&delivery.key()) {
            self.note_kept(delivery, "");
        }
        let mut request = delivery.request(None);
        let mut answer = self.ask(&request, FAILURES_MAX, || false).await;
        if let Answer::Failed(why) = &answer {
            request = delivery.request(Some(why));
            answer = self.ask(&request, NOTICE_FAILURES_MAX, || false).await;
            // The files may have changed, if a process has outlived its worker.
            delivery.archive = None;
        }
        match answer {
            Answer::Needless => {}
            Answer::Accepted if request.failure.is_empty() => self.keep_result(delivery, outputs).await,
            Answer::Accepted if delivery.offer.is_none() => {}
            Answer::Accepted => return Delivered::Kept(request.failure),
            Answer::Kept(why) | Answer::Refused(why) => return Delivered::Kept(why),
            Answer::Failed(_) | Answer::GaveWay => return Delivered::Interrupted,
        }
        self.remove(delivery).await;
        Delivered::Needless
    }

    /// Leaves no offer if the owner has removed the files.
    async fn prepare_offer(&self, delivery: &mut Delivery) -> Result<(), String> {
        if !delivery.save.has_files() {
            (delivery.archive, delivery.offer) = (None, None);
            return Ok(());
        } else if delivery.archive.is_some() && delivery.offer.is_some() {
            return Ok(());
        }
        let save = delivery.save.clone();
        let archive = match delivery.archive.clone() {
            Some(archive) => archive,
            None => {
                let packed = Tasks::new().spawn_blocking(move || save.pack()).await;
                Arc::new(packed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?)
            }
        };
        delivery.archive = Some(Arc::clone(&archive));
        delivery.offer = Some(self.store.offer(archive, delivery.save.record.file_max_bytes).await?);
        Ok(())
    }

    /// A leader of 0.7.0 fetches a result although it has the same bytes as a checkpoint.
    async fn keep_result(&self, delivery: &Delivery, outputs: &BlobStore) {
        let is_result = |archive: &&Arc<Packed>| delivery.save.record.end.is_final && archive.size() <= RESULT_MAX;
        if let Some(archive) = delivery.archive.as_ref().filter(is_result)
            && let Err(error) = copy(archive, outputs).await
        {
            tracing::warn!(job = %delivery.key().0, %error, "cannot keep the result of a run");
        }
    }

    async fn remove(&self, delivery: &mut Delivery) {
        let (save, (job, attempt)) = (delivery.save.clone(), delivery.key());
        delivery.offer = None;
        // If this fails, the process ends, and the next one asks again.
        let _ = Tasks::new().spawn_blocking(move || save.remove()).await;
        self.kept.lock().0.remove(&delivery.key());
        tracing::info!(%job, attempt, "the cluster has the last save, or no longer needs it");
    }
}

async fn copy(archive: &Arc<Packed>, outputs: &BlobStore) -> Result<(), blob_store::Error> {
    let mut draft = outputs.draft().await?;
    for (offset, length) in blob_store::parts(0..archive.size(), READ_BYTES) {
        let archive = Arc::clone(archive);
        let read = Tasks::new().spawn_blocking(move || archive.read(offset..offset + u64::from(length))).await;
        draft.write(&read.map_err(io::Error::other)??).await?;
    }
    draft.keep().await.map(drop)
}
