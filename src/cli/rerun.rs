//! `job rerun`: runs the completed jobs of a worker again on others. Repeating the command submits only missing jobs.

use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::Remote;
use super::call::Call;
use super::client::{Client, fresh, job_path};
use super::error::Failure;
use super::history;
use super::output::{self, cell, say};
use super::pages::pages;

/// Requests at a time.
const AT_ONCE: usize = 32;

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
    args.worker = super::names::worker(client, &args.worker).await?;
    let ids = matching(&args, client).await?;
    let chosen = if args.dry_run { &[][..] } else { &ids };
    let bar = output::progress(chosen.len() as u64, "submitting");
    let rerun = async |id: &String| {
        let call = Call::post(format!("{}/rerun", job_path(id))).query("tag", &args.new_tag).idempotent();
        let answer = client.call(&call).await;
        bar.inc(1);
        Ok(json!({ "id": answer?.body["id"], "rerun_of": id }))
    };
    let answers: Vec<Result<Value, Failure>> = stream::iter(chosen).map(rerun).buffered(AT_ONCE).collect().await;
    bar.finish_and_clear();
    let jobs: Vec<&Value> = answers.iter().flatten().collect();
    if remote.json {
        output::json(&json!({ "matched": ids.len(), "jobs": jobs }))?;
    } else {
        output::thing(&json!({ "matched": ids.len(), "submitted": jobs.len() }))?;
    }
    if !jobs.is_empty() {
        say(&format!("wait for the new jobs: ciro-coordinator job wait --tag {}", args.new_tag));
    }
    answers.into_iter().try_for_each(|answer| answer.map(drop))
}

/// The jobs for which this worker's result counts, without checks.
async fn matching(args: &Args, client: &Client) -> Result<Vec<String>, Failure> {
    let call = fresh("/jobs").query("state", "completed").query("worker", &args.worker);
    let call = args.tag.iter().fold(call, |call, tag| call.query("tag", tag));
    let call = args.since.iter().fold(call, |call, since| call.query("since", since));
    let has_agreed = |run: &Value| run["worker_id"] == args.worker && run["state"] == "agreed";
    let counts = |job: &&Value| job["runs"].as_array().is_none_or(|runs| runs.iter().any(has_agreed));
    let jobs = pages(client, &call, "jobs", usize::MAX).await?.items;
    Ok(jobs.iter().filter(counts).filter(|job| job["check_of"].is_null()).map(|job| cell(&job["id"])).collect())
}
