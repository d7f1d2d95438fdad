//! The stored login: the URLs of nodes and a token for them, in a file that only its user can read.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_base::secret::Secret;
use serde::Deserialize;
use serde_json::json;

use super::known_members::{self, Follower, KnownMembers};
use crate::error::{Failure, cannot};

/// The file, below the user's directory for configurations.
const FILE: &str = "ciro-coordinator/login";

/// The contents of the file.
#[derive(Debug, Deserialize)]
pub struct Login {
    pub url: String,
    pub token: Secret,
    /// The URLs after the first.
    #[serde(default)]
    other_urls: Vec<String>,
    /// What the login has learned, and the file for that.
    #[serde(skip)]
    members: (KnownMembers, PathBuf),
}

impl Login {
    pub fn new(urls: Vec<String>, token: Secret) -> Self {
        let mut urls = urls.into_iter();
        Self { url: urls.next().unwrap_or_default(), token, other_urls: urls.collect(), members: Default::default() }
    }

    pub fn urls(&self) -> Vec<String> {
        std::iter::once(&self.url).chain(&self.other_urls).cloned().collect()
    }

    /// The login with the members that it has learned, and will learn, beside the file `path`.
    pub fn with_members(self, path: &Path) -> Self {
        let file = known_members::file(path);
        Self { members: (KnownMembers::read(&file, self.token.expose(), &self.urls()), file), ..self }
    }

    pub fn follower(&self) -> Follower {
        let (known, file) = self.members.clone();
        Follower::new(file, known, &self.urls())
    }

    /// Reads what `login` stored for this user.
    ///
    /// # Errors
    ///
    /// The file is damaged, or the disk fails.
    pub fn stored() -> Result<Option<Self>, Failure> {
        file(|name| std::env::var_os(name)).map_or(Ok(None), |path| Self::read(&path))
    }

    pub fn read(path: &Path) -> Result<Option<Self>, Failure> {
        let damaged = |_| Failure::usage(format!("{} is damaged", path.display())).hint("`login` writes it again");
        match fs::read(path) {
            Ok(bytes) => Ok(Some(serde_json::from_slice::<Self>(&bytes).map_err(damaged)?.with_members(path))),
            // With `sudo -u`, the directory may belong to another user.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => Ok(None),
            Err(error) => Err(cannot("read", path, &error)),
        }
    }

    pub fn write(&self, path: &Path) -> io::Result<()> {
        let login = json!({ "url": self.url, "token": self.token.expose(), "other_urls": self.other_urls });
        let text = format!("{login:#}\n");
        files::make_directory(files::parent(path))?;
        let draft = files::temporary_name(path);
        files::publish(&draft, path, files::PRIVATE, |file| file.write_all(text.as_bytes()))
    }
}

pub(crate) fn key_file(login: &Path) -> PathBuf {
    login.with_extension("key")
}

/// The random bytes by which a cluster recognises this account, if it shows an invitation again. The Python package
/// shares them. They are on disk before they are used, and are never replaced.
pub(crate) fn key(login: &Path) -> io::Result<Vec<u8>> {
    let path = key_file(login);
    if !path.exists() {
        files::make_directory(files::parent(login))?;
        let mut draft = tempfile::NamedTempFile::new_in(files::parent(login))?;
        draft.write_all(&rand::random::<[u8; 32]>())?;
        draft.as_file().sync_all()?;
        // If another process was faster, its key counts.
        drop(draft.persist_noclobber(&path));
    }
    fs::read(path)
}

fn file(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    user_file(("XDG_CONFIG_HOME", ".config"), FILE, variable)
}

/// The path of a file of this user: in the directory that a variable names, or else below the home directory. `None` if
/// the variables name no directory.
pub(crate) fn user_file(
    (named, usual): (&str, &str),
    file: &str,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Option<PathBuf> {
    let directory = |name: &str| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = directory(named).or_else(|| Some(directory("HOME")?.join(usual)))?;
    Some(base.join(file))
}

pub(crate) fn own_file() -> Result<PathBuf, Failure> {
    let homeless = || Failure::usage("there is no directory for the login").hint("set XDG_CONFIG_HOME or HOME");
    file(|name| std::env::var_os(name)).ok_or_else(homeless)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_login_is_stored_for_its_user_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = file(|name| (name == "XDG_CONFIG_HOME").then(|| dir.path().into())).unwrap();
        assert!(Login::read(&path).unwrap().is_none());
        for token in ["one", "two"] {
            Login::new(vec!["http://a:1".to_owned()], Secret::new(token)).write(&path).unwrap();
            let read = Login::read(&path).unwrap().unwrap();
            assert_eq!((read.url.as_str(), read.token.expose()), ("http://a:1", token));
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
        fs::write(&path, "{").unwrap();
        assert_eq!(Login::read(&path).unwrap_err().code(), 2);
    }

    #[test]
    fn the_file_lies_where_other_programs_keep_theirs() {
        let of = |set: &[(&str, &str)]| {
            file(|name| set.iter().find(|(set, _)| *set == name).map(|(_, value)| OsString::from(value)))
        };
        let home = ("HOME", "/home/a");
        assert_eq!(of(&[home]), Some("/home/a/.config/ciro-coordinator/login".into()));
        assert_eq!(of(&[home, ("XDG_CONFIG_HOME", "/etc/a")]), Some("/etc/a/ciro-coordinator/login".into()));
        assert_eq!(of(&[home, ("XDG_CONFIG_HOME", "relative")]), of(&[home]));
        assert_eq!(of(&[]), None);
    }
}
