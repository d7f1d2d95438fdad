//! `GET /jobs/{id}/ssh`: a WebSocket that is joined to the SSH server inside a running job.
//!
//! The node decides by the newest state, opens a [pipe](ciro_mesh::pipe) to the worker, and records the connection in
//! the audit. Then [`relay`] passes the bytes until [`entry`] says that the pipe must end.
//!
//! Invariant: no byte passes before the log has accepted the caller's token.

mod entry;
mod relay;

use ciro_base::soft_state::progress::printable;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::OpenPipe;
use ciro_domain::Command;
use ciro_domain::access::Right;
use ciro_mesh::pipe::{OpenError, Pipe};
use futures::FutureExt as _;
use warp::http::header;
use warp::reply::Response;

use self::entry::Entry;
use super::read::read_job;
use crate::Api;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::server::web_socket;

/// The refusals that a worker may name, besides its failures.
const WORKERS_CODES: [Code; 4] = [Code::SshNotPermitted, Code::SshNotAllowed, Code::NotRunning, Code::TooManyPipes];

/// Most bytes of a worker's reason that a client gets.
const REASON_MAX: usize = 400;

pub(super) fn route() -> Route {
    let about = "The connection is now a WebSocket (RFC 6455). Its binary messages of up to 256 KiB carry SSH, and an \
                 empty one ends the client's input. A refusal is also in the header X-Ciro-Refusal";
    Route::get(Right::Submit, "/jobs/{id}/ssh", "Connect to the SSH server in a running job of the caller", connect)
        .answers_raw(101, about, vec![])
        .write()
        .problems(&WORKERS_CODES)
        .problems(&[Code::UnknownJob, Code::NotOwnJob, Code::WorkerUnreachable, Code::CrossOrigin])
        .problems(&[Code::NotCaughtUp, Code::ArchiveDamaged])
}

async fn connect(api: Api, request: Request) -> Result<Response, Problem> {
    refuse_pages(&request)?;
    let id = request.job()?;
    let entry = read_job(&api, id, |state, job| Entry::decide(state, job, &request)).await??;
    if request.is_head {
        return Err(Problem::new(Code::InvalidHeader, "only GET opens a WebSocket"));
    }
    let response = web_socket::acceptance(&request.headers)?;

    let place = api.context.open_pipes.take(id, entry.source)?;
    let pipe = open(&api, &entry).await?;
    api.write(Command::Enter { job: id, attempt: entry.attempt }).await?;
    api.client().read(|state| entry.check_caller(state))?;

    request.connection.upgrade.set(Box::new(move |stream, read| {
        async move {
            let must_end = entry.must_end(&api, pipe.closed());
            relay::run(stream, read, (pipe, place), must_end, api.tasks.token()).await;
        }
        .boxed()
    }));
    Ok(response)
}

/// A browser lets any site's page open a WebSocket to any address, and names the page in `Origin`.
fn refuse_pages(request: &Request) -> Result<(), Problem> {
    if !request.headers.contains_key(header::ORIGIN) {
        return Ok(());
    }
    let problem = Problem::new(Code::CrossOrigin, "no web page may connect to a job").field("Origin");
    Err(problem.hint("Use a program that sends no Origin, such as `ciro ssh`."))
}

async fn open(api: &Api, entry: &Entry) -> Result<Pipe, Problem> {
    let header = OpenPipe { attempt: Some(wire::attempt_ref(entry.job, entry.attempt)), client: entry.client.clone() };
    let opened = api.context.mesh.open_pipe(entry.worker, &wire::encode(&header)).await;
    opened.map_err(|error| match &error {
        OpenError::Unreachable => Problem::new(Code::WorkerUnreachable, error.to_string()),
        OpenError::TooMany => Problem::new(Code::TooManyPipes, error.to_string()),
        OpenError::Refused { code, .. } => {
            let known = WORKERS_CODES.into_iter().find(|known| known.as_str() == code);
            Problem::new(known.unwrap_or(Code::WorkerUnreachable), printable(&error.to_string(), REASON_MAX))
        }
    })
}
