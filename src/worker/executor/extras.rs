//! What a job brings besides its input: attached files, variables and secrets. And its outputs as a directory.
//!
//! Attachments get a directory of their own. In the working directory, which is also `HOME`, a client could place files
//! that programs run, such as `.bashrc` or a Python module.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ciro_base::secret::Secret;
use ciro_base::tasks::Tasks;
use ciro_blobs::blob_store::Pin;
use ciro_blobs::outputs::{NOTICE, Omitted, Outputs};
use ciro_blobs::{archive, checkpoint};
use ciro_domain::files::{Attachment, FileRef, is_reserved_variable, is_variable_name};
use ciro_domain::jobs::container::{Container, ImageOptions};
use ciro_domain::jobs::project_run;

use super::own_view::{OwnView, RUNNER};
use super::shared_tree::SharedTree;
use super::workspace::{AttemptDir, allow_running};
use super::{Attempt, Failure};
use crate::attempts::outage_time::OutageTime;
use crate::files::job_logs::Stream;
use crate::machine::resource_pool::Grant;
use crate::machine::share::Share;

#[derive(Clone, Debug, Default)]
pub struct Extras {
    /// Each with its bytes, once they were fetched.
    pub attachments: Vec<(Attachment, Option<Arc<Pin>>)>,
    /// The same for the outputs of earlier jobs.
    pub parent_outputs: Vec<(Attachment, Option<Arc<Pin>>)>,
    /// The directories of `parent_outputs`, also those without any.
    pub directories: Vec<String>,
    /// The client's label for the job.
    pub name: Option<String>,
    /// The client that the job's token names. Empty without a token.
    pub client: String,
    /// Whether the job has another attempt if a crash loses the report of this one.
    pub may_repeat: bool,
    pub env: BTreeMap<String, String>,
    pub secrets_file: Option<FileRef>,
    /// Set once they were fetched.
    pub secrets: BTreeMap<String, Secret>,
    /// The largest output that the cluster stores.
    pub file_max_bytes: u64,
    pub container: Option<Container>,
    pub image_options: ImageOptions,
    pub grant: Grant,
    pub meter: Arc<super::utilization::Meter>,
    pub idle_timeout: Option<std::time::Duration>,
    /// The offered memory that no job had reserved when this one came. Kept processes may have it.
    pub unreserved_memory_mb: u64,
    pub keep_warm: Option<super::KeepWarm>,
    /// This attempt stands for a kept process, and not for a job.
    pub is_kept: bool,
    pub share: Arc<Share>,
    pub is_metered: bool,
    pub model: Option<ciro_domain::jobs::models::ModelRequest>,
    pub token_limits: Option<ciro_domain::money::model_tokens::Tokens>,
    pub shared: Vec<Attachment>,
    /// By the names of the shared items that are not stored in the cluster.
    pub shared_uris: std::collections::BTreeMap<String, String>,
    /// By their names, once they were fetched.
    pub shared_trees: Vec<(String, Arc<SharedTree>)>,
    pub save_every: Option<std::time::Duration>,
    /// Set for a job with checkpoints.
    pub requested_save: Option<Arc<super::RequestedSave>>,
    pub outage_time: Arc<OutageTime>,
    pub checkpoints_to: Option<super::Destination>,
    /// The time that the job asks for between SIGTERM and SIGKILL.
    pub save_grace: std::time::Duration,
    /// See [`project_run`].
    pub is_run: bool,
    /// Empty unless the job runs in a sandbox or a container.
    pub view: OwnView,
    /// Set if the job may be entered by SSH.
    pub entrance: Option<Arc<super::Entrance>>,
    /// The leader's words on the checkpoint, for the job's log.
    pub checkpoint_notes: Vec<String>,
    /// The checkpoint to start from, and its bytes from their download until they are unpacked.
    pub checkpoint: Option<FileRef>,
    pub checkpoint_file: Arc<parking_lot::Mutex<Option<Pin>>>,
}

/// The variables that the operator lets clients set for a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientVariables {
    /// With their defaults.
    pub env: BTreeMap<String, String>,
    pub secrets: Vec<String>,
    /// The command runs clients' code, so they may set every variable that the worker does not reserve.
    pub takes_any: bool,
}

impl ClientVariables {
    /// The variables with the client's values, without secrets.
    pub(super) fn values<'a>(&'a self, extras: &'a Extras) -> impl Iterator<Item = (&'a String, &'a String)> {
        self.env.iter().map(|(name, default)| (name, extras.env.get(name).unwrap_or(default)))
    }

    pub(super) fn allows(&self, name: &str) -> bool {
        self.env.contains_key(name) || (self.takes_any && is_variable_name(name) && !is_reserved_variable(name))
    }
}

impl Extras {
    /// The leader sends no such job, unless the worker was started with another configuration a moment ago.
    pub(super) fn check(&self, allowed: &ClientVariables, takes_attachments: bool) -> Result<(), Failure> {
        let is_allowed = self.container.is_none()
            && (takes_attachments
                || (self.attachments.is_empty() && self.parent_outputs.is_empty() && self.shared.is_empty()))
            && self.env.keys().all(|name| allowed.allows(name))
            && self.secrets.keys().all(|name| allowed.secrets.contains(name));
        let detail = "this worker does not accept the job's image, files, variables or secrets for its type";
        if is_allowed { Ok(()) } else { Err(Failure::retryable("input_forbidden", detail)) }
    }

    /// Whether the job is one of the Python package's runs or functions.
    pub(crate) fn has_runner(&self) -> bool {
        self.shared.iter().any(|item| item.name == RUNNER)
    }

    /// Creates `directory` with a copy of each attachment, and of each output of an earlier job. `mounts_shared` says that
    /// the shared files will be mounted there.
    pub(super) async fn lay_out(
        &self,
        place: &AttemptDir,
        directory: &Path,
        mounts_shared: bool,
    ) -> Result<(), Failure> {
        let (mut attachments, outputs) = (self.attachments.clone(), self.parent_outputs.clone());
        let (directory, directories) = (directory.to_owned(), self.directories.clone());
        let shared = self.shared_trees.clone();
        // The project comes first, and the other files replace its entries.
        attachments.sort_by_key(|(attachment, _)| !attachment.is_project());
        let bytes = attachments.iter().chain(&outputs).map(|(attachment, _)| attachment.file.size).sum();
        let lay_out = move |stop: &AtomicBool| {
            std::fs::create_dir(&directory).map_err(|error| of_disk(&error))?;
            let mut layout = Layout { directory: &directory, limits: archive::Limits::new(bytes, stop), stop };
            for (attachment, pin) in &attachments {
                layout.add(pin.as_deref(), &attachment.name, |_| attachment.unpack)?;
            }
            for path in directories.iter().map(|name| directory.join(name)) {
                remove(&path).and_then(|()| std::fs::create_dir(&path)).map_err(|error| of_disk(&error))?;
            }

            for (name, tree) in &shared {
                place_shared(tree, &directory.join(name), mounts_shared).map_err(|error| of_disk(&error))?;
            }
            outputs.iter().try_for_each(|(output, pin)| layout.add(pin.as_deref(), &output.name, archive::is_packed))
        };
        place.write(lay_out).await.map_err(|error| of_disk(&error))?
    }

    /// Replaces `outputs` in `directory` with the checkpoint, if the attempt starts from one.
    pub(super) async fn restore(&self, place: &AttemptDir, directory: PathBuf) -> Result<(), Failure> {
        let Some(pin) = self.checkpoint_file.lock().take() else { return Ok(()) };
        let restore = move |stop: &AtomicBool| {
            let outputs = directory.join("outputs");
            remove(&outputs).map_err(|error| of_disk(&error))?;
            checkpoint::restore(&pin.path(), &outputs, stop).map_err(|error| not_unpacked("outputs", &error))
        };
        place.write(restore).await.map_err(|error| of_disk(&error))?
    }

    /// What checkpoints and the result lack on purpose. `seen_as` is the path by which the job knows its outputs.
    pub(super) fn omitted(&self, seen_as: &Path) -> Omitted {
        let beside = ciro_base::files::parent(seen_as);
        let files = if self.container.is_some() { beside.to_owned() } else { beside.join("files") };
        let trees = self.shared_trees.iter().filter(|_| self.save_every.is_some());
        // A command can also see where its link to a tree leads.
        let shared = trees.flat_map(|(name, tree)| [files.join(name), tree.path()]);
        let offered = self.view.offered.iter().filter(|_| self.is_run).map(PathBuf::from);
        let second_name = self.view.second_name().map(str::to_owned);
        Omitted { shared: shared.chain(offered).collect(), is_run: self.is_run, second_name, ..Omitted::default() }
    }

    /// The text without secrets. That of an error goes into the cluster's log.
    pub fn hide_secrets(&self, text: &str) -> String {
        super::secrets::hide(text, self.secrets.values().map(Secret::expose))
    }
}

/// The directory of a job's files while it is filled.
struct Layout<'a> {
    directory: &'a Path,
    limits: archive::Limits<'a>,
    stop: &'a AtomicBool,
}

impl Layout<'_> {
    /// Copies or unpacks a file to `name`.
    fn add(&mut self, pin: Option<&Pin>, name: &str, unpacks: impl Fn(&Path) -> bool) -> Result<(), Failure> {
        let from = pin.ok_or_else(|| Failure::retryable("input_unavailable", "not downloaded"))?.path();
        // Without the dot of a project.
        let to: PathBuf = self.directory.join(name).components().collect();
        remove(&to).map_err(|error| of_disk(&error))?;
        to.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(|error| of_disk(&error))?;
        if !unpacks(&from) {
            return copy_file(&from, &to, self.stop).and_then(|()| allow_running(&to)).map_err(|error| of_disk(&error));
        }
        archive::unpack_within(&from, &to, &mut self.limits).map_err(|error| not_unpacked(name, &error))
    }
}

fn not_unpacked(name: &str, error: &archive::Error) -> Failure {
    match error.is_of_the_disk() {
        true => of_disk(error),
        false => Failure::permanent("input_refused", format!("unpack {name}: {error}")),
    }
}

/// Makes a link for a command, or a mount point, which the engine would otherwise create as root.
fn place_shared(tree: &SharedTree, path: &Path, is_mounted: bool) -> io::Result<()> {
    remove(path)?;
    match is_mounted {
        true if tree.path().is_dir() => std::fs::create_dir(path),
        true => File::create_new(path).map(drop),
        false => std::os::unix::fs::symlink(tree.expose(), path),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(about) if about.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

pub(super) fn copy_file(from: &Path, to: &Path, stop: &AtomicBool) -> std::io::Result<()> {
    archive::copy(&mut File::open(from)?, &mut File::create(to)?, stop).map(drop)
}

fn of_disk(error: &dyn std::fmt::Display) -> Failure {
    Failure::retryable("input_no_room", format!("write the attached files: {error}"))
}

/// The most bytes of a result that is a directory, and whether files beyond them are left out. They are not if only this
/// worker's limit is too low, since another worker can deliver everything. A run has them in its last save.
pub(super) fn result_limit(work: &Attempt, own_max: u64) -> (u64, bool) {
    let leaves_out_large = (1..=own_max).contains(&work.extras.file_max_bytes);
    let max_bytes = if leaves_out_large { work.extras.file_max_bytes } else { own_max };
    if work.extras.is_run { (max_bytes.min(project_run::RESULT_MAX), true) } else { (max_bytes, leaves_out_large) }
}

/// Packs `directory`, which the job knew as `seen_as`, into the new file `path`, and returns that.
pub(super) async fn pack(
    work: &Attempt,
    (directory, seen_as): (PathBuf, PathBuf),
    path: PathBuf,
    max_bytes: u64,
) -> Result<File, Failure> {
    let (max_bytes, leaves_out_large) = result_limit(work, max_bytes);
    let (log, saves) = (Arc::clone(&work.log), work.extras.save_every.is_some());
    let omitted = work.extras.omitted(&seen_as);
    let no_room =
        |error: &dyn std::fmt::Display| Failure::retryable("output_no_room", format!("pack outputs: {error}"));
    let pack = move || {
        // Links are not followed: a job must not choose which files are read or written.
        if !directory.symlink_metadata().is_ok_and(|about| about.is_dir()) {
            return Err(Failure::retryable("no_output", "the command has removed the directory {outputs}"));
        }
        let out = File::create_new(&path).map_err(|error| no_room(&error))?;
        let outputs = Outputs { root: &directory, seen_as: &seen_as, max_bytes, leaves_out_large, omitted: &omitted };
        let left_out = outputs.pack(out).map_err(|error| match error {
            archive::Error::TooLarge(_) | archive::Error::TooMany => {
                Failure::permanent("output_too_large", error.to_string())
            }
            _ if error.is_of_the_disk() => no_room(&error),
            _ => Failure::permanent("no_output", error.to_string()),
        })?;
        // The client of a run looks at its last checkpoint first.
        if left_out > 0 && !omitted.is_run {
            log.append(
                Stream::Stderr,
                format!("ciro-worker: the result lacks {left_out} of the outputs: see {NOTICE} in it\n").as_bytes(),
            );
        }
        if saves && !omitted.is_run {
            // The result is about to be copied once more. What stays goes with the attempt's directory.
            let _ = std::fs::remove_dir_all(&directory);
        }
        File::open(&path).map_err(|error| no_room(&error))
    };
    Tasks::new().spawn_blocking(pack).await.map_err(|error| no_room(&error))?
}

/// Replaces each `{NAME}` that `value` knows. A value is not searched again, so a client's can name no file.
pub(super) fn expand(argument: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = argument.split('{');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('}').and_then(|(name, rest)| Some((value(name)?, rest))) {
            Some((value, rest)) => expanded.extend([&value, rest]),
            None => expanded.extend(["{", part]),
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_not_expanded_again_and_other_braces_stay() {
        let value = |name: &str| match name {
            "env.A" => Some("{output} x".to_owned()),
            "output" => Some("/o".to_owned()),
            _ => None,
        };
        assert_eq!(expand("{env.A}:{output}", value), "{output} x:/o");
        assert_eq!(expand("awk {print $1} {{output}} {env.B} {", value), "awk {print $1} {/o} {env.B} {");
    }
}
