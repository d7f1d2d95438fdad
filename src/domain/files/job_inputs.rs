//! A job's stored files, variables and secrets.

use serde::{Deserialize, Serialize};

use super::{FileKey, RATE_MIN};
use crate::basics::ids::Digest;
use crate::jobs::attempt::Attempt;
use crate::jobs::container::pull_secs;
use crate::jobs::dependencies::OutputsOf;
use crate::jobs::job::{Job, JobSpec};

/// The URI of an input that is a stored file, and its scheme.
pub const URI: &str = "ciro:";
pub const SCHEME: &str = "ciro";

/// The name of an archive whose entries lie directly among the job's files.
pub const PROJECT: &str = ".";

/// The feature of workers that lay out a [`PROJECT`], and directories without any output of a parent.
pub const TREES: &str = "trees";

/// The feature of workers whose types with clients' code take every variable that is not [reserved](is_reserved_variable).
pub const ANY_VARIABLE: &str = "any_variable";

pub const ATTACHMENTS_MAX: usize = 64;

/// The request for a small output takes as long as this many bytes.
const REQUEST_BYTES: u64 = 1 << 10;

/// Most bytes of the names and values of a job's variables. The same holds for its secrets.
pub const ENV_BYTES: usize = 8 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRef {
    pub sha256: Digest,
    pub size: u64,
}

/// A stored file that a job gets under a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub name: String,
    pub file: FileRef,
    /// The file is a tar archive, and becomes a directory.
    pub unpack: bool,
}

impl Attachment {
    pub fn is_project(&self) -> bool {
        self.unpack && self.name == PROJECT
    }

    pub fn has_valid_name(&self) -> bool {
        self.is_project() || is_attachment_name(&self.name)
    }
}

/// What the operator of a worker allows for one job type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedInputs {
    pub kind: String,
    pub attachments: bool,
    /// Names of variables.
    pub env: Vec<String>,
    pub secrets: Vec<String>,
    /// Not empty: the type runs these images, with any files, variables and secrets.
    pub images: Vec<String>,
}

/// Whether the name is that of a file in a directory, without a path.
pub fn is_attachment_name(name: &str) -> bool {
    (1..=255).contains(&name.len())
        && !matches!(name, "." | "..")
        && !name.contains(|c: char| c == '/' || c.is_control())
}

pub fn is_variable_name(name: &str) -> bool {
    name.len() <= 64
        && name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether the worker sets this variable itself, to describe the attempt or to give it its GPUs.
pub fn is_reserved_variable(name: &str) -> bool {
    name.starts_with("CIRO_") || name == "CUDA_VISIBLE_DEVICES"
}

impl JobSpec {
    /// Whether its worker needs the feature [`TREES`].
    pub(crate) fn needs_trees(&self) -> bool {
        let may_be_empty = |of: &OutputsOf| of.is_directory && (of.jobs.is_empty() || self.allows_failed_parents());
        self.attachments().iter().any(Attachment::is_project) || self.outputs_of().iter().any(may_be_empty)
    }

    pub fn has_stored_input(&self) -> bool {
        self.input.uri.as_deref() == Some(URI)
    }

    /// The stored files that a worker needs for the job.
    pub fn input_files(&self) -> impl Iterator<Item = FileRef> {
        let input = self.has_stored_input().then_some(FileRef { sha256: self.input.sha256, size: self.input.size });
        let outputs = self.parent_outputs().into_iter().flatten().filter(|output| output.is_stored);
        let files = self
            .attachments()
            .iter()
            .chain(self.shared().iter().filter(|item| self.uri_of(item).is_none()))
            .map(|attachment| attachment.file)
            .chain(outputs.map(|output| output.file));
        input.into_iter().chain(files).chain(self.secrets_file()).chain(self.stored_start())
    }

    /// The time for the job's image, and for its files on the slowest link, in milliseconds.
    pub fn download_ms(&self) -> u64 {
        let pull_ms = self.container().map_or(0, |_| u64::from(pull_secs(self.timeout_secs)) * 1_000);
        let inline = self.parent_outputs().into_iter().flatten().filter(|output| !output.is_stored);
        let sizes =
            self.input_files().map(|file| file.size).chain(inline.map(|output| output.file.size + REQUEST_BYTES));
        let claimed = self.claimed().map(|claimed| claimed.file.size);
        sizes
            .chain(claimed)
            .chain(self.shared_downloads().map(|item| item.file.size))
            .map(|size| size / RATE_MIN)
            .fold(pull_ms, u64::saturating_add)
    }
}

impl Job {
    /// The files that must stay while the job is unfinished: inputs, checkpoints, and outputs that runs have voted for.
    pub(crate) fn needed_files(&self) -> impl Iterator<Item = FileKey> {
        let votes =
            self.attempts.iter().filter_map(Attempt::output).filter(|vote| vote.kept).map(|vote| vote.output_sha256);
        let saved = self.held_checkpoints().chain(self.spec.resume_from()).chain(self.files_of_last_saves());
        let inputs = self.spec.input_files().chain(saved).map(|file| FileKey::of(self.source, file.sha256));
        inputs.chain(votes.map(|sha256| self.output_key(sha256)))
    }
}
