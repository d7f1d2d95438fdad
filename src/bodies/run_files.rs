//! The runs whose files wait for their clients.

use ciro_domain::jobs::job::Source;
use ciro_domain::{Job, State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_format;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunFilesList {
    pub runs: Vec<RunFiles>,
    /// A client whose runs have more `stored_bytes` starts no further one.
    pub max_unfetched_bytes: u64,
    /// Why the caller's next run would be refused.
    pub refusal: Option<String>,
}

/// A run that has ended, and is unfetched or has a last save that only its worker has.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunFiles {
    pub id: String,
    /// The job's id, if it has no name.
    pub name: String,
    pub client: Option<String>,
    #[schema(format = DateTime)]
    pub finished_at: String,
    pub stored_bytes: u64,
    /// Of the last saves that only their workers have.
    pub kept_bytes: u64,
    /// The names or ids of those workers.
    pub kept_on: Vec<String>,
}

impl RunFiles {
    /// `None` if nothing of the run waits for its client.
    pub fn of(state: &State, job: &Job) -> Option<Self> {
        let kept = Vec::from_iter(state.kept_saves(job));
        if kept.is_empty() && !job.is_unfetched() {
            return None;
        }
        let client = if let Source::Client(client) = job.source { state.access().client_name(client) } else { None };
        Some(Self {
            id: job.id.to_string(),
            name: job.label(),
            client: client.map(str::to_owned),
            finished_at: json_format::time(job.finished_at.unwrap_or_default()),
            stored_bytes: state.stored_bytes_of(job),
            kept_bytes: kept.iter().map(|offer| offer.file.size).fold(0, u64::saturating_add),
            kept_on: kept.iter().map(|offer| state.worker_label(offer.worker)).collect(),
        })
    }
}

pub(crate) fn expiry(state: &State, job: &Job) -> Option<String> {
    let file = state.files_of_run(job).filter(|_| !job.is_unfetched())?;
    Some(json_format::time(file.used_at.after_ms(state.files().quotas().keep_ms)))
}

pub(crate) fn are_fetched(state: &State, job: &Job) -> Option<bool> {
    if job.spec.are_files_removed() {
        None
    } else if job.is_unfetched() || job.is_released() {
        Some(job.is_released())
    } else {
        state.files_of_run(job).map(|file| file.is_spare)
    }
}
