//! Successful responses.

pub mod download;

use serde::Serialize;
use warp::http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION};
use warp::http::{HeaderValue, StatusCode};
use warp::reply::Response;

use super::problem::{Code, Problem};

pub fn json<T: Serialize>(value: &T) -> Result<Response, Problem> {
    with_status(StatusCode::OK, value)
}

pub fn with_status<T: Serialize>(status: StatusCode, value: &T) -> Result<Response, Problem> {
    let body = serde_json::to_vec(value).map_err(|error| {
        tracing::error!(%error, "cannot serialise an answer");
        Problem::new(Code::Internal, "the answer could not be written")
    })?;
    let mut response = written(body);
    *response.status_mut() = status;
    Ok(response)
}

/// A response with JSON that is already serialised.
pub fn written(json: impl Into<Vec<u8>>) -> Response {
    let mut response = text("application/json", json);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// 201 for a new resource, 200 for an existing one. Both name its location.
pub fn created_or_ok<T: Serialize>(created: bool, location: &str, value: &T) -> Result<Response, Problem> {
    let mut response = with_status(if created { StatusCode::CREATED } else { StatusCode::OK }, value)?;
    if let Ok(location) = HeaderValue::from_str(location) {
        response.headers_mut().insert(LOCATION, location);
    }
    Ok(response)
}

pub fn text(content_type: &'static str, body: impl Into<Vec<u8>>) -> Response {
    let mut response = Response::new(body.into().into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Adds a warning for people, which the command line and the Python package show once.
pub fn with_warning(mut response: Response, warning: Option<impl TryInto<HeaderValue>>) -> Response {
    if let Some(warning) = warning.and_then(|text| text.try_into().ok()) {
        response.headers_mut().append("x-ciro-warning", warning);
    }
    response
}

pub fn empty() -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
