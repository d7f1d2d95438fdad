//! The end of a run: every one has a [last save](crate::executor::last_save), and this decides whether that is whole.
//!
//! Invariant: a last save that is not whole is sent after all other saves. So it replaces none of them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ciro_blobs::checkpoint::Packed;

use super::{Occasion, Saved, Saver, is_own_exit, is_terminated};
use crate::executor::last_save::{End, LastSave, Record};
use crate::executor::utilization::Summary;
use crate::executor::{Failure, procfs};

/// A link beside `outputs`, whose target is the start time of the runner's command. The runner removes it when the command
/// and all that it has started have ended in good order.
const COMMAND_MARK: &str = ".ciro-command";

/// How the program of a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::executor) enum RunExit {
    Succeeded,
    /// By itself, with this code as a shell gives it. `None` if it was killed.
    Failed(Option<i32>),
    /// The same, after the worker has told it to stop.
    Stopped(Option<i32>),
}

/// A last save, and its archive unless the disk has failed.
#[derive(Clone, Debug)]
pub struct Ended {
    pub save: LastSave,
    pub archive: Option<Arc<Packed>>,
}

impl Saver<'_> {
    /// A run does not start unless its end can be saved.
    pub(super) async fn prepare_last_save(&mut self) -> Result<(), Failure> {
        let (extras, key) = (&self.work.extras, self.work.key);
        let workspace = ciro_base::files::parent(&self.place.directory).to_owned();
        let record = Record {
            name: extras.name.clone(),
            client: extras.client.clone(),
            source: self.outputs.0.strip_prefix(&workspace).unwrap_or(&self.outputs.0).to_owned(),
            seen_as: self.outputs.1.clone(),
            shared: extras.omitted(&self.outputs.1).shared,
            second_name: extras.view.second_name().map(str::to_owned),
            is_of_container: extras.container.is_some(),
            file_max_bytes: extras.file_max_bytes,
            end: End::default(),
        };
        let begun = self.place.write(move |_| LastSave::begin(&workspace, key, record)).await.flatten();
        let no_room = |error| Failure::retryable("input_no_room", format!("prepare the run's last save: {error}"));
        self.last_save = Some(begun.map_err(no_room)?);
        Ok(())
    }

    /// For a run whose program has not started.
    pub(in crate::executor) async fn abandon(mut self) {
        if let Some(save) = self.last_save.take() {
            let _ = self.place.write(move |_| save.remove()).await;
        }
    }

    /// Whether the command has died while the runner lives on. Its files are then for the last save.
    pub(super) fn note_command(&mut self, pids: &[i32]) {
        let started = self.mark().read_link().ok().and_then(|target| target.to_str()?.parse::<u64>().ok());
        let is_command = |pid: &i32| {
            let stat = procfs::stat(*pid);
            stat.is_some_and(|stat| stat.is_live_process && stat.session == stat.pid && Some(stat.started) == started)
        };
        let is_alive = started.is_some() && pids.iter().any(is_command);
        self.has_command_ended = self.was_command_seen && !is_alive;
        self.was_command_seen |= is_alive;
    }

    fn mark(&self) -> PathBuf {
        ciro_base::files::parent(&self.outputs.0).join(COMMAND_MARK)
    }

    /// For a run whose processes have ended. Its outputs leave the attempt's directory.
    pub(in crate::executor) async fn end_run(mut self, exit: RunExit) {
        let Some(mut save) = self.last_save.take() else { return };
        let doubtful = self.doubtful_files(exit);
        let is_whole = doubtful.as_ref().is_some_and(BTreeSet::is_empty);
        if let Some(doubtful) = doubtful.filter(|_| !is_whole) {
            // The other files are newer than in any checkpoint, such as those that a handler has saved.
            self.save_after_end(doubtful, Occasion::Usual).await;
        }
        let used_ms = u64::try_from(self.used().as_millis()).unwrap_or(u64::MAX);
        save.record.end = End { is_whole, is_final: exit == RunExit::Succeeded, number: self.sent + 1, used_ms };
        let utilization = self.work.extras.meter.summary(self.work);
        match self.place.write(move |_| take(save, utilization)).await.flatten() {
            Ok(ended) => self.work.extras.checkpoints_to.iter().for_each(|to| _ = to.last.set(ended.clone())),
            Err(error) => {
                self.send(Saved::Failed(format!("the worker cannot keep the directory outputs: {error}"))).await
            }
        }
    }

    /// The files that may be half written. `None` if any may be.
    fn doubtful_files(&self, exit: RunExit) -> Option<BTreeSet<PathBuf>> {
        if self.is_disk_full() || self.mark().is_symlink() {
            return None;
        }
        let shrunk = || self.shrunk_files(&self.outputs.0);
        match exit {
            // A pipe into `tee` hides a crash.
            RunExit::Succeeded => Some(shrunk()),
            RunExit::Failed(code) | RunExit::Stopped(code) if is_own_exit(code) => Some(shrunk()),
            RunExit::Stopped(code) if is_terminated(code) && self.has_looked_before_signal => {
                Some(&shrunk() | &self.unfinished)
            }
            RunExit::Failed(_) | RunExit::Stopped(_) => None,
        }
    }

    fn shrunk_files(&self, root: &Path) -> BTreeSet<PathBuf> {
        let mut shrunk = self.stage.lock().as_ref().map(|stage| stage.shrunk_files(root)).unwrap_or_default();
        shrunk.retain(|path| !is_of_runner(path));
        shrunk
    }
}

/// The runner begins its log and its marks anew when a run starts from the files of another.
fn is_of_runner(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name == "ciro-output.log" || name.starts_with(".ciro-")
}

/// Blocks.
fn take(mut save: LastSave, utilization: Option<Summary>) -> std::io::Result<Ended> {
    if let Err(error) = save.take_outputs() {
        save.remove();
        return Err(error);
    }
    if let Some(summary) = utilization {
        summary.write_into(&save.outputs());
    }
    let archive = save.pack().ok();
    save.record.end.is_whole &= archive.as_ref().is_some_and(|archive| archive.sync().is_ok());
    Ok(Ended { save, archive: archive.map(Arc::new) })
}
