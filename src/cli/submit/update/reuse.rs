//! Chooses the earlier job for each input of an update.
//!
//! A job fits an input if the file's name and content are equal, and the node finds the options equal. For a completed
//! job only those options count that can change its output. Each job is used for at most one input.
//!
//! A parent that has made the same large output again, from the same input, stands for the earlier parent. So an
//! output that was gone does not cost the later stages too.

use std::collections::{BTreeMap, BTreeSet};

use ciro_bodies::batches::Compared;
use ciro_domain::JobState;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::members::Members;
use super::outputs::{self, Outputs};
use super::{Input, is_usable};
use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::jobs::batch::name_of;
use crate::submit::AT_ONCE;
use crate::submit::resume::checkpoint_of;
use crate::submit::sender::Sender;
use crate::terminal::output::{self};

/// By file name and content.
type Groups<'a> = BTreeMap<(String, String), Alike<'a>>;

/// The inputs with one file name and one content, and the jobs that had those.
#[derive(Default)]
struct Alike<'a> {
    submission: Value,
    /// Positions among the inputs.
    inputs: Vec<usize>,
    jobs: Vec<&'a Job>,
    /// Of the jobs that have failed or were cancelled. A job that continues from one is still the work of its input.
    checkpoints: Vec<Value>,
}

/// The jobs that can be used for such inputs, and the number of those that lack only their outputs.
#[derive(Default)]
struct Fitting {
    jobs: Vec<Job>,
    without_output: usize,
}

impl Alike<'_> {
    /// Fails if an input would run only because an output is out of reach.
    async fn sift(&self, outputs: &Outputs<'_>, client: &Client) -> Result<Fitting, Failure> {
        let (mut fitting, mut doubt) = (Fitting::default(), None);
        for &job in &self.jobs {
            if self.is_done_by(job, client).await? {
                match outputs.keep(job).await {
                    Ok(true) => fitting.jobs.push(job.clone()),
                    Ok(false) => fitting.without_output += 1,
                    Err(failure) => doubt = Some(failure),
                }
            }
        }
        doubt.filter(|_| fitting.jobs.len() < self.inputs.len()).map_or(Ok(fitting), Err)
    }

    async fn is_done_by(&self, job: &Job, client: &Client) -> Result<bool, Failure> {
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
    let groups = group(inputs, members, sender, client).await?;
    let (outputs, bar) = (Outputs::new(client), output::progress(groups.len() as u64, "comparing"));
    let compare = async |alike: Alike<'_>| {
        let found = alike.sift(&outputs, client).await?;
        bar.inc(1);
        Ok::<_, Failure>((alike.inputs, found))
    };
    let compared: Result<Vec<_>, _> = stream::iter(groups).map(compare).buffer_unordered(AT_ONCE).try_collect().await;
    bar.finish_and_clear();
    for (places, Fitting { jobs, without_output }) in compared? {
        assign(inputs, &places, jobs);
        let due: Vec<usize> = places.into_iter().filter(|place| inputs[*place].reused.is_none()).collect();
        due.into_iter().take(without_output).for_each(|place| inputs[place].has_lost_output = true);
    }
    outputs.warn();
    Ok(())
}

async fn group<'a>(
    inputs: &[Input],
    members: &'a Members<'_>,
    sender: &Sender<'_>,
    client: &Client,
) -> Result<Vec<Alike<'a>>, Failure> {
    let mut groups = Groups::new();
    for job in members.jobs.iter().filter(|job| is_usable(job)) {
        let name = file_name(job.name.as_deref().unwrap_or_default());
        groups.entry((name, content_of(job))).or_default().jobs.push(job);
    }
    for job in members.jobs.iter().filter(|job| !is_usable(job) && job.saved.is_some()) {
        let name = file_name(job.name.as_deref().unwrap_or_default());
        if let Some(alike) = groups.get_mut(&(name, content_of(job))) {
            alike.checkpoints.extend(checkpoint_of(job));
        }
    }
    let names: BTreeSet<String> = groups.keys().map(|(name, _)| name.clone()).collect();
    let known = inputs.iter().enumerate().filter(|(_, input)| names.contains(&file_name(&input.name)));
    let bar = output::progress(known.clone().count() as u64, "reading");
    let read = async |(place, input): (usize, &Input)| {
        let mut submission = sender.with_digest_of(&input.source).await?;
        if let Some(parent) = earlier_parent(&groups, file_name(&input.name), &submission, client).await? {
            submission["input_of"] = parent.into();
        }
        bar.inc(1);
        Ok::<_, Failure>((place, submission))
    };
    let submissions: Result<Vec<_>, _> = stream::iter(known).map(read).buffered(AT_ONCE).try_collect().await;
    bar.finish_and_clear();
    for (place, submission) in submissions? {
        let content = submission["input_of"].as_str().or(submission["input"]["sha256"].as_str()).unwrap_or_default();
        if let Some(alike) = groups.get_mut(&(file_name(&inputs[place].name), content.to_owned())) {
            alike.inputs.push(place);
            alike.submission = submission;
        }
    }
    Ok(groups.into_values().filter(|alike| !alike.inputs.is_empty()).collect())
}

/// The parent of an earlier job with this file name, if the submission's parent has only repeated its work.
async fn earlier_parent(
    groups: &Groups<'_>,
    name: String,
    submission: &Value,
    client: &Client,
) -> Result<Option<String>, Failure> {
    let is_new = |parent: &&str| !groups.contains_key(&(name.clone(), (*parent).to_owned()));
    let Some(parent) = submission["input_of"].as_str().filter(is_new) else { return Ok(None) };
    let Some(digest) = outputs::large_digest(client, parent).await? else { return Ok(None) };
    let named = groups.range((name.clone(), String::new())..).take_while(|((other, _), _)| *other == name);
    for job in named.flat_map(|(_, alike)| &alike.jobs).filter(|job| job.input.sha256 == digest) {
        if let Some(earlier) = &job.input_of
            && outputs::had_same_input(client, [earlier, parent]).await?
        {
            return Ok(Some(earlier.to_owned()));
        }
    }
    Ok(None)
}

/// The last part of an input's name.
fn file_name(name: &str) -> String {
    name.rsplit_once('/').map_or(name, |(_, last)| last).to_owned()
}

/// The parent or the digest of the input of a job.
fn content_of(job: &Job) -> String {
    job.input_of.as_ref().unwrap_or(&job.input.sha256).clone()
}

async fn fits(job: &Job, submission: &Value, client: &Client) -> Result<bool, Failure> {
    let call = Call::post(format!("{}/compare", job_path(&job.id))).body(submission.clone());
    let answer: Compared = match client.read_whole(&call.idempotent()).await {
        // Retention has removed it since it was listed.
        Err(removed) if removed.has_code("unknown_job") => return Ok(false),
        answer => answer?,
    };
    Ok(answer.same_output || (answer.same && job.state != JobState::Completed))
}

/// An input prefers a job with its whole name. Then it prefers a completed job, a member, and a newer job.
fn assign(inputs: &mut [Input], places: &[usize], mut jobs: Vec<Job>) {
    jobs.sort_by_key(|job| (job.state == JobState::Completed, job.replaced != Some(true)));
    let mut by_name = BTreeMap::<String, Vec<Job>>::new();
    for job in jobs {
        by_name.entry(name_of(&job).unwrap_or_default().to_owned()).or_default().push(job);
    }
    for input in places {
        inputs[*input].reused = by_name.get_mut(&inputs[*input].name).and_then(Vec::pop);
    }
    let mut others: Vec<Job> = by_name.into_values().flatten().collect();
    others.sort_by_key(|job| (job.state == JobState::Completed, job.replaced != Some(true)));
    for input in places {
        inputs[*input].reused = inputs[*input].reused.take().or_else(|| others.pop());
    }
}
