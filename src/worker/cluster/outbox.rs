//! Reports that no coordinator has acknowledged yet, stored on disk.
//!
//! A writer thread appends all waiting reports with one write and one fdatasync, and only then passes them to the
//! reporter. So after a restart the worker still knows every report that a coordinator may have received.
//! The report of a job that may run again can wait in memory for the next request, and share that request's sync.
//! Acknowledgements are appended without a sync; if one is lost, the report is sent again, which coordinators refuse
//! harmlessly.
//!
//! At the size limit ([`Outbox::is_full`]) the worker takes no more jobs, but reports of running ones are still
//! accepted. If the disk fails, reports are kept in memory and delivered from there. [`Outbox::in_memory`] never writes
//! to disk; it is for simulated workers, which are not restarted.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::Report;
use ciro_base::{files, wire};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot};

use super::outbox_log::{Entry, Log};
use crate::attempts::running_attempts::Key;

/// Undelivered bytes and reports at which the worker takes no more jobs.
const BYTES_MAX: usize = 64 << 20;
const REPORTS_MAX: usize = 100_000;

/// Writes that wait for the disk. When the queue is full, finishing attempts wait.
const QUEUE_MAX: usize = 4_096;

/// Most queued writes that share one write and sync.
const BATCH_MAX: usize = 1_024;

/// Consecutive batches after which the reporter is notified, even if more writes wait.
const TOGETHER_MAX: usize = 2;

const FILE: &str = "reports.log";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read {path}")]
    Open { path: String, source: std::io::Error },
}

#[derive(Clone)]
pub struct Outbox {
    pending: Arc<Mutex<Pending>>,
    /// `None` without a file.
    writes: Option<mpsc::Sender<Write>>,
    changed: Arc<Notify>,
}

struct Write {
    entries: Vec<Entry>,
    /// For reports: signalled when they are durable or the disk has failed.
    done: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Pending {
    reports: BTreeMap<u64, Report>,
    by_key: HashMap<Key, u64>,
    /// The reports that wait for [`Outbox::save`]. They are not picked before.
    unsaved: BTreeMap<Key, Report>,
    /// The attempts whose reports are not picked.
    held: HashSet<Key>,
    bytes: usize,
    next: u64,
    #[cfg(test)]
    syncs: usize,
}

impl Outbox {
    /// Opens the outbox in `directory`, with the reports that an earlier process left.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or not be truncated to its last complete record.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let path = directory.join(FILE);
        let wrap = |source| Error::Open { path: path.display().to_string(), source };
        files::make_directory(directory).map_err(wrap)?;
        // Earlier versions created the directory with read access for everyone.
        if let Err(error) = fs::set_permissions(directory, Permissions::from_mode(0o700)) {
            tracing::warn!(path = %directory.display(), %error, "cannot restrict the permissions of the reports");
        }
        let (log, left) = Log::open(&path).map_err(wrap)?;
        let (writes, queue) = mpsc::channel(QUEUE_MAX);
        let outbox = Self { pending: Arc::default(), writes: Some(writes), changed: Arc::default() };
        for report in left {
            outbox.lock().add(report);
        }
        let writer = Writer { log, pending: outbox.pending.clone(), changed: outbox.changed.clone() };
        Tasks::thread("outbox", move || writer.run(queue)).map_err(wrap)?;
        Ok(outbox)
    }

    /// An outbox without file and thread; its content is lost when the process ends.
    pub fn in_memory() -> Self {
        Self { pending: Arc::default(), writes: None, changed: Arc::default() }
    }

    /// Adds a report. It is durable on return, unless the disk failed.
    pub async fn put(&self, report: Report) {
        self.write(vec![report]).await;
    }

    /// Adds a report that a crash loses until the next [`Self::save`].
    pub fn put_unsaved(&self, report: Report) {
        let keyed = wire::parse_attempt(report.attempt.as_ref()).map(|key| (key, report));
        self.lock().unsaved.extend(keyed);
        self.changed.notify_one();
    }

    /// Makes all reports durable, unless the disk fails.
    pub async fn save(&self) {
        let unsaved: Vec<Report> = self.lock().unsaved.values().cloned().collect();
        if !unsaved.is_empty() {
            self.write(unsaved).await;
        }
    }

    async fn write(&self, reports: Vec<Report>) {
        let Some(writes) = &self.writes else {
            reports.into_iter().for_each(|report| self.lock().add(report));
            return self.changed.notify_one();
        };
        let (done, durable) = oneshot::channel();
        let write = Write { entries: reports.into_iter().map(Entry::Report).collect(), done: Some(done) };
        // The writer thread ends only after the last sender was dropped.
        if writes.send(write).await.is_ok() {
            let _ = durable.await;
        }
    }

    /// Keeps an attempt's report from being picked until [`Self::release`], or the end of the process.
    pub fn hold(&self, key: Key) {
        self.lock().held.insert(key);
    }

    pub fn release(&self, key: Key) {
        self.lock().held.remove(&key);
        self.changed.notify_one();
    }

    /// The oldest reports: at most `reports_max` reports and `bytes_max` bytes, but at least one report.
    pub fn pick(&self, reports_max: usize, bytes_max: usize) -> Vec<Report> {
        let pending = self.lock();
        let mut bytes = 0;
        let fits = |report: &&Report| {
            let first = bytes == 0;
            bytes += report.encoded_len();
            first || bytes <= bytes_max
        };
        let is_free = |report: &&Report| {
            wire::parse_attempt(report.attempt.as_ref()).is_none_or(|key| !pending.held.contains(&key))
        };
        pending.reports.values().filter(is_free).take(reports_max).take_while(fits).cloned().collect()
    }

    /// Removes reports that a coordinator has acknowledged.
    pub async fn answered(&self, keys: &[Key]) {
        let known = keys.iter().filter(|key| self.lock().remove(**key).is_some());
        let entries: Vec<Entry> = known.map(|key| Entry::Answered(*key)).collect();
        if let Some(writes) = self.writes.as_ref().filter(|_| !entries.is_empty()) {
            // Fails only if the writer has ended; then the reports are sent again after a restart.
            let _ = writes.send(Write { entries, done: None }).await;
        }
    }

    /// Moves reports to the end of the queue.
    pub fn defer(&self, keys: &[Key]) {
        let mut pending = self.lock();
        for key in keys {
            pending.defer(*key);
        }
    }

    /// Attempts with an undelivered report.
    pub fn keys(&self) -> HashSet<Key> {
        let pending = self.lock();
        pending.by_key.keys().chain(pending.unsaved.keys()).copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        let pending = self.lock();
        pending.reports.is_empty() && pending.unsaved.is_empty()
    }

    /// Whether the worker must take no more jobs until reports were delivered.
    pub fn is_full(&self) -> bool {
        let pending = self.lock();
        pending.bytes >= BYTES_MAX || pending.reports.len() >= REPORTS_MAX
    }

    /// Completes when reports were added since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock()
    }
}

impl Pending {
    fn add(&mut self, report: Report) {
        let Some(key) = wire::parse_attempt(report.attempt.as_ref()) else { return };
        self.remove(key);
        self.unsaved.remove(&key);
        self.next += 1;
        self.bytes += report.encoded_len();
        self.by_key.insert(key, self.next);
        self.reports.insert(self.next, report);
    }

    fn remove(&mut self, key: Key) -> Option<Report> {
        let removed = self.by_key.remove(&key).and_then(|place| self.reports.remove(&place))?;
        self.bytes -= removed.encoded_len();
        Some(removed)
    }

    fn defer(&mut self, key: Key) {
        if let Some(report) = self.remove(key) {
            self.add(report);
        }
    }
}

struct Writer {
    log: Log,
    pending: Arc<Mutex<Pending>>,
    changed: Arc<Notify>,
}

impl Writer {
    fn run(mut self, mut queue: mpsc::Receiver<Write>) {
        let mut untold = 0;
        while let Some(first) = queue.blocking_recv() {
            let mut batch = vec![first];
            while batch.len() < BATCH_MAX {
                match queue.try_recv() {
                    Ok(write) => batch.push(write),
                    Err(_) => break,
                }
            }
            untold += usize::from(self.write(batch));
            // Attempts that end together are reported in one request: each request costs the coordinators a log record.
            if untold > 0 && (queue.is_empty() || untold == TOGETHER_MAX) {
                self.changed.notify_one();
                untold = 0;
            }
        }
    }

    /// Writes a batch. True if it contained reports.
    fn write(&mut self, batch: Vec<Write>) -> bool {
        let (entries, done): (Vec<_>, Vec<_>) = batch.into_iter().map(|write| (write.entries, write.done)).unzip();
        let entries: Vec<Entry> = entries.into_iter().flatten().collect();
        let reports = entries.iter().any(|entry| matches!(entry, Entry::Report(_)));
        if let Err(error) = self.log.append(&entries, reports) {
            tracing::error!(%error, "cannot write outbox: reports are only in memory and get lost if the worker stops");
        }
        let mut pending = self.pending.lock();
        #[cfg(test)]
        {
            pending.syncs += usize::from(reports);
        }
        for entry in entries {
            if let Entry::Report(report) = entry {
                pending.add(report);
            }
        }
        drop(pending);
        for done in done.into_iter().flatten() {
            let _ = done.send(());
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write as _;

    use bytes::Bytes;
    use ciro_base::wire::proto::mesh::v1::{Output, report};
    use ciro_domain::JobId;

    use super::*;

    fn report(job: u32, output: &[u8]) -> Report {
        let mut id = [0; 16];
        id[..4].copy_from_slice(&job.to_be_bytes());
        let output = Output { inline: Bytes::copy_from_slice(output), ..Output::default() };
        Report { attempt: Some(wire::attempt_ref(JobId(id), 1)), outcome: Some(report::Outcome::Output(output)) }
    }

    fn keys(reports: &[Report]) -> Vec<Key> {
        reports.iter().filter_map(|report| wire::parse_attempt(report.attempt.as_ref())).collect()
    }

    /// Waits until the writer thread has processed all earlier writes.
    async fn settle(outbox: &Outbox) {
        let marker = report(u32::MAX, b"");
        outbox.put(marker.clone()).await;
        outbox.answered(&keys(&[marker])).await;
    }

    #[tokio::test]
    async fn unacknowledged_reports_survive_a_restart_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let reports: Vec<Report> = (0..5).map(|job| report(job, b"output")).collect();
        let outbox = Outbox::open(directory.path()).unwrap();
        for report in &reports {
            outbox.put(report.clone()).await;
        }
        outbox.answered(&keys(&reports[1..3])).await;
        settle(&outbox).await;
        drop(outbox);

        let outbox = Outbox::open(directory.path()).unwrap();
        let left: Vec<Report> = outbox.pick(10, usize::MAX).into_iter().filter(|left| reports.contains(left)).collect();
        assert_eq!(left, [reports[0].clone(), reports[3].clone(), reports[4].clone()]);
    }

    #[tokio::test]
    async fn the_reporter_is_notified_of_reports_that_arrive_together() {
        let directory = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        for turn in 0..50 {
            let pair = [2 * turn, 2 * turn + 1].map(|job| report(job, b"output"));
            let heard = async {
                while outbox.pick(2, usize::MAX).len() < 2 {
                    outbox.changed().await;
                }
            };
            let both = async { tokio::join!(outbox.put(pair[0].clone()), outbox.put(pair[1].clone()), heard) };
            tokio::time::timeout(std::time::Duration::from_secs(60), both)
                .await
                .expect("the reporter is notified of both");
            outbox.answered(&keys(&pair)).await;
        }
    }

    #[tokio::test]
    async fn unsaved_reports_share_one_sync_and_are_not_sent_before_it() {
        let directory = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        (0..3).for_each(|job| outbox.put_unsaved(report(job, b"output")));
        assert_eq!((outbox.pick(9, usize::MAX).len(), outbox.keys().len(), outbox.is_empty()), (0, 3, false));
        outbox.save().await;
        let syncs = outbox.lock().syncs;
        assert_eq!((outbox.pick(9, usize::MAX).len(), syncs), (3, 1));
        assert_eq!(Outbox::open(directory.path()).unwrap().keys().len(), 3);
    }

    #[tokio::test]
    async fn an_outbox_in_memory_works_like_one_on_disk() {
        let outbox = Outbox::in_memory();
        let told = outbox.changed.clone();
        outbox.put(report(1, b"one")).await;
        told.notified().await;
        assert_eq!(outbox.pick(10, usize::MAX), [report(1, b"one")]);
        outbox.answered(&keys(&[report(1, b"")])).await;
        assert!(outbox.is_empty() && outbox.keys().is_empty());
    }

    #[tokio::test]
    async fn a_torn_end_loses_only_the_incomplete_record() {
        let directory = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        outbox.put(report(1, b"one")).await;
        outbox.put(report(2, b"two")).await;
        drop(outbox);

        let path = directory.path().join(FILE);
        let whole = std::fs::read(&path).unwrap();
        for torn in [1, 7, 20] {
            std::fs::write(&path, &whole[..whole.len() - torn]).unwrap();
            let outbox = Outbox::open(directory.path()).unwrap();
            assert_eq!(outbox.pick(10, usize::MAX), [report(1, b"one")], "cut by {torn}");
            outbox.put(report(3, b"three")).await;
            drop(outbox);
            let outbox = Outbox::open(directory.path()).unwrap();
            assert_eq!(outbox.pick(10, usize::MAX), [report(1, b"one"), report(3, b"three")]);
        }

        std::fs::write(&path, &whole).unwrap();
        OpenOptions::new().append(true).open(&path).unwrap().write_all(&[0xff; 100]).unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        assert_eq!(outbox.keys().len(), 2, "invalid data at the end is cut off");
    }

    #[tokio::test]
    async fn a_batch_is_bounded_in_reports_and_bytes_but_never_empty() {
        let directory = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        for job in 0..4 {
            outbox.put(report(job, &[0; 1_000])).await;
        }
        assert_eq!(outbox.pick(2, usize::MAX).len(), 2);
        assert_eq!(outbox.pick(10, 2_500).len(), 2);
        assert_eq!(outbox.pick(10, 1).len(), 1, "a single report is sent whatever its size");
    }

    #[tokio::test]
    async fn the_file_does_not_grow_with_acknowledged_reports() {
        let directory = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        outbox.put(report(0, b"stays")).await;
        for job in 1..100 {
            let report = report(job, &[7; 256 << 10]);
            outbox.put(report.clone()).await;
            outbox.answered(&keys(&[report])).await;
        }
        settle(&outbox).await;
        let size = std::fs::metadata(directory.path().join(FILE)).unwrap().len();
        assert!(size < 8 << 20, "{size} bytes for one pending report");
        drop(outbox);
        assert!(Outbox::open(directory.path()).unwrap().pick(10, usize::MAX).contains(&report(0, b"stays")));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_reports_share_a_sync() {
        let directory = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(directory.path()).unwrap();
        let tasks = Tasks::new();
        for lane in 0..64 {
            let outbox = outbox.clone();
            tasks.spawn("put", async move {
                for n in 0..64 {
                    let report = report(lane * 64 + n, b"");
                    outbox.put(report.clone()).await;
                    outbox.answered(&keys(&[report])).await;
                }
            });
        }
        assert!(tasks.join(std::time::Duration::from_secs(60)).await);
        assert!(outbox.is_empty());
        let syncs = outbox.lock().syncs;
        assert!((64..4_096).contains(&syncs), "{syncs} syncs for 4096 reports");
    }
}
