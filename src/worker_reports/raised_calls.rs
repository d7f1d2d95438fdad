//! Passes on how many [calls](ciro_domain::calls) have failed in the results that a worker reports.

use std::collections::BTreeMap;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{self as proto, report::Outcome};
use ciro_consensus as consensus;
use ciro_domain::calls::Raised;
use ciro_domain::{Command, JobId, State};

/// By job and attempt, without those that have none.
pub(super) struct RaisedCalls(BTreeMap<(JobId, u32), u32>);

impl RaisedCalls {
    pub fn of(finished: &proto::Finished) -> Self {
        let entry = |report: &proto::Report| match &report.outcome {
            Some(Outcome::Output(output)) if output.raised_calls > 0 => {
                Some((wire::parse_attempt(report.attempt.as_ref())?, output.raised_calls))
            }
            _ => None,
        };
        Self(finished.reports.iter().filter_map(entry).collect())
    }

    /// The command that precedes a report, if the cluster's level has it.
    pub fn note_for(&self, client: &consensus::Handle, report: &Command) -> Option<Command> {
        let Command::Complete(result) = report else { return None };
        let calls = *self.0.get(&(result.job, result.attempt))?;
        let note = Command::Raised { job: result.job, raised: Raised { attempt: result.attempt, calls } };
        (note.level() <= client.read(State::level)).then_some(note)
    }
}
