//! `/v1`: OpenAI's API. A request becomes an ordinary job, whose output is the answer.
//!
//! A task owns each job from before its submission, and cancels it unless it has ended. So no job outlives its
//! connection, wherever the handler is dropped. If the node dies, the job's deadline ends it. A node that stops
//! takes no further requests, and lets the others end for a while.

mod answer;
mod binding;
pub(crate) mod errors;
mod events;
mod models;
mod out;
mod price;
mod queue;
mod submission;
mod wishes;

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::access::Right;
use ciro_domain::command::Command;
use ciro_domain::jobs::models::ModelPath;
use serde_json::json;
use tokio::sync::oneshot;
use warp::reply::Response;

use self::answer::Answer;
use self::out::Out;
use super::submit;
use crate::Api;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::{Header, Route};

/// Largest request, in bytes. A worker reads no larger input into memory.
const BODY_MAX: usize = 16 << 20;
/// Tries of a write while there is no leader, and the pause between them.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_millis(300);

const OPTIONS: Header = Header {
    name: "X-Ciro-Options",
    pattern: "^\\{.*\\}$",
    about: "Fields of the job as JSON, such as {\"max_price\": \"100\"}: see docs/guides/chat.md.",
};

/// `refusals` are those of any submission.
pub(super) fn routes(refusals: &[Code]) -> Vec<Route> {
    let post = |(path, summary): (ModelPath, _)| {
        let fields = json!({"model": {"type": "string"}, "stream": {"type": ["boolean", "null"]}});
        let answers =
            vec![("application/json", json!({"type": "object"})), ("text/event-stream", json!({"type": "string"}))];
        Route::post(Right::Submit, path.as_str(), summary, move |api, request| serve(api, request, path))
            .header(OPTIONS)
            .takes_raw(
                BODY_MAX,
                &["application/json"],
                vec![json!({"type": "object", "required": ["model"], "properties": fields})],
            )
            .answers_raw(200, "The model server's answer. The header X-Ciro-Job names its job", answers)
            .submission()
            .problems(refusals)
            .problems(&[
                Code::ModelNotFound,
                Code::ModelUnavailable,
                Code::InsufficientQuota,
                Code::PriceTooLow,
                Code::ModelRefused,
                Code::ModelFailed,
                Code::InvalidHeader,
                Code::Stopping,
            ])
    };
    let summaries = [
        "Chat with a model",
        "Continue a text with a model",
        "Embed texts with a model",
        "Get a response from a model",
    ];
    ModelPath::ALL.into_iter().zip(summaries).map(post).chain(models::routes()).collect()
}

async fn serve(api: Api, request: Request, path: ModelPath) -> Result<Response, Problem> {
    let stopping = || Problem::new(Code::Stopping, "this node is shutting down");
    // A stopping node waits for this token.
    let tracked = api.context.model_requests.token();
    if api.context.model_requests.is_closed() {
        return Err(stopping());
    }
    let permit = api.waits.take(request.caller.holder())?;
    let key = clock::uuid().to_string();
    let (request, wishes) = submission::of(&api, request, path, &key).await?;
    let job = submit::id_of_key(&api, request.caller.source, "api", &key);
    let (outcome, submitted) = oneshot::channel();
    let (head, response) = oneshot::channel();
    api.tasks.clone().spawn("model request", async move {
        match submit_patiently(&api, &request).await {
            Ok(()) => {
                drop(outcome.send(Ok(())));
                Answer::new(api, request, job, wishes, Out::new(job, head)).deliver().await;
            }
            Err((problem, may_exist)) => {
                drop(outcome.send(Err(problem)));
                if may_exist {
                    commit(&api, Command::Cancel { job, reason: "its submission was not confirmed".to_owned() }).await;
                }
            }
        }
        drop((permit, tracked));
    });
    submitted.await.map_err(|_| stopping())??;
    response.await.map_err(|_| stopping())
}

/// The error also says whether the job may exist.
#[expect(clippy::result_large_err, reason = "it returns once for each request")]
async fn submit_patiently(api: &Api, request: &Request) -> Result<(), (Problem, bool)> {
    let (mut tries, mut may_exist) = (1..3, false);
    while let Err(problem) = request.caller.acts_in(submit::accept_one(api.clone(), request.clone())).await {
        may_exist |= problem.code == Code::OutcomeUnknown;
        if problem.code != Code::OutcomeUnknown || tries.next().is_none() {
            return Err((problem, may_exist));
        }
    }
    Ok(())
}

/// Commits an idempotent command, whose refusal means that it is not needed any more.
async fn commit(api: &Api, command: Command) {
    for _ in 0..TRIES {
        if api.client().submit(command.clone(), api.limits().write_deadline).await.is_ok()
            || api.tasks.token().is_cancelled()
        {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
