//! Checks the answers of models, because a worker may be dishonest, and counts their tokens.
//!
//! An answer that its worker keeps is checked when the leader has fetched it.

use ciro_base::model::answer;
use ciro_consensus as consensus;
use ciro_domain::Command;
use ciro_domain::jobs::messages::Complete;

/// The commands for one report. The reply to the last one is the worker's.
pub(super) fn checked(client: &consensus::Handle, report: Command) -> Vec<Command> {
    let is_answer = |job| client.read(|state| state.job(job).is_some_and(|job| job.spec.model().is_some()));
    match report {
        Command::Complete(result) if result.kept_size == 0 && is_answer(result.job) => judged(result),
        report => vec![report],
    }
}

fn judged(result: Box<Complete>) -> Vec<Command> {
    match answer::judge(&result.output) {
        Err(flaw) => vec![flaw.command(&result)],
        Ok(usage) => vec![usage.command(&result), Command::Complete(result)],
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::{Digest, JobId};

    use super::*;

    fn claimed(output: &str) -> Vec<Command> {
        judged(Box::new(Complete {
            job: JobId([1; 16]),
            attempt: 1,
            worker: 1.into(),
            output: output.into(),
            kept_size: 0,
            output_sha256: Digest::of(output.as_bytes()),
            exit_code: 0,
            duration_ms: 5,
            signature: vec![],
        }))
    }

    #[test]
    fn a_claimed_answer_completes_its_job_only_if_it_is_whole() {
        let whole = r#"{"choices": [{"message": {"content": "yes"}, "finish_reason": "stop"}]}"#;
        assert!(matches!(claimed(whole)[..], [Command::Model(_), Command::Complete(_)]));
        for flawed in ["", "<html></html>", ": only a comment\n\n", r#"{"error": {"message": "no"}}"#, &whole[..30]] {
            assert!(matches!(claimed(flawed)[..], [Command::Fail(_)]), "{flawed}");
        }
    }
}
