//! `job rerun`: runs the completed jobs of a worker again on others. Repeating the command submits only missing jobs.

use std::collections::{BTreeSet, HashMap};

use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::batch::name_of;
use super::job_list::{self, Fields};
use crate::Remote;
use crate::connection::call::Call;
use crate::connection::client::{Client, fresh, job_path};
use crate::connection::pages::{pages, pages_from};
use crate::error::{Failure, Kind};
use crate::external::history;
use crate::terminal::output::{self, cell, say};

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

pub async fn run(mut args: Args, client: &Client, remote: &Remote) -> Result<(), Failure> {
    args.worker = crate::connection::names::worker(client, &args.worker).await?;
    let doubted = matching(&args, client).await?;
    let descendants = descendants(&doubted, client).await?;
    let answers = submit(if args.dry_run { &[] } else { &doubted }, &args, client).await;
    let jobs: Vec<&Value> = answers.iter().flatten().collect();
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
async fn warn_of_tag(jobs: &[&Value], tag: &str, client: &Client) -> Result<(), Failure> {
    let tagged = job_list::filtered(client, ("tag", tag), ("state", "all"), Fields::Used).await?;
    let new: BTreeSet<String> = jobs.iter().map(|job| cell(&job["id"])).collect();
    let (own, others): (Vec<_>, Vec<_>) = tagged.iter().partition(|job| new.contains(&cell(&job["id"])));
    let ended = own.iter().filter(|job| job["state"] == "failed" || job["state"] == "cancelled").count();
    let warn = |count: usize, text: &str| {
        (count > 0).then(|| say(&format!("warning: {} {text}", output::counted(count as u64, "job"))));
    };
    warn(others.len(), &format!("of other reruns have the tag {tag:?} too: fetch the new ones by the ids of --json"));
    warn(new.len() - own.len(), "had been rerun with another tag, and keep it: --json lists their ids");
    warn(ended, "had been rerun, and failed or were cancelled: submit those again, or use `job retry`");
    Ok(())
}

/// Submits parents before their children. A child is left out if the rerun of its parent has failed.
async fn submit(jobs: &[Value], args: &Args, client: &Client) -> Vec<Result<Value, Failure>> {
    let (bar, mut answers, mut failed) = (output::progress(jobs.len() as u64, "submitting"), vec![], BTreeSet::new());
    for generation in generations(jobs) {
        let rerun = async |job: &&Value| {
            let id = cell(&job["id"]);
            if let Some(parent) = parents(job).find(|parent| failed.contains(*parent)) {
                return Err(Failure::new(Kind::Refused, format!("job {id} needs the rerun of job {parent}")));
            }
            // An update may have given the job to an input with another path.
            let name = name_of(job).filter(|name| job["name"] != *name);
            let call = Call::post(format!("{}/rerun", job_path(&id))).query("tag", &args.new_tag);
            let call = call.query_if("name", name).idempotent();
            let answer = client.call(&call).await;
            bar.inc(1);
            Ok(json!({ "id": answer?.body["id"], "rerun_of": id }))
        };
        let new: Vec<Result<Value, Failure>> = stream::iter(&generation).map(rerun).buffered(AT_ONCE).collect().await;
        failed
            .extend(generation.iter().zip(&new).filter(|(_, answer)| answer.is_err()).map(|(job, _)| cell(&job["id"])));
        answers.extend(new);
    }
    bar.finish_and_clear();
    answers
}

/// Groups jobs, which are in the order of their submission, so that each comes after its parents.
fn generations(jobs: &[Value]) -> Vec<Vec<&Value>> {
    let (mut numbers, mut all) = (HashMap::<&str, usize>::new(), Vec::<Vec<&Value>>::new());
    for job in jobs {
        let number = parents(job).filter_map(|parent| numbers.get(parent)).max().map_or(0, |number| number + 1);
        numbers.extend(job["id"].as_str().map(|id| (id, number)));
        all.resize_with(all.len().max(number + 1), Vec::new);
        all[number].push(job);
    }
    all
}

fn parents(job: &Value) -> impl Iterator<Item = &str> {
    job["after"].as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// The parents whose outputs the job has got. Before it has run, that may be any.
fn sources(job: &Value) -> Vec<&str> {
    let files = job["files"].as_array().into_iter().flatten().map(|file| &file["output_of"]);
    let given = files.chain([&job["input_of"]]).filter_map(Value::as_str);
    given.chain(parents(job).filter(|_| job["state"] == "pending")).collect()
}

/// The other jobs whose results depend on the doubted ones.
async fn descendants(doubted: &[Value], client: &Client) -> Result<Vec<String>, Failure> {
    let Some(since) = doubted.first().and_then(|job| job["submitted_at"].as_str()) else { return Ok(vec![]) };
    let call = fresh("/jobs").query("state", "all").query("since", since);
    let (mut children, mut cursor) = (Vec::new(), None);
    loop {
        let page = pages_from(client, &call, "jobs", PAGE, cursor).await?;
        let is_wanted =
            |job: &Value| job["check_of"].is_null() && !matches!(job["state"].as_str(), Some("failed" | "cancelled"));
        children.extend(page.items.into_iter().filter(|job| job["after"].is_array() && is_wanted(job)));
        cursor = page.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    let mut affected: BTreeSet<String> = doubted.iter().map(|job| cell(&job["id"])).collect();
    let mut is_new =
        |job: &Value| sources(job).iter().any(|it| affected.contains(*it)) && affected.insert(cell(&job["id"]));
    Ok(in_order(children).iter().filter(|job| is_new(job)).map(|job| cell(&job["id"])).collect())
}

/// Sorts jobs so that each follows its parents. Those of one request have the same index.
fn in_order(mut jobs: Vec<Value>) -> Vec<Value> {
    jobs.sort_by_key(|job| (job["submitted_index"].as_u64(), job["state"] == "pending", cell(&job["queued_at"])));
    jobs
}

/// The jobs for which this worker's result or checkpoint counts, without checks and those that an update has replaced.
async fn matching(args: &Args, client: &Client) -> Result<Vec<Value>, Failure> {
    let call = fresh("/jobs").query("state", "completed").query("worker", &args.worker);
    let call = args.tag.iter().fold(call, |call, tag| call.query("tag", tag));
    let call = args.since.iter().fold(call, |call, since| call.query("since", since));
    let has_agreed = |run: &Value| run["worker_id"] == args.worker && run["state"] == "agreed";
    let counts = |job: &Value| job["runs"].as_array().is_none_or(|runs| runs.iter().any(has_agreed));
    let jobs = pages(client, &call, "jobs", usize::MAX).await?.items;
    let (former, current): (Vec<_>, Vec<_>) = jobs
        .into_iter()
        .filter(|job| counts(job) && job["check_of"].is_null())
        .partition(|job| job["replaced"] == true);
    if !former.is_empty() {
        let count = output::counted(former.len() as u64, "replaced job");
        say(&format!("warning: {count} of this worker will not run again, but an update may still use them"));
    }
    Ok(in_order(current))
}
