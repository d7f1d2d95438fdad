//! The options of bubblewrap, which say what a job sees of the machine.
//!
//! Invariant: only the attempt's directory, the client's cache and `/dev/shm` can be written to.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

use ciro_blobs::outputs::PROJECT;
use nix::unistd::{getegid, geteuid};

use super::Sandboxes;
use crate::executor::own_view::{self, CACHE};
use crate::machine::gpu;
use crate::programs::enter::{WORK, WORKER};

/// Read-only, as far as they exist. Most of the last ones are links into `/usr`.
const SYSTEM: [&str; 10] = ["/usr", "/etc", "/opt", "/sys", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];

/// At the end of the job's `PATH`.
pub const TOOLS: &str = "/.ciro/bin";

const CONFINEMENT: [&str; 8] = [
    "--unshare-user",
    "--unshare-pid",
    "--unshare-ipc",
    "--as-pid-1",
    "--die-with-parent",
    "--new-session",
    "--cap-drop",
    "ALL",
];

/// What one sandbox has.
#[derive(Debug, Default)]
pub struct Contents {
    /// The attempt's directory.
    pub directory: PathBuf,
    /// The shared files, by their names in `files`.
    pub shared: Vec<(String, PathBuf)>,
    /// The trees that lie under `outputs`.
    pub data: Vec<PathBuf>,
    /// A second name for a run's project in `outputs`.
    pub project: Option<String>,
    pub cache: Option<PathBuf>,
    pub offered: Vec<String>,
    /// The ids of its GPUs. `None`: all of the machine.
    pub cards: Option<Vec<String>>,
}

#[derive(Default)]
struct Options(Vec<OsString>);

pub fn is_of_system(path: &Path) -> bool {
    SYSTEM.iter().any(|top| path.starts_with(top))
}

pub(super) fn project_in(directory: &Path) -> PathBuf {
    directory.join("outputs").join(PROJECT)
}

/// `own_files` take the place of files of the system. A later mount lies over an earlier one. Blocks.
pub(super) fn options(
    sandboxes: &Sandboxes,
    contents: &Contents,
    devices: &[PathBuf],
    own_files: &[(PathBuf, PathBuf)],
) -> Vec<OsString> {
    let mut options = Options(CONFINEMENT.map(OsString::from).into());
    options.add("--uid", geteuid().to_string());
    options.add("--gid", getegid().to_string());
    options.add_system(sandboxes);
    own_files.iter().for_each(|(file, place)| options.mount("--ro-bind", file, place));
    devices.iter().for_each(|device| options.mount("--dev-bind-try", device, device));
    options.add_attempt(contents);
    contents.offered.iter().for_each(|directory| options.mount("--ro-bind", directory, directory));
    let is_visible = |path: &PathBuf| is_of_system(path) || contents.offered.iter().any(|it| path.starts_with(it));
    let hidden = sandboxes.hidden.iter().filter_map(|path| path.canonicalize().ok());
    options.hide(hidden.chain(sockets()).filter(is_visible).collect());
    options.add("--remount-ro", "/dev");
    options.add("--remount-ro", "/");
    options.add("--chdir", "/");
    options.0
}

impl Options {
    fn add(&mut self, option: &str, value: impl AsRef<OsStr>) {
        self.0.extend([option.into(), value.as_ref().to_owned()]);
    }

    fn mount(&mut self, option: &str, source: impl AsRef<OsStr>, place: impl AsRef<OsStr>) {
        self.add(option, source);
        self.0.push(place.as_ref().to_owned());
    }

    fn add_system(&mut self, sandboxes: &Sandboxes) {
        for top in SYSTEM {
            match fs::read_link(top).ok().filter(|target| is_of_system(&Path::new("/").join(target))) {
                Some(target) => self.mount("--symlink", target, top),
                None => self.mount("--ro-bind-try", top, top),
            }
        }
        self.add("--proc", "/proc");
        self.add("--dev", "/dev");
        self.add("--tmpfs", "/dev/shm");
        self.mount("--ro-bind-try", &sandboxes.program, WORKER);
        if let Some(tool) = gpu::tool_path() {
            self.mount("--ro-bind-try", tool, format!("{TOOLS}/nvidia-smi"));
        }
    }

    fn add_attempt(&mut self, Contents { directory, shared, project, cache, .. }: &Contents) {
        self.mount("--bind", directory, WORK);
        for (name, tree) in shared {
            self.mount("--ro-bind", tree, format!("{WORK}/files/{name}"));
        }
        if let Some(name) = project {
            self.mount("--bind", project_in(directory), format!("{WORK}/outputs/{name}"));
        }
        if let Some(cache) = cache {
            self.mount("--bind", cache, format!("{WORK}/{CACHE}"));
        }
        for (place, own) in own_view::temporary_directories(directory) {
            self.mount("--bind", own, place);
        }
    }

    fn hide(&mut self, mut paths: Vec<PathBuf>) {
        paths.sort();
        paths.dedup_by(|later, earlier| later.starts_with(earlier));
        for path in paths {
            if path.is_dir() {
                self.add("--tmpfs", &path);
                self.add("--remount-ro", &path);
            } else if path.exists() {
                self.mount("--ro-bind", "/dev/null", &path);
            }
        }
    }
}

/// The sockets of the machine's programs. A read-only mount would not keep a job from them.
fn sockets() -> Vec<PathBuf> {
    let table = fs::read("/proc/net/unix").unwrap_or_default();
    let path_in = |line: &str| line.split_once(" /").map(|(_, path)| Path::new("/").join(path));
    String::from_utf8_lossy(&table).lines().filter_map(path_in).collect()
}
