//! Scheduled backups into a directory.
//!
//! Each node with a configured directory backs up its own view, whether it is the leader or not. A file gets its name
//! only when it is complete and durable. Then the oldest files of this node beyond the configured number are removed.
//! The schedule continues across restarts from the time of the newest file.
//!
//! Errors are shown in `/health` and counted. The next try follows after [`RETRY_PAUSE`], or after the period if that
//! is shorter. A backup that would leave too little free disk space is not started, or is aborted. A backup that cannot
//! start or does not finish within another period counts as failed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::{clock, files};
use ciro_consensus as consensus;
use ciro_domain::Timestamp;
use tracing::{debug, info, warn};

use super::format::Written;
use super::header::Header;
use super::write::{self, WriteLimits};
use super::{BackupService, Done, Schedule};

/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Interval of checking whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Bytes written between two checks of the free disk space.
const SPACE_CHECK_BYTES: u64 = 4 << 20;

const SUFFIX: &str = ".ciro-backup";

/// Takes backups until the task is cancelled. Does nothing without a schedule.
pub async fn run(service: BackupService, client: consensus::Handle, network: String, tasks: Tasks) {
    let Some(schedule) = service.options.schedule.clone() else { return };
    let prefix = format!("{network}-{}-", client.status().node);
    let found = newest(&schedule.directory, &prefix, clock::now());
    let mut due = found.as_ref().map_or(0, |done| done.at.after_ms(ms(schedule.every)).0);
    service.note(|view| view.last = found);
    // Since when a backup is due but not started.
    let mut waiting = clock::instant();
    loop {
        clock::tick(CHECK_INTERVAL).await;
        // If the clock was set back, the next backup must not be delayed for longer than one period.
        let now = clock::now();
        due = due.min(now.after_ms(ms(schedule.every)).0);
        if now.0 < due {
            waiting = clock::instant();
            continue;
        }
        if !client.status().ready {
            if waiting.elapsed() > schedule.every {
                waiting = clock::instant();
                note(
                    &service,
                    Err(io::Error::other("a backup is overdue, because this node has not been ready for a long time")),
                );
            }
            continue;
        }
        // A backup replaces the oldest one, and a wrong clock would make it due.
        if client.doubted_time().is_some() {
            continue;
        }
        let taking = take(&service, &client, &network, &prefix, &tasks);
        let taken = ended(&service, schedule.every.max(write::LONGEST), taking).await;
        waiting = clock::instant();
        let wait = if taken.is_ok() { schedule.every } else { RETRY_PAUSE.min(schedule.every) };
        due = now.after_ms(ms(wait)).0;
        note(&service, taken);
    }
}

/// Waits for a backup to end, and regularly reports a failure if it takes too long: a disk may never respond.
pub(super) async fn ended(
    service: &BackupService,
    limit: Duration,
    taking: impl Future<Output = io::Result<Done>>,
) -> io::Result<Done> {
    let mut taking = std::pin::pin!(taking);
    loop {
        match tokio::time::timeout(limit, &mut taking).await {
            Ok(taken) => return taken,
            Err(_) => note(service, Err(io::Error::new(io::ErrorKind::TimedOut, "the current backup does not finish"))),
        }
    }
}

fn note(service: &BackupService, taken: io::Result<Done>) {
    match taken {
        Ok(done) => {
            info!(index = done.index, bytes = done.bytes, lost_segments = done.lost_segments, "backup taken");
            service.note(|view| {
                view.taken += 1;
                view.error = None;
                view.last = Some(done);
            });
        }
        Err(error) => {
            let first = service.view().error.is_none();
            if first {
                warn!(%error, "backup failed, will be retried");
            } else {
                debug!(%error, "backup failed");
            }
            service.note(|view| {
                view.failed += 1;
                view.error = Some(error.to_string());
            });
        }
    }
}

pub(super) async fn take(
    service: &BackupService,
    client: &consensus::Handle,
    network: &str,
    prefix: &str,
    tasks: &Tasks,
) -> io::Result<Done> {
    let Some(schedule) = service.options.schedule.clone() else { return Err(io::Error::other("no schedule")) };
    let (state, now) = (client.view(), clock::now());
    let header = Header::of(&state, &client.status(), network, now);
    let pace = WriteLimits::new(service.options.bytes_per_sec, tasks.token().clone());
    let prefix = prefix.to_owned();
    let wanted = service.view().last.map_or(0, |done| done.bytes);
    let source = client.clone();
    let work = move || {
        let name = format!("{prefix}{:020}-{}{SUFFIX}", header.index, now.0);
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&schedule.directory);
        made.map_err(|error| with_context("make directory", &schedule.directory, &error))?;
        enough(&schedule, wanted)?;
        let segments = source.segment_files(&state).map_err(io::Error::other)?;
        let lost_segments = state.archive().segment_count() - segments.len();
        let written = save(&schedule.directory.join(name), |out| {
            let guarded = Guarded { out, schedule: &schedule, bytes: 0, looked: 0 };
            let (_, written) = write::write(state, &header, &segments, &pace, guarded)?;
            Ok(written)
        })?;
        // Old backups are removed only after a successful one.
        prune(&schedule, &prefix, now)?;
        Ok(Done { at: now, index: header.index, bytes: written.bytes, lost_segments })
    };
    tasks.spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Writes a file, readable by its owner only, under a temporary name, syncs and renames it. Blocking.
///
/// # Errors
///
/// Errors of the disk or of `fill`; the temporary file is removed.
pub fn save(path: &Path, fill: impl FnOnce(&mut File) -> io::Result<Written>) -> io::Result<Written> {
    let name = path.file_name().ok_or_else(|| io::Error::other("not a file name"))?;
    let part = path.with_file_name(format!(".{}.part", name.to_string_lossy()));
    files::publish(&part, path, files::PRIVATE, fill).map_err(|error| with_context("write", path, &error))
}

fn with_context(what: &str, path: &Path, error: &io::Error) -> io::Error {
    let is_read_only = error.kind() == io::ErrorKind::ReadOnlyFilesystem;
    let fix = if is_read_only { "; a service of systemd needs this directory in ReadWritePaths=" } else { "" };
    io::Error::new(error.kind(), format!("{what} {}: {error}{fix}", path.display()))
}

/// Checks that the disk has space for `bytes` and the configured reserve.
fn enough(schedule: &Schedule, bytes: u64) -> io::Result<()> {
    let stat = nix::sys::statvfs::statvfs(&schedule.directory).map_err(io::Error::from)?;
    let free = stat.blocks_available().saturating_mul(stat.fragment_size());
    let wanted = schedule.leave_free.saturating_add(bytes);
    if free >= wanted {
        return Ok(());
    }
    let dir = schedule.directory.display();
    let what = format!("the disk of {dir} has {} MiB free, but {} are required", free >> 20, wanted >> 20);
    Err(io::Error::new(io::ErrorKind::StorageFull, what))
}

/// A writer that fails before the disk is full.
struct Guarded<'a> {
    out: &'a mut File,
    schedule: &'a Schedule,
    bytes: u64,
    looked: u64,
}

impl Write for Guarded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes - self.looked >= SPACE_CHECK_BYTES {
            self.looked = self.bytes;
            enough(self.schedule, 0)?;
        }
        let written = self.out.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// This node's files with index and time, oldest first. The order is by time, since a new cluster with the same node
/// key starts with a lower index. Files from after `now` were written with a wrong clock, and count as the oldest.
fn files(directory: &Path, prefix: &str, now: Timestamp) -> io::Result<Vec<(u64, u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let named = path.file_name().and_then(|name| name.to_str());
        let numbers = named.and_then(|name| name.strip_prefix(prefix)?.strip_suffix(SUFFIX)?.split_once('-'));
        if let Some((Ok(index), Ok(at))) = numbers.map(|(index, at)| (index.parse(), at.parse())) {
            files.push((index, at, path));
        }
    }
    files.sort_by_key(|(index, at, _)| (*at <= now.0, *at, *index));
    Ok(files)
}

fn newest(directory: &Path, prefix: &str, now: Timestamp) -> Option<Done> {
    let (index, at, path) = files(directory, prefix, now).ok()?.pop()?;
    Some(Done { at: Timestamp(at), index, bytes: fs::metadata(path).ok()?.len(), lost_segments: 0 })
}

/// Removes the oldest files, and incomplete ones of a killed node. Failures are ignored: if they failed the new backup,
/// it would be repeated every minute until the disk is full.
fn prune(schedule: &Schedule, prefix: &str, now: Timestamp) -> io::Result<()> {
    let mut files = files(&schedule.directory, prefix, now)?;
    let old = files.len().saturating_sub(schedule.keep.max(1));
    let mut gone: Vec<PathBuf> = files.drain(..old).map(|(_, _, path)| path).collect();
    for entry in fs::read_dir(&schedule.directory)? {
        let path = entry?.path();
        let ours = |name: &str| name.starts_with(&format!(".{prefix}")) && name.ends_with(".part");
        if path.file_name().and_then(|name| name.to_str()).is_some_and(ours) {
            gone.push(path);
        }
    }
    for path in gone {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(path = %path.display(), %error, "cannot remove an old backup");
            }
            _ => {}
        }
    }
    Ok(())
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
