//! Sends one job: with its input in the submission if the cluster takes that, else after an upload.

use std::cell::Cell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_base::wire::wasm::Module;
use ciro_bodies::batches::Compared;
use serde_json::{Map, Value};
use tokio::sync::Semaphore;

use super::files::Source;
use super::wasm;
use crate::connection::client::{Call, Client, fresh, job_path};
use crate::connection::typed::Job;
use crate::error::Failure;
use crate::jobs::awaited_end::AwaitedEnd;
use crate::uploads::upload::Content;

/// No worker takes a larger payload. A node's limit is usually lower, and is learned from its refusal.
const PAYLOAD_MAX: u64 = 1_000 * 1024;

/// Uploads at once.
const UPLOADS_MAX: usize = 4;

/// The settings and uploads that the jobs of one command share.
pub struct Sender<'a> {
    client: &'a Client,
    spec: &'a Map<String, Value>,
    module: Option<&'a Module>,
    attachments: &'a [Content],
    is_single: bool,
    payload_max: Cell<u64>,
    uploads: Semaphore,
    /// Only for a single job whose command waits for it.
    pub awaited: Option<&'a AwaitedEnd>,
}

/// One job of the command.
#[derive(Clone)]
pub struct Item {
    /// Selects the node that is asked first.
    pub turn: usize,
    pub source: Option<Source>,
    pub key: String,
    /// The name for the job, if it has none from its user.
    pub label: Option<String>,
}

impl<'a> Sender<'a> {
    pub fn new(
        client: &'a Client,
        spec: &'a Map<String, Value>,
        module: Option<&'a Module>,
        attachments: &'a [Content],
        is_single: bool,
    ) -> Self {
        let payload_max = Cell::new(PAYLOAD_MAX);
        let uploads = Semaphore::new(UPLOADS_MAX);
        Self { client, spec, module, attachments, is_single, payload_max, uploads, awaited: None }
    }

    /// Returns the job. An input is read only now, so only those of active submissions are in memory.
    pub async fn send(&self, item: &Item) -> Result<Job, Failure> {
        let Some(source) = &item.source else { return self.post(item, self.spec.clone().into(), None).await };
        if let (Source::OutputOf { id, .. }, None) = (source, self.module) {
            let mut body = self.spec.clone();
            super::replace_input(&mut body, "input_of", id.as_str().into());
            return self.post(item, body.into(), None).await;
        }

        let payload = match self.module {
            Some(module) => Some(wasm::payload(module, source.read()?)?),
            None if source.size()? <= self.payload_max.get() => Some(source.read()?),
            None => None,
        };
        if let Some(bytes) = payload.as_ref().filter(|bytes| bytes.len() as u64 <= self.payload_max.get()) {
            match self.post(item, with_payload(self.spec, bytes), None).await {
                Err(refused) if refused.is_too_large() => {
                    self.payload_max.set(self.payload_max.get().min((bytes.len() as u64).saturating_sub(1)));
                }
                posted => return posted,
            }
        }
        let permit = self.uploads.acquire().await;
        let content = match &payload {
            Some(bytes) => Content::of_bytes(bytes).await?,
            None => source.content(self.client).await?,
        };
        content.upload(self.client, self.is_single).await?;
        drop(permit);
        let mut body = self.spec.clone();
        super::replace_input(&mut body, "input", content.as_input());
        self.post(item, body.into(), Some(&content)).await
    }

    /// Like [`Self::send`]. A deadline that was given as a duration is later in a repetition, and that is no conflict.
    pub async fn send_with_any_deadline(&self, item: &Item) -> Result<Job, Failure> {
        match self.send(item).await {
            Err(conflict) if conflict.has_code("idempotency_conflict") => {
                self.equal_job(item).await.ok().flatten().ok_or(conflict)
            }
            sent => sent,
        }
    }

    /// The job that has the item's key, if it differs only in its deadline.
    pub async fn equal_job(&self, item: &Item) -> Result<Option<Job>, Failure> {
        let found = self.client.call(&fresh("/jobs/keyed").query("key", &item.key)).await?.body;
        let (Some(id), Some(source)) = (found["ids"][0].as_str(), &item.source) else { return Ok(None) };
        let compare = Call::post(format!("{}/compare", job_path(id))).body(self.with_digest_of(source).await?);
        if !self.client.read_whole::<Compared>(&compare.idempotent()).await?.same {
            return Ok(None);
        }
        Ok(Some(self.client.job(id).await?))
    }

    /// The submission that names its input only by its digest. Nothing is uploaded.
    pub async fn with_digest_of(&self, source: &Source) -> Result<Value, Failure> {
        let (field, input) = match (source, self.module) {
            (_, Some(module)) => {
                ("input", Content::of_bytes(&wasm::payload(module, source.read()?)?).await?.as_input())
            }
            (Source::OutputOf { id, .. }, None) => ("input_of", id.as_str().into()),
            (_, None) => ("input", source.content(self.client).await?.as_input()),
        };
        let mut body = self.spec.clone();
        super::replace_input(&mut body, field, input);
        Ok(body.into())
    }

    /// A full store may have removed a file since its upload. Then it is uploaded once more.
    async fn post(&self, item: &Item, body: Value, input: Option<&Content>) -> Result<Job, Failure> {
        match self.post_labelled(item, body.clone()).await {
            Err(refused) if refused.has_code("unknown_file") => {
                for content in self.attachments.iter().chain(input) {
                    content.upload(self.client, self.is_single).await?;
                }
                self.post_labelled(item, body).await
            }
            posted => posted,
        }
    }

    async fn post_labelled(&self, item: &Item, mut body: Value) -> Result<Job, Failure> {
        if let Some(label) = &item.label {
            body["name"] = label.as_str().into();
        }
        let call = Call::post("/jobs").body(body).key(&item.key).awaiting(self.awaited);
        Job::of(self.client.call_from(item.turn, &call).await?.body)
    }
}

pub(super) fn with_payload(spec: &Map<String, Value>, bytes: &[u8]) -> Value {
    let mut body = spec.clone();
    super::replace_input(&mut body, "payload", BASE64.encode(bytes).into());
    body.into()
}
