//! `POST /callbacks/check`: tells a client before its uploads whether the leader would call an address.

use ciro_domain::access::Right;
use ciro_submission::callback::check_host;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, respond};

const BODY_MAX: usize = 16 << 10;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CallbackToCheck {
    callback_url: String,
}

#[derive(Serialize, ToSchema)]
struct CheckedCallback {
    allowed: bool,
}

pub fn route() -> Route {
    Route::post(Right::Submit, "/callbacks/check", "Check a callback URL and the address of its host", check)
        .takes::<CallbackToCheck>(true, BODY_MAX)
        .answers::<CheckedCallback>(200, "The leader may call it. Nothing was sent")
        .problems(&[Code::InvalidField, Code::UnavailableField])
}

async fn check(api: Api, request: Request) -> Result<Response, Problem> {
    let CallbackToCheck { callback_url } = decode::json(&request.body)?;
    let checked = check_host(&callback_url, api.limits().submission_limits.callbacks, &api.callback_hosts);
    let too_slow = |_| Problem::new(Code::InvalidField, "callback_url has a host that the node has not found in time");
    tokio::time::timeout(api.limits().read_deadline, checked).await.map_err(too_slow)??;
    respond::json(&CheckedCallback { allowed: true })
}
