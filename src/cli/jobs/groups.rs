//! `job wait`, `cancel` and `retry`, for jobs that are named by their ids, by a tag or by their client.
//!
//! A tag or a client stands for the jobs that have it when the command begins, however many they are.

use std::time::Duration;

use ciro_bodies::batches::Changed;
use ciro_domain::JobState;
use ciro_domain::basics::plural::counted_as;
use futures::{StreamExt, stream};
use serde_json::json;

use super::batch::{self, Batch};
use super::job_list::{COLUMNS, Fields, Group, filtered, row};
use super::wait::{Limit, judge, wait_for};
use crate::Remote;
use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::money::bill::Bill;
use crate::money::coverage::{self, warn_of_removed_jobs};
use crate::submit::submission_log::interrupted;
use crate::terminal::output::{self, say};

/// How long an interrupted command may ask for the jobs that have ended.
const LAST_LOOK: Duration = Duration::from_secs(2);

/// Number of parallel requests.
const AT_ONCE: usize = 32;

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Selection {
    /// The jobs: ids, short ids or names
    #[arg(value_name = "ID")]
    pub ids: Vec<String>,
    /// All jobs with this tag, in place of ids
    #[arg(long, allow_negative_numbers = true)]
    tag: Option<String>,
    /// All jobs of this client, in place of ids: the client that their token names, or their address on chain
    #[arg(long)]
    client: Option<String>,
}

impl Selection {
    pub fn group(&self) -> Option<Group<'_>> {
        self.tag.as_deref().map(|tag| ("tag", tag)).or(self.client.as_deref().map(|client| ("client", client)))
    }

    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// The id, if exactly one job is named.
    pub fn single(&self) -> Option<&str> {
        self.ids.first().filter(|_| self.ids.len() == 1).map(String::as_str)
    }
}

/// The jobs of a client without its checks and those that have left their batches, in the order of their submission.
///
/// # Errors
///
/// Also if there is none, since its name is then probably misspelt.
pub(crate) async fn all_of(client: &Client, group: Group<'_>, remote: &Remote) -> Result<Vec<Job>, Failure> {
    let mut jobs = filtered(client, group, ("state", "all"), Fields::of(remote)).await?;
    jobs.retain(|job| job.replaced != Some(true));
    without_checks(jobs, group)
}

pub(crate) fn without_checks(mut jobs: Vec<Job>, group: Group<'_>) -> Result<Vec<Job>, Failure> {
    // A client's checks are not its work. A bill finds them by the jobs that they have checked.
    jobs.retain(|job| job.check_of.is_none());
    let none = || Failure::new(Kind::Refused, format!("no job has the {} {:?}", group.0, group.1));
    if jobs.is_empty() { Err(none()) } else { Ok(jobs) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Cancel,
    Retry,
}

/// Cancels or retries jobs. After an error it continues with the others, and returns the first error at the end.
pub async fn change(client: &Client, jobs: &Selection, change: Change, remote: &Remote) -> Result<(), Failure> {
    let (filter, doing, done, which) = match change {
        Change::Cancel => (("state", "active"), "cancelling", "cancelled", "unfinished job"),
        Change::Retry => (("dead", "true"), "retrying", "retried", "job that can be retried"),
    };
    let ids = match jobs.group() {
        Some(group) => {
            let jobs = filtered(client, group, filter, Fields::of(remote)).await?;
            let applies =
                |job: &&Job| job.check_of.is_none() && (change == Change::Cancel || job.replaced != Some(true));
            jobs.iter().filter(applies).map(|job| job.id()).collect()
        }
        None => jobs.ids.clone(),
    };
    if let Some((name, value)) = jobs.group().filter(|_| ids.is_empty()) {
        say(&format!("no {which} has the {name} {value:?}"));
    }
    if change == Change::Cancel && ids.len() > 1 {
        // If this fails, the calls for the single jobs say why.
        let _ = cancel_children_first(client, jobs).await;
    }
    let bar = output::progress(ids.len() as u64, doing);
    let one = async |id: &String| {
        let changed = if change == Change::Cancel { cancel(client, id).await } else { retry(client, id).await };
        bar.inc(1);
        changed.map(|job| if remote.json { job.raw } else { json!(format!("{id} {}", job.state.as_str())) })
    };
    let answers: Vec<_> = stream::iter(&ids).map(one).buffered(AT_ONCE).collect().await;
    bar.finish_and_clear();
    let (changed, mut failures) = split(answers);
    if change == Change::Cancel && jobs.group().is_some() {
        // Some jobs may have ended since they were listed.
        failures.retain(|failure| !failure.has_code("already_finished"));
    }
    match changed.as_slice() {
        [] if jobs.single().is_some() => {}
        [job] if remote.json && jobs.single().is_some() => output::json(job)?,
        _ if remote.json => output::json(&json!({ "jobs": changed }))?,
        lines => lines.iter().try_for_each(|line| output::line(&output::cell(line)))?,
    }
    first_failure(failures, ids.len(), done)
}

pub(crate) fn split<T>(results: impl IntoIterator<Item = Result<T, Failure>>) -> (Vec<T>, Vec<Failure>) {
    let mut failures = Vec::new();
    let done = results.into_iter().filter_map(|result| result.map_err(|failure| failures.push(failure)).ok());
    (done.collect(), failures)
}

/// The first failure of a command for `all` jobs, with the number of those that were not `done`.
pub(crate) fn first_failure(failures: Vec<Failure>, all: usize, done: &str) -> Result<(), Failure> {
    let count = failures.len();
    match failures.into_iter().next() {
        None => Ok(()),
        Some(only) if all == 1 => Err(only),
        Some(first) => {
            let message = format!("{count} of {all} jobs were not {done}; the first error: {}", first.message);
            Err(Failure { message, ..first })
        }
    }
}

/// Has a node cancel the jobs, which knows their children. Cancelled one by one, a child could fail with its parent
/// before its turn.
async fn cancel_children_first(client: &Client, jobs: &Selection) -> Result<(), Failure> {
    let mut cursor: Option<String> = None;
    loop {
        let call = Call::post("/jobs/cancel").query("consistency", "linearizable").idempotent();
        let call = match jobs.group() {
            Some((name, value)) => call.query(name, value),
            None => call.body(json!({"ids": jobs.ids})),
        };
        let answer: Changed = client.read(&cursor.iter().fold(call, |call, it| call.query("cursor", it))).await?.body;
        let Some(next) = answer.next_cursor else { return Ok(()) };
        cursor = Some(next);
    }
}

/// Cancels a job and returns it.
pub(crate) async fn cancel(client: &Client, id: &str) -> Result<Job, Failure> {
    match client.read(&Call::delete(job_path(id))).await {
        // If the first attempt had its effect, its repetition is refused. So the state of the job decides.
        Err(refused) if refused.kind == Kind::Refused => {
            client.job(id).await.ok().filter(|job| job.state == JobState::Cancelled).ok_or(refused)
        }
        answer => answer,
    }
}

async fn retry(client: &Client, id: &str) -> Result<Job, Failure> {
    client.read(&Call::post(format!("{}/retry", job_path(id))).idempotent()).await
}

/// The selected jobs, except those that are named by their ids.
async fn members(client: &Client, jobs: &Selection, remote: &Remote) -> Result<Vec<Job>, Failure> {
    Ok(match (jobs.tag(), jobs.group()) {
        (Some(tag), _) => Batch::read(client, tag, Fields::of(remote)).await?.whole(client).await?.members,
        (None, Some(group)) => all_of(client, group, remote).await?,
        (None, None) => vec![],
    })
}

pub async fn wait(client: &Client, jobs: &Selection, limit: Limit, remote: &Remote) -> Result<(), Failure> {
    let listed = loop {
        match members(client, jobs, remote).await {
            Ok(listed) => break listed,
            Err(failure) => limit.outlast(failure).await?,
        }
    };
    let (mut ended, unfinished): (Vec<Job>, Vec<Job>) = listed.into_iter().partition(|job| job.state.is_final());
    let waiting = unfinished.iter().map(|job| (job.id(), Some(job.submitted_index)));
    let waiting: Vec<_> = waiting.chain(jobs.ids.iter().map(|id| (id.clone(), None))).collect();
    let (all, wait) = (ended.len() + waiting.len(), |limit| wait_for(client, waiting.clone(), limit));
    let (answers, is_interrupted) = tokio::select! {
        answers = wait(limit) => (answers, false),
        // The jobs that have ended so far are shown, if the cluster still answers.
        () = interrupted() => {
            let answers = tokio::time::timeout(LAST_LOOK, wait(Limit::new(Duration::ZERO))).await;
            (answers.unwrap_or_default(), true)
        }
    };
    let (waited_for, failures) = split(
        answers
            .into_iter()
            .enumerate()
            .map(|(place, answer)| answer.map(|job| with_batch_of(unfinished.get(place), job))),
    );
    ended.extend(waited_for);
    // The jobs that have ended are shown even if others failed.
    show(ended.clone(), jobs, remote)?;
    if is_interrupted {
        let all = counted_as(all, "job has", "jobs have");
        return Err(Failure::new(Kind::Interrupted, format!("interrupted; {} of {all} ended", ended.len())));
    }
    // The exit code tells how the jobs ended, also if their bill cannot be read.
    if jobs.group().is_some()
        && failures.is_empty()
        && let Ok(bill) = Bill::of(&ended, client).await
    {
        say(&bill.sentence(&std::io::stderr()));
    }
    failures.into_iter().next().map_or(Ok(()), Err)?;
    if jobs.tag().is_none() && jobs.group().is_some() {
        warn_if_older_than_kept(client, &ended).await;
    }
    // During the wait, retention may have removed a member, or an update may have changed an earlier stage.
    if let Some(tag) = jobs.tag().filter(|_| !unfinished.is_empty()) {
        let batch = Batch::read(client, tag, Fields::Used).await?;
        batch.ensure_current().and_then(|()| batch.ensure_complete())?;
    }
    crate::money::batch_warnings::warn(&ended, client).await;
    super::large_outputs::warn_of_unstored(client, &ended).await;
    judge(&ended)
}

/// Only a list tells a job's place in its batch.
fn with_batch_of(listed: Option<&Job>, mut job: Job) -> Job {
    if let Some(listed) = listed.filter(|listed| listed.in_batch.is_some()) {
        job.in_batch.clone_from(&listed.in_batch);
        job.raw["in_batch"] = listed.raw["in_batch"].clone();
    }
    job
}

fn show(mut ended: Vec<Job>, jobs: &Selection, remote: &Remote) -> Result<(), Failure> {
    for job in &mut ended {
        job.name = batch::name_of(job).map(str::to_owned);
    }
    let name = jobs.group().map(|_| ("name", "name"));
    match ended.as_slice() {
        [] => Ok(()),
        [job] if remote.json && jobs.single().is_some() => output::json(&job.raw),
        ended if remote.json => output::json(&json!({ "jobs": ended })),
        ended if remote.is_for_a_person() => crate::terminal::views::jobs(ended),
        ended => output::list(&Vec::from_iter(ended.iter().map(|job| row(job))), &[COLUMNS, name.as_slice()].concat()),
    }
}

/// If a client's first job is older than all that are kept, some of its jobs were probably removed.
async fn warn_if_older_than_kept(client: &Client, jobs: &[Job]) {
    let first = jobs.iter().map(|job| job.submitted_at.as_str()).min();
    let kept = coverage::fetch(client).await.ok().and_then(|coverage| coverage.on_nodes_since);
    if let Some(kept) = kept.filter(|kept| first.is_some_and(|first| first <= kept.as_str())) {
        warn_of_removed_jobs(&kept);
    }
}
