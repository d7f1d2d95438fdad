//! The options of a job that waits for others.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::JobId;
use ciro_domain::files::is_attachment_name;
use ciro_domain::jobs::batches::STAGES_MAX;
use serde_json::{Map, Value, json};

use super::files::Source;
use crate::connection::client::Client;
use crate::connection::names;
use crate::connection::typed::Job;
use crate::error::{Failure, printable};
use crate::jobs::batch::{Batch, name_of, warn_if_stale};
use crate::jobs::job_list::Fields;
use crate::terminal::output::{cell, say};
use crate::uploads::upload::Content;

/// Of the parents that an option names one by one, so many are checked for being current.
const CHECKED_MAX: usize = 16;

#[derive(Debug, Default, clap::Args)]
#[group(id = "parents")]
pub struct Args {
    /// Jobs that must complete first: a tag, or ids separated by commas or white space
    #[arg(long, value_name = "JOBS", value_parser = jobs)]
    after: Vec<Jobs>,
    /// The output of a job, which the command finds under NAME; this job waits for that one
    #[arg(long, value_name = "NAME=JOB", value_parser = named_id)]
    output_of: Vec<(String, String)>,
    /// The outputs of several jobs, which the command finds as NAME/0000, NAME/0001 and so on. With a tag, the file
    /// NAME.names has their names, one on each line
    #[arg(long, value_name = "NAME=JOBS", value_parser = named_jobs)]
    outputs_of: Vec<(String, Jobs)>,
    /// Submit one job for each of these, with its output as the input
    #[arg(long, value_name = "JOBS", value_parser = jobs, conflicts_with_all = ["paths", "files", "payload", "input_uri"])]
    input_of: Vec<Jobs>,
    /// Wait only for the end of the jobs above. The outputs of those that did not complete are missing
    #[arg(long)]
    allow_failed_parents: bool,
}

#[derive(Clone, Debug)]
enum Jobs {
    Ids(Vec<String>),
    Tag(String),
}

/// The id of a job, and its name if that is known.
type Parent = (String, Option<String>);

fn jobs(text: &str) -> Result<Jobs, String> {
    let words = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
    let (ids, others): (Vec<&str>, Vec<&str>) = words.partition(|word| word.parse::<JobId>().is_ok());
    match (ids.is_empty(), others.first()) {
        (true, None) => Err("no job is named".to_owned()),
        (true, Some(_)) => Ok(Jobs::Tag(text.to_owned())),
        (false, None) => Ok(Jobs::Ids(ids.into_iter().map(str::to_owned).collect())),
        (false, Some(wrong)) => Err(format!("{wrong} is not the whole id of a job")),
    }
}

fn named_jobs(text: &str) -> Result<(String, Jobs), String> {
    // A tag may have = in it, such as lr=0.1, and so may a name before ids.
    let before_ids = text.rsplit_once('=').filter(|(_, rest)| matches!(jobs(rest), Ok(Jobs::Ids(_))));
    let named = before_ids.or(text.split_once('=')).filter(|(name, _)| is_attachment_name(name));
    let (name, rest) = named.ok_or("expected a name without a slash, and then =")?;
    Ok((name.to_owned(), jobs(rest)?))
}

fn named_id(text: &str) -> Result<(String, String), String> {
    match named_jobs(text)? {
        (name, Jobs::Tag(short_or_name)) => Ok((name, short_or_name)),
        (name, Jobs::Ids(mut ids)) if ids.len() == 1 => Ok((name, ids.remove(0))),
        (_, Jobs::Ids(_)) => {
            Err("expected the id or the name of one job; --outputs-of takes several, or a tag".to_owned())
        }
    }
}

impl Args {
    pub fn is_given(&self) -> bool {
        !(self.after.is_empty() && self.output_of.is_empty() && self.outputs_of.is_empty())
    }

    /// The inputs that `--input-of` names.
    pub async fn inputs(&self, spec: &mut Map<String, Value>, client: &Client) -> Result<Vec<Source>, Failure> {
        let parents = resolve(&self.input_of, spec, client).await?;
        Ok(parents.into_iter().map(|(id, name)| Source::OutputOf { id, name }).collect())
    }

    /// Adds the parents to a submission. Returns the files with their names, which are still to be uploaded.
    pub async fn add_to(&self, spec: &mut Map<String, Value>, client: &Client) -> Result<Vec<Content>, Failure> {
        if self.allow_failed_parents {
            spec.insert("allow_failed_parents".to_owned(), true.into());
        }
        for (id, _) in resolve(&self.after, spec, client).await? {
            super::append(spec, "after", json!(id))?;
        }
        for (name, id) in &self.output_of {
            let id = names::job(client, id).await?;
            warn_if_stale(client, &id).await;
            super::append(spec, "files", json!({"name": name, "output_of": id}))?;
        }
        let (mut directories, mut contents) = (BTreeMap::<&str, Vec<Jobs>>::new(), vec![]);
        for (name, jobs) in &self.outputs_of {
            directories.entry(name).or_default().push(jobs.clone());
        }
        for (name, jobs) in directories {
            let parents = resolve(&jobs, spec, client).await?;
            let ids: Vec<&String> = parents.iter().map(|(id, _)| id).collect();
            super::append(spec, "files", json!({"name": name, "outputs_of": ids}))?;
            if jobs.iter().any(|jobs| matches!(jobs, Jobs::Tag(_))) {
                let lines: String = parents.into_iter().map(|(id, name)| name.unwrap_or(id) + "\n").collect();
                let content = Content::of_bytes(lines.as_bytes()).await?;
                super::append(spec, "files", content.as_attachment(&format!("{name}.names"), false))?;
                contents.push(content);
            }
        }
        Ok(contents)
    }
}

/// Notes the stages in `spec` from which tags take their jobs.
async fn resolve(all: &[Jobs], spec: &mut Map<String, Value>, client: &Client) -> Result<Vec<Parent>, Failure> {
    let (mut parents, mut singles) = (vec![], vec![]);
    for jobs in all {
        let single = match jobs {
            Jobs::Ids(ids) => ids.iter().map(|id| (id.clone(), None)).collect(),
            Jobs::Tag(text) => match Batch::read(client, text, Fields::Used).await {
                Ok(batch) if !batch.is_unknown() => {
                    let batch = batch.whole(client).await?;
                    note_stages(spec, batch.stages());
                    parents.extend(by_name(text, &batch));
                    continue;
                }
                // A text that is no tag may be short ids, or a name.
                Ok(_) => named(text, client).await?,
                Err(too_long) if too_long.has_code("invalid_parameter") => named(text, client).await?,
                Err(failure) => return Err(failure),
            },
        };
        singles.extend(single.iter().map(|(id, _)| id.clone()));
        parents.extend(single);
    }
    for id in singles.iter().take(CHECKED_MAX) {
        warn_if_stale(client, id).await;
    }
    Ok(parents)
}

async fn named(text: &str, client: &Client) -> Result<Vec<Parent>, Failure> {
    if !text.split(',').all(names::is_short_job_id) {
        let unknown = format!("{text} is not the id or the name of one job, and no job has it as a tag");
        return Ok(vec![(names::job(client, text).await.map_err(|_| Failure::usage(unknown))?, None)]);
    }
    let mut parents = vec![];
    for short in text.split(',') {
        parents.push((names::job(client, short).await?, None));
    }
    Ok(parents)
}

/// Only a job with a tag is ever read as a part of a batch. Beyond the limit, the earliest stages are left out.
fn note_stages(spec: &mut Map<String, Value>, new: Vec<Value>) {
    if new.is_empty() || spec.get("tags").is_none_or(|tags| tags[0].is_null()) {
        return;
    }
    let known = spec.get("stages").and_then(Value::as_array).cloned().unwrap_or_default();
    let mut tags = BTreeSet::new();
    let mut stages = vec![];
    for stage in known.into_iter().chain(new).rev() {
        if stages.len() < STAGES_MAX && tags.insert(cell(&stage["tag"])) {
            stages.insert(0, stage);
        }
    }
    spec.insert("stages".to_owned(), stages.into());
}

/// The members in the order of their names, since those of a directory are submitted in parallel.
fn by_name(tag: &str, batch: &Batch) -> Vec<Parent> {
    let key = |job: &Job| (name_of(job).map(str::to_owned), job.submitted_index, job.id());
    let mut found: Vec<_> = batch.members.iter().map(key).collect();
    found.sort();
    if let Some(name) = found.windows(2).find_map(|pair| pair[0].0.as_ref().filter(|_| pair[0].0 == pair[1].0)) {
        say(&format!(
            "warning: several jobs of the tag {tag} have one name, such as {}, and all of them are taken. `job submit \
             --update` replaces earlier jobs",
            printable(name)
        ));
    }
    found.into_iter().map(|(name, _, id)| (id, name)).collect()
}
