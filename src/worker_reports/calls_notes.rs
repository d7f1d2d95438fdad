//! Passes on what a worker says about the [calls](ciro_domain::jobs::calls) in the results that it reports.

use std::collections::BTreeMap;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{self as proto, report::Outcome};
use ciro_domain::jobs::calls::CallsNote;
use ciro_domain::{Command, JobId};

/// By job and attempt, without those that say nothing.
pub(super) struct CallsNotes(BTreeMap<(JobId, u32), CallsNote>);

impl CallsNotes {
    pub fn of(finished: &proto::Finished) -> Self {
        let entry = |report: &proto::Report| match &report.outcome {
            Some(Outcome::Output(output)) if output.raised_calls > 0 || output.has_empty_log => {
                let (job, attempt) = wire::parse_attempt(report.attempt.as_ref())?;
                let note = CallsNote { attempt, raised: output.raised_calls, has_empty_log: output.has_empty_log };
                Some(((job, attempt), note))
            }
            _ => None,
        };
        Self(finished.reports.iter().filter_map(entry).collect())
    }

    /// The command that precedes a report.
    pub fn command_for(&self, report: &Command) -> Option<Command> {
        let Command::Complete(result) = report else { return None };
        Some(Command::NoteCalls { job: result.job, note: *self.0.get(&(result.job, result.attempt))? })
    }
}
