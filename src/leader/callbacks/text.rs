//! The one sentence of a callback, which a webhook of Slack or Mattermost shows.
//!
//! Invariant: a name or a code can neither format it, nor make a link, nor mention anybody.

use ciro_domain::JobState;
use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::callback::{PendingCallback, Subject};
use ciro_domain::jobs::job::JobError;
use ciro_domain::jobs::project_run::sweep::Tally;

pub(super) fn of(notice: &PendingCallback) -> String {
    let subject = notice.subject.clone().unwrap_or_else(|| Subject::Job(notice.job.to_string()));
    sentence(&subject, notice.state, notice.error.as_ref())
}

fn sentence(subject: &Subject, state: JobState, error: Option<&JobError>) -> String {
    match subject {
        Subject::Job(name) => format!("The job {} {}.", quoted(name), ending(state, error)),
        Subject::Run(name) => format!("The run {} {}.", quoted(name), ending(state, error)),
        Subject::Sweep(name, tally) => format!("The sweep {} has ended: {}.", quoted(name), counts(*tally)),
    }
}

fn ending(state: JobState, error: Option<&JobError>) -> String {
    match (state, error) {
        (JobState::Completed, _) => "has completed".to_owned(),
        (JobState::Cancelled, _) => "was cancelled".to_owned(),
        (_, Some(error)) if let Some(code) = error.exit_code() => format!("has failed with exit code {code}"),
        (_, Some(error)) => format!("has failed with the error {}", quoted(&error.code)),
        (_, None) => "has failed".to_owned(),
    }
}

fn counts(Tally { completed, failed, cancelled }: Tally) -> String {
    let all = counted(u64::from(completed) + u64::from(failed) + u64::from(cancelled), "run");
    let mut parts = vec![format!("{completed} of {all} completed")];
    parts.extend((failed > 0).then(|| format!("{failed} failed")));
    parts.extend((cancelled > 0).then(|| format!("{cancelled} cancelled")));
    parts.join(", ")
}

/// Slack reads `<`, `&` and addresses also between backticks.
fn quoted(text: &str) -> String {
    let harmless = |letter: char| if letter.is_alphanumeric() || " ._-=,+".contains(letter) { letter } else { '_' };
    format!("`{}`", String::from_iter(text.chars().map(harmless)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_text() {
        let run = Subject::Run("<!channel> @all `[x](https://a.b)`\n& *é_1*".to_owned());
        let error = JobError { code: "<@U1>".to_owned(), detail: "@here".to_owned() };
        assert_eq!(
            sentence(&run, JobState::Failed, Some(&error)),
            "The run `__channel_ _all __x__https___a.b____ _é_1_` has failed with the error `__U1_`."
        );
    }

    #[test]
    fn a_sweep_counts_its_runs() {
        let sweep = Subject::Sweep("train-k7m2x".to_owned(), Tally { completed: 27, failed: 2, cancelled: 1 });
        assert_eq!(
            sentence(&sweep, JobState::Completed, None),
            "The sweep `train-k7m2x` has ended: 27 of 30 runs completed, 2 failed, 1 cancelled."
        );
    }
}
