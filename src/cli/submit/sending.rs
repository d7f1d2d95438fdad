//! Submits the inputs of one command in parallel, and waits for their jobs.

use ciro_base::clock;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use serde_json::{Map, Value};

use super::files::Source;
use super::keys::Keys;
use super::outcome::{self, Outcome};
use super::sender::{Item, Sender};
use super::submission_log::{self, SubmissionLog};
use super::unfinished::Unfinished;
use super::{AT_ONCE, JobArgs, labels, limit};
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::jobs::awaited_end::AwaitedEnd;
use crate::jobs::wait;
use crate::terminal::output::{self, say};

/// Submits the jobs and passes the outcomes through `then`. After an interruption of either, the same command
/// continues. `waits` says whether `then` takes long.
pub(super) async fn submit(
    args: &JobArgs,
    (mut spec, sources): (Map<String, Value>, Vec<Source>),
    waits: bool,
    awaited: Option<&AwaitedEnd>,
    client: &Client,
    then: impl AsyncFnOnce(Vec<Outcome>) -> Vec<Outcome>,
) -> Result<(Vec<Outcome>, SubmissionLog), Failure> {
    let module = args.module.read()?;
    let attachments = tokio::select! {
        attachments = args.resolve(&mut spec, client) => attachments?,
        () = submission_log::interrupted() => return Err(Failure::new(Kind::Interrupted, "interrupted")),
    };
    let unfinished = args.is_repeatable(&sources).then(|| Unfinished::of_this_command(&spec, &sources)).flatten();
    let continued = unfinished.as_ref().and_then(|unfinished| unfinished.take(clock::now()));
    if continued.is_some() {
        say("continuing the interrupted submission: accepted jobs are not submitted again");
    }
    let log = SubmissionLog::new(args.idempotency_key.clone().or(continued), sources.len().max(1), waits);
    let work = async {
        let (mut keys, labels) = (Keys::new(log.key(), sources.len().max(1)), labels::of(&sources, &args.named()));
        if args.idempotency_key.is_some() {
            keys.follow_earlier(&sources, &args.named(), client).await?;
        } else if !attachments.is_empty() || sources.iter().any(|it| !matches!(it, Source::Given { .. })) {
            limit::check(&spec, client).await?;
        }
        for attachment in &attachments {
            attachment.upload(client, true).await?;
        }
        let mut sender = Sender::new(client, &spec, module.as_ref(), &attachments, log.is_single());
        sender.awaited = awaited;
        let labels = labels.into_iter().map(|it| it.filter(|_| !spec.contains_key("name")));
        let send = async |item: &Item| match args.has_relative_deadline() {
            true => sender.send_with_any_deadline(item).await,
            false => sender.send(item).await,
        };
        let outcomes = submit_all(send, sources.into_iter().zip(labels).collect(), &keys, &log).await;
        outcome::warn_of_ended(&outcomes);
        Ok::<_, Failure>(then(outcomes).await)
    };
    let outcomes = tokio::select! {
        outcomes = work => outcomes?,
        () = submission_log::interrupted() => {
            if let Some(unfinished) = unfinished {
                unfinished.keep(log.key(), clock::now());
            }
            return Err(log.interruption());
        }
    };
    Ok((outcomes, log))
}

/// Each input has the label for its job. Without any, the submission is complete by itself.
pub(super) async fn submit_all(
    send: impl AsyncFn(&Item) -> Result<Job, Failure>,
    inputs: Vec<(Source, Option<String>)>,
    keys: &Keys,
    log: &SubmissionLog,
) -> Vec<Outcome> {
    let given: Vec<_> = inputs.into_iter().map(|(source, label)| (Some(source), label)).collect();
    let given = if given.is_empty() { vec![(None, None)] } else { given };
    // A single job shows the progress of its upload instead.
    let bar = &if log.is_single() { ProgressBar::hidden() } else { output::progress(given.len() as u64, "submitting") };
    let first = stream::iter(given.into_iter().enumerate()).map(async |(turn, (source, label))| {
        let name = source.as_ref().map_or_else(|| "spec".to_owned(), Source::name);
        let item = Item { turn, key: keys.next(turn, &name), label, source };
        let job = send(&item).await;
        bar.inc(1);
        if let Ok(job) = &job {
            log.accepted(&name, job);
        }
        Outcome::of(name, item.key, job)
    });
    let outcomes = first.buffered(AT_ONCE).collect().await;
    bar.finish_and_clear();
    outcomes
}

pub(super) async fn wait_each(client: &Client, mut outcomes: Vec<Outcome>, limit: wait::Limit) -> Vec<Outcome> {
    let accepted = |outcome: &Outcome| {
        let job = outcome.job.as_ref()?;
        Some((job.id(), Some(job.submitted_index)))
    };
    let ended = wait::wait_for(client, outcomes.iter().filter_map(accepted).collect(), limit).await;
    let waiting = outcomes.iter_mut().filter(|outcome| accepted(outcome).is_some());
    waiting.zip(ended).for_each(|(outcome, ended)| outcome.waited(ended));
    outcomes
}
