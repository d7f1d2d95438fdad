//! Downloads the files of a job that the coordinators store: its input, attachments and secrets, and the outputs of its parents.
//!
//! A job can name only files whose bytes its client has delivered, or its jobs have written. So the cache serves them by digest alone, and a file
//! is downloaded once for any number of jobs, or copied from this worker's outputs. Secrets stay in memory.
//!
//! A download is limited by its progress, outlasts an outage, and does not count towards the job's timeout.

mod choice;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ciro_base::secret::Secret;
use ciro_base::wire::proto::job::v1::Secrets;
use ciro_base::wire::proto::mesh::v1::{FileReply, FileRequest, file_request};
use ciro_base::{clock, wire};
use ciro_blobs::blob_store::{self, BLOCK, BlobStore, BlobWriter, Pin};
use ciro_domain::Digest;
use ciro_domain::files::FileRef;
use ciro_mesh::Lane;
use ciro_mesh::fetch::{self, Missed, PART_MAX, SENDING};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tracing::{debug, info};

use self::choice::{Choice, Node};
use super::inputs::{Inputs, keep, mismatch, not_found, trouble, unreachable};
use crate::cluster::coordinator_client::{ANSWER_LIMIT, CoordinatorClient};
use crate::executor::{Attempt, Failure};

/// How long a download may go without progress, and its pause when no coordinator has delivered.
const STALL_MAX: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Small files that are downloaded at the same time, since each takes a round trip.
const SMALL_AT_ONCE: usize = 8;
/// At this many checked files, all are checked again.
const CHECKED_MAX: usize = 10_000;

pub(crate) struct StoredFiles {
    inputs: Arc<Inputs>,
    outputs: BlobStore,
    coordinators: CoordinatorClient,
    /// Attempts that need the same file take turns.
    turns: Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
    /// The size and modification time that cached files had when this process checked them.
    checked: Mutex<BTreeMap<Digest, (u64, std::time::SystemTime)>>,
}

/// Where the parts of a download go.
enum Target<'a> {
    Disk(&'a mut BlobWriter),
    Memory(&'a mut Vec<u8>),
}

impl StoredFiles {
    pub fn new(inputs: Arc<Inputs>, outputs: BlobStore, coordinators: CoordinatorClient) -> Self {
        Self { inputs, outputs, coordinators, turns: Mutex::default(), checked: Mutex::default() }
    }

    /// Downloads the attachments, the outputs of the parents and the secrets.
    ///
    /// # Errors
    ///
    /// Why the attempt fails.
    pub async fn bring_extras(&self, work: &mut Attempt) -> Result<(), Failure> {
        for attachments in [&mut work.extras.attachments, &mut work.extras.parent_outputs] {
            let files: Vec<FileRef> = attachments.iter().map(|(attachment, _)| attachment.file).collect();
            let at_once = if files.iter().all(|file| file.size <= PART_MAX.into()) { SMALL_AT_ONCE } else { 1 };
            let downloads = stream::iter(files).map(|file| self.file(file)).buffered(at_once);
            let pins: Vec<Pin> = downloads.try_collect().await?;
            attachments.iter_mut().zip(pins).for_each(|((_, fetched), pin)| *fetched = Some(Arc::new(pin)));
        }
        if let Some(file) = work.extras.secrets_file {
            work.extras.secrets = self.secrets(file).await?;
        }
        Ok(())
    }

    /// Downloads the checkpoint that the attempt starts from. One that is split goes into `large`, and not into the cache.
    pub async fn bring_checkpoint(&self, work: &Attempt, large: &BlobStore) -> Result<(), Failure> {
        let Some(file) = work.extras.checkpoint else { return Ok(()) };
        let is_split = file.size > work.extras.file_max_bytes;
        let pin = match is_split {
            true => self.through_coordinators(file, large, &Choice::new(rand::random())).await?,
            false => self.file(file).await?,
        };
        *work.extras.checkpoint_file.lock() = Some(pin.last_use());
        Ok(())
    }

    /// One file, from the cache or downloaded.
    pub async fn file(&self, file: FileRef) -> Result<Pin, Failure> {
        let (turn, blobs) = (self.turn(file.sha256), self.inputs.cache());
        let _turn = turn.lock().await;
        if let Some(pin) = blobs.pin(&file.sha256)
            && self.is_intact(&pin, file.sha256, async { blobs.verify(&file.sha256).await.is_ok() }).await
        {
            debug!(sha256 = %file.sha256, "file found in the cache");
            return Ok(pin);
        }
        let started = clock::instant();
        if let Some(pin) = self.copy_own_output(file).await {
            info!(sha256 = %file.sha256, bytes = file.size, "file copied from this worker's outputs");
            self.is_intact(&pin, file.sha256, async { true }).await;
            return Ok(pin);
        }
        let mut choice = Choice::new(rand::random());
        let (pin, from) = match self.through_link(file, &mut choice).await {
            Some(pin) => (pin, "bucket"),
            None => (self.through_coordinators(file, blobs, &choice).await?, "coordinators"),
        };
        info!(sha256 = %file.sha256, bytes = file.size, from, took_ms = started.elapsed().as_millis(), "file downloaded");
        self.is_intact(&pin, file.sha256, async { true }).await;
        Ok(pin)
    }

    /// Runs `check` unless the file has passed one and looks the same as then.
    async fn is_intact(&self, pin: &Pin, sha256: Digest, check: impl Future<Output = bool>) -> bool {
        let about = tokio::fs::metadata(pin.path()).await;
        let Ok(stamp) = about.and_then(|about| Ok((about.len(), about.modified()?))) else { return false };
        let is_known = self.checked.lock().get(&sha256) == Some(&stamp);
        if self.inputs.cache().size(&sha256) != Some(stamp.0) || !(is_known || check.await) {
            return false;
        }
        let mut checked = self.checked.lock();
        if checked.len() >= CHECKED_MAX {
            checked.clear();
        }
        checked.insert(sha256, stamp);
        true
    }

    fn turn(&self, sha256: Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&sha256).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(sha256, Arc::downgrade(&turn));
        turn
    }

    /// `None` unless the file is an earlier output of this worker, and still intact.
    async fn copy_own_output(&self, file: FileRef) -> Option<Pin> {
        let _output = self.outputs.pin(&file.sha256).filter(|_| self.outputs.size(&file.sha256) == Some(file.size))?;
        let mut draft = self.inputs.cache().draft().await.ok()?;
        for (offset, length) in blob_store::parts(0..file.size, BLOCK) {
            draft.write(&self.outputs.read(&file.sha256, offset, length).await.ok()?).await.ok()?;
        }
        keep(self.inputs.cache(), draft, &file.sha256).await.ok()
    }

    /// Asks nodes for a link until one has a link, or a copy and a free uplink. The others are noted in `choice`.
    async fn link(&self, file: FileRef, choice: &mut Choice) -> Option<reqwest::Url> {
        let link = FileRequest { body: Some(file_request::Body::Link(Bytes::copy_from_slice(&file.sha256.0))) };
        loop {
            let node = choice.among(&self.connected()).filter(|node| !choice.has_asked(*node))?;
            let answer = self.coordinators.mesh.request(node, Lane::Files, wire::encode(&link), ANSWER_LIMIT).await;
            match answer.ok().and_then(wire::decode::<FileReply>) {
                Some(reply) if reply.code.is_empty() => return reply.url.parse().ok(),
                Some(reply) if reply.code == SENDING => choice.sending.insert(node),
                _ => choice.without_copy.insert(node),
            };
        }
    }

    fn connected(&self) -> Vec<Node> {
        let CoordinatorClient { mesh, coordinators, .. } = &self.coordinators;
        let node =
            |id| Node { id, answers: coordinators.answers(id, clock::instant()), round_trip: mesh.round_trip(id) };
        coordinators.all(|id| mesh.is_connected(id)).into_iter().map(node).collect()
    }

    /// `None` if the cluster gives no link, or the link does not work here.
    async fn through_link(&self, file: FileRef, choice: &mut Choice) -> Option<Pin> {
        if file.size <= PART_MAX.into() {
            return None;
        }
        let fetched = self.inputs.fetch_link(self.link(file, choice).await?, file).await;
        fetched.inspect_err(|failure| info!(reason = failure.detail, "no download from the bucket")).ok()
    }

    async fn through_coordinators(&self, file: FileRef, blobs: &BlobStore, choice: &Choice) -> Result<Pin, Failure> {
        let mut draft = blobs.draft().await.map_err(trouble)?;
        self.download(file, choice, Target::Disk(&mut draft)).await?;
        keep(blobs, draft, &file.sha256).await
    }

    async fn secrets(&self, file: FileRef) -> Result<BTreeMap<String, Secret>, Failure> {
        let mut bytes = Vec::new();
        let head = FileRef { size: file.size.min(PART_MAX.into()), ..file };
        self.download(head, &Choice::new(rand::random()), Target::Memory(&mut bytes)).await?;
        let secrets = (Digest::of(&bytes) == file.sha256).then(|| wire::decode::<Secrets>(bytes.into())).flatten();
        let variables = secrets.ok_or_else(|| mismatch("the secrets are damaged"))?.variables;
        Ok(variables.into_iter().map(|variable| (variable.name, Secret::new(variable.value))).collect())
    }

    /// Each coordinator continues where the one before it stopped. Each of them asks the other members too.
    async fn download(&self, file: FileRef, choice: &Choice, mut target: Target<'_>) -> Result<(), Failure> {
        let CoordinatorClient { mesh, coordinators, .. } = &self.coordinators;
        let (mut offset, mut progressed, mut lacking) = (0, clock::instant(), BTreeSet::new());
        while offset < file.size {
            let (without, able): (Vec<_>, Vec<_>) =
                self.connected().into_iter().partition(|it| lacking.contains(&it.id));
            if able.is_empty() && !without.is_empty() {
                return Err(not_found(format!("the coordinators do not have file {} for this job", file.sha256)));
            } else if self.coordinators.is_cut_off() {
                progressed = clock::instant();
            } else if progressed.elapsed() > STALL_MAX {
                return Err(unreachable(format!("the coordinators sent {offset} of {} bytes of a file", file.size)));
            }
            if let Some(node) = choice.among(&able) {
                let mut parts = fetch::file(mesh, node, file.sha256, offset..file.size);
                let missed = loop {
                    match parts.next().await.transpose() {
                        Ok(Some(part)) => (offset, progressed) = (offset + target.write(part).await?, clock::instant()),
                        Ok(None) => return Ok(()),
                        Err(missed) => break missed,
                    }
                };
                lacking.extend(matches!(missed, Missed::Gone(_)).then_some(node));
                coordinators.avoid(node, clock::instant());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}

impl Target<'_> {
    async fn write(&mut self, part: Bytes) -> Result<u64, Failure> {
        let length = part.len() as u64;
        match self {
            Self::Disk(draft) => draft.write_part(part).await.map_err(trouble)?,
            Self::Memory(bytes) => bytes.extend_from_slice(&part),
        }
        Ok(length)
    }
}
