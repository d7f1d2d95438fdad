//! Errors in the form of OpenAI's API: the usual problem, with the member `error` that its clients read.

use ciro_domain::Job;
use serde_json::{Value, json};
use warp::http::{HeaderValue, StatusCode};
use warp::reply::Response;

use crate::problem::{Code, Problem};

/// A worker reports a refusal as this text, the status, a line break and the body.
const ANSWERED: &str = "the server answered ";

/// Why a job has ended without a result.
pub(super) fn of_job(job: &Job) -> Problem {
    let (code, detail) = job.error.as_ref().map_or(("", ""), |error| (error.code.as_str(), error.detail.as_str()));
    if code == "input_refused" || (code == "http_status" && refusal(detail).is_some()) {
        return Problem::new(Code::ModelRefused, detail);
    }
    Problem::new(Code::ModelFailed, format!("job {} is {}: {detail} ({code})", job.id, job.state.as_str()))
}

/// The status and the error of a model server that has refused the request itself. Its 401 is not the client's.
fn refusal(detail: &str) -> Option<(StatusCode, Value)> {
    let (status, body) = detail.strip_prefix(ANSWERED)?.split_at_checked(3)?;
    let status =
        status.parse().ok().filter(|status: &StatusCode| matches!(status.as_u16(), 400 | 404 | 413 | 422 | 429))?;
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    Some((status, body.get("error").unwrap_or(&body).clone()))
}

pub(super) fn member(problem: &Problem) -> Value {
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
    if let Some((status, own)) = refusal(&problem.detail).filter(|_| problem.code == Code::ModelRefused) {
        (*response.status_mut(), body["status"]) = (status, status.as_u16().into());
        if own["message"].is_string() {
            body["error"] = own;
        }
    }
    // The official clients repeat a request after any 5xx or 429. This one has had its attempts, may cost something, or
    // needs money first.
    if matches!(problem.code, Code::ModelFailed | Code::OutcomeUnknown | Code::InsufficientQuota) {
        response.headers_mut().insert("x-should-retry", HeaderValue::from_static("false"));
    }
    response.map(|_| body.to_string().into())
}
