//! The log of a running attempt: the bytes that it has printed and that are not in its files yet.
//!
//! Appending never waits for the disk. If the disk is slower than the job, bytes are dropped here that the ring would
//! overwrite anyway.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::ring_file::{self, HEAD, TAIL};

/// Bytes kept from the end of a stream, for the report of a failure.
const LAST_BYTES: usize = 2 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
    /// Both in the order of their arrival. It gets a file only when both have bytes: until then it equals one of them.
    Merged,
}

impl Stream {
    pub(super) const ALL: [Self; 3] = [Self::Stdout, Self::Stderr, Self::Merged];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
            Self::Merged => "merged",
        }
    }
}

#[derive(Debug, Default)]
pub struct AttemptLog {
    buffers: [Mutex<Buffer>; 3],
    /// Locked while a file is written or read, and only by threads that may block.
    files: Mutex<[Writer; 3]>,
    pub(super) appended: Notify,
    /// Wakes all followers, also at the end.
    pub(super) changed: Notify,
    /// Whether standard output is the job's output.
    pub(super) is_result: std::sync::OnceLock<bool>,
    pub(super) was_read: AtomicBool,
}

#[derive(Debug, Default)]
struct Buffer {
    /// Bytes printed so far.
    size: u64,
    /// The unwritten bytes below [`HEAD`], and those from there on.
    head: Vec<u8>,
    tail: VecDeque<u8>,
    last: VecDeque<u8>,
}

#[derive(Debug, Default)]
pub(super) enum Writer {
    #[default]
    Unopened,
    Open(File),
    /// A write has failed. Later ones would leave a hole.
    Failed,
}

impl AttemptLog {
    pub fn append(&self, stream: Stream, bytes: &[u8]) {
        self.append_to(stream, bytes);
        self.append_to(Stream::Merged, bytes);
        self.changed.notify_waiters();
    }

    /// Adds a line of the worker.
    pub fn tell(&self, message: &str) {
        self.append(Stream::Stderr, format!("ciro-worker: {message}\n").as_bytes());
    }

    /// Whether a node has asked for standard output, and that has bytes.
    pub fn was_read(&self) -> bool {
        self.was_read.load(Ordering::Relaxed) && self.size(Stream::Stdout) > 0
    }

    pub(super) fn size(&self, stream: Stream) -> u64 {
        self.buffers[stream as usize].lock().size
    }

    pub fn is_empty(&self) -> bool {
        self.size(Stream::Stdout) == 0 && self.size(Stream::Stderr) == 0
    }

    /// Whether both streams have bytes.
    pub(super) fn is_mixed(&self) -> bool {
        self.stored_bytes(Stream::Stdout) > 0 && self.stored_bytes(Stream::Stderr) > 0
    }

    /// The streams that get files.
    pub(super) fn streams(&self) -> impl Iterator<Item = Stream> {
        Stream::ALL.into_iter().filter(|stream| *stream != Stream::Merged || self.is_mixed())
    }

    fn append_to(&self, stream: Stream, bytes: &[u8]) {
        let mut buffer = self.buffers[stream as usize].lock();
        let room = usize::try_from(HEAD.saturating_sub(buffer.size)).unwrap_or_default();
        let (head, tail) = bytes.split_at(room.min(bytes.len()));
        buffer.head.extend_from_slice(head);
        keep_last(&mut buffer.tail, tail, usize::try_from(TAIL).unwrap_or(usize::MAX));
        keep_last(&mut buffer.last, bytes, LAST_BYTES);
        buffer.size += bytes.len() as u64;
        self.appended.notify_one();
    }

    /// The end of a stream as text.
    pub fn last_text(&self, stream: Stream) -> String {
        String::from_utf8_lossy(self.buffers[stream as usize].lock().last.make_contiguous()).trim_end().to_owned()
    }

    /// Bytes that the stream takes on disk, at most.
    pub(super) fn stored_bytes(&self, stream: Stream) -> u64 {
        self.buffers[stream as usize].lock().size.min(HEAD + TAIL)
    }

    /// Keeps writers away from the files. Blocking.
    pub(super) fn lock_files(&self) -> MutexGuard<'_, [Writer; 3]> {
        self.files.lock()
    }

    /// Writes the unwritten bytes of a stream to its file, which is created with the first. Blocking.
    pub(super) fn flush(&self, stream: Stream, path: &Path, is_result: bool) -> io::Result<()> {
        let writer = &mut self.lock_files()[stream as usize];
        let (size, head, mut tail) = {
            let mut buffer = self.buffers[stream as usize].lock();
            (buffer.size, std::mem::take(&mut buffer.head), std::mem::take(&mut buffer.tail))
        };
        if head.is_empty() && tail.is_empty() {
            return Ok(());
        }
        let file = match std::mem::replace(writer, Writer::Failed) {
            Writer::Unopened => OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?,
            Writer::Open(file) => file,
            Writer::Failed => return Ok(()),
        };
        ring_file::write(&file, size.min(HEAD) - head.len() as u64, &head)?;
        ring_file::write(&file, size - tail.len() as u64, tail.make_contiguous())?;
        ring_file::write_header(&file, size, is_result)?;
        *writer = Writer::Open(file);
        Ok(())
    }
}

/// Appends `bytes`, and drops from the front what exceeds `most`.
fn keep_last(kept: &mut VecDeque<u8>, bytes: &[u8], most: usize) {
    let bytes = &bytes[bytes.len().saturating_sub(most)..];
    kept.drain(..(kept.len() + bytes.len()).saturating_sub(most));
    kept.extend(bytes);
}
