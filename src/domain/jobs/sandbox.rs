//! Jobs that need their own view of a worker: their own `/tmp`, GPUs that count from 0, and the lab's directories.
//!
//! A job has that view in a container, and as a command that runs clients' code. An owner offers a directory read-only,
//! and only to the known clients of a closed cluster.

use serde::{Deserialize, Serialize};

use crate::JobSpec;
use crate::workers::worker::{Capabilities, Worker};

/// The feature of workers that give jobs their own view.
pub const FEATURE: &str = "sandbox";

/// The feature of a worker that offers a directory begins with this, and ends with the path.
pub const DIRECTORY: &str = "dir:";

/// Most directories that a worker offers, and that a job needs.
pub const DIRECTORIES_MAX: usize = 16;
pub const PATH_MAX: usize = 250;

/// The value of a job's field `sandbox`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needs {
    pub directories: Box<[String]>,
    /// An empty cache takes the place of the client's.
    pub fresh_cache: bool,
}

impl Needs {
    pub fn is_valid(&self) -> bool {
        self.directories.len() <= DIRECTORIES_MAX && self.directories.iter().all(|path| is_directory_path(path))
    }
}

/// Whether the path is absolute, has only names, and can stand in the options of a container engine.
pub fn is_directory_path(path: &str) -> bool {
    let has_only_names = |rest: &str| rest.split('/').all(|name| !["", ".", ".."].contains(&name));
    let is_plain = !path.contains(|char: char| char.is_control() || char == ':');
    path.len() <= PATH_MAX && is_plain && path.strip_prefix('/').is_some_and(has_only_names)
}

/// Whether `path` is `directory`, or lies below it.
pub fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl JobSpec {
    /// Whether the job may use its client's cache. A result that is compared with another one must not depend on it.
    pub fn may_use_cache(&self) -> bool {
        self.redundancy == 1 && self.check().is_none() && self.check_of().is_none()
    }

    /// What the job needs and what the worker has, if the worker cannot give the job its view.
    pub(crate) fn lacking_view(&self, worker: &Worker) -> Option<(String, String)> {
        let (has, standing) = (&worker.capabilities, worker.standing);
        let is_unconfined = has.client_code_types().contains(&self.kind) && !has.has_feature(FEATURE);
        if is_unconfined && standing.needs_sandbox {
            return Some(("a sandbox for clients' code".to_owned(), "an older version".to_owned()));
        }
        let needs = self.sandbox()?;
        if !has.gives_own_view(&self.kind) {
            return Some(("a job type with images or runs_client_code".to_owned(), String::new()));
        }
        let is_known = standing.is_in_closed_cluster && self.is_from_known_client();
        let is_offered = |path: &&String| is_known && has.directories().any(|offered| is_within(path, offered));
        let lacking = needs.directories.iter().find(|path| !is_offered(path))?;
        let offered = match is_known {
            true => Vec::from_iter(has.directories()).join(", "),
            false => "directories only for jobs with a token, in a closed cluster".to_owned(),
        };
        Some((lacking.clone(), offered))
    }
}

impl Capabilities {
    pub fn gives_own_view(&self, kind: &str) -> bool {
        let has_images = self.accepted_inputs().iter().any(|it| it.kind == kind && !it.images.is_empty());
        self.has_feature(FEATURE) && (has_images || self.client_code_types().iter().any(|it| it == kind))
    }

    /// The directories that the owner offers, and that answer now.
    pub fn directories(&self) -> impl Iterator<Item = &str> {
        self.features().iter().filter_map(|feature| feature.strip_prefix(DIRECTORY))
    }
}
