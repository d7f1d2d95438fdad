//! `POST /files/{sha256}/verify`: every member reads its whole copy of a file, and repairs it.

use ciro_domain::access::Right;
use ciro_domain::files::{FileError, FileKey, FileRef, Place};
use ciro_files::{CopyState, Error};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::{entry, key, named_owner, owner_param};
use crate::params::{Kind, Param};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

#[derive(Serialize, ToSchema)]
#[schema(as = FileCopies)]
struct Copies {
    sha256: String,
    /// False while a copy is being checked: repeat the request with begin=false.
    done: bool,
    copies: Vec<CopyBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = FileCopy)]
struct CopyBody {
    /// A member's id, `bucket`, or `parts` for a split checkpoint. Of the last two, only the existence is checked.
    holder: String,
    /// missing: the member cannot get an intact copy now. unknown: it does not answer, or runs an earlier release.
    #[schema(pattern = "^(intact|repaired|checking|missing|lost|unknown)$")]
    state: &'static str,
}

pub fn route() -> Route {
    Route::post(Right::Operate, "/files/{sha256}/verify", "Check and repair all copies of a file", verify)
        .param(owner_param())
        .param(Param::new("begin", Kind::Choice(vec!["true", "false"]), "false: only ask how far the check is."))
        .fresh()
        .answers::<Copies>(200, "The state of each copy")
        .problems(&[Code::UnknownFile, Code::FilesUnavailable])
}

async fn verify(api: Api, request: Request) -> Result<Response, Problem> {
    let own = key(&request)?;
    let key = FileKey { owner: named_owner(&request).unwrap_or(own.owner), ..own };
    let (file, files) = (entry(&api, key).ok_or(FileError::Unknown(key.sha256))?, &api.context.files);
    let states: Vec<(String, CopyState)> = if file.place == Place::Members {
        let begin = request.text("begin") != Some("false");
        let states = files.verify(FileRef { sha256: key.sha256, size: file.size }, begin).await;
        states.into_iter().map(|(member, state)| (member.to_string(), state)).collect()
    } else {
        let state = match files.probe(key, file).await {
            Err(Error::Lost(_)) => CopyState::Lost,
            probed => probed.map(|()| CopyState::Intact)?,
        };
        vec![(if file.place == Place::Parts { "parts" } else { "bucket" }.to_owned(), state)]
    };
    let done = states.iter().all(|(_, state)| *state != CopyState::Checking);
    let copies = states.into_iter().map(|(holder, state)| CopyBody { holder, state: state.as_str() }).collect();
    respond::json(&Copies { sha256: key.sha256.to_string(), done, copies })
}
