//! The options for checkpoints, and the submission that continues an earlier job.
//!
//! The node says what the earlier job's submission was.

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::Digest;
use ciro_domain::JobState;
use ciro_submission::json_format;
use serde_json::{Map, Value, json};

use super::INPUT_FIELDS;
use crate::connection::client::{Client, fresh, job_path};
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::jobs::saved;
use crate::terminal::output::say;

/// The usual time from a cancel until the last checkpoint is stored. A large one takes longer, and is warned of.
const LAST_SAVE: Duration = Duration::from_secs(12);

#[derive(Debug, Default, clap::Args)]
#[group(id = "resume")]
pub struct Args {
    /// Store the directory outputs at this interval, such as 10m; the next attempt finds it there. Implies --metered,
    /// so a timeout or an error of the program ends the job; --resume-from continues it. Excludes --check and --redundancy
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    pub save_every: Option<u64>,
    /// Give the program this time to save after SIGTERM, up to the limit of the worker's owner
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    pub save_grace: Option<u64>,
    /// Once the job has a checkpoint, end it when its worker is lost or stops. For programs that do not load their state
    #[arg(long)]
    pub not_resumable: bool,
    /// Let the job pass your limit of GPUs and CPUs. When others need the room, it is saved and stopped, and continues
    /// later. The program must load its state
    #[arg(long)]
    pub preemptible: bool,
    /// Start from the checkpoint of this job. Without --type, --image or --spec, also with its command and files
    #[arg(long, value_name = "ID")]
    resume_from: Option<String>,
}

impl Args {
    /// The job to continue, if any. Its submission is read only if the new job `inherits` its options.
    pub async fn earlier(&self, client: &Client, inherits: bool) -> Result<Option<Earlier>, Failure> {
        let Some(name) = &self.resume_from else { return Ok(None) };
        let id = crate::connection::names::job(client, name).await?;
        await_last_checkpoint(client, &id).await?;
        let job = saved::job_with_checkpoint(client, &id).await?;
        let submission = if inherits { submission_of(client, &id, &job).await? } else { Map::new() };
        Ok(Some(Earlier { job, submission }))
    }
}

/// The worker of a cancelled job saves before and after it stops the program.
async fn await_last_checkpoint(client: &Client, id: &str) -> Result<(), Failure> {
    let job = client.job(id).await?;
    let saves = job.save_every_secs.is_some() && job.attempt != 0;
    if saves && !job.state.is_final() {
        say(&format!("warning: job {id} has not ended, so it goes on beside the new one, and both are paid"));
    }
    let end = job.finished_at.as_deref().and_then(json_format::parse_time);
    let Some(end) = end.filter(|_| saves && job.state == JobState::Cancelled) else { return Ok(()) };
    let usual = Duration::from_secs(job.save_grace_secs.unwrap_or(0).into()) + LAST_SAVE;
    let left = usual.saturating_sub(Duration::from_millis(clock::now().since(end)));
    if !left.is_zero() {
        say(&format!("waiting {} s for the last checkpoint of the cancelled job", left.as_secs() + 1));
        tokio::time::sleep(left).await;
    }
    let saved = client.job(id).await?.body.saved;
    if let Some(at) =
        saved.map(|saved| saved.saved_at).filter(|at| json_format::parse_time(at).is_some_and(|at| at < end))
    {
        say(&format!("warning: the checkpoint is from {at}, before the cancel. A later one may still be on its way"));
    }
    Ok(())
}

pub struct Earlier {
    job: Job,
    submission: Map<String, Value>,
}

impl Earlier {
    /// The job's submission, without its input and without what applied only to that job. Its weights would replace
    /// a new policy.
    pub fn options(&self, has_new_policy: bool) -> Map<String, Value> {
        let mut spec = self.submission.clone();
        spec.retain(|field, _| !INPUT_FIELDS.contains(&field.as_str()));
        spec.remove("deadline");
        // The parents of a job that has run have ended, and the cluster may have forgotten them since.
        if self.job.attempt != 0 {
            spec.remove("after");
        }
        if has_new_policy {
            spec.remove("weights");
        }
        spec
    }

    /// Adds the checkpoint. It goes only to the workers that the earlier job allowed, unless `spec` names others.
    pub fn add_checkpoint(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        let job = &self.job;
        spec.insert("resume_from".to_owned(), json!(checkpoint_of(job)));
        spec.entry("save_every_secs").or_insert(job.save_every_secs.into());
        let has_choice = spec.get("requirements").is_some_and(|it| it["workers"].is_object());
        let workers = job.requirements.workers.as_ref().filter(|_| !has_choice).map(|it| without_defaults(&json!(it)));
        super::merge(spec, "requirements", [("workers", workers)])
    }

    /// Completes [`Self::options`] after the flags, or says what the cluster has not kept.
    pub fn add_input(&self, spec: &mut Map<String, Value>, has_input: bool) -> Result<(), Failure> {
        if self.job.secret_names.is_some() && !spec.contains_key("secrets") {
            return Err(lacks("secrets, which are not kept", "give them again with --secret"));
        }
        if !has_input {
            let (field, value) = self.input()?;
            spec.insert(field.to_owned(), value);
        }
        Ok(())
    }

    fn input(&self) -> Result<(&str, Value), Failure> {
        let named = INPUT_FIELDS.into_iter().find_map(|field| Some((field, self.submission.get(field)?.clone())));
        let shown = &self.job.input;
        match named {
            Some(input) => Ok(input),
            None if shown.uri.is_some() => {
                Err(lacks("an input whose URL only its client sees", "give it again with --input-uri"))
            }
            None if shown.sha256 == Digest::of(b"").to_string() => Ok(("payload", json!(""))),
            None => Err(lacks("a payload, which is not kept", "name its file again, or repeat --payload")),
        }
    }
}

async fn submission_of(client: &Client, id: &str, job: &Job) -> Result<Map<String, Value>, Failure> {
    if job.kept_by == "history" {
        let hint = "repeat its whole command, and add --resume-from";
        return Err(lacks("left the nodes, and the history does not keep all its options", hint));
    }
    let answer = client.call(&fresh(&format!("{}/submission", job_path(id)))).await?;
    Ok(answer.body.as_object().cloned().unwrap_or_default())
}

/// A job's checkpoint as the `resume_from` of a submission.
pub(super) fn checkpoint_of(job: &Job) -> Option<Value> {
    job.saved.as_ref().map(|saved| json!({"sha256": saved.sha256, "size": saved.size}))
}

fn lacks(what: &str, hint: &str) -> Failure {
    Failure::usage(format!("the earlier job has {what}")).hint(hint)
}

/// A job shows 0 or an empty list for a requirement that it does not have.
fn without_defaults(value: &Value) -> Value {
    let Some(fields) = value.as_object() else { return value.clone() };
    let given = fields.iter().filter(|(_, value)| value.as_f64() != Some(0.0) && **value != json!([]));
    given.map(|(name, value)| (name.clone(), without_defaults(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resumed(job: Value, submission: Map<String, Value>) -> Result<Value, Failure> {
        let earlier = Earlier { job: Job::of(job)?, submission };
        let mut spec = earlier.options(false);
        earlier.add_input(&mut spec, false)?;
        Ok(spec.into())
    }

    #[test]
    fn a_job_that_has_run_passes_on_neither_its_parents_nor_an_input_that_is_not_shown() {
        let submission = Map::from_iter([("after".to_owned(), json!(["parent"]))]);
        let with_input = |input| resumed(json!({"attempt": 1, "input": input}), submission.clone());
        assert_eq!(with_input(json!({"sha256": Digest::of(b"")})).unwrap(), json!({"payload": ""}));
        assert_eq!(with_input(Value::Null).unwrap_err().code(), 2, "an input that is not known is not empty");
        assert_eq!(with_input(json!({"size": 5})).unwrap_err().code(), 2);
        assert_eq!(with_input(json!({"size": 0, "uri": "https://example.org/?hidden"})).unwrap_err().code(), 2);
    }
}
