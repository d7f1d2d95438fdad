//! Uploads: in one request, or in several that each continue at an offset.

use std::time::Duration;

use ciro_domain::Digest;
use ciro_domain::access::Right;
use ciro_domain::files::{FileKey, Kind};
use ciro_files::Upload;
use serde::Serialize;
use utoipa::ToSchema;
use warp::http::{Method, StatusCode};
use warp::reply::Response;

use super::{PATH, key};
use crate::problem::{Code, Problem};
use crate::request::params::{self, Param};
use crate::request::{Request, content_length};
use crate::route::Route;
use crate::{Api, respond};

const SIZE_MAX: u64 = 1 << 40;

#[derive(Serialize, ToSchema)]
#[schema(as = Upload)]
struct UploadBody {
    sha256: String,
    /// In bytes.
    size: u64,
    /// Whether the cluster has the file, so that jobs can name it.
    stored: bool,
    /// Bytes that have arrived: the upload continues here.
    offset: u64,
}

pub fn routes() -> Vec<Route> {
    let number = |name, max, about| Param::new(name, params::Kind::Integer { min: 0, max }, about);
    let size = || number("size", SIZE_MAX, "Size of the whole file. By default the offset and the body's length.");
    let refusals =
        [Code::FileTooLarge, Code::FilesFull, Code::FilesUnavailable, Code::MissingField, Code::UnavailableField];
    vec![
        Route::new(Right::Submit, Method::PUT, PATH, "Upload a file, or a part of it", put)
            .param(size())
            .param(number("offset", SIZE_MAX, "Position of the body in the file. By default 0."))
            .param(number("wait_secs", 3_600, "Answer 202 if the copies take longer. By default the answer waits."))
            .takes_stream()
            .answers::<UploadBody>(201, "Stored: a majority of the voters, or the bucket, has the file on disk")
            .answers::<UploadBody>(200, "The caller has the file already. Its retention time starts again")
            .answers::<UploadBody>(202, "Not stored yet: continue at the offset, if need be without a body")
            .write()
            .problems(&refusals)
            .problems(&[Code::DigestMismatch, Code::UploadOffset]),
        Route::post(Right::Submit, "/files/{sha256}/upload", "Ask where an upload begins or continues", prepare)
            .param(size())
            .answers::<UploadBody>(200, "If the caller has the file already, its retention time starts again")
            .write()
            .problems(&refusals),
    ]
}

fn answer(status: StatusCode, key: FileKey, size: u64, offset: Option<u64>) -> Result<Response, Problem> {
    let body =
        UploadBody { sha256: key.sha256.to_string(), size, stored: offset.is_none(), offset: offset.unwrap_or(size) };
    respond::with_status(status, &body)
}

fn no_size() -> Problem {
    Problem::new(Code::MissingField, "the size of the file is missing").field("size").hint("Add ?size=BYTES.")
}

async fn prepare(api: Api, request: Request) -> Result<Response, Problem> {
    let (key, size, files) = (key(&request)?, request.integer("size").ok_or_else(no_size)?, &api.context.files);
    if files.renew(key, size, Kind::Upload).await? {
        return answer(StatusCode::OK, key, size, None);
    }
    answer(StatusCode::OK, key, size, Some(files.upload_offset(key, size).await?))
}

async fn put(api: Api, request: Request) -> Result<Response, Problem> {
    let (key, offset) = (key(&request)?, request.integer("offset").unwrap_or(0));
    // Some clients send no length with an empty body.
    let length = content_length(&request.headers).or((key.sha256 == Digest::of(b"")).then_some(0));
    let end = length.map(|length| offset.saturating_add(length));
    let size = request.integer("size").or(end).ok_or_else(no_size)?;
    if end.unwrap_or(offset) > size {
        return Err(too_long(size));
    }
    if api.context.files.renew(key, size, Kind::Upload).await? {
        return answer(StatusCode::OK, key, size, None);
    }
    let mut upload = api.context.files.upload(key, size, offset).await?;
    receive(&api, &request, &mut upload, size - offset).await?;
    let received = upload.flush().await?;
    if received < size {
        return answer(StatusCode::ACCEPTED, key, size, Some(received));
    }
    let wait = request.integer("wait_secs").map(Duration::from_secs);
    tokio::select! {
        biased;
        stored = upload.finish() => stored.map_err(Problem::from).and_then(|()| answer(StatusCode::CREATED, key, size, None)),
        () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {
            answer(StatusCode::ACCEPTED, key, size, Some(size))
        }
    }
}

async fn receive(api: &Api, request: &Request, upload: &mut Upload, most: u64) -> Result<(), Problem> {
    let Some(stream) = &request.stream else { return Ok(()) };
    let (mut body, mut left) = (stream.lock().await, most);
    while let Some(part) = body.next_within(api.limits().body_timeout).await? {
        left = left.checked_sub(part.len() as u64).ok_or_else(|| too_long(most))?;
        upload.write(&part).await?;
    }
    Ok(())
}

fn too_long(size: u64) -> Problem {
    Problem::new(Code::BodyTooLarge, format!("the body goes beyond the {size} bytes that the file has left"))
}
