//! What a job has in a sandbox and in a container alike: its temporary files, its client's cache, and the lab's directories.
//!
//! All lie in the directory that the job knows as `/work`, or are mounted there.

use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, iter};

use ciro_blobs::outputs::{PROJECT, TEMPORARY};

use crate::programs::enter::WORK;

/// The place of the client's cache. For a job without one, it is an empty directory.
pub(super) const CACHE: &str = ".ciro-cache";

/// The shared files of a run whose names begin with this lie under its `outputs` in a sandbox.
pub(super) const DATA: &str = ".ciro-data-layer-";

/// The shared files with the runner of runs and functions.
pub(super) const RUNNER: &str = ".ciro-packages";

/// Each variable, with its directory in the cache.
const CACHE_VARIABLES: [(&str, &str); 4] = [
    ("XDG_CACHE_HOME", ""),
    ("CUDA_CACHE_PATH", "/cuda"),
    ("TRITON_CACHE_DIR", "/triton"),
    ("TORCHINDUCTOR_CACHE_DIR", "/torchinductor"),
];

/// A job has the cache for as long as it holds this. The directory may not exist yet.
#[derive(Debug)]
pub struct ClientCache(pub PathBuf);

#[derive(Clone, Debug, Default)]
pub struct OwnView {
    /// The name of a run's project on its client's machine.
    pub project: String,
    pub cache: Option<Arc<ClientCache>>,
    /// The lab's directories that the job sees.
    pub offered: Vec<String>,
}

impl OwnView {
    /// The name of the project in `outputs`, beside its usual one. `None` if a run needs that name for something else.
    pub(super) fn second_name(&self) -> Option<&str> {
        let name = self.project.as_str();
        let is_taken = ["", PROJECT, "home"].contains(&name) || name.starts_with('.') || name.starts_with("ciro-");
        (!is_taken && !name.contains(['/', ':', '\0'])).then_some(name)
    }
}

pub(super) fn cache_variables() -> impl Iterator<Item = (&'static str, String)> {
    CACHE_VARIABLES.into_iter().map(|(name, below)| (name, format!("{WORK}/{CACHE}{below}")))
}

/// The paths by which a job knows its temporary directories, each with its place below `work`.
pub(super) fn temporary_directories(work: &Path) -> [(&'static str, PathBuf); 2] {
    [("/tmp", "tmp"), ("/var/tmp", "var-tmp")].map(|(seen, name)| (seen, work.join(TEMPORARY).join(name)))
}

/// Makes the temporary directories, with the files that a run's last save had there. Blocks.
pub(super) fn make_temporary_directories(work: &Path) -> io::Result<()> {
    let temporary = work.join(TEMPORARY);
    // Most jobs have no such files.
    let _ = fs::rename(work.join("outputs").join(TEMPORARY), &temporary);
    let below = temporary_directories(work).map(|(_, directory)| directory);
    iter::once(temporary).chain(below).try_for_each(|directory| make_plain_directory(&directory))
}

/// Makes those, and all that is mounted for the view. Blocks.
pub(super) fn make_directories(work: &Path, view: &OwnView) -> io::Result<()> {
    make_temporary_directories(work)?;
    for name in view.second_name().into_iter().flat_map(|name| [PROJECT, name]) {
        make_plain_directory(&work.join("outputs").join(name))?;
    }
    view.cache.iter().try_for_each(|cache| ciro_base::files::make_directory(&cache.0))?;
    make_plain_directory(&work.join(CACHE))?;
    match symlink(CACHE, work.join(".cache")) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        linked => linked,
    }
}

/// Replaces a link or a file of that name, since a mount would follow it.
fn make_plain_directory(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(about) if about.is_dir() => return Ok(()),
        Ok(_) => fs::remove_file(path)?,
        Err(_) => {}
    }
    fs::create_dir(path)
}
