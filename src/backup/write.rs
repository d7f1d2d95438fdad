//! Writes a backup from a frozen view of the state.
//!
//! The work is blocking and needs its own thread. The state is compressed at a limited rate. If the reader stalls, the
//! backup fails and releases the view. The archive does not need the view, so it has no time limit.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_base::clock;
use ciro_consensus::SegmentFile;
use ciro_domain::State;
use ciro_domain::state::snapshot;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::files;
use super::format::{Codec, Writer, Written};
use super::header::Header;
use super::{ARCHIVE, HEADER, STATE};

/// Longest time for writing the state. The view costs more memory the more the state changes meanwhile.
pub const LONGEST: Duration = Duration::from_secs(1_800);

/// Longest wait until the reader takes one part.
const STALL: Duration = Duration::from_secs(20);

/// Size of the parts that are sent to a reader, in bytes.
const PART: usize = 64 << 10;

/// Bytes written between two checks of rate and time.
const PACE_CHECK_BYTES: u64 = 256 << 10;

/// Rate, time limit and cancellation of a backup.
pub struct WriteLimits {
    pub bytes_per_sec: u64,
    /// Time limit for writing the state.
    pub longest: Duration,
    pub stop: CancellationToken,
}

impl WriteLimits {
    pub fn new(bytes_per_sec: u64, stop: CancellationToken) -> Self {
        Self { bytes_per_sec, longest: LONGEST, stop }
    }
}

/// Writes a complete backup of `state` with the files of its archive `segments`. Missing segments are listed as lost.
/// Releases `state` as soon as it is written. Blocking.
///
/// # Errors
///
/// Errors of `out`; a damaged segment; `TimedOut` if writing the state takes too long; `ConnectionAborted` if the node
/// is stopping. Never `Interrupted`, which callers would retry.
pub fn write<W: Write>(
    state: impl Deref<Target = State>,
    header: &Header,
    segments: &[SegmentFile],
    pace: &WriteLimits,
    out: W,
) -> io::Result<(W, Written)> {
    write_with(state, header, segments, None, pace, out)
}

/// As [`write()`]. With a `source` of their bytes, the backup has the stored files too.
///
/// # Errors
///
/// Also those of `source`.
pub fn write_with<W: Write>(
    state: impl Deref<Target = State>,
    header: &Header,
    segments: &[SegmentFile],
    source: Option<files::Source<'_>>,
    pace: &WriteLimits,
    out: W,
) -> io::Result<(W, Written)> {
    let mut writer = Writer::new(out)?;
    let text = serde_json::to_vec_pretty(&Header { lost_segments: lost(&state, segments), ..header.clone() })?;
    writer.section(HEADER, Codec::Stored, |out| out.write_all(&text))?;
    writer.section(STATE, Codec::Deflate, |out| {
        let mut paced = ThrottledWriter::new(out, pace, Some(pace.longest));
        state.write_to(&mut paced).map_err(|error| match error {
            snapshot::Error::Io(error) => error,
            other => io::Error::other(other),
        })
    })?;
    let stored = source.map(|source| (source, files::listed(&state)));
    drop(state);
    if !segments.is_empty() {
        writer.section(ARCHIVE, Codec::Deflate, |out| {
            let mut paced = ThrottledWriter::new(out, pace, None);
            segments.iter().try_for_each(|segment| segment.copy(&mut paced))
        })?;
    }
    if let Some((source, listed)) = stored {
        for file in listed {
            let copy = |out: &mut dyn Write| source(file, &mut ThrottledWriter::new(out, pace, None));
            writer.section(&files::section_name(file.sha256), Codec::Stored, copy)?;
        }
    }
    writer.finish()
}

/// File names of the state's segments that are not in `given`.
fn lost(state: &State, given: &[SegmentFile]) -> Vec<String> {
    let given: BTreeSet<u64> = given.iter().map(SegmentFile::number).collect();
    let lost = state.archive().segments().filter(|segment| !given.contains(&segment.number));
    lost.map(|segment| segment.name()).collect()
}

/// Writes a backup into a channel, at the speed of its reader. Blocking.
pub fn send(
    state: Arc<State>,
    header: &Header,
    segments: &[SegmentFile],
    source: Option<files::Source<'_>>,
    pace: &WriteLimits,
    out: mpsc::Sender<io::Result<Bytes>>,
    runtime: Handle,
) {
    let outlet = ChannelWriter { out: out.clone(), part: Vec::with_capacity(PART), runtime };
    let begun = clock::instant();
    match write_with(state, header, segments, source, pace, outlet) {
        Ok((_, written)) => {
            let took_ms = begun.elapsed().as_millis();
            tracing::info!(index = header.index, bytes = written.bytes, took_ms, "backup sent");
        }
        Err(error) => {
            tracing::info!(index = header.index, %error, "backup not sent completely");
            // The error ends the HTTP response early, so the client notices that the file is incomplete. If the channel
            // is full, dropping it leaves a file without its end, which readers refuse.
            let _ = out.try_send(Err(error));
        }
    }
}

struct ThrottledWriter<'a> {
    out: &'a mut dyn Write,
    pace: &'a WriteLimits,
    /// Start of this section.
    begun: Instant,
    /// Time limit for this section.
    longest: Option<Duration>,
    bytes: u64,
    looked: u64,
}

impl<'a> ThrottledWriter<'a> {
    fn new(out: &'a mut dyn Write, pace: &'a WriteLimits, longest: Option<Duration>) -> Self {
        Self { out, pace, begun: clock::instant(), longest, bytes: 0, looked: 0 }
    }

    fn check_limits(&mut self) -> io::Result<()> {
        self.looked = self.bytes;
        if self.pace.stop.is_cancelled() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the node is stopping"));
        }
        if self.longest.is_some_and(|longest| self.begun.elapsed() > longest) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "reading the state took too long"));
        }
        let due_ms = self.bytes.saturating_mul(1_000) / self.pace.bytes_per_sec.max(1);
        std::thread::sleep(
            Duration::from_millis(due_ms).saturating_sub(self.begun.elapsed()).min(Duration::from_secs(1)),
        );
        Ok(())
    }
}

impl Write for ThrottledWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.bytes += written as u64;
        if self.bytes - self.looked >= PACE_CHECK_BYTES {
            self.check_limits()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes into a channel in parts of [`PART`] bytes.
struct ChannelWriter {
    out: mpsc::Sender<io::Result<Bytes>>,
    part: Vec<u8>,
    runtime: Handle,
}

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PART - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        if self.part.len() == PART {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.part.is_empty() {
            return Ok(());
        }
        let part = Bytes::from(std::mem::replace(&mut self.part, Vec::with_capacity(PART)));
        let sent = self.runtime.block_on(async { tokio::time::timeout(STALL, self.out.send(Ok(part))).await });
        match sent {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(io::ErrorKind::BrokenPipe, "the client closed the connection")),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read")),
        }
    }
}
