//! The row of a job's end.
//!
//! Texts and bytes of clients and workers may hold secrets, so a row has only those that [`Include`] names. That holds
//! for its `record`, too: the job in the format of the archive, from which the API shows it.

use std::sync::Arc;

use ciro_domain::jobs::job::{Cause, EXIT_CODE_PREFIX, JobError, Source, Transition};
use ciro_domain::state::archive::Archived;
use ciro_domain::state::ends::{AttemptTimes, EndKey};
use ciro_domain::{Job, JobState, Price};
use serde_json::json;

/// Stands in an old job for a text that the history does not have.
const NOT_KEPT: &str = "(not kept in the history)";

/// The texts and bytes that are written besides facts about the job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Include {
    pub error_text: bool,
    pub input_uri: bool,
    pub input: bool,
    pub output: bool,
    /// Each of them is cut to this length.
    pub bytes_max: usize,
}

#[derive(Clone, Debug)]
pub struct Row {
    pub job: Arc<Job>,
    pub(super) client: Option<String>,
    /// A client chooses its `client_address`, but not this name.
    pub(super) submitted_by: Option<String>,
    pub(super) attempt: Option<AttemptTimes>,
    pub(super) steps: Option<String>,
    pub(super) tags: Option<String>,
    pub(super) error_text: Option<String>,
    pub(super) input_uri: Option<String>,
    pub(super) input: Option<Arc<[u8]>>,
    pub(super) output: Option<Arc<[u8]>>,
    pub(super) record: Vec<u8>,
}

impl Row {
    /// `token_client`: the name of the client whose token submitted the job, if it is still known. Input and output
    /// must be cut already.
    pub fn of(archived: Archived, token_client: Option<&str>, include: Include) -> Self {
        let record = without_texts(&archived).to_bytes();
        let Archived { job, payload, output, .. } = archived;
        let named = job.spec.client_address.as_deref().or(token_client).map(|name| text(name, usize::MAX));
        let error = job.error.as_ref().filter(|_| include.error_text && job.state != JobState::Completed);
        Self {
            client: named.or_else(|| owner(job.source)),
            submitted_by: token_client.map(str::to_owned).or_else(|| owner(job.source)),
            attempt: job.deciding_attempt(),
            steps: steps(&job),
            tags: array(&job.spec.tags),
            error_text: error.map(|error| text(&error.detail, include.bytes_max)),
            input_uri: job
                .spec
                .input
                .uri
                .as_ref()
                .filter(|_| include.input_uri)
                .map(|uri| text(uri, include.bytes_max)),
            input: payload.filter(|_| include.input && job.outcome.is_none()),
            output: output.filter(|_| include.output),
            record,
            job,
        }
    }

    pub fn key(&self) -> EndKey {
        EndKey::of(&self.job)
    }

    /// The amount owed. `None` if the job is not billed.
    pub fn price(&self) -> Option<Price> {
        self.job.bill().map(|bill| bill.total())
    }

    /// The client whose balance pays.
    pub(super) fn paid_by(&self) -> Option<&str> {
        self.job.spec.prepaid_by().and(self.submitted_by.as_deref())
    }

    /// Each worker's amount as a JSON object, if several are paid.
    pub(super) fn shares(&self) -> Option<String> {
        let shares = self.job.bill()?.shares();
        let texts = shares.iter().map(|(worker, amount)| (worker.to_string(), amount.to_string()));
        (shares.len() > 1).then(|| texts.collect::<serde_json::Value>().to_string())
    }

    /// About as many bytes as are sent for it.
    pub fn bytes(&self) -> usize {
        let texts = [&self.steps, &self.tags, &self.error_text, &self.input_uri].into_iter().flatten().map(String::len);
        let bytes = [&self.input, &self.output].into_iter().flatten().map(|bytes| bytes.len());
        texts.chain(bytes).sum::<usize>() + self.record.len() + 300
    }

    /// Removes everything that a database with another encoding than UTF-8 may refuse.
    pub fn remove_texts(&mut self) {
        (self.tags, self.error_text, self.input_uri) = (None, None, None);
        self.client = self.client.take().filter(|client| client.is_ascii());
        self.submitted_by = self.submitted_by.take().filter(|client| client.is_ascii());
    }

    /// The rows of the job's earlier ends, one for each millisecond.
    pub fn earlier_ends(&self) -> Vec<Self> {
        let row = |job: Job| {
            let archived = Archived { job: Arc::new(job), payload: None, output: None, settlement: None };
            Self {
                client: self.client.clone(),
                submitted_by: self.submitted_by.clone(),
                tags: self.tags.clone(),
                ..Self::of(archived, None, Include::default())
            }
        };
        let mut rows: Vec<Self> = self.job.earlier_ends().map(row).filter(|row| row.key() != self.key()).collect();
        rows.dedup_by_key(|row| row.key());
        rows
    }
}

/// The value of the column `owner`.
pub(super) fn owner(source: Source) -> Option<String> {
    match source {
        Source::Client(client) => Some(hex::encode(client.0)),
        Source::Api | Source::Kafka | Source::Chain => None,
    }
}

/// The job of a row, with the texts that the row has. `None` if a newer version wrote it in another format.
pub(super) fn job_of(record: &[u8], error_text: Option<String>, input_uri: Option<String>) -> Option<Archived> {
    let mut archived = Archived::from_bytes(record).ok()?;
    let job = Arc::make_mut(&mut archived.job);
    if let Some(error) = &mut job.error {
        let not_kept = || format!("{}\n{NOT_KEPT}", error.detail).trim_start().to_owned();
        error.detail = error_text.unwrap_or_else(not_kept);
    }
    if let Some(uri) = &mut job.spec.input.uri {
        *uri = input_uri.as_deref().unwrap_or(NOT_KEPT).into();
    }
    Some(archived)
}

/// The job without texts, bytes, signatures and bids. Its callback is left out too: that changes after the end.
fn without_texts(archived: &Archived) -> Archived {
    let mut job = Job::clone(&archived.job);
    (job.spec.callback_url, job.callback) = (None, None);
    job.spec.input.uri = job.spec.input.uri.map(|_| "".into());
    job.spec.extensions =
        job.spec.extensions.iter().filter(|extension| extension.client_bytes() == 0).cloned().collect();
    job.error.as_deref_mut().into_iter().for_each(keep_only_exit_code);
    job.outcome.iter_mut().for_each(|outcome| outcome.signature = Box::default());
    for attempt in &mut job.attempts {
        attempt.award.evidence = None;
        if let Some(ciro_domain::jobs::attempt::Vote::Failure(error)) =
            attempt.voting.as_mut().and_then(|it| it.vote.as_mut())
        {
            keep_only_exit_code(error);
        }
    }
    Archived { job: Arc::new(job), payload: None, output: None, settlement: archived.settlement.clone() }
}

fn keep_only_exit_code(error: &mut JobError) {
    error.detail = error.exit_code().map(|code| format!("{EXIT_CODE_PREFIX}{code}")).unwrap_or_default();
}

/// The history as JSON; `None` if the row's times tell all of it.
fn steps(job: &Job) -> Option<String> {
    let (last, earlier) = job.history.split_last()?;
    let usual = [Cause::Submitted, Cause::Awarded, Cause::Started].into_iter().take(earlier.len());
    if earlier.iter().map(|line| line.cause).eq(usual) && last.cause.as_str() == job.state.as_str() {
        return None;
    }
    let step = |line: &Transition| {
        let worker = line.worker.map(|worker| worker.to_string());
        json!({"at_ms": line.at.0, "cause": line.cause.as_str(), "attempt": line.attempt, "worker_id": worker})
    };
    Some(json!(job.history.iter().map(step).collect::<Vec<_>>()).to_string())
}

/// At most `most` bytes of a text, without NUL, which PostgreSQL does not accept.
pub(super) fn text(text: &str, most: usize) -> String {
    let fits = |(at, letter): &(usize, char)| at + letter.len_utf8() <= most;
    text.char_indices().take_while(fits).map(|(_, letter)| letter).filter(|letter| *letter != '\0').collect()
}

/// An array as a literal, because the arrays of a batch differ in length. `None` if it is empty.
fn array(items: &[String]) -> Option<String> {
    let quoted = |item: &String| format!("\"{}\"", text(item, usize::MAX).replace('\\', "\\\\").replace('"', "\\\""));
    (!items.is_empty()).then(|| format!("{{{}}}", items.iter().map(quoted).collect::<Vec<_>>().join(",")))
}

#[cfg(test)]
mod tests {
    use ciro_domain::testing::fixtures;
    use ciro_domain::{Command, JobId, PeerId};

    use super::*;

    /// A cancelled job with a secret in every text.
    fn with_secrets() -> Archived {
        let id = JobId([1; 16]);
        let state = fixtures::state(PeerId([1; 32]), 1, [id], vec![Command::Cancel { job: id, reason: String::new() }]);
        let mut archived = state.whole_job(id).unwrap();
        let job = Arc::make_mut(&mut archived.job);
        job.error = Some(Box::new(JobError { code: "cancelled".to_owned(), detail: "a\0 hunter2 é".to_owned() }));
        job.spec.input.uri = Some("https://a.example/?key=hunter2".into());
        job.spec.extensions = [ciro_domain::jobs::extension::JobExtension::Name("hunter2".into())].into();
        job.spec.callback_url = Some("https://b.example/hunter2".into());
        (archived.payload, archived.output) = (Some(b"hunter2"[..].into()), Some(b"hunter2"[..].into()));
        archived
    }

    #[test]
    fn by_default_a_row_has_no_text_of_a_client_or_worker() {
        let row = Row::of(with_secrets(), None, Include::default());
        assert_eq!((&row.error_text, &row.input_uri, &row.input, &row.output), (&None, &None, &None, &None));
        assert!(!row.record.windows(7).any(|bytes| bytes == b"hunter2"));
        let shown = job_of(&row.record, None, None).unwrap().job;
        assert_eq!((shown.error.as_ref().unwrap().detail.as_str(), &shown.history), (NOT_KEPT, &row.job.history));
    }

    #[test]
    fn the_exit_code_of_a_failure_is_kept_without_its_text() {
        let mut archived = with_secrets();
        let error = JobError { code: "exit_code".to_owned(), detail: "exit code 3\nhunter2".to_owned() };
        Arc::make_mut(&mut archived.job).error = Some(error.into());
        let row = Row::of(archived, None, Include::default());
        let shown = job_of(&row.record, None, None).unwrap().job.error.clone().unwrap();
        assert_eq!((shown.exit_code(), shown.detail), (Some(3), format!("exit code 3\n{NOT_KEPT}")));
    }

    #[test]
    fn included_texts_are_cut_between_characters_and_have_no_nul() {
        let row = Row::of(with_secrets(), None, Include { error_text: true, bytes_max: 12, ..Include::default() });
        assert_eq!((row.error_text.as_deref(), row.input_uri), (Some("a hunter2 "), None));
    }

    #[test]
    fn a_record_of_an_unknown_format_is_no_job() {
        assert_eq!(job_of(b"\xff\xff", None, None), None);
    }
}
