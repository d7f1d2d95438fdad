//! Requests to the model servers of workers, and jobs whose output a client reads while it is produced.
//!
//! Invariants
//!
//! * A job names one of [`ModelPath::ALL`], so a client reaches no other path of a server.
//! * A streamed job gets no further attempt. If its client or its time ends it, it is [billed](crate::bill).

use serde::{Deserialize, Serialize};

use crate::JobSpec;
use crate::extension::{JobExtension, WorkerExtension, find_extension};
use crate::worker::Capabilities;

/// The type of all jobs that name a model, so that all workers with that model compete.
pub const TYPE: &str = "model";
/// How long a request waits for a worker, in milliseconds.
pub const QUEUE_MS: u64 = 60_000;
/// Most models of one worker, and the longest name in bytes.
pub const MODELS_MAX: usize = 64;
pub const NAME_MAX: usize = 256;

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ModelPath {
        Chat = "/v1/chat/completions",
        Completions = "/v1/completions",
        Embeddings = "/v1/embeddings",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRequest {
    pub name: String,
    pub path: ModelPath,
}

/// The models that a worker claims to serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Models {
    /// As its server names them.
    pub names: Vec<String>,
    /// Job types that post to a fixed URL. Each is a model by its own name.
    pub types: Vec<String>,
}

impl Models {
    /// `None` if there are none.
    pub fn into_extension(self) -> Option<WorkerExtension> {
        (self != Self::default()).then_some(WorkerExtension::Models(self))
    }

    pub(crate) fn are_valid(&self) -> bool {
        [&self.names, &self.types].iter().all(|list| list.len() <= MODELS_MAX && list.iter().all(|name| is_name(name)))
    }
}

pub fn is_name(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len()) && !name.contains(char::is_control)
}

impl Capabilities {
    pub fn models(&self) -> &Models {
        static NONE: Models = Models { names: Vec::new(), types: Vec::new() };
        find_extension!(self, WorkerExtension::Models).unwrap_or(&NONE)
    }
}

impl JobSpec {
    pub fn model(&self) -> Option<&ModelRequest> {
        find_extension!(self, Model).map(AsRef::as_ref)
    }

    /// Whether a client has received a part of the current attempt's output.
    pub fn is_streamed(&self) -> bool {
        self.extensions.contains(&JobExtension::Streamed)
    }
}
