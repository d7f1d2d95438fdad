//! Watches the disk space and the processes of a running container.
//!
//! No engine limits a mounted directory, so its size is measured again and again, with the deleted files that the
//! container still has open. The kernel limits the number of processes, but does not end a container that has reached it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;

use super::engine::EngineSettings;
use crate::executor::{Failure, procfs};
use crate::machine;
use crate::machine::cgroup;

/// The pause between two measurements: at least this, and this many times as long as the last one took.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_FACTOR: u32 = 10;

/// The bytes that a file counts for at least, so that empty ones are limited too.
const FILE_BYTES_MIN: u64 = 4_096;

#[derive(Clone)]
pub struct Usage {
    /// `/work`, and the copies of the image's directories. They are on one disk.
    directories: [PathBuf; 2],
    /// The size of the attachments and the copies, which do not count.
    bytes_at_start: u64,
    pub max_disk_bytes: u64,
    max_processes: u64,
    pub container_id: String,
    /// Found when the container runs.
    group: Option<PathBuf>,
}

impl Usage {
    pub async fn before_start(settings: &EngineSettings, directories: [PathBuf; 2]) -> Self {
        let measured = directories.clone();
        let bytes = Tasks::new().spawn_blocking(move || tree_bytes(&measured, u64::MAX)).await;
        Self {
            bytes_at_start: bytes.ok().and_then(Result::ok).unwrap_or(0),
            max_disk_bytes: settings.max_disk_bytes.min(machine::free_bytes(&directories[0]).unwrap_or(u64::MAX) / 2),
            max_processes: settings.max_processes,
            directories,
            container_id: String::new(),
            group: None,
        }
    }

    pub async fn until_exceeded(&mut self) -> Failure {
        let mut pause = PAUSE_MIN;
        loop {
            tokio::time::sleep(pause).await;
            let started = clock::instant();
            if let Some(failure) = self.exceeded().await {
                return failure;
            }
            pause = PAUSE_MIN.max(started.elapsed() * PAUSE_FACTOR);
        }
    }

    /// Measures once.
    pub async fn exceeded(&mut self) -> Option<Failure> {
        let mut copy = self.clone();
        let (failure, group) = Tasks::new().spawn_blocking(move || (copy.measure(), copy.group)).await.ok()?;
        self.group = group;
        failure
    }

    pub fn too_many_processes(&self) -> Failure {
        let detail = format!("the container needs more than {} processes and threads", self.max_processes);
        Failure::retryable("too_many_processes", detail)
    }

    fn measure(&mut self) -> Option<Failure> {
        if self.group.is_none() {
            self.group = procfs::pids().into_iter().find_map(|pid| cgroup::of_process(pid, &self.container_id));
        }
        if self.group.as_deref().is_some_and(|group| cgroup::is_out_of_processes(group, self.max_processes)) {
            return Some(self.too_many_processes());
        }
        let most = self.bytes_at_start.saturating_add(self.max_disk_bytes);
        let detail = match tree_bytes(&self.directories, most) {
            Ok(bytes) if bytes.saturating_add(self.deleted_bytes()) < most => return None,
            Ok(_) => return Some(self.disk_limit()),
            Err(error) => format!("the container's files cannot be measured: {error}"),
        };
        Some(Failure::retryable("disk_limit", detail))
    }

    pub fn disk_limit(&self) -> Failure {
        Failure::retryable(
            "disk_limit",
            format!("the container has reached its {} MiB of disk", self.max_disk_bytes >> 20),
        )
    }

    fn deleted_bytes(&self) -> u64 {
        let device = self.directories[0].metadata().map_or(0, |about| about.dev());
        let pids = self.group.iter().flat_map(|group| cgroup::processes(group));
        let descriptors = pids.flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten());
        let files = descriptors.filter_map(|entry| fs::metadata(entry.path()).ok());
        let deleted = files.filter(|file| file.nlink() == 0 && file.dev() == device);
        deleted.map(|file| (file.ino(), disk_bytes(&file))).collect::<BTreeMap<_, _>>().values().sum()
    }
}

fn disk_bytes(file: &Metadata) -> u64 {
    file.blocks().saturating_mul(512).max(FILE_BYTES_MIN)
}

/// The size of trees that may change meanwhile. Counting ends at `most`.
///
/// The content of a file with several names counts once: uv and conda link their caches into each environment.
pub(crate) fn tree_bytes(roots: &[PathBuf], most: u64) -> io::Result<u64> {
    let (mut left, mut bytes) = (roots.to_vec(), 0_u64);
    let mut linked = BTreeSet::new();
    while let Some(directory) = left.pop() {
        for entry in unless_gone(fs::read_dir(directory))?.into_iter().flatten() {
            let Some(entry) = unless_gone(entry)? else { break };
            let Some(about) = unless_gone(entry.metadata())? else { continue };
            let is_counted = about.is_file() && about.nlink() > 1 && !linked.insert((about.dev(), about.ino()));
            bytes = bytes.saturating_add(if is_counted { FILE_BYTES_MIN } else { disk_bytes(&about) });
            if bytes >= most {
                return Ok(bytes);
            }
            left.extend(about.is_dir().then(|| entry.path()));
        }
    }
    Ok(bytes)
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_further_name_of_a_file_counts_as_an_empty_file() {
        let directory = tempfile::tempdir().unwrap();
        let measure = || tree_bytes(&[directory.path().to_owned()], u64::MAX).unwrap();
        fs::write(directory.path().join("first"), vec![1; 1 << 20]).unwrap();
        let of_one_name = measure();
        fs::hard_link(directory.path().join("first"), directory.path().join("second")).unwrap();
        assert_eq!(measure(), of_one_name + FILE_BYTES_MIN);
    }
}
