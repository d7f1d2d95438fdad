//! The logs of attempts: their standard output and standard error, in `data_dir/logs`.
//!
//! Invariants
//!
//! * A stream takes bounded memory and disk, however much is printed: its start and its end are kept ([`ring_file`]).
//! * A job never waits for its log, and does not fail because of it.
//! * A reader is told that a log has ended only after its last byte was written.
//! * Logs of ended attempts are removed by age, and the oldest first when they take too much room.

mod attempt_log;
mod ring_file;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use attempt_log::{AttemptLog, Stream};
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::LogPart;
use ciro_base::{clock, files};
use ciro_domain::Timestamp;
use parking_lot::Mutex;
use tracing::warn;

use crate::attempts::running_attempts::{Key, key_in_name};

/// Time between a job's printing and the write. Most short jobs end before, and need a single write.
const WRITE_DELAY: Duration = Duration::from_millis(50);

/// The least that a log counts, which also limits their number.
const LOG_BYTES_MIN: u64 = 16 << 10;

/// Limits for the logs of ended attempts.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    pub store_bytes: u64,
    pub keep: Duration,
}

/// Clones share the logs.
#[derive(Clone, Debug)]
pub struct JobLogs {
    directory: Arc<Path>,
    limits: LogLimits,
    index: Arc<Mutex<Index>>,
    began: Arc<tokio::sync::Notify>,
}

#[derive(Debug, Default)]
struct Index {
    running: BTreeMap<Key, Arc<AttemptLog>>,
    ended_at: BTreeMap<Key, Timestamp>,
    /// The ended logs, oldest first, with the bytes of their files.
    by_age: BTreeMap<(Timestamp, Key), u64>,
    bytes: u64,
}

impl Index {
    fn insert(&mut self, key: Key, at: Timestamp, bytes: u64) {
        let bytes = bytes + self.remove(key).unwrap_or(0);
        self.ended_at.insert(key, at);
        self.by_age.insert((at, key), bytes);
        self.bytes += bytes.max(LOG_BYTES_MIN);
    }

    /// Returns the bytes of the log's files.
    fn remove(&mut self, key: Key) -> Option<u64> {
        let bytes = self.by_age.remove(&(self.ended_at.remove(&key)?, key))?;
        self.bytes -= bytes.max(LOG_BYTES_MIN);
        Some(bytes)
    }
}

impl JobLogs {
    /// Opens the directory with the logs that an earlier process left. Blocking.
    ///
    /// # Errors
    ///
    /// The directory cannot be created or listed.
    pub fn open(directory: &Path, limits: LogLimits) -> io::Result<Self> {
        files::make_directory(directory)?;
        let mut index = Index::default();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if let Some((key, about)) = path.file_stem().and_then(key_in_name).zip(path.metadata().ok()) {
                index.insert(key, Timestamp(about.mtime().unsigned_abs().saturating_mul(1_000)), about.len());
            }
        }
        let logs =
            Self { directory: directory.into(), limits, index: Arc::new(Mutex::new(index)), began: Arc::default() };
        logs.remove_files(&logs.evict(clock::now()));
        Ok(logs)
    }

    /// Writes `log` to its files while `run` lasts. [`Self::end`] must follow. `is_result` says whether standard output
    /// is the job's output.
    pub async fn record<T>(
        &self,
        key: Key,
        log: &Arc<AttemptLog>,
        is_result: bool,
        execution: impl Future<Output = T>,
    ) -> T {
        log.is_result.get_or_init(|| is_result);
        let replaced = {
            let mut index = self.index.lock();
            index.running.insert(key, Arc::clone(log));
            index.remove(key)
        };
        // A restored cluster may number an attempt as the old one did.
        if replaced.is_some() {
            self.blocking(move |logs| logs.remove_files(&[key])).await;
        }
        self.began.notify_waiters();
        let write = async {
            loop {
                log.appended.notified().await;
                tokio::time::sleep(WRITE_DELAY).await;
                self.flush(key, log, is_result).await;
            }
        };
        tokio::select! {
            ended = execution => ended,
            never = write => never,
        }
    }

    /// Writes the rest of a log, and makes room for it.
    pub async fn end(&self, key: Key, log: &Arc<AttemptLog>, is_result: bool) {
        let bytes: u64 = log.streams().map(|stream| log.stored_bytes(stream)).sum();
        if bytes > 0 {
            self.flush(key, log, is_result).await;
        }
        {
            let mut index = self.index.lock();
            index.running.remove(&key);
            index.insert(key, clock::now(), bytes);
        }
        log.changed.notify_waiters();
        self.sweep(clock::now()).await;
    }

    /// Completes when the stream has bytes from `offset` on, or its attempt has ended. It may not have begun yet.
    pub async fn until_beyond(&self, key: Key, stream: Stream, offset: u64) {
        let has_ended = || self.index.lock().ended_at.contains_key(&key);
        loop {
            let began = self.began.notified();
            let log = self.index.lock().running.get(&key).cloned();
            let changed = log.as_ref().map_or(began, |log| log.changed.notified());
            if has_ended() || log.as_ref().is_some_and(|log| log.size(stream) > offset) {
                return;
            }
            changed.await;
        }
    }

    /// Removes the logs that are beyond the limits at `now`.
    pub async fn sweep(&self, now: Timestamp) {
        let evicted = self.evict(now);
        if !evicted.is_empty() {
            self.blocking(move |logs| logs.remove_files(&evicted)).await;
        }
    }

    /// The disk space of the logs of ended attempts.
    pub fn bytes(&self) -> u64 {
        self.index.lock().bytes
    }

    /// Up to `length` bytes of a stream, from `offset` on or from the next offset that is kept. `None` if there is no
    /// log of this attempt.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub async fn read(
        &self,
        key: Key,
        stream: Stream,
        offset: u64,
        length: u32,
    ) -> io::Result<Option<(LogPart, Vec<u8>)>> {
        let running = {
            let index = self.index.lock();
            match index.running.get(&key) {
                None if !index.ended_at.contains_key(&key) => return Ok(None),
                running => running.cloned(),
            }
        };
        if let Some(log) = running.as_ref().filter(|_| stream != Stream::Stderr) {
            log.was_read.store(true, std::sync::atomic::Ordering::Relaxed);
        }
        let read = move |logs: &Self| {
            running.iter().for_each(|log| logs.write(key, log, log.is_result.get() == Some(&true)));
            let _locked = running.as_deref().map(AttemptLog::lock_files);
            let Some(source) = logs.source(key, stream, running.as_deref()) else {
                return Ok(Some((LogPart { offset, ..LogPart::default() }, vec![])));
            };
            let read = File::open(logs.path(key, source)).and_then(|file| ring_file::read(&file, offset, length));
            let (part, data) = match read {
                // Nothing was printed, or nothing could be written.
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                    (LogPart { offset, ..LogPart::default() }, vec![])
                }
                read => read?,
            };
            // In a full ring, one stream may have overwritten all of the other. A new reader then takes them separately.
            let is_overwritten =
                offset == 0 && source == Stream::Merged && part.size > ring_file::HEAD + ring_file::TAIL;
            let merged = stream == Stream::Merged && !is_overwritten;
            Ok(Some((LogPart { ended: running.is_none(), merged, ..part }, data)))
        };
        self.blocking(read).await.unwrap_or(Ok(None))
    }

    /// The stream whose file has the bytes of `wanted`. `None` if an earlier version wrote the log without its order.
    fn source(&self, key: Key, wanted: Stream, running: Option<&AttemptLog>) -> Option<Stream> {
        if wanted != Stream::Merged || running.is_some_and(AttemptLog::is_mixed) {
            return Some(wanted);
        }
        match Stream::ALL.map(|stream| self.path(key, stream).exists()) {
            [_, _, true] => Some(Stream::Merged),
            [true, true, false] => None,
            [true, false, false] => Some(Stream::Stdout),
            [false, _, false] => Some(Stream::Stderr),
        }
    }

    async fn flush(&self, key: Key, log: &Arc<AttemptLog>, is_result: bool) {
        let log = Arc::clone(log);
        self.blocking(move |logs| logs.write(key, &log, is_result)).await;
    }

    /// Blocking.
    fn write(&self, key: Key, log: &AttemptLog, is_result: bool) {
        for stream in log.streams() {
            if let Err(error) = log.flush(stream, &self.path(key, stream), is_result && stream == Stream::Stdout) {
                warn!(job = %key.0, attempt = key.1, %error, "cannot write the job's log");
            }
        }
    }

    /// Takes the logs that are beyond the limits out of the index, and returns those that have files.
    fn evict(&self, now: Timestamp) -> Vec<Key> {
        let (mut index, mut evicted) = (self.index.lock(), vec![]);
        while let Some((&(at, key), _)) = index.by_age.first_key_value()
            && (index.bytes > self.limits.store_bytes || Duration::from_millis(now.since(at)) > self.limits.keep)
        {
            evicted.extend(index.remove(key).filter(|bytes| *bytes > 0).map(|_| key));
        }
        evicted
    }

    fn remove_files(&self, keys: &[Key]) {
        for path in keys.iter().flat_map(|key| Stream::ALL.map(|stream| self.path(*key, stream))) {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                warn!(path = %path.display(), %error, "cannot remove a job's log");
            }
        }
    }

    fn path(&self, (job, attempt): Key, stream: Stream) -> PathBuf {
        self.directory.join(format!("{job}-{attempt}.{}", stream.name()))
    }

    /// `None` if the process is ending.
    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> Option<T> {
        let logs = self.clone();
        Tasks::new().spawn_blocking(move || work(&logs)).await.ok()
    }
}
