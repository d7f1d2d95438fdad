//! `GET /jobs/keyed`: finds the jobs of an `Idempotency-Key` without their submission.

use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::read::source_of;
use super::submit::id_of_key;
use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, respond};

const IDS_MAX: u64 = 1_000;

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/keyed", "Find the jobs that the caller has submitted with a key", get)
        .param(Param::new("key", Kind::Text(255), "The Idempotency-Key of a submission, or of a batch."))
        .fresh()
        .answers::<KeyedJobs>(200, "The job, or the first 1000 jobs of the batch")
        .problems(&[Code::InvalidField])
}

#[derive(Default, Serialize, ToSchema)]
struct KeyedJobs {
    /// Up to the first one that is unknown or removed.
    ids: Vec<String>,
    /// Also those that retention has removed, and those after them, while the cluster remembers their keys.
    all_ids: Vec<String>,
    removed_ids: Vec<String>,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let key = request.text("key").ok_or_else(|| Problem::new(Code::InvalidField, "key is missing").field("key"))?;
    let mut found = KeyedJobs::default();
    if !found.add(&api, &request, "api", key).await? {
        for index in 0..IDS_MAX {
            if !found.add(&api, &request, "api batch", &format!("{key}#{index}")).await? {
                break;
            }
        }
    }
    respond::json(&found)
}

impl KeyedJobs {
    /// Whether the caller has used the key.
    async fn add(&mut self, api: &Api, request: &Request, scope: &str, key: &str) -> Result<bool, Problem> {
        let id = id_of_key(api, request.caller.source, scope, key);
        match source_of(api, id).await? {
            Some(source) if request.caller.scope.finds(source) => {
                self.ids.extend(self.removed_ids.is_empty().then(|| id.to_string()));
            }
            None if api.client().read(|state| state.remembers(id)) => self.removed_ids.push(id.to_string()),
            _ => return Ok(false),
        }
        self.all_ids.push(id.to_string());
        Ok(true)
    }
}
