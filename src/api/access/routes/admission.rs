//! `/admission`: which workers may take part.

use ciro_bodies::access::AdmissionBody;
use ciro_domain::Command;
use ciro_domain::access::{AccessCommand, Right, WorkerInvitation};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::http::StatusCode;
use warp::reply::Response;

use super::BODY_MAX;
use super::fields::{DAY_SECS, within};
use crate::access::Need;
use crate::decode::{self, Int};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

/// Validity of an invitation, unless the request says otherwise.
const TTL_SECS: u64 = 3_600;
const TTL_MAX_SECS: u64 = 30 * DAY_SECS;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Right::Operate, "/admission", "Get which workers may take part", status)
            .fresh()
            .answers::<AdmissionBody>(200, "The admission of workers"),
        Route::post(Need::AlwaysAdmin, "/admission", "Open or close the cluster for unknown workers", set)
            .takes::<AdmissionRequest>(true, BODY_MAX)
            .answers::<AdmissionBody>(200, "The new admission")
            .write()
            .problems(&[Code::AccessListFull]),
        Route::post(Need::AlwaysAdmin, "/admission/invitations", "Create an invitation for one worker", invite)
            .takes::<InvitationRequest>(false, BODY_MAX)
            .answers::<Invited>(201, "The invitation, which is not shown again")
            .write()
            .problems(&[Code::AccessListFull]),
        Route::post(Need::AlwaysAdmin, "/admission/workers/{id}", "Admit a worker", admit)
            .answers_raw(204, "The worker may take part", vec![])
            .write()
            .problems(&[Code::AccessListFull, Code::UnknownWorker]),
        Route::delete(
            Need::AlwaysAdmin,
            "/admission/workers/{id}",
            "Take a worker off the list of admitted ones, and unregister it",
            dismiss,
        )
        .answers_raw(204, "While the cluster is closed, the worker may not take part any more", vec![])
        .write()
        .problems(&[Code::UnknownWorker]),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AdmissionChange)]
struct AdmissionRequest {
    /// true: only admitted workers may take part. Registered ones are admitted unless they are banned or drained.
    closed: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = WorkerInvitationRequest)]
struct InvitationRequest {
    /// Validity in seconds.
    #[schema(value_type = u32, default = 3600, minimum = 1, maximum = 2_592_000)]
    ttl_secs: Int,
    /// The worker also becomes trusted.
    trusted: bool,
}

impl Default for InvitationRequest {
    fn default() -> Self {
        Self { ttl_secs: Int(TTL_SECS.into()), trusted: false }
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = WorkerInvitation)]
struct Invited {
    /// The value for `ciro-worker --invitation`. Keep it secret: the first worker that shows it is admitted.
    invitation: String,
}

async fn status(api: Api, _: Request) -> Result<Response, Problem> {
    // `apply` waits while the state is read, so the texts of up to 40 000 ids are made afterwards.
    let (closed, workers): (_, Vec<_>) =
        api.client().read(|state| (state.access().is_closed(), state.access().admitted().copied().collect()));
    respond::json(&AdmissionBody { closed, workers: workers.iter().map(ToString::to_string).collect() })
}

async fn set(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: AdmissionRequest = decode::json(&request.body)?;
    let act = if wish.closed { AccessCommand::CloseAdmission } else { AccessCommand::OpenAdmission };
    api.write(Command::Access(act)).await?;
    status(api, request).await
}

async fn invite(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: InvitationRequest =
        if request.body.is_empty() { Default::default() } else { decode::json(&request.body)? };
    let ttl_ms = within("ttl_secs", wish.ttl_secs, 1, TTL_MAX_SECS)? * 1_000;
    let invitation = WorkerInvitation(rand::random());
    let id = invitation.id();
    let invite = if wish.trusted {
        AccessCommand::InviteTrusted { id, ttl_ms }
    } else {
        AccessCommand::InviteWorker { id, ttl_ms }
    };
    api.write(Command::Access(invite)).await?;
    respond::with_status(StatusCode::CREATED, &Invited { invitation: invitation.to_string() })
}

async fn admit(api: Api, request: Request) -> Result<Response, Problem> {
    api.write(Command::Access(AccessCommand::AdmitWorker { worker: request.worker()? })).await?;
    Ok(respond::empty())
}

async fn dismiss(api: Api, request: Request) -> Result<Response, Problem> {
    let worker = request.worker()?;
    api.write(Command::Access(AccessCommand::DismissWorker { worker })).await?;
    let known = api.client().read(|state| state.worker(worker).is_some());
    if known && api.client().read(|state| state.access().is_closed()) {
        let commands = api.client().read(|state| state.removal_commands(worker));
        api.client().submit_many(commands, api.limits().write_deadline).await?;
    }
    Ok(respond::empty())
}
