//! Asks a few workers why they do not bid for a job that they may bid for.
//!
//! Only a worker knows its hours, its limits and its disk. Its answer is its own word.

use std::fmt::Write as _;
use std::time::Duration;

use ciro_base::wire::proto::mesh::v1::{Appraisal, CoordinatorRequest, OpenJob, coordinator_request};
use ciro_base::{clock, wire};
use ciro_domain::workers::worker::is_too_old;
use ciro_domain::{JobId, State, WorkerId};
use ciro_mesh::Lane;
use serde_json::{Value, json};

use crate::Context;

const ASKED_MAX: usize = 8;
/// The time for an answer, in addition to the round trip.
const LIMIT: Duration = Duration::from_millis(250);
/// Most characters that are shown of a worker's code and text.
const TEXT_MAX: usize = 200;

/// Adds the answers to an explanation, which may be the leader's.
pub async fn add_answers(context: &Context, id: JobId, explanation: &mut Value) {
    let is_offered = explanation["reason"] == "in_auction";
    let Some(job) = context.client.read(|state| open_job(state, id)).filter(|_| is_offered) else { return };
    let question = wire::encode(&CoordinatorRequest { body: Some(coordinator_request::Body::Appraise(job)) });
    let workers = explanation["workers"].as_array_mut().into_iter().flatten();
    let asked = workers.filter(|worker| worker["eligible"] == true).take(ASKED_MAX).map(async |worker| {
        let answer = ask(context, worker["worker_id"].as_str()?.parse().ok()?, question.clone()).await;
        note(worker, answer)
    });
    let texts: Vec<String> = futures::future::join_all(asked).await.into_iter().flatten().collect();
    if let (Some(first), Value::String(detail)) = (texts.first(), &mut explanation["detail"]) {
        let _ = write!(
            detail,
            "; {} of the asked workers would not bid, and the first skips jobs that {first}",
            texts.len()
        );
    }
}

fn open_job(state: &State, id: JobId) -> Option<OpenJob> {
    let job = state.job(id)?;
    let module = state.payload(id).and_then(|payload| wire::wasm::named(payload));
    let module = module.map(|digest| digest.0.to_vec().into()).unwrap_or_default();
    Some(OpenJob { module, payment: Some(wire::payment(state, job)), ..wire::open_job(job, clock::now()) })
}

async fn ask(context: &Context, worker: WorkerId, question: bytes::Bytes) -> Option<Appraisal> {
    context.client.read(|state| state.worker(worker).filter(|it| !is_too_old(&it.version)).map(drop))?;
    let answer = context.mesh.request(worker, Lane::Worker, question, LIMIT);
    wire::decode(answer.await.ok()?)
}

/// Returns the worker's reason, if it skips the job.
fn note(worker: &mut Value, answer: Option<Appraisal>) -> Option<String> {
    worker["own_answer"] =
        answer.as_ref().map_or("not_known", |it| if it.code.is_empty() { "bids" } else { "skips" }).into();
    let Appraisal { code, text } = answer.filter(|it| !it.code.is_empty())?;
    let [code, text] = [code, text].map(|text| text.chars().take(TEXT_MAX).collect::<String>());
    worker["eligible"] = false.into();
    let misfit = json!({"requirement": "own_rules", "wanted": code, "offered": format!("it skips jobs that {text}")});
    worker["misfits"].as_array_mut()?.push(misfit);
    Some(text)
}
