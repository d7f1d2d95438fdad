//! The place of each job in its batch, as a list with one tag shows it.

use ciro_domain::jobs::batches::{Outdated, Outdating, Place};
use ciro_domain::{Job, State};
use ciro_submission::stages::StageDto;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = JobMembership)]
pub struct MemberBody {
    /// Only if an update has chosen the job: the name of its output, which is empty if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub name: Option<String>,
    /// The batches from which its parents were taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub stages: Option<Vec<StageDto>>,
    /// Only if the job was made from results that are no longer current: why.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub outdated: Option<String>,
}

impl MemberBody {
    /// `None` if there is nothing to say.
    pub fn of(state: &State, job: &Job, tag: &str, outdating: &mut Outdating) -> Option<Self> {
        let name = match state.batches().place(job, tag) {
            Place::Listed(_, entry) => Some(entry.name.to_string()),
            Place::Joined => None,
            Place::Left => return None,
        };
        let stages = state.stages_of(job, tag);
        let stages = (!stages.is_empty()).then(|| stages.iter().map(StageDto::of).collect());
        let outdated = outdating.of(state, job, tag).map(reason);
        (name.is_some() || stages.is_some() || outdated.is_some()).then_some(Self { name, stages, outdated })
    }
}

pub fn reason(outdated: Outdated<'_>) -> String {
    match outdated {
        Outdated::Stage(tag) => format!("an update has changed the earlier stage {tag:?}, or has not finished it"),
        Outdated::Parent(id) => format!("the parent {id} was replaced, is outdated, or has completed only later"),
    }
}
