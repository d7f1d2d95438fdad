//! `GET /jobs/keyed`: finds the jobs of an `Idempotency-Key` without their submission.

use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::read::source_of;
use super::submit::id_of_key;
use crate::access::Need;
use crate::params::{Kind, Param};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

const IDS_MAX: u64 = 1_000;

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/keyed", "Find the jobs that the caller has submitted with a key", get)
        .param(Param::new("key", Kind::Text(255), "The Idempotency-Key of a submission, or of a batch."))
        .fresh()
        .answers::<KeyedJobs>(200, "The job, or the first 1000 jobs of the batch up to one that is unknown")
        .problems(&[Code::InvalidField])
}

#[derive(Serialize, ToSchema)]
struct KeyedJobs {
    ids: Vec<String>,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let key = request.text("key").ok_or_else(|| Problem::new(Code::InvalidField, "key is missing").field("key"))?;
    let mut ids = Vec::from_iter(find(&api, &request, "api", key).await?);
    if ids.is_empty() {
        for index in 0..IDS_MAX {
            let Some(id) = find(&api, &request, "api batch", &format!("{key}#{index}")).await? else { break };
            ids.push(id);
        }
    }
    respond::json(&KeyedJobs { ids })
}

async fn find(api: &Api, request: &Request, scope: &str, key: &str) -> Result<Option<String>, Problem> {
    let id = id_of_key(api, request.caller.source, scope, key);
    let is_visible = source_of(api, id).await?.is_some_and(|source| request.caller.scope.finds(source));
    Ok(is_visible.then(|| id.to_string()))
}
