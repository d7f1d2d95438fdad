//! `GET /files`: the stored files, and how full the store is.

use std::collections::BTreeMap;

use ciro_bodies::files::FileBody;
use ciro_domain::access::ClientId;
use ciro_domain::files::{File, FileKey, Kind, Owner};
use ciro_domain::jobs::job::Source;
use ciro_domain::{Digest, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::{Need, Scope};
use crate::lists::pagination::{self, Page};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

/// Bytes of a cursor: an owner and a digest.
const CURSOR: usize = 40;

#[derive(Serialize, ToSchema)]
struct FileList {
    files: Vec<FileBody>,
    next_cursor: Option<String>,
    /// Of the files that the caller may list.
    used_files: u64,
    used_bytes: u64,
    /// The limits of the store, and that for one file.
    max_files: u64,
    max_bytes: u64,
    max_file_bytes: u64,
}

pub fn route() -> Route {
    Route::get(Need::SeeJobs, "/files", "List stored files, by owner and digest", list)
        .params(pagination::params(&[CURSOR]))
        .fresh()
        .answers::<FileList>(200, "A page of files")
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    let state = api.client().view();
    let only = (request.caller.scope != Scope::All).then(|| Owner::of(request.caller.source));
    let cursor = pagination::after::<CURSOR>(&request)
        .and_then(|bytes| Some(FileKey { owner: Owner(*bytes.first_chunk()?), sha256: Digest(*bytes.last_chunk()?) }));
    let first = only.map(|owner| FileKey { owner, sha256: Digest::default() });
    let entries = state.files().after(cursor.max(first)).take_while(|(key, _)| only.is_none_or(|own| key.owner == own));
    let clients =
        state.access().tokens().map(|token| (Owner::of(Source::Client(ClientId::of(&token.client))), &*token.client));
    let (clients, mut page) = (clients.collect(), Page::<_, CURSOR>::of(&request));
    for (key, file) in entries.filter(|(_, file)| file.kind.is_visible()) {
        let bytes = std::array::from_fn(|at| if at < 8 { key.owner.0[at] } else { key.sha256.0[at - 8] });
        if !page.push(bytes, || body(&state, &clients, key, file)) {
            break;
        }
    }
    let ((files, next_cursor), quotas) = (page.finish(), state.files().quotas());
    let used = only.map_or(state.files().usage(), |owner| state.files().usage_of(owner));
    respond::json(&FileList {
        files,
        next_cursor,
        used_files: used.files,
        used_bytes: used.bytes,
        max_files: quotas.files,
        max_bytes: quotas.total_bytes,
        max_file_bytes: quotas.file_bytes,
    })
}

fn body(state: &State, clients: &BTreeMap<Owner, &str>, key: FileKey, file: File) -> FileBody {
    FileBody {
        sha256: key.sha256.to_string(),
        size: file.size,
        kind: if file.kind == Kind::Upload { "upload".to_owned() } else { "output".to_owned() },
        owner: hex::encode(key.owner.0),
        client: clients.get(&key.owner).map(|name| (*name).to_owned()),
        place: if state.files().is_in_bucket(key) { "bucket".to_owned() } else { "nodes".to_owned() },
        in_use: state.holds_file(&key),
        spare: state.is_spare(&file),
        expires_at: json_format::time(file.used_at.after_ms(state.files().quotas().keep_ms)),
    }
}
