//! `job submit --update`: brings the jobs of a tag up to date with the inputs and the options.
//!
//! An input is known by the name of its job. Nothing is stored on this machine, so the command can be repeated anywhere.
//!
//! Invariants
//!
//! * An earlier job is replaced only after its input has a new one, or if its input is gone.
//! * Other clients' jobs are neither used nor replaced.

use std::collections::BTreeMap;

use ciro_domain::plural::counted;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Map, Value, json};

use super::sender::Sender;
use super::{AT_ONCE, JobArgs, submit_all};
use crate::client::{Call, Client, job_path};
use crate::error::{Failure, printable};
use crate::files::Source;
use crate::outcome::Outcome;
use crate::output::{self, cell, say};
use crate::submission_log::SubmissionLog;
use crate::{Remote, groups, labels};

/// Jobs that one request replaces, and inputs that a message names.
const REPLACED_MAX: usize = 1_000;
const NAMED_MAX: usize = 20;

struct Input {
    source: Source,
    label: String,
    /// The client's jobs with this name, the oldest first.
    earlier: Vec<Value>,
    /// The one of them that is up to date.
    current: Option<Value>,
}

/// Returns the job of each input.
pub(super) async fn run(
    args: &JobArgs,
    (mut spec, sources): (Map<String, Value>, Vec<Source>),
    log: &SubmissionLog,
    client: &Client,
    remote: &Remote,
) -> Result<Vec<Outcome>, Failure> {
    let (mut inputs, gone) = inputs_and_gone(args, &spec, sources, client, remote).await?;
    let (module, attachments) = (args.module.read()?, args.resolve(&mut spec, client).await?);
    let sender = Sender::new(client, &spec, module.as_ref(), &attachments, false);
    let bar = output::progress(inputs.len() as u64, "comparing");
    let compare = async |input: &mut Input| input.compare(&sender, client).await.inspect(|()| bar.inc(1));
    let compared = stream::iter(&mut inputs).map(compare).buffer_unordered(AT_ONCE).try_collect::<()>().await;
    bar.finish_and_clear();
    compared?;
    say_plan(&inputs, &gone);

    let due = inputs.iter().filter(|input| input.current.is_none());
    let due: Vec<_> = due.map(|input| (input.source.clone(), Some(input.label.clone()))).collect();
    let mut submitted = vec![].into_iter();
    if !due.is_empty() {
        for attachment in &attachments {
            attachment.upload(client, true).await?;
        }
        submitted = submit_all(&sender, due, log).await.into_iter();
    }
    let (mut outcomes, mut obsolete) = (Vec::new(), gone);
    for Input { source, earlier, current, .. } in inputs {
        let kept = current.map(|job| Outcome::of(source.name(), String::new(), Ok(job)));
        let Some(outcome) = kept.or_else(|| submitted.next()) else { continue };
        if let Some(job) = &outcome.job {
            obsolete.extend(earlier.into_iter().filter(|earlier| earlier["id"] != job["id"]));
        }
        outcomes.push(outcome);
    }
    for jobs in obsolete.chunks(REPLACED_MAX) {
        replace(jobs, client).await.map_err(|failure| failure.hint(log.repeat()))?;
    }
    Ok(outcomes)
}

/// Also returns the jobs whose inputs are gone.
async fn inputs_and_gone(
    args: &JobArgs,
    spec: &Map<String, Value>,
    sources: Vec<Source>,
    client: &Client,
    remote: &Remote,
) -> Result<(Vec<Input>, Vec<Value>), Failure> {
    let tag = spec.get("tags").and_then(|tags| tags[0].as_str());
    let tag = tag.ok_or_else(|| Failure::usage("--update needs the --tag of the batch"))?;
    let labels = labels::of(&sources, &args.named());
    if sources.is_empty() || spec.contains_key("name") || labels.contains(&None) {
        let unnamed = sources.iter().zip(&labels).find(|(_, label)| label.is_none());
        let which = unnamed.map(|(source, _)| format!(", and {} has none", printable(&source.name())));
        return Err(Failure::usage(format!("--update knows inputs by their paths{}", which.unwrap_or_default()))
            .hint("name files or directories, or use --input-of with a tag, and leave out --name"));
    }
    // An older cluster says so here, before any job runs.
    replace(&[], client).await.map_err(|failure| failure.hint("--update needs feature level 6"))?;
    let own = client.call(&Call::get("/access/me")).await?.body["client"].take();
    let mut by_name = BTreeMap::<Option<String>, Vec<Value>>::new();
    for job in groups::filtered(client, ("tag", tag), ("state", "all"), remote).await? {
        if job["client"] == own && job["source"] == "api" && job["check_of"].is_null() && job["replaced"] != true {
            by_name.entry(job["name"].as_str().map(str::to_owned)).or_default().push(job);
        }
    }
    let input = |(source, label): (Source, Option<String>)| {
        let earlier = by_name.remove(&label).unwrap_or_default();
        Input { source, label: label.unwrap_or_default(), earlier, current: None }
    };
    let inputs = sources.into_iter().zip(labels).map(input).collect();
    Ok((inputs, by_name.into_values().flatten().collect()))
}

fn is_usable(job: &Value) -> bool {
    job["state"] != "failed" && job["state"] != "cancelled"
}

impl Input {
    /// A completed job is preferred to one that still runs.
    async fn compare(&mut self, sender: &Sender<'_>, client: &Client) -> Result<(), Failure> {
        let mut usable: Vec<&Value> = self.earlier.iter().rev().filter(|job| is_usable(job)).collect();
        usable.sort_by_key(|job| job["state"] != "completed");
        if usable.is_empty() {
            return Ok(());
        }
        let submission = sender.with_digest_of(&self.source).await?;
        for job in usable {
            let call = Call::post(format!("{}/compare", job_path(&cell(&job["id"])))).body(submission.clone());
            if client.call(&call.idempotent()).await?.body["same"] == true {
                self.current = Some(job.clone());
                break;
            }
        }
        Ok(())
    }
}

fn say_plan(inputs: &[Input], gone: &[Value]) {
    let due: Vec<&Input> = inputs.iter().filter(|input| input.current.is_none()).collect();
    let new = due.iter().filter(|input| input.earlier.is_empty()).count();
    let changed = due.iter().filter(|input| input.earlier.last().is_some_and(is_usable)).count();
    let (all, failed) = (counted(inputs.len(), "input"), due.len() - new - changed);
    say(&format!("{} of {all} will run: {new} new, {changed} changed, {failed} failed or cancelled", due.len()));
    if !gone.is_empty() {
        let name = |job: &Value| printable(&cell(if job["name"].is_null() { &job["id"] } else { &job["name"] }));
        let names: Vec<String> = gone.iter().take(NAMED_MAX).map(name).collect();
        let more = if gone.len() > NAMED_MAX { format!(" and {} more", gone.len() - NAMED_MAX) } else { String::new() };
        say(&format!("these inputs are gone, and their jobs leave the batch: {}{more}", names.join(", ")));
    }
}

async fn replace(jobs: &[Value], client: &Client) -> Result<(), Failure> {
    let ids: Vec<&Value> = jobs.iter().map(|job| &job["id"]).collect();
    client.call(&Call::post("/jobs/replace").body(json!({"ids": ids})).idempotent()).await.map(drop)
}
