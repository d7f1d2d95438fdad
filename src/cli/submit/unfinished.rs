//! Keeps the idempotency key of each interrupted submission, so that the same command continues it.
//!
//! The next repetition takes the key away, and only within an hour. So a script that submits the same job again and
//! again gets a new one each time.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_domain::{Digest, Timestamp};
use serde_json::{Map, Value};

use super::files::Source;
use crate::connection::login_file::user_file;

/// Below the user's directory for the state of programs. It has a file for each command.
const DIRECTORY: &str = "ciro-coordinator/interrupted-commands";

/// How long the key is kept, in milliseconds.
const LASTS_MS: u64 = 3_600_000;

/// The known part of a submission, in case it is interrupted.
pub(crate) struct Unfinished {
    /// Its name is a digest of the command, its directory and its files.
    path: PathBuf,
}

impl Unfinished {
    /// `None` if this user has no directory for it. `spec` has the digests of the attachments, and the parents.
    pub fn of_this_command(spec: &Map<String, Value>, sources: &[Source]) -> Option<Self> {
        let fields = spec.iter().filter(|(name, _)| !["secrets", "deadline"].contains(&name.as_str()));
        let fields = fields.map(|(_, value)| value.to_string().into());
        let nodes = std::env::var_os("CIRO_NODE").unwrap_or_default();
        let directory = std::env::current_dir().ok()?.into_os_string();
        let words = std::env::args_os().skip(1).chain([nodes, directory]).chain(fields);
        let all = user_file(("XDG_STATE_HOME", ".local/state"), DIRECTORY, |name| std::env::var_os(name))?;
        Some(Self { path: all.join(digest(words, sources)) })
    }

    /// The key of this command, if it was interrupted. Only one process gets it.
    pub fn take(&self, now: Timestamp) -> Option<String> {
        let text = fs::read_to_string(&self.path).ok()?;
        let key = current_key(&text, now)?;
        fs::remove_file(&self.path).ok()?;
        Some(key.to_owned())
    }

    /// Keeps the key. If that fails, the error after the interruption still names it.
    pub fn keep(&self, key: &str, now: Timestamp) {
        for entry in files::parent(&self.path).read_dir().into_iter().flatten().flatten() {
            if fs::read_to_string(entry.path()).is_ok_and(|text| current_key(&text, now).is_none()) {
                let _ = fs::remove_file(entry.path());
            }
        }
        let text = format!("{} {key}\n", now.0);
        let made = files::make_directory(files::parent(&self.path));
        let _ = made.and_then(|()| files::replace(&self.path, text.as_bytes()));
    }
}

fn current_key(text: &str, now: Timestamp) -> Option<&str> {
    let (at, key) = text.trim().split_once(' ')?;
    (now.since(Timestamp(at.parse().ok()?)) <= LASTS_MS).then_some(key)
}

/// A digest that changes with each word, and with each file that the words or the sources name.
fn digest(words: impl Iterator<Item = OsString>, sources: &[Source]) -> String {
    let mut bytes = vec![];
    for word in words {
        bytes.extend_from_slice(word.as_bytes());
        bytes.extend_from_slice(&stamp(Path::new(&word)));
    }
    for source in sources {
        match source {
            Source::File(path) => bytes.extend_from_slice(&stamp(path)),
            Source::OutputOf { id, .. } => bytes.extend_from_slice(id.as_bytes()),
            Source::Given { .. } | Source::Spooled { .. } => {}
        }
    }
    hex::encode(Digest::of(&bytes).0)
}

/// The size of a file and its time of change. For other words only a separator.
fn stamp(path: &Path) -> Vec<u8> {
    let about = fs::metadata(path).ok().filter(fs::Metadata::is_file);
    let known = about.map(|about| format!("{} {} {}", about.len(), about.mtime(), about.mtime_nsec()));
    format!("\0{}\0", known.unwrap_or_default()).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_given_once_and_only_to_the_same_command() {
        let dir = tempfile::tempdir().unwrap();
        let input = dir.path().join("input");
        fs::write(&input, "one").unwrap();
        let command = |word: &str| Unfinished {
            path: dir.path().join("state").join(digest([word.into()].into_iter(), &[Source::File(input.clone())])),
        };
        let now = Timestamp(5_000);
        command("a").keep("key", now);
        assert_eq!(command("b").take(now), None);
        command("b").keep("other", now);
        assert_eq!(command("a").take(now.after_ms(LASTS_MS + 1)), None);
        assert_eq!(command("a").take(now).as_deref(), Some("key"));
        assert_eq!(command("a").take(now), None);

        command("a").keep("key", now);
        fs::write(&input, "changed").unwrap();
        assert_eq!(command("a").take(now), None, "another input is another job");
    }
}
