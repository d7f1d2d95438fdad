//! Gives a container its own copies of the directories that its image expects to write to: the volumes, and with
//! `image_defaults` also the home directory and `/work`.
//!
//! The root stays read-only, and the user unprivileged. The copies belong to that user, lie in the attempt's directory,
//! and count towards its disk limit. The engine copies them out of a container that never runs.
//!
//! Invariants
//!
//! * The worker follows no link that an image has made.
//! * A path of an image reaches the engine only if it has no character that could end an option's value.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::engine::{Engine, start_failure};
use super::images::Image;
use super::options::{self, WORK, Writable};
use super::pull::until_full;
use crate::executor::Failure;

const VOLUMES_MAX: usize = 32;
const PASSWD_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Copier<'a> {
    pub engine: &'a Engine,
    pub image: &'a Image,
    /// A name for the container that never runs.
    pub source: String,
    pub has_image_defaults: bool,
    /// The directory for the copies, and the one that is `/work`.
    pub copies: PathBuf,
    pub mounted: PathBuf,
}

impl Copier<'_> {
    pub fn is_needed(&self) -> bool {
        self.has_image_defaults || self.volumes().next().is_some()
    }

    /// The caller removes the container, whatever the result.
    pub async fn create_source(&self, is_podman: bool) -> Result<(), Failure> {
        if self.volumes().count() > VOLUMES_MAX {
            return Err(Failure::permanent("input_refused", format!("the image has more than {VOLUMES_MAX} volumes")));
        } else if let Some(path) = self.volumes().find(|path| !is_mountable(path)) {
            return Err(Failure::permanent("input_refused", format!("the image's volume {path:?} is not supported")));
        }
        let common = ["--pull=never", "--network=none", "--entrypoint=none", "--", &self.image.id];
        let arguments = is_podman.then_some("--image-volume=ignore").into_iter().chain(common);
        self.engine.create(&self.source, arguments.map(str::to_owned).collect()).await.map(drop).map_err(start_failure)
    }

    pub async fn copy(&self) -> Result<Writable, Failure> {
        fs::create_dir(&self.copies).map_err(of_disk)?;
        let mut writable = if self.has_image_defaults { self.defaults().await? } else { Writable::default() };
        let home = writable.home.as_deref().filter(|home| is_mountable(home));
        let paths: BTreeSet<&str> = self.volumes().chain(home).collect();
        for (number, path) in paths.into_iter().enumerate() {
            writable.mounts.push((path.to_owned(), self.directory(path, &number.to_string()).await?));
        }
        Ok(writable)
    }

    fn volumes(&self) -> impl Iterator<Item = &str> {
        let paths = self.image.config.volumes.iter().flatten().map(|(path, _)| path.trim_end_matches('/'));
        paths.filter(|path| ![WORK, "/tmp"].contains(path))
    }

    /// Adds the image's `/work` to the job's files, finds its home directory, and gives the user a line in `passwd`.
    async fn defaults(&self) -> Result<Writable, Failure> {
        if let Some(work) = self.directory(WORK, "work").await? {
            move_missing(&work, &self.mounted).map_err(of_disk)?;
        }
        let (theirs, ours) = (self.copies.join("users"), self.copies.join("passwd"));
        self.fetch("/etc/passwd", &theirs).await?;
        let is_plain = theirs.symlink_metadata().is_ok_and(|about| about.is_file() && about.len() <= PASSWD_BYTES_MAX);
        let passwd = is_plain.then(|| fs::read_to_string(theirs).ok()).flatten().unwrap_or_default();
        let config = &self.image.config;
        let home = config.variable("HOME").or_else(|| home_of(&config.user, &passwd)).unwrap_or("/root");
        let home = Some(home.trim_end_matches('/')).filter(|home| !home.is_empty()).unwrap_or("/");
        let (user, group) = options::user_ids();
        fs::write(&ours, format!("{}:x:{user}:{group}::{home}:/bin/sh\n{passwd}", options::USER)).map_err(of_disk)?;
        Ok(Writable { home: Some(home.to_owned()), mounts: vec![("/etc/passwd".to_owned(), Some(ours))] })
    }

    /// The copy of a directory of the image. `None` if that is empty or missing.
    async fn directory(&self, path: &str, name: &str) -> Result<Option<PathBuf>, Failure> {
        let copy = self.copies.join(name);
        fs::create_dir(&copy).map_err(of_disk)?;
        self.fetch(&format!("{path}/."), &copy).await?;
        let is_directory = copy.symlink_metadata().is_ok_and(|about| about.is_dir());
        Ok((is_directory && copy.read_dir().is_ok_and(|mut entries| entries.next().is_some())).then_some(copy))
    }

    /// Does nothing if the image lacks the path.
    async fn fetch(&self, path: &str, to: &Path) -> Result<(), Failure> {
        let (from, to) = (format!("{}:{path}", self.source), to.to_string_lossy());
        let copied = tokio::select! {
            copied = self.engine.ask(["cp", &from, &to]) => copied,
            () = until_full(&self.copies) => Err("the worker's disk is full".to_owned()),
        };
        let is_missing = |why: &str| {
            ["could not be found", "Could not find", "No such container:path"].iter().any(|words| why.contains(words))
        };
        match copied {
            Err(why) if !is_missing(&why) => Err(start_failure(format!("copy {path} of the image: {why}"))),
            _ => Ok(()),
        }
    }
}

fn is_mountable(path: &str) -> bool {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._- ".contains(&byte));
    let path = Path::new(path);
    let leads_down =
        path.has_root() && path.file_name().is_some() && !path.components().any(|it| it == Component::ParentDir);
    is_plain
        && leads_down
        && path != Path::new("/tmp")
        && ![WORK, "/proc", "/sys"].iter().any(|own| path.starts_with(own))
}

/// `user` is as in a Containerfile: a name or a number, perhaps with a group.
fn home_of<'a>(user: &str, passwd: &'a str) -> Option<&'a str> {
    let user = user.split(':').next().filter(|user| !user.is_empty()).unwrap_or("0");
    passwd.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [name, _, id, _, _, home, ..] if name == user || id == user => Some(home),
        _ => None,
    })
}

fn move_missing(from: &Path, to: &Path) -> io::Result<()> {
    for entry in from.read_dir()? {
        let name = entry?.file_name();
        if to.join(&name).symlink_metadata().is_err() {
            fs::rename(from.join(&name), to.join(name))?;
        }
    }
    Ok(())
}

fn of_disk(error: io::Error) -> Failure {
    start_failure(format!("copy the image's directories: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_is_that_of_the_images_user() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\nbroken\njovyan:x:1000:100::/home/jovyan:/bin/bash";
        let homes = ["", "jovyan", "1000:100", "7"].map(|user| home_of(user, passwd));
        assert_eq!(homes, [Some("/root"), Some("/home/jovyan"), Some("/home/jovyan"), None]);
    }

    #[test]
    fn an_image_cannot_choose_options_or_cover_the_workers_mounts() {
        assert!(is_mountable("/var/lib/my data"));
        for path in ["", "/", "/.", "data", "/a:rshared", "/a,b", "/a/../work", "//work/a", "/tmp/.", "/proc"] {
            assert!(!is_mountable(path), "{path}");
        }
    }
}
