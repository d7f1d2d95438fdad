//! `job rerun`: runs the completed jobs of a worker again on others. Repeating the command submits only missing jobs.

use std::collections::{BTreeSet, HashMap};

use ciro_bodies::job::JobBody;
use ciro_bodies::parallel_attempts::RunBody;
use ciro_domain::JobState;
use futures::{StreamExt, stream};
use serde_json::json;

use super::batch::name_of;
use super::job_list::{self, Fields};
use crate::Remote;
use crate::connection::call::Call;
use crate::connection::client::{Client, fresh, job_path};
use crate::connection::pages::{pages, pages_from};
use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::external::history;
use crate::terminal::output::{self, say};

/// Requests at a time.
const AT_ONCE: usize = 32;

/// Jobs that are listed at a time, and descendants that are named for people.
const PAGE: usize = 1_000;
const NAMED_MAX: usize = 20;

#[derive(Debug, clap::Args)]
#[group(id = "rerun")]
pub struct Args {
    /// The peer id of the worker whose results you doubt
    #[arg(long, value_name = "ID")]
    worker: String,
    /// Only jobs with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Only jobs submitted at or after this time: RFC 3339, a day in UTC, or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = history::time)]
    since: Option<String>,
    /// The only tag of the new jobs
    #[arg(long, value_name = "TAG", default_value = "rerun")]
    new_tag: String,
    /// Only print how many jobs match
    #[arg(long)]
    dry_run: bool,
}

#[derive(serde::Serialize)]
struct Rerun {
    id: String,
    rerun_of: String,
}

pub async fn run(mut args: Args, client: &Client, remote: &Remote) -> Result<(), Failure> {
    args.worker = crate::connection::names::worker(client, &args.worker).await?;
    let doubted = matching(&args, client).await?;
    let descendants = descendants(&doubted, client).await?;
    let answers = submit(if args.dry_run { &[] } else { &doubted }, &args, client).await;
    let jobs: Vec<&Rerun> = answers.iter().flatten().collect();
    if remote.json {
        output::json(&json!({ "matched": doubted.len(), "jobs": jobs, "descendants": descendants }))?;
    } else {
        output::thing(&json!({ "matched": doubted.len(), "submitted": jobs.len() }))?;
    }
    if !descendants.is_empty() {
        let count = output::counted(descendants.len() as u64, "other job");
        say(&format!("warning: the doubted outputs also went into {count}, which you must submit again yourself:"));
        descendants.iter().take(NAMED_MAX).for_each(|id| say(&format!("  {id}")));
        (descendants.len() > NAMED_MAX).then(|| say("  and more, which --json lists"));
    }
    if !jobs.is_empty() {
        warn_of_tag(&jobs, &args.new_tag, client).await?;
        say(&format!("wait for the new jobs: ciro-coordinator job wait --tag {}", args.new_tag));
    }
    answers.into_iter().try_for_each(|answer| answer.map(drop))
}

/// The outputs of the new tag are meant to replace the doubted ones. So it must have these jobs, and no others.
async fn warn_of_tag(jobs: &[&Rerun], tag: &str, client: &Client) -> Result<(), Failure> {
    let tagged = job_list::filtered(client, ("tag", tag), ("state", "all"), Fields::Used).await?;
    let new: BTreeSet<&String> = jobs.iter().map(|job| &job.id).collect();
    let (own, others): (Vec<_>, Vec<_>) = tagged.iter().partition(|job| new.contains(&job.id));
    let ended = own.iter().filter(|job| job.state.is_failed_or_cancelled()).count();
    let warn = |count: usize, text: &str| {
        (count > 0).then(|| say(&format!("warning: {} {text}", output::counted(count as u64, "job"))));
    };
    warn(others.len(), &format!("of other reruns have the tag {tag:?} too: fetch the new ones by the ids of --json"));
    warn(new.len() - own.len(), "had been rerun with another tag, and keep it: --json lists their ids");
    warn(ended, "had been rerun, and failed or were cancelled: submit those again, or use `job retry`");
    Ok(())
}

/// Submits parents before their children. A child is left out if the rerun of its parent has failed.
async fn submit(jobs: &[Job], args: &Args, client: &Client) -> Vec<Result<Rerun, Failure>> {
    let (bar, mut answers, mut failed) = (output::progress(jobs.len() as u64, "submitting"), vec![], BTreeSet::new());
    for generation in generations(jobs) {
        let rerun = async |job: &&Job| {
            let id = job.id();
            if let Some(parent) = parents(job).find(|parent| failed.contains(*parent)) {
                return Err(Failure::new(Kind::Refused, format!("job {id} needs the rerun of job {parent}")));
            }
            // An update may have given the job to an input with another path.
            let name = name_of(job).filter(|name| job.name.as_deref() != Some(name));
            let call = Call::post(format!("{}/rerun", job_path(&id))).query("tag", &args.new_tag);
            let call = call.query_if("name", name).idempotent();
            let answer = client.read::<JobBody>(&call).await;
            bar.inc(1);
            Ok(Rerun { id: answer?.body.id, rerun_of: id })
        };
        let new: Vec<Result<Rerun, Failure>> = stream::iter(&generation).map(rerun).buffered(AT_ONCE).collect().await;
        failed.extend(generation.iter().zip(&new).filter(|(_, answer)| answer.is_err()).map(|(job, _)| job.id()));
        answers.extend(new);
    }
    bar.finish_and_clear();
    answers
}

/// Groups jobs, which are in the order of their submission, so that each comes after its parents.
fn generations(jobs: &[Job]) -> Vec<Vec<&Job>> {
    let (mut numbers, mut all) = (HashMap::<&str, usize>::new(), Vec::<Vec<&Job>>::new());
    for job in jobs {
        let number = parents(job).filter_map(|parent| numbers.get(parent)).max().map_or(0, |number| number + 1);
        numbers.insert(&job.id, number);
        all.resize_with(all.len().max(number + 1), Vec::new);
        all[number].push(job);
    }
    all
}

fn parents(job: &Job) -> impl Iterator<Item = &str> {
    job.after.iter().flatten().map(String::as_str)
}

/// The parents whose outputs the job has got. Before it has run, that may be any.
fn sources(job: &Job) -> Vec<&str> {
    let files = job.files.iter().flatten().map(|file| &file.output_of);
    let given = files.chain([&job.input_of]).filter_map(Option::as_deref);
    given.chain(parents(job).filter(|_| job.state == JobState::Pending)).collect()
}

/// The other jobs whose results depend on the doubted ones.
async fn descendants(doubted: &[Job], client: &Client) -> Result<Vec<String>, Failure> {
    let Some(since) = doubted.first().map(|job| &job.submitted_at) else { return Ok(vec![]) };
    let call = fresh("/jobs").query("state", "all").query("since", since);
    let (mut children, mut cursor) = (Vec::new(), None);
    loop {
        let page = pages_from(client, &call, "jobs", PAGE, cursor).await?;
        let is_wanted = |job: &Job| job.check_of.is_none() && !job.state.is_failed_or_cancelled();
        children.extend(Job::all(page.items)?.into_iter().filter(|job| job.after.is_some() && is_wanted(job)));
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    let mut affected: BTreeSet<String> = doubted.iter().map(Job::id).collect();
    let mut is_new = |job: &Job| sources(job).iter().any(|it| affected.contains(*it)) && affected.insert(job.id());
    Ok(in_order(children).iter().filter(|job| is_new(job)).map(Job::id).collect())
}

/// Sorts jobs so that each follows its parents. Those of one request have the same index.
fn in_order(mut jobs: Vec<Job>) -> Vec<Job> {
    jobs.sort_by_key(|job| (job.submitted_index, job.state == JobState::Pending, job.queued_at.clone()));
    jobs
}

/// The jobs for which this worker's result or checkpoint counts, without checks and those that an update has replaced.
async fn matching(args: &Args, client: &Client) -> Result<Vec<Job>, Failure> {
    let call = fresh("/jobs").query("state", "completed").query("worker", &args.worker);
    let call = args.tag.iter().fold(call, |call, tag| call.query("tag", tag));
    let call = args.since.iter().fold(call, |call, since| call.query("since", since));
    let has_agreed = |run: &RunBody| run.worker_id == args.worker && run.state == "agreed";
    let counts = |job: &Job| job.runs.as_ref().is_none_or(|runs| runs.iter().any(has_agreed));
    let jobs = Job::all(pages(client, &call, "jobs", usize::MAX).await?.items)?;
    let (former, current): (Vec<_>, Vec<_>) = jobs
        .into_iter()
        .filter(|job| counts(job) && job.check_of.is_none())
        .partition(|job| job.replaced == Some(true));
    if !former.is_empty() {
        let count = output::counted(former.len() as u64, "replaced job");
        say(&format!("warning: {count} of this worker will not run again, but an update may still use them"));
    }
    Ok(in_order(current))
}
