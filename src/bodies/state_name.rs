//! The state of a job in an answer.

use ciro_domain::JobState;
use serde::{Deserialize, Serialize};

/// A newer node may name a state that this build does not know. Such a job has not ended, and has not failed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StateName(String);

impl StateName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_final(&self) -> bool {
        *self == JobState::Completed || self.is_failed_or_cancelled()
    }

    pub fn is_failed_or_cancelled(&self) -> bool {
        *self == JobState::Failed || *self == JobState::Cancelled
    }
}

impl From<JobState> for StateName {
    fn from(state: JobState) -> Self {
        Self(state.as_str().to_owned())
    }
}

impl PartialEq<JobState> for StateName {
    fn eq(&self, state: &JobState) -> bool {
        self.0 == state.as_str()
    }
}
