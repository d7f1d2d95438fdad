//! The SSH server of a container: a copy of this program with its loader and libraries, which is mounted read-only.
//!
//! So an image needs nothing of its own. It is a copy because an upgrade replaces the originals. Each worker process
//! makes it once, for its first job that may be entered.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_ssh::{GUEST, LOADER_VARIABLES, Options, hidden_name};

use super::engine::Engine;
use super::images::Image;
use super::info::Info;
use super::options::{SSH_DIRECTORY, WORK};
use crate::executor::{Attempt, remove_tree};

const PROGRAM: &str = "ciro-worker";
const LOADER: &str = "loader";

const START_POLL: Duration = Duration::from_millis(100);

/// The way into one container.
pub(super) struct Door<'a> {
    pub engine: &'a Arc<Engine>,
    pub info: &'a Info,
    pub name: &'a str,
    pub work: &'a Attempt,
    pub image: &'a Image,
    /// The directory of the copy, or why the container has none.
    pub copy: &'a Result<PathBuf, String>,
}

impl Door<'_> {
    /// Opens the attempt's entrance when the container runs. The engine is asked only if somebody wants to enter.
    pub async fn open_on_demand(&self) -> ! {
        if let Some(entrance) = &self.work.extras.entrance {
            entrance.until_wanted().await;
            while !self.engine.state(self.name).await.is_some_and(|state| state.is_running()) {
                tokio::time::sleep(START_POLL).await;
            }
            let (engine, info) = (Arc::clone(self.engine), self.info.clone());
            let arguments = self.copy.as_deref().map(|copy| self.arguments(copy)).map_err(String::clone);
            entrance.open(Box::new(move || Ok(engine.attached_command("exec", &arguments.clone()?, &info))));
        }
        std::future::pending().await
    }

    /// What follows `exec`. As with `create`, a text of the job is only the value of an option.
    fn arguments(&self, copy: &Path) -> Vec<String> {
        let mut all = vec![format!("--env={}={}", GUEST.0, GUEST.1)];
        for name in LOADER_VARIABLES {
            let value = self.work.extras.env.get(name).map(String::as_str).or(self.image.config.variable(name));
            all.push(format!("--env={name}="));
            all.extend(value.map(|value| format!("--env={}={value}", hidden_name(name))));
        }
        let mut program = vec![format!("{SSH_DIRECTORY}/{PROGRAM}")];
        if copy.join(LOADER).exists() {
            program.splice(..0, [format!("{SSH_DIRECTORY}/{LOADER}"), "--library-path".into(), SSH_DIRECTORY.into()]);
        }
        let run = self.work.extras.is_run.then(|| WORK.into());
        let options = Options { name: self.work.label(), run, mark: None, program };
        all.into_iter().chain([self.name.to_owned()]).chain(options.command_line()).collect()
    }
}

/// The directory to mount. A job runs without it too, so the error is only for a client that wants to enter.
pub(super) async fn copy_for(work: &Attempt, engine: &Engine) -> Result<PathBuf, String> {
    if work.extras.entrance.is_none() {
        return Err("the job may not be entered".to_owned());
    }
    let copied = async {
        // A restarted worker clears this directory.
        let directory = std::path::absolute(engine.settings.data_dir.join("work/ssh"))?;
        let _alone = engine.copies_ssh_server.lock().await;
        if !directory.exists() {
            let (files, directory) = (files_of_program().await, directory.clone());
            Tasks::new().spawn_blocking(move || copy_all(&files, &directory)).await??;
        }
        io::Result::Ok(directory)
    };
    let copied = copied.await.map_err(|error| format!("the worker could not copy its SSH server: {error}"));
    copied.inspect_err(|why| tracing::warn!(job = %work.key.0, why, "the job cannot be entered"))
}

/// Each name in the copy, with its source.
async fn files_of_program() -> Vec<(String, PathBuf)> {
    let program = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
    // A static program needs no libraries, and its system may have no ldd.
    let listed = tokio::process::Command::new("ldd").arg(&program).env_remove("LD_PRELOAD").output().await;
    let listed = String::from_utf8_lossy(&listed.map(|output| output.stdout).unwrap_or_default()).into_owned();
    listed.lines().filter_map(library).chain([(PROGRAM.to_owned(), program)]).collect()
}

/// Reads a line of `ldd`. The loader is the one whose name is a path.
fn library(line: &str) -> Option<(String, PathBuf)> {
    let (entry, _address) = line.trim().rsplit_once(" (")?;
    let (name, path) = entry.split_once(" => ").unwrap_or((entry, entry));
    let name = if name.starts_with('/') { LOADER } else { name };
    path.starts_with('/').then(|| (name.to_owned(), path.into()))
}

/// The directory appears only when it is whole.
fn copy_all(files: &[(String, PathBuf)], directory: &Path) -> io::Result<()> {
    let partial = directory.with_extension("partial");
    let copy = || {
        fs::create_dir_all(&partial)?;
        for (name, source) in files {
            fs::copy(source, partial.join(name))?;
            fs::set_permissions(partial.join(name), Permissions::from_mode(0o755))?;
        }
        fs::set_permissions(&partial, Permissions::from_mode(0o755))?;
        fs::rename(&partial, directory)
    };
    copy().inspect_err(|_| drop(remove_tree(&partial)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_keep_the_names_by_which_the_program_asks_for_them() {
        let listed = "\tlinux-vdso.so.1 (0x7f)\n\tlibz.so.1 => /opt/my libs/libz.so.1 (0x7f)\n\tlibx.so => not found\n\
                      \t/lib64/ld-linux-x86-64.so.2 (0x7f)\n\t/lib64/ld.so.2 => /usr/lib/ld.so.2 (0x7f)\n\tstatically linked";
        let expected = [
            ("libz.so.1", "/opt/my libs/libz.so.1"),
            (LOADER, "/lib64/ld-linux-x86-64.so.2"),
            (LOADER, "/usr/lib/ld.so.2"),
        ];
        let found: Vec<_> = listed.lines().filter_map(library).collect();
        assert_eq!(found, expected.map(|(name, path)| (name.to_owned(), PathBuf::from(path))));
    }
}
