//! The options for checkpoints, and the submission that continues an earlier job.

use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::error::Failure;
use crate::saved;

/// The fields that a job shows as a submission has them.
const INHERITED: [&str; 12] = [
    "type",
    "name",
    "priority",
    "max_price",
    "timeout_secs",
    "env",
    "resources",
    "retry",
    "policy",
    "tags",
    "shared",
    "client_address",
];

#[derive(Debug, Default, clap::Args)]
#[group(id = "resume")]
pub struct Args {
    /// Store the directory outputs at this interval, such as 10m; the next attempt finds it there. Implies --metered
    #[arg(long, value_name = "DURATION", value_parser = crate::typed::seconds)]
    pub save_every: Option<u64>,
    /// Start from the checkpoint of this job. Without --type, --image or --spec, also with its command and files
    #[arg(long, value_name = "ID")]
    resume_from: Option<String>,
}

impl Args {
    /// The job to continue, if any.
    pub async fn earlier(&self, client: &Client) -> Result<Option<Earlier>, Failure> {
        let Some(id) = &self.resume_from else { return Ok(None) };
        Ok(Some(Earlier(saved::job_with_checkpoint(client, &crate::names::job(client, id).await?).await?)))
    }
}

pub struct Earlier(Value);

impl Earlier {
    /// The job as a submission, without its input.
    pub fn submission(&self) -> Map<String, Value> {
        let job = &self.0;
        let mut spec: Map<_, _> = INHERITED.iter().map(|field| ((*field).to_owned(), job[field].clone())).collect();
        spec.extend(job["container"].as_object().cloned().unwrap_or_default());
        spec.insert("settlement".to_owned(), job["settlement"]["policy"].clone());
        spec.insert("requirements".to_owned(), without_defaults(&job["requirements"]));
        spec.insert("files".to_owned(), job["files"].clone());
        spec.retain(|_, value| !value.is_null());
        spec
    }

    /// Adds the checkpoint. It goes only to the workers that the earlier job allowed, unless `spec` names others.
    pub fn add_checkpoint(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        let job = &self.0;
        spec.insert("resume_from".to_owned(), json!({"sha256": job["saved"]["sha256"], "size": job["saved"]["size"]}));
        spec.entry("save_every_secs").or_insert_with(|| job["save_every_secs"].clone());
        let has_choice = spec.get("requirements").is_some_and(|it| it["workers"].is_object());
        let workers = job["requirements"].get("workers").filter(|_| !has_choice).map(without_defaults);
        super::merge(spec, "requirements", [("workers", workers)])
    }

    /// Completes [`Self::submission`] after the flags, or says what the cluster has not kept.
    pub fn add_input(&self, spec: &mut Map<String, Value>, has_input: bool) -> Result<(), Failure> {
        let job = &self.0;
        let lacks = |what: &str, hint: &str| Err(Failure::usage(format!("the earlier job has {what}")).hint(hint));
        if job["secret_names"].is_array() && !spec.contains_key("secrets") {
            return lacks("secrets, which are not kept", "give them again with --secret");
        } else if job["files"].as_array().into_iter().flatten().any(|file| file["output_of"].is_string()) {
            return lacks("outputs of other jobs among its files", "repeat its whole command, and add --resume-from");
        }
        match &job["input"] {
            _ if has_input => None,
            _ if job["input_of"].is_string() => spec.insert("input_of".to_owned(), job["input_of"].clone()),
            input if input["uri"].is_string() => spec.insert("input".to_owned(), input.clone()),
            input if input["size"] == 0 => spec.insert("payload".to_owned(), json!("")),
            _ => return lacks("a payload, which is not kept", "name its file again, or repeat --payload"),
        };
        Ok(())
    }
}

/// A job shows 0 or an empty list for a requirement that it does not have.
fn without_defaults(value: &Value) -> Value {
    let Some(fields) = value.as_object() else { return value.clone() };
    let given = fields.iter().filter(|(_, value)| value.as_f64() != Some(0.0) && **value != json!([]));
    given.map(|(name, value)| (name.clone(), without_defaults(value))).collect()
}
