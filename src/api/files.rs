//! `/files`: files that are named by their digest. See [`ciro_domain::files`].
//!
//! A caller reads and uploads only its own files. Those who may see or change all jobs may list and remove all files.

mod list;
mod upload;
mod verify;

use std::ops::Range;

use ciro_domain::access::Right;
use ciro_domain::files::{File, FileCommand, FileError, FileKey, FileRef, Kind, Owner, Place};
use ciro_domain::{Digest, Rejection};
use ciro_files::Error;
use futures::{StreamExt as _, stream};
use tokio::sync::oneshot;
use warp::reply::Response;

use super::Api;
use super::access::{Need, Scope};
use super::problem::{Code, Problem};
use super::request::Request;
use super::request::params::{self, Param};
use super::respond;
use super::respond::download::{self, IF_NONE_MATCH, IF_RANGE, RANGE};
use super::route::Route;

const PATH: &str = "/files/{sha256}";

pub fn routes() -> Vec<Route> {
    let bytes = || vec![("application/octet-stream", serde_json::json!({"type": "string", "format": "binary"}))];
    let get = Route::get(Right::Submit, PATH, "Download a file of the caller", get)
        .header(RANGE)
        .header(IF_NONE_MATCH)
        .header(IF_RANGE)
        .fresh()
        .answers_raw(200, "The whole file", bytes())
        .answers_raw(206, "The requested part", bytes())
        .answers_raw(304, "The client's copy is current", vec![])
        .problems(&[Code::UnknownFile, Code::FileLost, Code::FilesUnavailable, Code::RangeBeyond, Code::Overloaded]);
    let remove = Route::delete(Need::ChangeJobs, PATH, "Remove a file that no unfinished job needs", remove)
        .param(owner_param())
        .answers_raw(204, "The file was removed", vec![])
        .write()
        .problems(&[Code::UnknownFile, Code::FileInUse]);
    [vec![list::route(), verify::route(), get, remove], upload::routes()].concat()
}

/// The caller's file in the path.
fn key(request: &Request) -> Result<FileKey, Problem> {
    let text = request.path("sha256");
    let sha256: Digest = format!("0x{}", text.trim_start_matches("0x")).parse().map_err(|_| {
        let problem = Problem::new(Code::InvalidId, "the path has no SHA-256").field("sha256");
        problem.hint("A file is named by 64 hex digits, as `sha256sum FILE` prints them.")
    })?;
    Ok(FileKey::of(request.caller.source, sha256))
}

fn entry(api: &Api, key: FileKey) -> Option<File> {
    api.client().read(|state| state.files().get(&key)).filter(|file| file.kind.is_visible())
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let key = key(&request)?;
    if entry(&api, key).is_none() {
        // The upload may have been acknowledged by another node a moment ago.
        api.client().wait_linearizable(api.limits().read_deadline).await?;
    }
    let file = entry(&api, key).ok_or(FileError::Unknown(key.sha256))?;
    if file.kind == Kind::Checkpoint && !file.is_spare {
        // The job's next checkpoint then leaves this one in place. If the command fails, the download may still succeed.
        let _ = api.client().submit(FileCommand::Downloaded(key).into(), api.limits().write_deadline).await;
    }
    let content = FileRef { sha256: key.sha256, size: file.size };
    download::answer(&request, content, async |range| body(&api, &request, key, file, range).await).await
}

/// A response with a range of a stored file. An output becomes spare when all of it has reached its owner in one response.
pub async fn body(
    api: &Api,
    request: &Request,
    key: FileKey,
    file: File,
    range: Range<u64>,
) -> Result<Response, Problem> {
    if request.is_head {
        api.context.files.probe(key, file).await?;
        return Ok(warp::reply::Reply::into_response(warp::reply::stream(stream::empty::<std::io::Result<Vec<u8>>>())));
    }
    if api.context.files.counts_as_lost(key.sha256) {
        // Otherwise the response could begin, and break off at the lost block.
        api.context.files.probe(key, file).await?;
    }
    let permit = api.downloads.take(request.caller.holder())?;
    let is_checked = file.place == Place::Members || range != (0..file.size);
    let is_taken = range == (0..file.size) && key.owner == Owner::of(request.caller.source);
    let arrival =
        (is_taken && file.kind == Kind::Output && !file.is_spare).then(|| request.connection.arrival.expect());
    let command = if request.is_for_model { FileCommand::Delivered(key) } else { FileCommand::Downloaded(key) };
    let mut parts = api.context.files.read(key, file, range);
    let first = parts.next().await.transpose()?;
    let shared = api.clone();
    let note = async move {
        if let Some(arrival) = arrival {
            shared.tasks.spawn_until_stopped("download-arrival", note_download(shared.clone(), command, arrival));
        }
        None
    };
    let parts = stream::iter(first.map(Ok)).chain(parts).chain(stream::once(note).filter_map(std::future::ready));
    let check = (!is_checked).then_some(FileRef { sha256: key.sha256, size: file.size });
    Ok(download::stream(api, parts.boxed(), check, permit))
}

async fn note_download(api: Api, command: FileCommand, arrival: oneshot::Receiver<()>) {
    if arrival.await.is_ok() {
        // If this fails, the output only stays longer.
        let _ = api.client().submit(command.into(), api.limits().write_deadline).await;
    }
}

/// The parameter that names another client's file.
fn owner_param() -> Param {
    Param::new("owner", params::Kind::Cursor(&[8]), "The owner in GET /files. By default the caller.")
}

fn named_owner(request: &Request) -> Option<Owner> {
    request.text("owner").and_then(|text| hex::decode(text).ok()?.try_into().ok()).map(Owner)
}

async fn remove(api: Api, request: Request) -> Result<Response, Problem> {
    let mut key = key(&request)?;
    if let Some(owner) = named_owner(&request).filter(|owner| *owner != key.owner) {
        if request.caller.scope != Scope::All {
            return Err(FileError::Unknown(key.sha256).into());
        }
        api.note("file_remove", format!("{} of {}", key.sha256, hex::encode(owner.0))).await?;
        key.owner = owner;
    }
    api.write(FileCommand::Remove(key).into()).await?;
    Ok(respond::empty())
}

impl From<FileError> for Problem {
    fn from(error: FileError) -> Self {
        let code = match error {
            FileError::Missing { .. } | FileError::Unknown(_) | FileError::SecretsDeleted => Code::UnknownFile,
            FileError::InUse(_) => Code::FileInUse,
            FileError::TooLarge { .. } => Code::FileTooLarge,
            FileError::Full { .. } | FileError::OwnerFull { .. } => Code::FilesFull,
            FileError::Unfetched(_) => Code::UnfetchedRuns,
            FileError::TooFewCopies => Code::FilesUnavailable,
            FileError::SecretsInOpenCluster => {
                let problem = Self::new(Code::UnavailableField, error.to_string()).field("secrets");
                return problem.hint(
                    "Any peer could read them. Use --trusted or --worker, or: ciro-coordinator worker admission closed",
                );
            }
        };
        Self::new(code, error.to_string())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Refused(refusal) => return Rejection::into(refusal),
            Error::Digest(_) => Code::DigestMismatch,
            Error::Offset(_) => Code::UploadOffset,
            Error::Busy => Code::Overloaded,
            Error::NoRoom(_) => Code::FilesFull,
            Error::Unavailable(_) | Error::DiskFailed(_) => Code::FilesUnavailable,
            Error::Lost(_) => Code::FileLost,
        };
        Self::new(code, error.to_string())
    }
}
