//! Submits a shell script with an attachment, in an image or to a job type. Its result is a directory.

use ciro_base::clock;
use serde_json::{Map, Value, json};

use super::files::Source;
use super::sender::{Item, Sender};
use super::{JobArgs, append};
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::uploads::upload::Content;

/// The script finds its attachment in `$1`, and writes its result to `$2`.
pub struct Script {
    pub text: String,
    /// The attachment, with its name.
    pub file: Option<(&'static str, Content)>,
}

/// A submission whose files the cluster has.
pub struct Prepared {
    spec: Map<String, Value>,
    attachments: Vec<Content>,
    text: String,
}

/// The submission without the script. It has `job_type`, unless the options name a type or an image.
pub fn script_spec(args: &JobArgs, job_type: &str) -> Result<Map<String, Value>, Failure> {
    let has_input = !args.named().is_empty() || args.payload.is_some() || args.reference.is_given();
    if has_input || args.module.is_given() || args.extras.has_attachments() || args.idempotency_key.is_some() {
        return Err(Failure::usage("the options have an input, an attachment or a key").hint("use --in for files"));
    }
    let mut base = args.spec.as_deref().map(super::read_spec).transpose()?.unwrap_or_default();
    if !args.container.has_image() && !base.contains_key("image") {
        base.entry("type").or_insert_with(|| job_type.into());
    }
    let mut spec = args.with_flags(base)?;
    if spec.contains_key("image") {
        spec.insert("args".to_owned(), json!(["sh", "-s", "--", "/work", "/work/outputs"]));
        spec.insert("outputs".to_owned(), true.into());
        spec.entry("entrypoint").or_insert_with(|| "".into());
    }
    Ok(spec)
}

pub async fn prepare_script(
    args: &JobArgs,
    mut spec: Map<String, Value>,
    script: Script,
    client: &Client,
) -> Result<Prepared, Failure> {
    let mut attachments = args.resolve(&mut spec, client).await?;
    if let Some((name, file)) = script.file {
        append(&mut spec, "files", file.as_attachment(name, false))?;
        attachments.push(file);
    }
    for attachment in &attachments {
        attachment.upload(client, false).await?;
    }
    Ok(Prepared { spec, attachments, text: script.text })
}

impl Prepared {
    /// Returns the job.
    pub async fn send(self, client: &Client) -> Result<Job, Failure> {
        let source = Source::Given { name: "script".to_owned(), bytes: self.text.into_bytes() };
        let item = Item { turn: 0, source: Some(source), key: clock::uuid().to_string(), label: None };
        Sender::new(client, &self.spec, None, &self.attachments, false).send(&item).await
    }
}
