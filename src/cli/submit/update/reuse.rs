//! Chooses the earlier job for each input of an update.
//!
//! A job fits an input if the file's name and content are equal, and the node finds the options equal. For a completed
//! job only those options count that can change its output. Each job is used for at most one input.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::members::Members;
use super::{Input, is_usable};
use crate::connection::client::{Call, Client, job_path};
use crate::error::Failure;
use crate::jobs::batch::{first_names, name_of};
use crate::submit::AT_ONCE;
use crate::submit::sender::Sender;
use crate::terminal::output::{self, cell, say};

/// The inputs with one file name and one content, and the jobs that had those.
#[derive(Default)]
struct Alike<'a> {
    submission: Value,
    /// Positions among the inputs.
    inputs: Vec<usize>,
    jobs: Vec<&'a Value>,
    /// Of the jobs that have failed or were cancelled. A job that continues from one is still the work of its input.
    checkpoints: Vec<Value>,
}

impl Alike<'_> {
    async fn is_done_by(&self, job: &Value, client: &Client) -> Result<bool, Failure> {
        if fits(job, &self.submission, client).await? {
            return Ok(true);
        }
        let mut resumed = self.submission.clone();
        let may_resume = resumed["resume_from"].is_null() && !resumed["save_every_secs"].is_null();
        for checkpoint in self.checkpoints.iter().filter(|_| may_resume) {
            resumed["resume_from"] = checkpoint.clone();
            if fits(job, &resumed, client).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

pub(super) async fn choose(
    inputs: &mut [Input],
    members: &Members<'_>,
    sender: &Sender<'_>,
    client: &Client,
) -> Result<(), Failure> {
    let groups = group(inputs, members, sender).await?;
    let (outputs, bar) = (Outputs::default(), output::progress(groups.len() as u64, "comparing"));
    let compare = async |mut alike: Alike<'_>| {
        let mut fitting = vec![];
        for job in std::mem::take(&mut alike.jobs) {
            if alike.is_done_by(job, client).await? && outputs.has(job, client).await? {
                fitting.push(job.clone());
            }
        }
        bar.inc(1);
        Ok::<_, Failure>((alike.inputs, fitting))
    };
    let compared: Result<Vec<_>, _> = stream::iter(groups).map(compare).buffer_unordered(AT_ONCE).try_collect().await;
    bar.finish_and_clear();
    for (places, jobs) in compared? {
        assign(inputs, &places, jobs);
    }
    outputs.warn();
    Ok(())
}

/// Without lists, a member has the name of its job, so the whole names must be equal.
async fn group<'a>(inputs: &[Input], members: &'a Members<'_>, sender: &Sender<'_>) -> Result<Vec<Alike<'a>>, Failure> {
    let file_name = |name: &str| match name.rsplit_once('/') {
        Some((_, last)) if members.revision.is_some() => last.to_owned(),
        _ => name.to_owned(),
    };
    let mut groups = BTreeMap::<(String, String), Alike<'a>>::new();
    for job in members.jobs.iter().filter(|job| is_usable(job)) {
        let name = file_name(job["name"].as_str().unwrap_or_default());
        groups.entry((name, content_of(job))).or_default().jobs.push(job);
    }
    for job in members.jobs.iter().filter(|job| !is_usable(job) && job["saved"].is_object()) {
        let name = file_name(job["name"].as_str().unwrap_or_default());
        if let Some(alike) = groups.get_mut(&(name, content_of(job))) {
            alike.checkpoints.push(json!({"sha256": job["saved"]["sha256"], "size": job["saved"]["size"]}));
        }
    }
    let names: BTreeSet<String> = groups.keys().map(|(name, _)| name.clone()).collect();
    let known = inputs.iter().enumerate().filter(|(_, input)| names.contains(&file_name(&input.name)));
    let bar = output::progress(known.clone().count() as u64, "reading");
    let read = async |(place, input): (usize, &Input)| (place, sender.with_digest_of(&input.source).await);
    let mut submissions = stream::iter(known).map(read).buffered(AT_ONCE);
    while let Some((place, submission)) = submissions.next().await {
        let submission = submission.inspect_err(|_| bar.finish_and_clear())?;
        if let Some(alike) = groups.get_mut(&(file_name(&inputs[place].name), content_of(&submission))) {
            alike.inputs.push(place);
            alike.submission = submission;
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(groups.into_values().filter(|alike| !alike.inputs.is_empty()).collect())
}

/// The parent or the digest of the input of a job, or of a submission.
fn content_of(job: &Value) -> String {
    cell(if job["input_of"].is_null() { &job["input"]["sha256"] } else { &job["input_of"] })
}

async fn fits(job: &Value, submission: &Value, client: &Client) -> Result<bool, Failure> {
    let call = Call::post(format!("{}/compare", job_path(&cell(&job["id"])))).body(submission.clone());
    let answer = match client.call(&call.idempotent()).await {
        // Retention has removed it since it was listed.
        Err(removed) if removed.has_code("unknown_job") => return Ok(false),
        answer => answer?.body,
    };
    // Nodes of version 0.5.0 tell only whether everything is equal.
    let of_output = answer["same_output"].as_bool().filter(|fits| *fits || job["state"] == "completed");
    Ok(of_output.unwrap_or(answer["same"] == true))
}

/// An input prefers a job with its whole name. Then it prefers a completed job, a member, and a newer job.
fn assign(inputs: &mut [Input], places: &[usize], mut jobs: Vec<Value>) {
    jobs.sort_by_key(|job| (job["state"] == "completed", job["replaced"] != true));
    let mut by_name = BTreeMap::<String, Vec<Value>>::new();
    for job in jobs {
        by_name.entry(name_of(&job).unwrap_or_default().to_owned()).or_default().push(job);
    }
    for input in places {
        inputs[*input].reused = by_name.get_mut(&inputs[*input].name).and_then(Vec::pop);
    }
    let mut others: Vec<Value> = by_name.into_values().flatten().collect();
    others.sort_by_key(|job| (job["state"] == "completed", job["replaced"] != true));
    for input in places {
        inputs[*input].reused = inputs[*input].reused.take().or_else(|| others.pop());
    }
}

/// Finds the completed jobs whose large outputs neither the cluster nor their workers deliver.
#[derive(Default)]
struct Outputs {
    lost: RefCell<Vec<String>>,
    unreachable_workers: RefCell<BTreeSet<String>>,
}

impl Outputs {
    async fn has(&self, job: &Value, client: &Client) -> Result<bool, Failure> {
        let (id, worker) = (cell(&job["id"]), cell(&job["worker_id"]));
        if job["output_stored"] != false {
            return Ok(true);
        }
        if !self.unreachable_workers.borrow().contains(&worker) {
            match client.open(&format!("{}/output", job_path(&id)), &[("Range", "bytes=0-0")]).await {
                Ok(_) => return Ok(true),
                Err(gone) if gone.has_code("output_gone") || gone.has_code("output_damaged") => {}
                Err(away) if away.has_code("output_unreachable") => {
                    self.unreachable_workers.borrow_mut().insert(worker);
                }
                Err(failure) => return Err(failure),
            }
        }
        self.lost.borrow_mut().push(name_of(job).unwrap_or(&id).to_owned());
        Ok(false)
    }

    fn warn(&self) {
        let lost = self.lost.borrow();
        if !lost.is_empty() {
            say(&format!(
                "these jobs are not used, because their outputs are gone: {}",
                first_names(&lost, lost.len())
            ));
        }
    }
}
