//! `POST /files/{sha256}/verify`: every member reads its whole copy of a file, and repairs it.

use ciro_bodies::files::{Copies, CopyBody};
use ciro_domain::access::Right;
use ciro_domain::files::{FileError, FileKey, FileRef, Place};
use ciro_files::{CopyState, Error};
use warp::reply::Response;

use super::{entry, key, named_owner, owner_param};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, respond};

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
    let copies =
        states.into_iter().map(|(holder, state)| CopyBody { holder, state: state.as_str().to_owned() }).collect();
    respond::json(&Copies { sha256: key.sha256.to_string(), done, copies })
}
