//! The directories that the owner offers to jobs, such as a data set on a NAS.
//!
//! Invariants
//!
//! * A directory is offered only while it answers, and has an entry. That of an unmounted NAS is empty.
//! * One that hangs blocks a thread of its own, and nothing else.
//! * None that contains the worker's own files is offered.
//! * None is offered after it was moved. The package's service sees a directory in `/home` through a mount, which follows it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use parking_lot::Mutex;
use procfs_core::FromRead as _;
use procfs_core::process::MountInfos;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A look that takes longer counts as one that hangs.
const LOOK_LIMIT: Duration = Duration::from_secs(5);

const MOVED: &str = "was moved or replaced: restart the worker to offer what is there now";

/// The time of the last look, and why the directory was not offered then.
type Look = Mutex<(Instant, Result<(), String>)>;

#[derive(Debug, Default)]
pub(crate) struct LabDirectories(Vec<(String, Arc<Look>)>);

impl LabDirectories {
    /// Looks at each directory again and again, until this is dropped. `own_files` are the worker's.
    pub fn watch(paths: &[String], own_files: &[PathBuf]) -> Self {
        let watch = |path: &String| {
            let look = Arc::new(Mutex::new((clock::instant(), Err("has not answered yet".to_owned()))));
            let (directory, own_files, shared) = (PathBuf::from(path), own_files.to_vec(), Arc::downgrade(&look));
            if let Err(error) = Tasks::thread("directory", move || look_until_dropped(&directory, &own_files, &shared))
            {
                look.lock().1 = Err(format!("cannot be watched: {error}"));
            }
            (path.clone(), look)
        };
        Self(paths.iter().map(watch).collect())
    }

    pub fn offered(&self) -> Vec<String> {
        self.0.iter().filter(|(_, look)| problem_of(look).is_none()).map(|(path, _)| path.clone()).collect()
    }

    /// Why directories are not offered, as sentences.
    pub fn problems(&self) -> Vec<String> {
        let problem = |(path, look): &(String, Arc<Look>)| Some(format!("{path} {}", problem_of(look)?));
        self.0.iter().filter_map(problem).collect()
    }
}

fn problem_of(look: &Look) -> Option<String> {
    let (at, found) = &*look.lock();
    if at.elapsed() > LOOK_EVERY + LOOK_LIMIT { Some("does not answer".to_owned()) } else { found.clone().err() }
}

fn look_until_dropped(directory: &Path, own_files: &[PathBuf], shared: &Weak<Look>) {
    let first_root = mount_root(directory);
    loop {
        let is_moved = first_root.is_some() && mount_root(directory).is_some_and(|root| Some(root) != first_root);
        let found = if is_moved { Err(MOVED.to_owned()) } else { check(directory, own_files) };
        let Some(look) = shared.upgrade() else { return };
        *look.lock() = (clock::instant(), found);
        drop(look);
        std::thread::sleep(LOOK_EVERY);
    }
}

/// If the directory is a mount point: which directory of its file system is mounted there.
fn mount_root(directory: &Path) -> Option<String> {
    let mounts = MountInfos::from_file("/proc/self/mountinfo").ok()?;
    // The kernel escapes spaces, and the parser leaves them so.
    let escaped = directory.to_str()?.replace(' ', "\\040");
    let topmost = mounts.into_iter().rfind(|mount| mount.mount_point == Path::new(&escaped));
    topmost.map(|mount| mount.root)
}

/// Blocks, maybe for ever.
///
/// # Errors
///
/// Why the directory cannot be offered. It completes a sentence that begins with its path.
pub fn check(directory: &Path, own_files: &[PathBuf]) -> Result<(), String> {
    let unreadable = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound if directory.starts_with("/home") => {
            "is missing, or hidden from the package's service: docs/reference/sandbox.md says how to show it /home"
                .to_owned()
        }
        _ => format!("cannot be read: {error}"),
    };
    let real = directory.canonicalize().map_err(unreadable)?;
    if let Some(own) = own_files.iter().find(|own| own.canonicalize().is_ok_and(|own| overlap(&own, &real))) {
        return Err(format!("would show jobs the worker's own {}", own.display()));
    }
    // A file system on the network asks its server for this, whatever it has cached.
    rustix::fs::statvfs(&real).map_err(|error| unreadable(error.into()))?;
    let first = real.read_dir().map_err(unreadable)?.next();
    first.map(drop).ok_or_else(|| "is empty, or not mounted".to_owned())
}

pub(crate) fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}
