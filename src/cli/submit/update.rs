//! `job submit --update`: brings the batch of a tag up to date with the inputs and the options.
//!
//! An update finds the earlier jobs that fit, submits the others, and stores the members in the cluster. Nothing
//! is stored on this machine, so the command can be repeated anywhere.
//!
//! Invariants
//!
//! * From its first submission until the list is stored, the batch counts as unfinished.
//! * An input runs again for its output only if the cluster says that this is gone.
//! * Other clients' jobs are not used, and the jobs of other batches are not cancelled.

mod keys;
mod members;
mod outputs;
mod reuse;

use std::collections::BTreeSet;

use ciro_domain::JobState;
use ciro_domain::basics::plural::{counted, counted_as};
use serde_json::{Map, Value};

use self::keys::Keys;
use self::members::Members;
use super::JobArgs;
use super::files::Source;
use super::labels;
use super::outcome::Outcome;
use super::sender::Sender;
use super::sending::submit_all;
use super::submission_log::SubmissionLog;
use crate::Remote;
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::error::{Failure, printable};
use crate::jobs::batch::{first_names, name_of};
use crate::jobs::job_list::Fields;
use crate::terminal::output::say;

struct Input {
    source: Source,
    /// Empty for a single input without a path.
    name: String,
    /// The earlier job that is used for it.
    reused: Option<Job>,
    /// An earlier job would be used, but its output is gone.
    has_lost_output: bool,
}

/// Returns the job of each input.
pub(super) async fn run(
    args: &JobArgs,
    (mut spec, sources): (Map<String, Value>, Vec<Source>),
    log: &SubmissionLog,
    client: &Client,
    remote: &Remote,
) -> Result<Vec<Outcome>, Failure> {
    let tag = spec.get("tags").and_then(|tags| tags[0].as_str()).map(str::to_owned);
    let tag = tag.ok_or_else(|| Failure::usage("--update needs the --tag of the batch"))?;
    let mut inputs = named_inputs(args, &spec, sources)?;
    let members = Members::read(client, &tag, Fields::of(remote)).await?;
    let (module, attachments) = (args.module.read()?, args.resolve(&mut spec, client).await?);
    if spec.get("stages").and_then(Value::as_array).is_some_and(|all| all.iter().any(|stage| stage["tag"] == *tag)) {
        let failure = Failure::usage(format!("the batch {tag:?} would be made from its own results"));
        return Err(failure.hint("give each stage a --tag of its own"));
    }
    let sender = Sender::new(client, &spec, module.as_ref(), &attachments, false);
    reuse::choose(&mut inputs, &members, &sender, client).await?;
    say_plan(&inputs, &members.jobs);
    warn_of_reuse(&inputs, &spec);
    if !spec.contains_key("resume_from") {
        warn_of_checkpoints(&inputs, &members.jobs);
    }

    let due = inputs.iter().filter(|input| input.reused.is_none());
    let due: Vec<_> =
        due.map(|input| (input.source.clone(), Some(input.name.clone()).filter(|it| !it.is_empty()))).collect();
    let mut submitted = vec![].into_iter();
    if !due.is_empty() {
        members.open(inputs.iter().map(|input| &*input.name)).await?;
        for attachment in &attachments {
            attachment.upload(client, true).await?;
        }
        let keys = Keys::new(&members, &sender);
        let shown = super::keys::Keys::new(log.key(), due.len());
        submitted = submit_all(async |item| keys.send(item).await, due, &shown, log).await.into_iter();
    }
    let (mut outcomes, mut chosen) = (vec![], vec![]);
    for Input { source, name, reused, .. } in inputs {
        let reused = reused.map(|job| Outcome::of(source.name(), String::new(), Ok(job)));
        let Some(outcome) = reused.or_else(|| submitted.next()) else { continue };
        chosen.push(outcome.job.as_ref().map(|job| (job.id(), name)));
        outcomes.push(outcome);
    }
    match chosen.into_iter().collect::<Option<Vec<_>>>() {
        Some(chosen) => members.set(&chosen, spec.get("stages")).await.map_err(|failure| failure.hint(log.repeat()))?,
        None => say("the update is not finished, because an input has no job"),
    }
    Ok(outcomes)
}

/// Several inputs need names that tell them apart.
fn named_inputs(args: &JobArgs, spec: &Map<String, Value>, sources: Vec<Source>) -> Result<Vec<Input>, Failure> {
    let own_name = spec.get("name").and_then(Value::as_str).map(str::to_owned);
    let labels = labels::of(&sources, &args.named());
    if sources.is_empty() || (sources.len() > 1 && (own_name.is_some() || labels.contains(&None))) {
        let unnamed = sources.iter().zip(&labels).find(|(_, label)| label.is_none());
        let which = unnamed.map(|(source, _)| format!(", and {} has none", printable(&source.name())));
        return Err(Failure::usage(format!("--update knows inputs by their paths{}", which.unwrap_or_default()))
            .hint("name files or directories, or use --input-of with a tag, and leave out --name"));
    }
    let input = |(source, label)| {
        let name = own_name.clone().or(label).unwrap_or_default();
        Input { source, name, reused: None, has_lost_output: false }
    };
    Ok(sources.into_iter().zip(labels).map(input).collect())
}

/// A job in a state that this build does not know is usable, so its input does not run again.
fn is_usable(job: &Job) -> bool {
    !job.state.is_failed_or_cancelled()
}

fn say_plan(inputs: &[Input], jobs: &[Job]) {
    let members = || jobs.iter().filter(|job| job.replaced != Some(true));
    let mut newest: std::collections::BTreeMap<&str, &Job> =
        members().map(|job| (name_of(job).unwrap_or_default(), job)).collect();
    let lost: Vec<&str> = inputs.iter().filter(|input| input.has_lost_output).map(|input| &*input.name).collect();
    let due = inputs.iter().filter(|input| input.reused.is_none() && !input.has_lost_output);
    let earlier: Vec<Option<&Job>> = due.map(|input| newest.get(&*input.name).copied()).collect();
    let new = earlier.iter().filter(|job| job.is_none()).count();
    let changed = earlier.iter().filter(|job| job.is_some_and(is_usable)).count();
    let (all, failed) = (counted(inputs.len(), "input"), earlier.len() - new - changed);
    let reasons = format!("{new} new, {changed} changed, {failed} failed or cancelled");
    if lost.is_empty() {
        say(&format!("{} of {all} will run: {reasons}", earlier.len()));
    } else {
        let gone = counted_as(lost.len(), "whose output is", "whose outputs are");
        say(&format!("{} of {all} will run: {reasons}, {gone} gone", earlier.len() + lost.len()));
        say_lost(&lost);
    }

    for input in inputs {
        newest.remove(&*input.name);
    }
    let reused: BTreeSet<_> = inputs.iter().filter_map(|it| Some(&it.reused.as_ref()?.id)).collect();
    let is_gone = |job: &&Job| newest.contains_key(name_of(job).unwrap_or_default()) && !reused.contains(&job.id);
    let gone: Vec<&str> = members().filter(is_gone).map(|job| name_of(job).unwrap_or(&job.id)).collect();
    if !gone.is_empty() {
        say(&format!("these inputs are gone, and their jobs leave the batch: {}", first_names(&gone, gone.len())));
    }
}

fn say_lost(names: &[&str]) {
    let names = if names == [""] { String::new() } else { format!(": {}", first_names(names, names.len())) };
    say(&format!("outputs have expired or were lost{names}"));
    say("let their jobs end before you update a later stage, which keeps its jobs if the outputs are the same again");
}

/// An update starts every job from the beginning.
fn warn_of_checkpoints(inputs: &[Input], jobs: &[Job]) {
    let due: BTreeSet<&str> = inputs.iter().filter(|input| input.reused.is_none()).map(|it| &*it.name).collect();
    let has_checkpoint =
        |job: &&Job| job.replaced != Some(true) && job.state != JobState::Completed && job.saved.is_some();
    let named = jobs.iter().filter(has_checkpoint).filter(|job| due.contains(name_of(job).unwrap_or_default()));
    let ids: Vec<&str> = named.map(|job| job.id.as_str()).collect();
    if !ids.is_empty() {
        say(&format!(
            "warning: these jobs have checkpoints, but their inputs start from the beginning: {}. To continue one \
             instead, cancel its new job, and use `job submit --resume-from ID INPUT`",
            first_names(&ids, ids.len())
        ));
    }
}

/// Says in which ways the reused jobs may differ from new ones.
fn warn_of_reuse(inputs: &[Input], spec: &Map<String, Value>) {
    let reused: Vec<(&Input, &Job)> = inputs.iter().filter_map(|it| Some((it, it.reused.as_ref()?))).collect();
    let image = spec.get("image").and_then(Value::as_str);
    if let Some(image) = image.filter(|image| !image.contains('@') && !reused.is_empty()) {
        say(&format!(
            "warning: earlier jobs are used although the image {} may have changed since. If it has, name it with \
             @sha256:DIGEST, or give the batch a new --tag",
            printable(image)
        ));
    }
    let is_renamed = |(input, job): &&(&Input, &Job)| name_of(job).unwrap_or_default() != input.name;
    let renamed: Vec<&str> = reused.iter().filter(is_renamed).map(|(input, _)| &*input.name).collect();
    if !renamed.is_empty() {
        let names = first_names(&renamed, renamed.len());
        say(&format!("these inputs use jobs that ran with another directory in their name (CIRO_JOB_NAME): {names}"));
    }
    for tag in spec.get("tags").and_then(Value::as_array).into_iter().flatten().skip(1) {
        let lacking = reused.iter().filter(|(_, job)| !job.tags.iter().any(|it| it == tag));
        if let count @ 1.. = lacking.count() {
            say(&format!(
                "warning: {} not get the tag {tag}",
                counted_as(count, "earlier job does", "earlier jobs do")
            ));
        }
    }
}
