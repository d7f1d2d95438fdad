//! The entries of a job's outputs that no archive has, and that no notice names: its client has them already, or they are
//! private.
//!
//! The job is paused while they are found, and may have many links. So a link costs one system call.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{DirEntry, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::{AtFlags, OFlag, readlinkat};
use nix::sys::stat::fstatat;

use super::changes::{CHANGES, Changes};

/// The file in which a run lists what its client has sent. Each record ends with NUL:
///
/// ```text
/// SIZE MTIME_NS PATH    a file or a link
/// under PATH            a directory that lies over sent files
/// list removals         all is in place, so a save lists as [`Changes`] what is missing
/// list links            and the links that lead to no output
/// ```
const SENT: &str = ".ciro-sent";

/// The files that a longer list names beyond this many bytes are saved.
const SENT_BYTES_MAX: u64 = 32 << 20;

/// Where the programs and editors in a run keep what they download, also if a variable names another place.
const CACHES: [&str; 4] = ["home/.cache", "home/.vscode-server", "home/.cursor-server", "home/.zed_server"];

/// Programs make these again from the sources: Python's bytecode, and the environments of pixi.
const DERIVED: [&str; 2] = ["__pycache__", ".pixi"];

/// A directory with one of these entries is an environment of Python or of conda.
const ENVIRONMENT_MARKS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];

/// The directory of a run's project.
pub const PROJECT: &str = "project";

/// In a run with several commands, it has a directory for each, which is laid out like a run of its own.
const PARTS: &str = "ciro-parts";

/// Has a directory for each of a run's temporary ones, in its last save.
pub const TEMPORARY: &str = ".ciro-temporary";

/// The beginnings of the names under which libraries and tools keep their own files in a temporary directory. Nobody would
/// give a result such a name.
const TEMPORARY_CACHES: [&str; 12] = [
    ".tensorboard-info",
    "hsperfdata_",
    "joblib_memmapping_",
    "node-compile-cache",
    "ompi.",
    "pymp-",
    "pytest-of-",
    "tmpxft_",
    "torchelastic_",
    "torchinductor_",
    "v8-compile-cache",
    "vscode-typescript",
];

const PRIVATE: [&str; 16] = [
    ".git",
    ".env",
    ".envrc",
    ".netrc",
    ".ssh",
    ".aws",
    "id_rsa",
    "id_ecdsa",
    "id_ed25519",
    ".bash_history",
    ".zsh_history",
    ".ash_history",
    ".sh_history",
    ".python_history",
    ".lesshst",
    ".viminfo",
];
const PRIVATE_PREFIX: &[u8] = b".env.";

#[derive(Clone, Debug, Default)]
pub struct Omitted {
    /// The absolute paths by which the job knows its shared files. Links into them are omitted.
    pub shared: Vec<PathBuf>,
    /// Whether private names, and the unchanged files that the client has sent, are omitted too.
    pub is_run: bool,
    /// A second name by which a run knows its [`PROJECT`].
    pub second_name: Option<String>,
    pub temporary: Temporary,
}

/// What becomes of a run's [`TEMPORARY`] files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Temporary {
    #[default]
    Omitted,
    /// Without known caches.
    Kept,
    /// The notice says so.
    Dropped,
}

/// The size of a file, and its modification time in nanoseconds.
type Version = (u64, i128);

/// [`Omitted`], for one directory at one moment.
pub(super) struct Filter<'a> {
    omitted: &'a Omitted,
    sent: BTreeMap<PathBuf, Version>,
    pub temporary: Temporary,
    /// `None` unless the run asks for them.
    pub changes: Option<RefCell<Changes>>,
    lists_links: bool,
}

impl<'a> Filter<'a> {
    pub fn new(omitted: &'a Omitted, root: &Path) -> Self {
        // Without a readable list, all files are saved.
        let list = omitted.is_run.then(|| read_list(&root.join(SENT)).ok()).flatten().unwrap_or_default();
        let records = || list.split_inclusive(|byte| *byte == 0).filter_map(|record| record.strip_suffix(b"\0"));
        let asks = |wish: &[u8]| records().any(|record| record == wish);
        let sent: BTreeMap<PathBuf, Version> = records().filter_map(parse_record).collect();
        let changes = asks(b"list removals").then(|| {
            let mut changes = Changes::default();
            sent.keys().for_each(|name| changes.check_file(root, name));
            for name in records().filter_map(|record| record.strip_prefix(b"under ")) {
                changes.check_directory(root, Path::new(OsStr::from_bytes(name)));
            }
            RefCell::new(changes)
        });
        Self { omitted, sent, temporary: omitted.temporary, changes, lists_links: asks(b"list links") }
    }

    /// Adds a link to the [`Changes`], unless it was sent. Returns whether the run asks for that.
    pub fn lists_link(&self, name: &Path, target: &Path) -> bool {
        let changes = self.changes.as_ref().filter(|_| self.lists_links);
        if let Some(changes) = changes.filter(|_| !self.sent.contains_key(name)) {
            changes.borrow_mut().add_link(name, target);
        }
        changes.is_some()
    }

    /// Whether an entry of the open `directory` is omitted. `above` is the path of that below the root.
    pub fn omits(&self, directory: &File, above: &Path, entry: &DirEntry) -> bool {
        let name = entry.file_name();
        if self.omitted.is_run && (is_private(&name) || self.is_unsaved_path(&above.join(&name))) {
            return true;
        }
        match entry.file_type() {
            Ok(kind) if kind.is_dir() && self.omitted.is_run => is_derived(directory, above, &name),
            // An overlay marks a deleted data file so.
            Ok(kind) if kind.is_char_device() && self.omitted.is_run => true,
            Ok(kind) if !kind.is_file() && !kind.is_dir() && self.omitted.is_run && above.starts_with(TEMPORARY) => {
                true
            }
            Ok(kind) if kind.is_symlink() && !self.omitted.shared.is_empty() => {
                let target = readlinkat(directory, name.as_os_str()).map(PathBuf::from).ok();
                let shared = target.filter(|target| self.is_shared(target));
                shared.inspect(|target| _ = self.lists_link(&above.join(name), target)).is_some()
            }
            Ok(kind) if kind.is_file() && !self.sent.is_empty() => {
                self.is_unchanged(&above.join(name), || entry.metadata())
            }
            _ => false,
        }
    }

    pub fn is_shared(&self, path: &Path) -> bool {
        let leads_down = |rest: &Path| rest.components().all(|part| matches!(part, Component::Normal(_)));
        self.omitted.shared.iter().any(|shared| path.strip_prefix(shared).is_ok_and(leads_down))
    }

    /// Whether a path below the root must not be saved through a link either.
    pub fn hides(&self, name: &Path) -> bool {
        self.omitted.is_run && (name.iter().any(is_private) || self.is_unsaved_path(name))
    }

    fn is_unsaved_path(&self, name: &Path) -> bool {
        let Ok(below) = name.strip_prefix(TEMPORARY) else {
            let is_replaced = name == Path::new(CHANGES) && self.changes.is_some();
            return name == Path::new(SENT) || is_replaced || is_in_cache(name);
        };
        self.temporary != Temporary::Kept || below.iter().nth(1).is_some_and(is_cache)
    }

    pub fn is_unchanged(&self, name: &Path, about: impl FnOnce() -> io::Result<std::fs::Metadata>) -> bool {
        let Some(sent) = self.sent.get(name) else { return false };
        about().is_ok_and(|about| {
            let modified_ns = i128::from(about.mtime()) * 1_000_000_000 + i128::from(about.mtime_nsec());
            about.is_file() && (about.len(), modified_ns) == *sent
        })
    }
}

/// The project, the home and `/tmp` have results, even if a program has made an environment right in them.
fn is_derived(directory: &File, above: &Path, name: &OsStr) -> bool {
    let has = |mark: &&str| fstatat(directory, &Path::new(name).join(mark), AtFlags::AT_SYMLINK_NOFOLLOW).is_ok();
    let is_top = above == Path::new(TEMPORARY) || (above == Path::new("") && (name == PROJECT || name == "home"));
    DERIVED.iter().any(|derived| name == *derived) || (!is_top && ENVIRONMENT_MARKS.iter().any(has))
}

fn is_in_cache(name: &Path) -> bool {
    let below_part = name.strip_prefix(PARTS).map(|rest| rest.iter().skip(1).collect::<PathBuf>());
    CACHES.iter().any(|cache| below_part.as_deref().unwrap_or(name).starts_with(cache))
}

fn is_cache(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let is_lock_of_uv = name.starts_with(b"uv-") && name.ends_with(b".lock");
    is_lock_of_uv || TEMPORARY_CACHES.iter().any(|start| name.starts_with(start.as_bytes()))
}

fn is_private(name: &OsStr) -> bool {
    PRIVATE.iter().any(|private| name == *private) || name.as_bytes().starts_with(PRIVATE_PREFIX)
}

/// The job has written the list, so it may be a link, a pipe, or huge.
fn read_list(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::options().read(true).custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits()).open(path)?;
    let mut list = Vec::new();
    if file.metadata()?.is_file() {
        file.take(SENT_BYTES_MAX).read_to_end(&mut list)?;
    }
    Ok(list)
}

fn parse_record(record: &[u8]) -> Option<(PathBuf, Version)> {
    let mut fields = record.splitn(3, |byte| *byte == b' ');
    let size = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let modified_ns = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    Some((OsStr::from_bytes(fields.next()?).into(), (size, modified_ns)))
}
