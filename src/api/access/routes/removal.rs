//! `DELETE /invitations/{name}`: removes a person, with all lines, workers and tokens of that client.
//!
//! The lines end first, so that none gives a token afterwards. An interrupted request can be repeated.

use std::collections::BTreeSet;

use ciro_domain::access::{AccessCommand, Right, TicketCommand, TokenId};
use ciro_domain::{Command, State, WorkerId};
use warp::reply::Response;

use super::fields::name;
use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, respond};

pub fn route() -> Route {
    let about_admins = "true: also if one of the tokens has the right admin.";
    Route::delete(Need::AlwaysAdmin, "/invitations/{name}", "Revoke a person's invitations, tokens and workers", remove)
        .param(Param::new("admins", Kind::Choice(vec!["true", "false"]), about_admins))
        .answers_raw(
            204,
            "The secrets and all tokens of that client are revoked, and the workers are dismissed",
            vec![],
        )
        .write()
        .problems(&[Code::UnknownInvitation, Code::NeedsAdminToken, Code::Conflict])
}

/// The client's tokens that are not revoked, and whether each is an administrator's. An expired one could be renewed.
fn tokens_of(state: &State, client: &str) -> Vec<(TokenId, bool)> {
    let tokens = state.access().tokens_of(client).filter(|token| token.revoked_at.is_none());
    tokens.map(|token| (token.id, token.rights.has(Right::Admin))).collect()
}

/// The workers of this name's lines, except those that another line has admitted since an earlier removal.
fn workers_of(state: &State, name: &str) -> BTreeSet<WorkerId> {
    let removed = state.access().removed_workers();
    let own = state.access().tickets().filter(|ticket| *ticket.name == *name);
    own.filter_map(|it| it.worker().filter(|worker| it.revoked_at.is_none() || removed.contains(worker))).collect()
}

/// `worker trust`, or closing the cluster, may have given a worker more than its line did.
async fn dismiss(api: &Api, worker: WorkerId) -> Result<(), Problem> {
    if api.client().read(|state| state.access().admitted().any(|it| *it == worker)) {
        api.write(Command::Access(AccessCommand::DismissWorker { worker })).await?;
    }
    if api.client().read(|state| state.trust().trusted().any(|it| it == worker)) {
        api.write(Command::Access(AccessCommand::DistrustWorker(worker))).await?;
    }
    Ok(())
}

fn unfinished(problem: Problem) -> Problem {
    match problem.code {
        Code::NeedsAdminToken => {
            problem.hint("All else of this name is revoked. Create another administrator, and repeat this.")
        }
        _ => problem,
    }
}

async fn remove(api: Api, request: Request) -> Result<Response, Problem> {
    let name = name("name", request.path("name"))?;
    let takes_admins = request.text("admins") == Some("true");
    let view = api.client().view();
    let is_invited = view.access().tickets().any(|ticket| ticket.name == name);
    if !is_invited && view.access().tokens_of(&name).next().is_none() {
        return Err(Problem::new(Code::UnknownInvitation, "no invitation and no client has this name")
            .hint("`ciro-coordinator invite --list` and `token list` show them."));
    }
    if let Some((id, _)) = tokens_of(&view, &name).into_iter().find(|(_, is_admin)| *is_admin && !takes_admins) {
        return Err(Problem::new(Code::Conflict, format!("the token {id} of this client has the right admin"))
            .hint("Nothing was changed. To revoke it too, add --yes, or in a request admins=true."));
    }
    if is_invited {
        api.write(Command::Access(AccessCommand::Ticket(TicketCommand::Revoke { name: name.clone() }))).await?;
    }
    for worker in &workers_of(&view, &name) | &api.client().read(|state| workers_of(state, &name)) {
        dismiss(&api, worker).await?;
    }
    let own = request.caller.token.as_ref().map(|token| token.id);
    let mut tokens = api.client().read(|state| tokens_of(state, &name));
    tokens.retain(|(_, is_admin)| takes_admins || !is_admin);
    // The last administrator's token stays, and the caller needs its own until the end.
    tokens.sort_by_key(|(id, is_admin)| (*is_admin, Some(*id) == own));
    for (token, _) in tokens {
        api.write(Command::Access(AccessCommand::Revoke { token, force: false })).await.map_err(unfinished)?;
    }
    Ok(respond::empty())
}
