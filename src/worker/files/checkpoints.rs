//! Gets the checkpoints of attempts into the cluster. [`crate::executor`] packs them.
//!
//! An attempt stores its checkpoints one after the other. Coordinators can read one only while it is being stored.
//! A run also has a [`last_save`], which stays until the cluster has it.
//!
//! Invariant: the directory `checkpoints` has files only while a save is under way, or a split checkpoint is fetched.

mod last_save;
mod migration;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{FileReply, FileRequest, SaveCheckpoint, file_request};
use ciro_blobs::blob_store::{BlobStore, Missing};
use ciro_blobs::checkpoint::Packed;
use ciro_domain::Digest;
use ciro_domain::files::{FileRef, PARTS_MAX};
use ciro_domain::jobs::checkpoints::history::TEXT_MAX;
use ciro_mesh::Lane;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::last_save::Kept;
pub(crate) use self::last_save::{Delivered, Delivery};
use crate::cluster::coordinator_client::{ANSWER_LIMIT, CoordinatorClient};
use crate::executor::{Attempt, Checkpoint, CopyRoom, Destination, NO_ROOM_FOR_COPY, Occasion, Outcome, Saved};
use crate::owner::status::Unsaved;

/// Failed requests after which a checkpoint is given up, and the pause between two requests.
const FAILURES_MAX: u32 = 60;
const PAUSE: Duration = Duration::from_millis(500);
/// The same for the message that a save has failed.
const NOTICE_FAILURES_MAX: u32 = 4;
/// Saves that can wait for their turn: that of an interval, and those before and after a stop.
const WAITING_MAX: usize = 3;

const STAGE: &str = "stage";

/// The directory of checkpoints, and those that coordinators can read. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    directory: PathBuf,
    /// Split checkpoints that are being fetched. They may be larger than the cache.
    pub fetched: BlobStore,
    offers: Arc<Mutex<Vec<Weak<Offer>>>>,
    preparing: Arc<Preparing>,
    pub room: Arc<CopyRoom>,
}

/// Each last save has a clone of the inner value until coordinators can read it.
#[derive(Debug, Default)]
struct Preparing(Arc<()>);

#[derive(Debug)]
struct Offer {
    archive: Arc<Packed>,
    file: FileRef,
    parts: Vec<FileRef>,
    /// The place of each part in the archive, and of the whole.
    places: BTreeMap<Digest, Range<u64>>,
}

impl Store {
    /// The attempts of an earlier process have ended, so its checkpoints are removed. Blocks.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let fetched = BlobStore::open(directory, u64::MAX, Duration::MAX)?;
        fetched.digests().iter().for_each(|digest| fetched.discard(digest));
        let paths = directory.read_dir()?.flatten().map(|entry| entry.path());
        // A stage that cannot be removed is in nobody's way.
        paths
            .filter(|path| path.extension().is_some_and(|it| it == STAGE))
            .for_each(|it| drop(std::fs::remove_dir_all(it)));
        Ok(Self {
            directory: directory.to_owned(),
            fetched,
            offers: Arc::default(),
            preparing: Arc::default(),
            room: Arc::default(),
        })
    }

    /// Whether the digests of a last save are not known yet, so that no archive is certainly gone.
    pub fn is_preparing(&self) -> bool {
        Arc::strong_count(&self.preparing.0) > 1
    }

    pub async fn read(&self, digest: &Digest, offset: u64, length: u32) -> Result<bytes::Bytes, Missing> {
        let offers: Vec<Arc<Offer>> = self.offers.lock().iter().filter_map(Weak::upgrade).collect();
        let found = offers.into_iter().find_map(|offer| Some((offer.places.get(digest)?.clone(), offer)));
        let (place, offer) = found.ok_or(Missing::Gone)?;
        let start = place.start.saturating_add(offset);
        let end = start.checked_add(length.into()).filter(|end| *end <= place.end).ok_or(Missing::Range)?;
        let read = Tasks::new().spawn_blocking(move || offer.archive.read(start..end)).await;
        match read.map_err(io::Error::other)? {
            // Its copies have made room, or the owner has removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Missing::Gone),
            read => Ok(read?.into()),
        }
    }

    /// Coordinators can read the archive until the offer is dropped.
    async fn offer(&self, archive: Arc<Packed>, file_max: u64) -> Result<Arc<Offer>, String> {
        let offer = Tasks::new().spawn_blocking(move || Offer::of(archive, file_max)).await;
        let offer = Arc::new(offer.map_err(|error| error.to_string())??);
        let mut offers = self.offers.lock();
        offers.retain(|known| known.strong_count() > 0);
        offers.push(Arc::downgrade(&offer));
        Ok(offer)
    }
}

impl Offer {
    fn of(archive: Arc<Packed>, file_max: u64) -> Result<Self, String> {
        let places = archive.cut(file_max);
        if places.len() > PARTS_MAX {
            let size = archive.size();
            return Err(format!("{size} bytes need more than {PARTS_MAX} parts; ask for a higher files.max_file_mb"));
        }
        let (file, parts) =
            archive.digests(&places).map_err(|error| format!("the worker's disk has failed: {error}"))?;
        let files = if parts.is_empty() { std::slice::from_ref(&file) } else { &parts };
        let mut places: BTreeMap<_, _> = files.iter().map(|file| file.sha256).zip(places).collect();
        places.insert(file.sha256, 0..file.size);
        Ok(Self { archive, file, parts, places })
    }
}

pub(crate) struct Checkpoints {
    pub store: Store,
    pub coordinators: CoordinatorClient,
    /// The owner's limit for the time that a job gets to save after SIGTERM.
    grace_max: Duration,
    /// Set when the worker is told to stop.
    pub is_stopping: AtomicBool,
    /// Each attempt that may still save has a clone.
    attempts: Arc<()>,
    pub unsaved: Mutex<Unsaved>,
    pub kept: Mutex<Kept>,
}

/// The saves of one attempt that have not begun.
pub(crate) struct Backlog {
    queue: mpsc::Receiver<Saved>,
}

impl Backlog {
    /// Whether a request that has failed keeps a newer save of a run waiting.
    fn is_pressing(&self, work: &Attempt) -> bool {
        work.extras.is_run && !self.queue.is_empty()
    }
}

/// The outcome of a request. The texts are causes.
enum Answer {
    Accepted,
    Refused(String),
    /// No coordinator could carry it out.
    Failed(String),
    GaveWay,
    /// These two are for last saves.
    Needless,
    Kept(String),
}

/// The saves of one attempt so far.
#[derive(Default)]
struct Progress {
    number: u32,
    /// Of the outputs that the cluster has.
    stamp: Option<u64>,
    file: Option<FileRef>,
    /// The files that the job's log has named last.
    left_out: String,
}

impl Progress {
    fn is_too_often(&self, work: &Attempt, checkpoint: &Checkpoint) -> bool {
        let Checkpoint { archive, left_out, used, occasion, .. } = checkpoint;
        let has_news = if archive.is_empty() { !left_out.is_empty() } else { self.stamp != Some(archive.stamp()) };
        let every = work.extras.save_every.unwrap_or_default();
        *occasion == Occasion::Requested && has_news && !has_save_to_spare(self.number, *used, every)
    }
}

/// The log allows an attempt one save for each half of an interval that has passed, and three more. A requested save must
/// leave two of them, for the moments before and after SIGTERM.
fn has_save_to_spare(saves: u32, run_time: Duration, every: Duration) -> bool {
    run_time >= (every / 2).saturating_mul(saves)
}

impl Checkpoints {
    pub fn new(store: Store, coordinators: CoordinatorClient, grace_max: Duration) -> Self {
        Self {
            store,
            coordinators,
            grace_max,
            is_stopping: AtomicBool::new(false),
            attempts: Arc::default(),
            unsaved: Mutex::default(),
            kept: Mutex::default(),
        }
    }

    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.attempts) == 1
    }

    /// A stop of the worker waits until this is dropped.
    pub fn begin_saving(&self) -> Arc<()> {
        Arc::clone(&self.attempts)
    }

    /// Lets an attempt save up to `max_bytes`, and tells its client how it starts.
    pub fn prepare(&self, work: &mut Attempt, began: Instant, max_bytes: u64) -> Backlog {
        work.extras.checkpoint_notes.iter().for_each(|note| work.tell(note));
        if let Some(file) = work.extras.checkpoint {
            work.tell(&format!("attempt {} continues from a checkpoint of {} bytes", work.key.1, file.size));
        }
        if work.extras.save_grace > self.grace_max {
            work.extras.save_grace = self.grace_max;
            work.tell(&format!("this worker allows a job to ask for {} s to save", self.grace_max.as_secs()));
        }
        let (queue, saved) = mpsc::channel(WAITING_MAX);
        let stage = self.store.directory.join(format!("{}-{}.{STAGE}", work.key.0, work.key.1));
        let room = Arc::clone(&self.store.room);
        let (has_final, last) = Default::default();
        work.extras.checkpoints_to = Some(Destination { queue, began, stage, max_bytes, has_final, room, last });
        Backlog { queue: saved }
    }

    /// Stores the checkpoints of an attempt until their sender is dropped.
    pub async fn store_all(&self, work: &Attempt, mut backlog: Backlog) {
        let mut progress = Progress { file: work.extras.checkpoint, ..Progress::default() };
        let mut last_failure = None;
        while let Some(saved) = backlog.queue.recv().await {
            let number = progress.number + 1;
            let stored = match saved {
                Saved::Checkpoint(checkpoint) if progress.is_too_often(work, &checkpoint) => {
                    work.tell("the job is not preempted, because it has had too many saves to make another one now");
                    let _ = checkpoint.done.send(Outcome::TooOften);
                    continue;
                }
                Saved::Start(stamp) => {
                    progress.stamp = Some(stamp);
                    Ok(())
                }
                Saved::Checkpoint(checkpoint) => {
                    let stored = self.store(work, &checkpoint, &mut progress, &backlog).await;
                    // The saver may have stopped waiting.
                    let _ = checkpoint.done.send(if stored.is_ok() { Outcome::Stored } else { Outcome::Failed });
                    stored
                }
                Saved::Failed(why) => Err(why),
            };
            last_failure = stored.err();
            if let Some(why) = &last_failure {
                progress.number = number;
                self.report_failure(work, number, why, &backlog).await;
            }
        }
        if let Some(why) = last_failure.filter(|_| !work.extras.is_run) {
            let mut unsaved = self.unsaved.lock();
            *unsaved = Unsaved { attempts: unsaved.attempts + 1, last_cause: text(work, &why) };
        }
    }

    /// After a failed try, a run's save gives way to a later one.
    async fn store(
        &self,
        work: &Attempt,
        checkpoint: &Checkpoint,
        progress: &mut Progress,
        backlog: &Backlog,
    ) -> Result<(), String> {
        let Checkpoint { ref archive, used, ref left_out, occasion, .. } = *checkpoint;
        let is_final = occasion == Occasion::Final;
        let (left_out, stamp) = (text(work, &names(left_out)), archive.stamp());
        if std::mem::replace(&mut progress.left_out, left_out.clone()) != left_out && !left_out.is_empty() {
            work.tell(&format!(
                "this checkpoint has an earlier version, or none, of {left_out}: such a file is open for writing, or \
                 is no regular file"
            ));
        }
        if archive.is_empty() && !left_out.is_empty() {
            return Err(format!("the job has only {left_out}; close a file, or open it to append"));
        } else if archive.is_empty() || (progress.stamp == Some(stamp) && !is_final) {
            return Ok(());
        }
        let offer = self.store.offer(Arc::clone(archive), work.extras.file_max_bytes).await?;
        if progress.file != Some(offer.file) || is_final {
            progress.number += 1;
            let save = SaveCheckpoint {
                file: Some(wire::file_to_proto(offer.file)),
                used_ms: u64::try_from(used.as_millis()).unwrap_or(u64::MAX),
                parts: offer.parts.iter().copied().map(wire::file_to_proto).collect(),
                left_out,
                is_final,
                ..request(work, progress.number)
            };
            match self.ask(&save, FAILURES_MAX, || backlog.is_pressing(work) || archive.is_released()).await {
                Answer::Accepted | Answer::Needless => {}
                Answer::GaveWay if archive.is_released() => return Err(NO_ROOM_FOR_COPY.to_owned()),
                Answer::GaveWay => return Ok(()),
                Answer::Refused(why) | Answer::Failed(why) | Answer::Kept(why) => return Err(why),
            }
            let ((job, attempt), number) = (work.key, progress.number);
            tracing::info!(%job, attempt, number, bytes = offer.file.size, parts = offer.parts.len(), "checkpoint stored");
        }
        (progress.stamp, progress.file) = (Some(stamp), Some(offer.file));
        Ok(())
    }

    async fn report_failure(&self, work: &Attempt, number: u32, why: &str, backlog: &Backlog) {
        tell_failure(work, number, why);
        let notice = SaveCheckpoint { failure: text(work, why), ..request(work, number) };
        // The log has the cause in any case.
        self.ask(&notice, NOTICE_FAILURES_MAX, || backlog.is_pressing(work)).await;
    }

    /// Stays with one coordinator while that copies. The coordinator limits the time without progress. An outage
    /// uses no tries unless the worker stops, since this save may be the only copy of finished work.
    ///
    /// After each failed try, `gives_way` can end the tries.
    async fn ask(&self, save: &SaveCheckpoint, failures_max: u32, gives_way: impl Fn() -> bool) -> Answer {
        let request = wire::encode(&FileRequest { body: Some(file_request::Body::Save(save.clone())) });
        let mut why = "no coordinator has answered".to_owned();
        let mut failures = 0;
        while failures < failures_max {
            if let Some(node) = self.coordinators.next() {
                let ask = || self.coordinators.mesh.request(node, Lane::Files, request.clone(), ANSWER_LIMIT);
                while let Some(FileReply { code, detail, .. }) = ask().await.ok().and_then(wire::decode) {
                    match code.as_str() {
                        "" => return Answer::Accepted,
                        "refused" => return Answer::Refused(detail),
                        wire::NEEDLESS => return Answer::Needless,
                        wire::KEPT => return Answer::Kept(detail),
                        "copying" => tokio::time::sleep(PAUSE).await,
                        _ => {
                            why = detail;
                            break;
                        }
                    }
                }
                self.coordinators.coordinators.avoid(node, clock::instant());
            }
            failures += u32::from(!self.coordinators.is_cut_off() || self.is_stopping.load(Ordering::Relaxed));
            tokio::time::sleep(PAUSE).await;
            if gives_way() {
                return Answer::GaveWay;
            }
        }
        Answer::Failed(why)
    }
}

fn tell_failure(work: &Attempt, number: u32, why: &str) {
    let (job, attempt) = work.key;
    tracing::warn!(%job, attempt, number, why = text(work, why), "checkpoint not stored");
    work.tell(&format!("a checkpoint was not stored: {why}"));
}

fn request(work: &Attempt, number: u32) -> SaveCheckpoint {
    SaveCheckpoint { attempt: Some(wire::attempt_ref(work.key.0, work.key.1)), number, ..SaveCheckpoint::default() }
}

fn names(paths: &[PathBuf]) -> String {
    paths.iter().take(TEXT_MAX).map(|path| format!("{path:?}")).collect::<Vec<_>>().join(", ")
}

/// A text for the cluster's log: without secrets, and within its limit.
fn text(work: &Attempt, text: &str) -> String {
    within_limit(work.extras.hide_secrets(text))
}

fn within_limit(mut text: String) -> String {
    if text.len() > TEXT_MAX {
        text.truncate(text.floor_char_boundary(TEXT_MAX - "…".len()));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_in_every_minute_leaves_an_attempt_its_last_two_saves() {
        let (every, mut saves) = (Duration::from_secs(3_600), 0);
        for minute in 0..600 {
            saves += u32::from(has_save_to_spare(saves, Duration::from_secs(60) * minute, every));
            assert_eq!(saves + 2, minute / 30 + 3, "in minute {minute}");
        }
    }
}
