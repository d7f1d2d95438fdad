//! Errors in the form of OpenAI's API: the usual problem, with the member `error` that its clients read.

use ciro_base::model::refusal::ModelRequestRefusal;
use ciro_domain::Job;
use ciro_domain::jobs::models::ModelPath;
use serde_json::{Value, json};
use warp::http::{HeaderValue, StatusCode, header};
use warp::reply::Response;

use crate::problem::{Code, Problem};

const REFUSED_BY_WORKER: &str = "input_refused";
/// The statuses with which a server refuses the request itself.
const OF_REQUEST: [u16; 5] = [400, 404, 413, 422, 429];
/// The statuses that concern the worker's credentials, which a client would take for its own.
const OF_CREDENTIALS: [u16; 4] = [401, 402, 403, 407];

/// Whether the job's last attempt was refused, by its worker or by that worker's server.
pub(super) fn was_refused(job: &Job) -> bool {
    job.has_server_error() || job.error.as_ref().is_some_and(|error| error.code == REFUSED_BY_WORKER)
}

/// Why a job has no result.
pub(super) fn of_job(job: &Job) -> Problem {
    let (code, detail) = job.error.as_ref().map_or(("", ""), |error| (error.code.as_str(), error.detail.as_str()));
    let refusal = ModelRequestRefusal::parse(detail).filter(|_| job.has_server_error());
    match refusal {
        _ if code == REFUSED_BY_WORKER => Problem::new(Code::ModelRefused, detail),
        Some(refusal) if OF_REQUEST.contains(&refusal.status) => Problem::new(Code::ModelRefused, detail),
        Some(_) => Problem::new(Code::ModelFailed, detail),
        None => Problem::new(Code::ModelFailed, format!("job {} is {}: {detail} ({code})", job.id, job.state.as_str())),
    }
}

/// The error of a model's server, if the problem is one.
fn refusal_in(problem: &Problem) -> Option<ModelRequestRefusal> {
    let is_of_server = matches!(problem.code, Code::ModelRefused | Code::ModelFailed);
    ModelRequestRefusal::parse(&problem.detail)
        .filter(|refusal| is_of_server && !OF_CREDENTIALS.contains(&refusal.status))
}

/// The event that ends a stream.
pub(super) fn event(problem: &Problem, path: ModelPath) -> String {
    let error = member(problem);
    if path != ModelPath::Responses {
        return format!("data: {}\n\n", json!({"error": error}));
    }
    let (code, message) = (problem.code.as_str(), &error["message"]);
    let data =
        json!({"type": "error", "sequence_number": 0, "code": code, "message": message, "param": null, "error": error});
    format!("event: error\ndata: {data}\n\n")
}

/// The server's own fields, if it has sent any.
fn member(problem: &Problem) -> Value {
    if let Some(own) = refusal_in(problem).and_then(|refusal| refusal.error()) {
        return own;
    }
    let kind = match problem.code.status() {
        _ if problem.code == Code::InsufficientQuota => "insufficient_quota",
        401 => "authentication_error",
        403 => "permission_error",
        429 => "rate_limit_error",
        500.. => "server_error",
        _ => "invalid_request_error",
    };
    json!({"message": problem.detail, "type": kind, "param": problem.field, "code": problem.code.as_str()})
}

pub(crate) fn response(problem: Problem, request_id: &str) -> Response {
    let (mut response, mut body) = (problem.clone().into_response(request_id), json!(problem.clone().body(request_id)));
    body["error"] = member(&problem);
    if let Some(refusal) = refusal_in(&problem) {
        if let Some(status) = StatusCode::from_u16(refusal.status).ok().filter(|_| problem.code == Code::ModelRefused) {
            (*response.status_mut(), body["status"]) = (status, refusal.status.into());
        }
        response
            .headers_mut()
            .extend(refusal.retry_after_secs.map(|secs| (header::RETRY_AFTER, HeaderValue::from(secs))));
    }
    // The official clients repeat a request after any 5xx or 429. This one has had its attempts, may cost something, or
    // needs money first.
    if matches!(problem.code, Code::ModelFailed | Code::OutcomeUnknown | Code::InsufficientQuota) {
        response.headers_mut().insert("x-should-retry", HeaderValue::from_static("false"));
    }
    response.map(|_| body.to_string().into())
}
