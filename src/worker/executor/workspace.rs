//! Directories of attempts. Next to each is a note of its process group, so that a restarted worker can kill what a
//! killed one left running.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ciro_base::files;
use ciro_base::tasks::Tasks;
use tokio::sync::{OnceCell, RwLock};

use super::last_save::{self, LastSave};
use super::orphans;
use super::removal::remove;
use super::sandbox::{self, Sandbox};
use crate::attempts::running_attempts::{Key, key_in_name};
use crate::programs::enter::WORK;

/// Extension of directories that could not be removed.
const KEPT: &str = "left";

const NOTE_AFTER: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Workspace {
    root: PathBuf,
}

/// The directory of one attempt, and the note of its process group.
#[derive(Debug)]
pub(super) struct AttemptDir {
    pub directory: PathBuf,
    note: PathBuf,
    /// Tells the threads that write into the directory to stop.
    stop: Arc<AtomicBool>,
    /// Each of these threads holds it for reading.
    writers: Arc<RwLock<()>>,
    /// Set before a command starts in one.
    pub sandbox: OnceLock<Arc<Sandbox>>,
}

/// The note of a running command. Most commands end before it is due, which saves them a file. Until then, a restarted
/// worker finds their processes by their environment.
pub(super) struct GroupNote<'a> {
    pid: i32,
    place: &'a AttemptDir,
    is_written: OnceCell<bool>,
}

impl<'a> GroupNote<'a> {
    pub fn new(pid: i32, place: &'a AttemptDir) -> Self {
        Self { pid, place, is_written: OnceCell::new() }
    }

    pub async fn write_later(&self) -> ! {
        tokio::time::sleep(NOTE_AFTER).await;
        self.write().await;
        std::future::pending().await
    }

    /// Returns whether the note could be written. It is tried once.
    pub async fn write(&self) -> bool {
        let write = async || {
            let written = self.place.note_group(self.pid).await;
            written.inspect_err(|error| tracing::warn!(self.pid, %error, "cannot store the process group's id")).is_ok()
        };
        *self.is_written.get_or_init(write).await
    }
}

pub fn work_directory(data_dir: &Path) -> PathBuf {
    data_dir.join("work")
}

impl Workspace {
    /// Opens the workspace. Kills and removes what an earlier process left, except the outputs of runs, and returns the
    /// interrupted attempts. In a copy of a workspace, those of the other worker are neither killed nor returned.
    ///
    /// # Errors
    ///
    /// The directory cannot be created or listed.
    pub fn open(root: &Path) -> io::Result<(Self, Vec<Key>)> {
        files::make_directory(root)?;
        // Absolute, because commands run in directories below it.
        let workspace = Self { root: root.canonicalize()? };
        orphans::kill_all(&workspace.root);
        LastSave::rescue_all(&workspace.root)?;
        let entries = fs::read_dir(&workspace.root)?.map(|entry| entry.map(|entry| entry.path()));
        let mut paths = entries.collect::<io::Result<Vec<PathBuf>>>()?;
        paths.retain(|path| !path.ends_with(last_save::DIRECTORY));
        // Before the notes are removed.
        let interrupted = paths.iter().filter(|path| path.is_dir() && !orphans::is_copy(path));
        // The directory of a kept process or of a trial has the number 0.
        let left = interrupted.filter_map(|path| attempt_in(path)).filter(|(_, attempt)| *attempt > 0).collect();
        for path in paths {
            if path.is_dir() {
                clear(&path);
            } else {
                fs::remove_file(&path)?;
            }
        }
        Ok((workspace, left))
    }

    pub(super) async fn enter(&self, (job, attempt): Key) -> io::Result<AttemptDir> {
        let directory = self.root.join(format!("{job}-{attempt}"));
        let note = directory.with_extension(orphans::EXTENSION);
        let created = tokio::fs::DirBuilder::new().mode(0o700).create(&directory).await;
        // An owner may have removed the workspace to free its space.
        created.or_else(|error| if self.root.exists() { Err(error) } else { files::make_directory(&directory) })?;
        Ok(AttemptDir { directory, note, stop: Arc::default(), writers: Arc::default(), sandbox: OnceLock::new() })
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }
}

impl AttemptDir {
    /// Notes the process group of this attempt.
    pub async fn note_group(&self, pid: i32) -> io::Result<()> {
        let (note, directory) = (self.note.clone(), self.directory.clone());
        self.write(move |_| fs::write(note, orphans::note(pid, &directory))).await?
    }

    /// A link to the directory that leaves room for the name of a socket, whose whole path may have 107 bytes. Without
    /// a usable `/tmp`, the directory itself.
    pub fn short_path(&self) -> PathBuf {
        let link = short_link(&self.directory);
        std::os::unix::fs::symlink(&self.directory, &link).map_or_else(|_| self.directory.clone(), |()| link)
    }

    pub fn scratch(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The directory, if the command runs in a sandbox.
    pub fn of_sandbox(&self) -> Option<&Path> {
        self.sandbox.get().map(|_| self.directory.as_path())
    }

    /// The path by which a command knows an entry of its directory.
    pub fn seen(&self, name: &str) -> PathBuf {
        if self.sandbox.get().is_some() { Path::new(WORK).join(name) } else { self.scratch(name) }
    }

    /// A command's `outputs`, and the path by which it knows them.
    pub fn outputs(&self) -> (PathBuf, PathBuf) {
        (self.scratch("outputs"), self.seen("outputs"))
    }

    /// Runs blocking work that writes into the directory. It outlives this future if that is dropped, so [`Self::leave`]
    /// sets its flag, and waits for it.
    pub async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&AtomicBool) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (stop, writing) = (Arc::clone(&self.stop), Arc::clone(&self.writers).read_owned().await);
        let written = Tasks::new().spawn_blocking(move || {
            let _writing = writing;
            work(&stop)
        });
        Ok(written.await?)
    }

    pub async fn leave(self) {
        let Self { directory, note, stop, writers, sandbox } = self;
        if let Some(sandbox) = sandbox.get() {
            sandbox.close().await;
        }
        stop.store(true, Ordering::Relaxed);
        let _alone = writers.write().await;
        let remove = move || {
            clear(&directory);
            // Most attempts have none. What is left goes at the next start.
            let _ = remove(&sandbox::private_directory(&directory));
            if let Err(error) = files::remove(&note) {
                tracing::warn!(path = %note.display(), %error, "cannot remove the stored id of a process group");
            }
        };
        // Fails only if the process ends; then the next start cleans up.
        let _ = Tasks::new().spawn_blocking(remove).await;
    }
}

/// The name follows from the directory, so that a restarted worker finds the link.
fn short_link(directory: &Path) -> PathBuf {
    let digest = ciro_domain::Digest::of(directory.as_os_str().as_encoded_bytes());
    format!("/tmp/ciro-{}", hex::encode(&digest.0[..6])).into()
}

/// Removes a working directory. If that fails, renames it: otherwise each start would take it for an interrupted
/// attempt.
fn clear(directory: &Path) {
    let link = short_link(directory);
    if link.read_link().is_ok_and(|target| target == directory) {
        let _ = fs::remove_file(link);
    }
    let Err(error) = remove(directory) else { return };
    tracing::warn!(path = %directory.display(), %error, "cannot remove working directory");
    if attempt_in(directory).is_some()
        && let Err(error) = fs::rename(directory, directory.with_extension(KEPT))
    {
        tracing::warn!(path = %directory.display(), %error, "cannot rename working directory");
    }
}

fn attempt_in(directory: &Path) -> Option<Key> {
    key_in_name(directory.file_name()?)
}

/// Makes a script or a program executable. A single file comes without its mode: browsers and outputs have none.
pub(super) fn allow_running(path: &Path) -> io::Result<()> {
    let (file, mut start) = (File::open(path)?, vec![]);
    (&file).take(4).read_to_end(&mut start)?;
    if start.starts_with(b"#!") || start == b"\x7fELF" {
        file.set_permissions(fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{chown, symlink};

    use ciro_domain::JobId;
    use nix::unistd::{Uid, setfsuid};

    use super::*;

    const ANYBODY: u32 = 65_534;

    /// Runs `story` as an unprivileged user, since root ignores file permissions.
    fn as_anybody(story: impl FnOnce() + Send + 'static) {
        let told = Tasks::thread("anybody", || {
            // Applies to this thread only. Without root it has no effect.
            setfsuid(Uid::from_raw(ANYBODY));
            story();
        });
        told.unwrap().join().unwrap();
    }

    fn directory_of_an_attempt(root: &Path) -> PathBuf {
        root.join(format!("{}-3", JobId([7; 16])))
    }

    #[tokio::test]
    async fn a_writer_that_outlives_its_attempt_is_stopped_before_the_directory_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let place = Workspace::open(root.path()).unwrap().0.enter((JobId([7; 16]), 1)).await.unwrap();
        let (file, (began, has_begun)) = (place.scratch("deep/file"), tokio::sync::oneshot::channel());
        let (ended, has_ended) = tokio::sync::oneshot::channel();
        let writer = place.write(move |stop| {
            began.send(()).unwrap();
            while !stop.load(Ordering::Relaxed) {
                std::thread::yield_now();
            }
            // The step that was under way.
            std::thread::sleep(std::time::Duration::from_millis(50));
            fs::create_dir_all(file).unwrap();
            ended.send(()).unwrap();
        });
        tokio::select! {
            _ = writer => unreachable!(),
            _ = has_begun => {}
        }
        place.leave().await;
        has_ended.await.unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn read_only_directories_are_removed_and_links_not_followed() {
        as_anybody(|| {
            let directory = tempfile::tempdir().unwrap();
            let (root, outside) = (directory.path().join("work"), directory.path().join("outside"));
            let attempt = directory_of_an_attempt(&root);
            let (modules, module) = (attempt.join("modules"), attempt.join("modules/one"));
            fs::create_dir_all(&module).unwrap();
            fs::create_dir(&outside).unwrap();
            fs::write(module.join("file"), "").unwrap();
            symlink(&outside, modules.join("link")).unwrap();
            for (path, mode) in [(&outside, 0o500), (&module, 0), (&modules, 0o500)] {
                fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
            }
            Workspace::open(&root).unwrap();
            assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
            assert_eq!(outside.metadata().unwrap().permissions().mode() & 0o777, 0o500);
        });
    }

    #[test]
    fn a_directory_that_cannot_be_removed_is_reported_once() {
        if !Uid::effective().is_root() {
            return eprintln!("only root can make what another may not remove");
        }
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_owned();
        let attempt = directory_of_an_attempt(&root);
        fs::create_dir_all(attempt.join("of root")).unwrap();
        fs::write(attempt.join("of root/file"), "").unwrap();
        for path in [&root, &attempt] {
            chown(path, Some(ANYBODY), None).unwrap();
        }
        as_anybody(move || {
            let reported = || Workspace::open(&root).unwrap().1.len();
            assert_eq!((reported(), reported()), (1, 0));
            assert_eq!(fs::read_dir(&root).unwrap().count(), 1, "the renamed directory remains");
        });
    }
}
