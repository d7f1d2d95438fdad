//! The storage thread, which shares each sync among all waiting callers.
//!
//! Invariants
//!
//! * A callback gets `Ok` only if a flush **and** an `fdatasync` that both began after its submission have succeeded.
//!   Their order matters: flush passes the data to the kernel, `fdatasync` writes it and the file's size to the disk.
//! * Callbacks run in the order of submission, on this thread.
//! * The mark is updated after a successful sync, before the callbacks run.
//! * A failure is final. The kernel drops dirty pages after a failed write-back, so a later successful `fdatasync`
//!   proves nothing.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Instant;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::error;

use super::durable_mark::Mark;
use super::{Error, SyncStats, dirs, segments};

/// Limit of waiting callbacks. Beyond it, submitting blocks.
const QUEUE_MAX: usize = 16_384;

/// Limit of callbacks that are served by one sync.
const GROUP_MAX: usize = 4096;

/// Number of syncs in the statistics.
const RECENT: usize = 1024;

pub(super) type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Writes flushed data to the disk. Tests replace it with a faulty one.
pub(super) type Syncer = Box<dyn FnMut() -> io::Result<()> + Send>;

pub(super) fn ended(dir: &Path) -> Error {
    Error::Io {
        action: "reach the storage thread",
        path: dir.to_owned(),
        source: Arc::new(io::ErrorKind::BrokenPipe.into()),
    }
}

/// The first fatal error of a store.
pub(super) struct Failure(watch::Sender<Option<Error>>);

impl Failure {
    fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(super) fn get(&self) -> Option<Error> {
        self.0.borrow().clone()
    }

    /// Records `error` unless there is an earlier one. Returns the one that counts.
    pub(super) fn set(&self, error: Error) -> Error {
        let first = self.0.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert_with(|| error.clone());
            first
        });
        if first {
            error!(error = &error as &dyn std::error::Error, "storage failed");
        }
        self.get().unwrap_or(error)
    }

    pub(super) async fn wait(&self) -> Error {
        let mut failure = self.0.subscribe();
        loop {
            if let Some(error) = failure.borrow_and_update().clone() {
                return error;
            }
            if failure.changed().await.is_err() {
                return std::future::pending().await; // the sender is `self`
            }
        }
    }
}

/// Handle to the thread. Dropping it waits for the submitted callbacks.
pub(super) struct Thread {
    dir: PathBuf,
    queue: Option<SyncSender<Done>>,
    handle: Option<JoinHandle<()>>,
    failure: Arc<Failure>,
    recent: Arc<Mutex<Recent>>,
    durable: Arc<AtomicI64>,
}

impl Thread {
    /// `taken` is the number of the last batch that sled has accepted; `hold` is dropped after the thread has ended.
    /// `written` is the position up to which sled's log is durable.
    pub(super) fn start(
        db: sled::Db,
        dir: &Path,
        syncer: Syncer,
        (taken, mark, written): (Arc<AtomicU64>, Mark, i64),
        hold: impl Send + 'static,
    ) -> Result<Self, Error> {
        let (queue, jobs) = sync_channel(QUEUE_MAX);
        let failure = Arc::new(Failure::new());
        let recent = Arc::new(Mutex::new(Recent::default()));
        let durable = Arc::new(AtomicI64::new(written));
        let mut worker = Worker {
            db,
            dir: dir.to_owned(),
            blobs: dir.join(dirs::DB).join("blobs"),
            syncer,
            taken,
            mark,
            failure: Arc::clone(&failure),
            recent: Arc::clone(&recent),
            durable: Arc::clone(&durable),
        };
        let work = move || {
            worker.run(&jobs);
            drop(worker);
            drop(hold);
        };
        let handle = Tasks::thread("storage", work).map_err(|e| Error::io("start the storage thread", dir, e))?;
        Ok(Self { dir: dir.to_owned(), queue: Some(queue), handle: Some(handle), failure, recent, durable })
    }

    pub(super) fn submit(&self, done: Done) {
        let refused = match &self.queue {
            Some(queue) => queue.send(done).err().map(|refused| refused.0),
            None => Some(done),
        };
        if let Some(done) = refused {
            done(Err(ended(&self.dir)));
        }
    }

    /// Blocks until everything written before this call is durable.
    pub(super) fn wait(&self) -> Result<(), Error> {
        let (done, result) = sync_channel(1);
        self.submit(Box::new(move |synced| drop(done.send(synced))));
        result.recv().unwrap_or_else(|_| Err(ended(&self.dir)))
    }

    /// The position up to which sled's log is durable.
    pub(super) fn durable(&self) -> i64 {
        self.durable.load(Ordering::Acquire)
    }

    pub(super) fn failure(&self) -> &Arc<Failure> {
        &self.failure
    }

    pub(super) fn stats(&self) -> SyncStats {
        self.recent.lock().stats(None)
    }

    pub(super) fn stats_since(&self, begin: Instant) -> SyncStats {
        self.recent.lock().stats(Some(begin))
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.queue = None;
        // The last handle may have been dropped by a callback, on the thread itself.
        let Some(handle) = self.handle.take() else { return };
        if handle.thread().id() != std::thread::current().id() {
            let _ = handle.join(); // a panic there has been reported by the panic hook
        }
    }
}

struct Worker {
    db: sled::Db,
    dir: PathBuf,
    blobs: PathBuf,
    syncer: Syncer,
    taken: Arc<AtomicU64>,
    mark: Mark,
    failure: Arc<Failure>,
    recent: Arc<Mutex<Recent>>,
    durable: Arc<AtomicI64>,
}

impl Worker {
    fn run(&mut self, jobs: &Receiver<Done>) {
        while let Some(first) = self.next(jobs) {
            let mut group = vec![first];
            group.extend(jobs.try_iter().take(GROUP_MAX - 1));
            let result = self.sync();
            for done in group {
                done(result.clone());
            }
        }
        self.sync_mark();
    }

    /// The next callback; `None` at the end. Also syncs the mark when that is due.
    fn next(&mut self, jobs: &Receiver<Done>) -> Option<Done> {
        while let Some(left) = self.mark.due_in() {
            match jobs.recv_timeout(left) {
                Ok(done) if left.is_zero() => {
                    self.sync_mark(); // else a busy store would never sync it
                    return Some(done);
                }
                Ok(done) => return Some(done),
                Err(RecvTimeoutError::Timeout) => self.sync_mark(),
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
        jobs.recv().ok()
    }

    fn sync_mark(&mut self) {
        if let Err(error) = self.mark.sync() {
            self.failure.set(Error::io("sync", self.mark.path(), error));
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        if let Some(error) = self.failure.get() {
            return Err(error);
        }
        self.recent().began = Some(clock::instant());
        self.try_sync().map_err(|error| self.failure.set(error))?;
        self.recent().end(clock::instant());
        Ok(())
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }

    fn try_sync(&mut self) -> Result<(), Error> {
        let through = self.taken.load(Ordering::Acquire);
        self.db.flush().map_err(|e| Error::sled("flush", &self.dir, e))?;
        let written = segments::written(&self.db);
        let synced = sync_blobs(&self.blobs).and_then(|()| (self.syncer)());
        synced.map_err(|error| {
            // sled does not know about this failure. When it is dropped it would sync again, and panic. The process
            // is about to end, so never drop it.
            std::mem::forget(self.db.clone());
            Error::io("sync", &self.dir, error)
        })?;
        self.durable.store(written, Ordering::Release);
        self.mark.advance(through).map_err(|e| Error::io("write", self.mark.path(), e))
    }
}

/// sled writes pages above a quarter of a segment to separate files, and never syncs them. Values are split so that
/// there should be none; any that exist are synced here.
fn sync_blobs(blobs: &Path) -> io::Result<()> {
    let mut found = false;
    for blob in fs::read_dir(blobs)? {
        File::open(blob?.path())?.sync_all()?;
        found = true;
    }
    if found { File::open(blobs)?.sync_all() } else { Ok(()) }
}

/// Durations of the last syncs.
#[derive(Default)]
struct Recent {
    count: u64,
    /// The end of each sync, and its duration in microseconds.
    syncs: Vec<(Instant, u64)>,
    /// Begin of the running sync.
    began: Option<Instant>,
}

impl Recent {
    fn end(&mut self, now: Instant) {
        let Some(began) = self.began.take() else { return };
        let sync = (now, micros(now - began));
        let slot = usize::try_from(self.count % RECENT as u64).unwrap_or(0);
        match self.syncs.get_mut(slot) {
            Some(old) => *old = sync,
            None => self.syncs.push(sync),
        }
        self.count += 1;
    }

    /// Statistics of the syncs that ended after `begin`, and of the running one if it began before: a disk that hangs
    /// completes none. `None`: statistics of all stored syncs.
    fn stats(&self, begin: Option<Instant>) -> SyncStats {
        let ended = self.syncs.iter().filter(|(at, _)| begin.is_none_or(|begin| *at >= begin));
        let mut sorted: Vec<u64> = ended.map(|(_, micros)| *micros).collect();
        let hanging = self.began.filter(|began| begin.is_some_and(|begin| *began < begin));
        sorted.extend(hanging.map(|began| micros(began.elapsed())));
        sorted.sort_unstable();
        let at = |percent: usize| {
            let rank = (sorted.len() * percent).div_ceil(100).max(1);
            sorted.get(rank - 1).copied().unwrap_or(0)
        };
        let barriers = if begin.is_some() { sorted.len() as u64 } else { self.count };
        SyncStats { barriers, p50_us: at(50), p99_us: at(99), max_us: at(100) }
    }
}

fn micros(took: std::time::Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_look_back_sees_what_ended_since_and_what_hangs() {
        let start = clock::instant().checked_sub(Duration::from_secs(60)).unwrap();
        let at = |secs: u64| start + Duration::from_secs(secs);
        let mut recent = Recent::default();
        for (began, ended) in [(0, 9), (10, 11), (20, 22)] {
            recent.began = Some(at(began));
            recent.end(at(ended));
        }
        let of = |stats: SyncStats| (stats.barriers, stats.p50_us / 1_000_000, stats.max_us / 1_000_000);
        assert_eq!(of(recent.stats(None)), (3, 2, 9));
        assert_eq!(of(recent.stats(Some(at(10)))), (2, 1, 2));
        assert_eq!(of(recent.stats(Some(at(30)))), (0, 0, 0));
        recent.began = Some(at(25));
        let (count, _, longest) = of(recent.stats(Some(at(30))));
        assert!(count == 1 && longest >= 35, "{longest} s");
    }
}
