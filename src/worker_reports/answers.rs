//! Checks the answers of models, because a worker may be old or dishonest, and counts their tokens.
//!
//! An answer that its worker keeps is checked when the leader has fetched it.

use ciro_base::model::answer;
use ciro_consensus as consensus;
use ciro_domain::basics::feature_level::Rule;
use ciro_domain::{Command, State};

/// The commands for one report. The reply to the last one is the worker's.
pub(super) fn checked(client: &consensus::Handle, report: Command) -> Vec<Command> {
    let Command::Complete(result) = &report else { return vec![report] };
    let is_answer = |state: &State| state.job(result.job).is_some_and(|job| job.spec.model().is_some());
    if result.kept_size > 0 || !client.read(is_answer) {
        return vec![report];
    }
    match answer::judge(&result.output) {
        Err(flaw) => vec![flaw.command(result)],
        Ok(usage) if client.read(|state| state.follows(Rule::WholeAnswers)) => vec![usage.command(result), report],
        Ok(_) => vec![report],
    }
}
