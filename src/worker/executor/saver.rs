//! Packs the checkpoints of one attempt, for commands and containers alike.
//!
//! Invariants
//!
//! * `outputs` is read only while the job is paused, or before or after its run.
//! * No checkpoint is packed after a signal other than SIGTERM has ended the job, since any file may be half written.
//! * For the same reason, the files of a program that fails or is stopped on a full disk replace no checkpoint.
//! * A run has a last save after [every end](run_end).
//! * A save never takes [room](copy_room) that a job needs.
//! * At intervals and on request, the next checkpoint is packed only when the last one is stored or given up.

mod copy_room;
mod destination;
mod run_end;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_blobs::archive;
use ciro_blobs::checkpoint::{Listing, Packed, Stage, Writing};
use ciro_blobs::outputs::Outputs;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until, timeout};

pub use self::copy_room::CopyRoom;
pub use self::destination::{Checkpoint, Destination, Occasion, Outcome, Saved};
pub use self::run_end::Ended;
pub(super) use self::run_end::RunExit;
use super::entrance::Guarded;
use super::last_save::LastSave;
use super::pausable::Pausable;
use super::workspace::AttemptDir;
use super::{Attempt, Failure, procfs};
use crate::attempts::running_attempts::Cause;
use crate::machine;

/// The exit codes of a program that SIGTERM has ended, or whose handler says so. Many handlers use that of SIGINT.
const TERMINATED: [i32; 2] = [143, 130];
/// The file in `outputs` by which a program that succeeds asks for a last checkpoint.
const ASKS_TO_SAVE: &str = ".ciro-save";
/// How often a save looks for a moment in which no file is being rewritten.
const LOOKS: u32 = 10;
/// The longest wait for that moment before SIGTERM: an owner wants the machine back.
const LAST_WAIT_MAX: Duration = Duration::from_secs(2);
/// A job that ends within this time after a failed pause was ending already.
const END_NOTICED: Duration = Duration::from_secs(1);
/// A disk with less room has probably refused a write.
const FULL_BYTES: u64 = 1 << 20;
/// More than the tick of the clock from which files get their times.
const FILE_TICK: Duration = Duration::from_millis(20);

pub const NO_ROOM: &str = "the worker's disk has no room for a copy of the outputs, so the job continues without this save; \
                           keep fewer files, or use a worker with more free space or a higher limits.disk_mb";

/// Does nothing for a job without checkpoints.
pub(super) struct Saver<'a> {
    work: &'a Attempt,
    place: &'a AttemptDir,
    /// The directory, and the path by which the job knows it.
    outputs: (PathBuf, PathBuf),
    /// Created when it is first needed.
    stage: Arc<Mutex<Option<Stage>>>,
    /// The end of the last checkpoint's copy.
    copy: Option<oneshot::Receiver<Outcome>>,
    /// The files that were being rewritten at the last look.
    unfinished: BTreeSet<PathBuf>,
    /// Whether that look was the one before the job was told to stop.
    has_looked_before_signal: bool,
    /// Whether the job may have a checkpoint of its own, which half-written files would replace.
    may_have_checkpoint: bool,
    /// The saves and failures so far.
    sent: u32,
    last_save: Option<LastSave>,
    /// These two are about the command that a run's runner has started.
    was_command_seen: bool,
    has_command_ended: bool,
}

impl Cause {
    /// Whether the cluster may still take a checkpoint of an attempt that is stopped for this reason.
    pub(super) fn allows_saving(self, work: &Attempt) -> bool {
        match self {
            Self::Cancelled | Self::Stopping => true,
            Self::LeaseLost | Self::TooLarge => work.extras.is_run,
            Self::Replaced | Self::Reclaimed => false,
        }
    }
}

fn is_terminated(code: Option<i32>) -> bool {
    code.is_some_and(|code| TERMINATED.contains(&code))
}

/// Whether a program has ended by itself. Shells and engines report a signal as a code above 128.
pub(super) fn is_own_exit(code: Option<i32>) -> bool {
    code.is_some_and(|code| !(129..=192).contains(&code))
}

impl<'a> Saver<'a> {
    /// Copies the outputs that the attempt starts from: they are the earlier versions of the files that it rewrites.
    pub async fn begin(work: &'a Attempt, place: &'a AttemptDir, outputs: (PathBuf, PathBuf)) -> Result<Self, Failure> {
        let mut saver = Self {
            work,
            place,
            outputs,
            stage: Arc::default(),
            copy: None,
            unfinished: BTreeSet::new(),
            has_looked_before_signal: false,
            may_have_checkpoint: work.key.1 > 1 && work.extras.checkpoint.is_some(),
            sent: 0,
            last_save: None,
            was_command_seen: false,
            has_command_ended: false,
        };
        if work.extras.is_run {
            saver.prepare_last_save().await?;
        }
        // If this fails, so does the first save, which says why.
        if work.extras.checkpoint.is_some()
            && let Ok(listing) = saver.list(vec![], BTreeSet::new()).await
            && let Ok(archive) = saver.pack(listing).await
        {
            saver.send(Saved::Start(archive.stamp())).await;
            sleep(FILE_TICK).await;
        }
        Ok(saver)
    }

    /// Saves at the job's interval until `run` ends. After that, nobody enters the job.
    pub async fn during<T>(&mut self, job: &mut impl Pausable, execution: impl Future<Output = T>) -> T {
        let (execution, entrance) = (pin!(execution), self.work.extras.entrance.as_deref());
        let requested = self.work.extras.requested_save.as_deref();
        requested.inspect(|requested| requested.set_running(true));
        let (place, stage) = (self.place, Arc::clone(&self.stage));
        let release = || {
            let stage = Arc::clone(&stage);
            place.write(move |_| stage.lock().iter_mut().for_each(Stage::release))
        };
        let mut job = Guarded::new(job, entrance);
        let Err(end) = match self.work.extras.save_every.zip(self.work.extras.checkpoints_to.as_ref()) {
            Some((every, to)) => tokio::select! {
                end = self.save_until_end(&mut job, every, execution) => end,
                never = to.room.on_shortage(release) => never,
            },
            None => Err(execution.await),
        };
        drop(job);
        requested.inspect(|requested| requested.set_running(false));
        entrance.inspect(|entrance| entrance.close());
        end
    }

    async fn save_until_end<T>(
        &mut self,
        job: &mut impl Pausable,
        every: Duration,
        mut execution: Pin<&mut impl Future<Output = T>>,
    ) -> Result<!, T> {
        let began = clock::instant();
        // Early looks show which files stay open, and which of those only grow. Later, each save is such a look.
        let mut looks = [every / 10, every / 2].map(|after| began + after).into_iter().peekable();
        let mut save_at = began + every;
        loop {
            let due = looks.peek().copied().unwrap_or(save_at);
            let is_requested = unless_ended(execution.as_mut(), self.until_due(due)).await?;
            if is_requested {
                if self.save_as_requested(job, every, execution.as_mut()).await? {
                    save_at = clock::instant() + every;
                }
            } else if looks.next().is_some() {
                drop(self.pause_when_quiet(job, every / 10, execution.as_mut()).await?);
                job.resume().await;
            } else {
                let saved = self.save_running(job, every / 10, Occasion::Usual, execution.as_mut()).await?;
                self.report(saved).await;
                save_at = clock::instant() + every;
            }
        }
    }

    /// Waits for the last copy, and then for `due` or a request. Returns whether a save is requested.
    async fn until_due(&mut self, due: Instant) -> bool {
        self.until_copied().await;
        let Some(requested) = &self.work.extras.requested_save else {
            sleep_until(due.into()).await;
            return false;
        };
        tokio::select! {
            biased;
            () = requested.until_requested() => true,
            () = sleep_until(due.into()) => false,
        }
    }

    /// Saves for a preemption, and waits until that is stored. Returns whether it takes the place of the interval's save.
    async fn save_as_requested<T>(
        &mut self,
        job: &mut impl Pausable,
        every: Duration,
        mut execution: Pin<&mut impl Future<Output = T>>,
    ) -> Result<bool, T> {
        let wait = (every / 10).min(LAST_WAIT_MAX);
        let outcome = match self.save_running(job, wait, Occasion::Requested, execution.as_mut()).await? {
            Ok(()) => unless_ended(execution, self.until_copied()).await?,
            // A report to the cluster would use one of the attempt's saves.
            Err(why) => {
                self.work.tell(&format!("a checkpoint was not stored: {why}"));
                None
            }
        };
        if let Some(requested) = &self.work.extras.requested_save {
            requested.finish(outcome == Some(Outcome::Stored));
        }
        Ok(matches!(outcome, Some(Outcome::Stored | Outcome::Failed)))
    }

    /// Packs the outputs of a job that continues afterwards. The outer error is the job's end.
    async fn save_running<T>(
        &mut self,
        job: &mut impl Pausable,
        wait: Duration,
        occasion: Occasion,
        mut execution: Pin<&mut impl Future<Output = T>>,
    ) -> Result<Result<(), String>, T> {
        let saved = match self.pause_when_quiet(job, wait, execution.as_mut()).await? {
            Ok(_) if self.has_command_ended => Ok(()),
            Ok(listing) => self.save(listing, occasion).await,
            Err(why) => Err(why),
        };
        job.resume().await;
        if saved.is_err()
            && let Ok(end) = timeout(END_NOTICED, execution).await
        {
            return Err(end);
        }
        Ok(saved)
    }

    /// The job stays paused, so that it begins no write before SIGTERM reaches it. Returns false if its files could not
    /// be packed.
    pub async fn save_before_signal(&mut self, job: &mut impl Pausable) -> bool {
        let Some(every) = self.work.extras.save_every else { return true };
        let never = pin!(std::future::pending::<!>());
        let Ok(listing) = self.pause_when_quiet(job, (every / 10).min(LAST_WAIT_MAX), never).await;
        self.has_looked_before_signal = listing.is_ok();
        if self.has_command_ended {
            return false;
        }
        let saved = async { self.save(listing?, Occasion::Usual).await }.await;
        let is_packed = saved.is_ok();
        self.report(saved).await;
        is_packed
    }

    fn is_disk_full(&self) -> bool {
        machine::used_and_free_bytes(&self.place.directory).is_some_and(|(_, free)| free < FULL_BYTES)
    }

    /// Returns true, and reports the save as failed, if the job's checkpoint is better than its files on a full disk.
    pub async fn keeps_checkpoint_for_full_disk(&mut self) -> bool {
        let keeps = self.may_have_checkpoint && self.is_disk_full();
        if keeps {
            self.send(Saved::Failed("the worker's disk is full, so the newest files may be incomplete".to_owned()))
                .await;
        }
        keeps
    }

    /// For a job that is no run, and whose processes have ended. `was_killed` says that one of them needed SIGKILL.
    pub async fn save_ended(&mut self, exit_code: Option<i32>, was_killed: bool) {
        let doubtful = match (is_own_exit(exit_code), was_killed) {
            (true, false) => BTreeSet::new(),
            (true, true) => self.unfinished.clone(),
            (false, false) if is_terminated(exit_code) => self.unfinished.clone(),
            (false, _) => return,
        };
        if !self.keeps_checkpoint_for_full_disk().await {
            self.save_after_end(doubtful, Occasion::Usual).await;
        }
    }

    /// Stores the outputs of a job that has succeeded, if a result of `result_max` bytes cannot have all of them, or if
    /// the program asks for it.
    pub async fn save_unless_in_result(mut self, result_max: u64) {
        let (root, seen_as) = self.outputs.clone();
        let omitted = self.work.extras.omitted(&seen_as);
        let is_needed = move |_: &AtomicBool| {
            root.join(ASKS_TO_SAVE).is_file()
                || Outputs {
                    root: &root,
                    seen_as: &seen_as,
                    max_bytes: result_max,
                    leaves_out_large: true,
                    omitted: &omitted,
                }
                .is_too_large()
        };
        if self.place.write(is_needed).await.unwrap_or(false) {
            self.work.extras.checkpoints_to.iter().for_each(|to| to.has_final.store(true, Ordering::Relaxed));
            self.until_copied().await;
            self.save_after_end(BTreeSet::new(), Occasion::Final).await;
            self.until_copied().await;
        }
    }

    async fn save_after_end(&mut self, doubtful: BTreeSet<PathBuf>, occasion: Occasion) {
        if self.work.extras.save_every.is_some() {
            let listing = self.list(vec![], doubtful).await;
            self.stage.lock().iter_mut().for_each(Stage::note_end_of_job);
            let saved = async { self.save(listing?, occasion).await }.await;
            self.report(saved).await;
        }
    }

    /// Pauses the job at a moment in which it rewrites no file, or else after `wait`. The outer error is the job's end.
    async fn pause_when_quiet<T>(
        &mut self,
        job: &mut impl Pausable,
        wait: Duration,
        mut execution: Pin<&mut impl Future<Output = T>>,
    ) -> Result<Result<Listing, String>, T> {
        let mut listing = self.look(job).await;
        let give_up = clock::instant() + wait;
        while listing.as_ref().is_ok_and(|it| !it.unfinished.is_empty()) && clock::instant() < give_up {
            job.resume().await;
            unless_ended(execution.as_mut(), sleep(wait / LOOKS)).await?;
            listing = self.look(job).await;
        }
        Ok(listing)
    }

    /// Pauses the job, and lists its outputs.
    async fn look(&mut self, job: &mut impl Pausable) -> Result<Listing, String> {
        let pids = job.pause().await.map_err(|why| format!("the worker cannot pause the job: {why}"))?;
        let listing = self.list(pids.clone(), BTreeSet::new()).await;
        // After the listing, which a dead command's files look whole to.
        if self.work.extras.is_run {
            self.note_command(&pids);
        }
        listing
    }

    /// The `doubtful` files count as open for writing.
    async fn list(&mut self, pids: Vec<i32>, doubtful: BTreeSet<PathBuf>) -> Result<Listing, String> {
        let ((root, seen_as), disk) = (self.outputs.clone(), self.place.directory.clone());
        let (omitted, sandbox) = (self.work.extras.omitted(&seen_as), self.place.sandbox.get().cloned());
        let listing = self.with_stage(move |stage, max_bytes, _| {
            let on_host = |seen: &Path| sandbox.as_ref()?.on_host(seen);
            let written: BTreeMap<u64, Writing> = procfs::written_inodes(&pids, &disk, on_host)
                .map_err(|error| archive::Error::Disk { path: "/proc".into(), error })?;
            let writing =
                |name: &Path, inode| doubtful.get(name).map(|_| Writing::Plain).or(written.get(&inode).copied());
            let outputs =
                Outputs { root: &root, seen_as: &seen_as, max_bytes, leaves_out_large: false, omitted: &omitted };
            stage.list(&outputs, writing)
        });
        listing.await.inspect(|listing| self.unfinished.clone_from(&listing.unfinished))
    }

    async fn pack(&self, listing: Listing) -> Result<Packed, String> {
        let room = self.work.extras.checkpoints_to.as_ref().map(|to| Arc::clone(&to.room)).unwrap_or_default();
        let disk = self.place.directory.clone();
        let packed = self.with_stage(move |stage, max_bytes, stop| {
            if room.fits(stage.need(&listing), &disk) {
                return stage.pack(&listing, max_bytes, stop).map(Some);
            }
            stage.skip(&listing);
            Ok(None)
        });
        packed.await?.ok_or_else(|| NO_ROOM.to_owned())
    }

    /// The attempt's run time.
    fn used(&self) -> Duration {
        let elapsed = self.work.extras.checkpoints_to.as_ref().map_or(Duration::ZERO, |to| to.began.elapsed());
        self.work.extras.outage_time.subtract_from(elapsed, clock::instant())
    }

    async fn save(&mut self, listing: Listing, occasion: Occasion) -> Result<(), String> {
        let left_out = listing.left_out().cloned().collect();
        let archive = Arc::new(self.pack(listing).await?);
        self.may_have_checkpoint = true;
        let used = self.used();
        let (done, copy) = oneshot::channel();
        self.copy = Some(copy);
        self.send(Saved::Checkpoint(Checkpoint { archive, used, left_out, occasion, done })).await;
        Ok(())
    }

    /// Returns `None` if no checkpoint was being copied. Cancel-safe.
    async fn until_copied(&mut self) -> Option<Outcome> {
        let outcome = self.copy.as_mut()?.await.ok();
        self.copy = None;
        outcome
    }

    async fn report(&mut self, saved: Result<(), String>) {
        if let Err(why) = saved {
            self.send(Saved::Failed(why)).await;
        }
    }

    async fn send(&mut self, saved: Saved) {
        self.sent += u32::from(!matches!(saved, Saved::Start(_)));
        if let Some(destination) = &self.work.extras.checkpoints_to {
            // The receiver lives as long as the run.
            let _ = destination.queue.send(saved).await;
        }
    }

    /// Runs a blocking step, which gets the stage, the limit for the files, and the order to stop.
    async fn with_stage<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Stage, u64, &AtomicBool) -> Result<T, archive::Error> + Send + 'static,
    ) -> Result<T, String> {
        let (extras, stage) = (&self.work.extras, Arc::clone(&self.stage));
        let (to, every) = extras.checkpoints_to.as_ref().zip(extras.save_every).ok_or("the job has no checkpoints")?;
        let (directory, max_bytes) = (to.stage.clone(), to.max_bytes);
        let done = self.place.write(move |stop| {
            let mut stage = stage.lock();
            let taken = stage.take().map_or_else(|| Stage::create(directory, every), Ok)?;
            step(stage.insert(taken), max_bytes, stop)
        });
        done.await.map_err(|error| error.to_string())?.map_err(|error| with_fix(&error))
    }
}

/// The error is the end of the run.
async fn unless_ended<T, Done>(
    execution: Pin<&mut impl Future<Output = T>>,
    step: impl Future<Output = Done>,
) -> Result<Done, T> {
    tokio::select! {
        biased;
        end = execution => Err(end),
        done = step => Ok(done),
    }
}

fn with_fix(error: &archive::Error) -> String {
    match error {
        archive::Error::TooLarge(limit) => format!(
            "the outputs have more than {limit} bytes, which is this worker's limit; keep fewer files, or use a worker \
             with a higher outputs.store_bytes and limits.max_output_bytes"
        ),
        archive::Error::Special(_) => "the job has removed or replaced the directory outputs".to_owned(),
        archive::Error::Changed(name) => {
            format!("{name:?} is being written, and the worker had no room to keep its copy")
        }
        _ => format!("the worker cannot copy the outputs: {error}"),
    }
}
