//! The changes of a run that its files do not show: the sent files that it has removed, and the links that lead to no
//! output. Without that, a resumed run would find a file that it has moved in both places.
//!
//! ```text
//! removed TAB PATH            nothing that was sent is at this path or below it
//! emptied TAB PATH            nothing that was sent is below it
//! link TAB PATH TAB TARGET
//! incomplete                  there was no room for further lines
//! ```
//!
//! Paths are escaped like byte strings. Invariant: no link is followed, since the job has written the paths that are
//! looked up.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Component, Path, PathBuf};

pub(super) const CHANGES: &str = ".ciro-changes";
const BYTES_MAX: usize = 32 << 20;

/// An overlay gives this attribute to a directory that hides the one below it.
const OPAQUE: &str = "user.overlay.opaque";

#[derive(Default)]
pub(super) struct Changes {
    lines: BTreeSet<String>,
    bytes: usize,
    /// These and all above them are directories, and no links.
    directories: BTreeSet<PathBuf>,
}

impl Changes {
    pub fn add_link(&mut self, name: &Path, target: &Path) {
        self.add(format!("link\t{}\t{}", escaped(name), escaped(target)));
    }

    /// Looks for a file that was put into `root`.
    pub fn check_file(&mut self, root: &Path, name: &Path) {
        if let Some(missing) = self.first_missing(root, name) {
            self.add(format!("removed\t{}", escaped(&missing)));
        }
    }

    /// Looks for an overlay's marks in a directory that lies over sent files.
    pub fn check_directory(&mut self, root: &Path, name: &Path) {
        if self.first_missing(root, name).is_some() || !self.directories.contains(name) {
            return;
        }
        let path = root.join(name);
        let mut value = [0];
        if rustix::fs::lgetxattr(&path, OPAQUE, &mut value).is_ok() && value == *b"y" {
            return self.add(format!("emptied\t{}", escaped(name)));
        }
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_char_device()) {
                self.add(format!("removed\t{}", escaped(&name.join(entry.file_name()))));
            }
        }
    }

    pub fn text(&self) -> String {
        self.lines.iter().flat_map(|line| [line, "\n"]).collect()
    }

    fn add(&mut self, line: String) {
        let line = if self.bytes < BYTES_MAX { line } else { "incomplete".to_owned() };
        let bytes = line.len();
        if self.lines.insert(line) {
            self.bytes += bytes;
        }
    }

    /// The first part of `name` that does not exist. `None` also if the way there has something else than directories.
    fn first_missing(&mut self, root: &Path, name: &Path) -> Option<PathBuf> {
        let mut reached = PathBuf::new();
        for part in name.components() {
            let Component::Normal(part) = part else { return None };
            reached.push(part);
            if self.directories.contains(&reached) {
                continue;
            }
            match root.join(&reached).symlink_metadata().as_ref().map_err(io::Error::kind) {
                Ok(about) if about.is_dir() => self.directories.insert(reached.clone()),
                Err(ErrorKind::NotFound) => return Some(reached),
                _ => return None,
            };
        }
        None
    }
}

fn escaped(path: &Path) -> impl Display {
    path.as_os_str().as_bytes().escape_ascii()
}
