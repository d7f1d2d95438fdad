//! Join requests. Nodes answer only these to non-members, and the questions of [`super::formation`].
//!
//! A request names a data directory and may contain an invitation; the sender is identified by its key. Any member
//! accepts it, and the leader answers from the replicated state, so a repeated request gets the same answer. An
//! invalid request is refused without a log entry, and counts against the sender.

use std::time::Duration;

use bytes::Bytes;
use ciro_domain::NodeId;
use ciro_domain::command::{Command, Rejection};
use ciro_domain::membership::{ADDRESS_MAX, MemberRecord, MembershipCommand, MembershipError, Secret};
use ciro_mesh::Lane;
use openraft::async_runtime::WatchReceiver;

use super::formation::{self, FormationRequest};
use crate::context::{NodeContext, Route};
use crate::handle::Handle;
use crate::messages::{self, Answer, ForwardedJoinRequest, Frame, JoinRequest};
use crate::{Error, Leadership, linearizable_read};

/// Join requests that are processed at once. Others are told to retry.
pub(crate) const JOIN_REQUESTS_MAX: usize = 32;

/// Upper bound for the processing time of a join request.
const LIMIT_MAX: Duration = Duration::from_secs(10);

/// Answers a join request, here or through the leader.
pub(crate) async fn serve(client: &Handle, peer: NodeId, body: &[u8]) -> Result<Bytes, Error> {
    let context = &client.context;
    let (kind, body) = body.split_first().ok_or_else(|| Error::Setup("empty request".into()))?;
    if *kind == FormationRequest::KIND {
        let request =
            messages::read_request(body).inspect_err(|_| context.transport.penalise(peer, "malformed_knock"))?;
        return formation::serve(client, peer, request).await;
    }
    if *kind != JoinRequest::KIND {
        context.transport.penalise(peer, "malformed_knock");
        return Err(Error::Setup(format!("unknown request kind {kind} on this lane")));
    }
    let join_request: JoinRequest =
        messages::read_request(body).inspect_err(|_| context.transport.penalise(peer, "malformed_knock"))?;
    if !is_inside(context) {
        return Err(Error::Setup("this node is not a member itself".into()));
    }
    let Ok(_held) = context.join_permits.try_acquire() else {
        return messages::answer::<JoinRequest>(&Answer::Later("too many nodes try to join at the same time".into()));
    };
    let answer = ask(client, peer, join_request).await;
    if let Answer::Denied(
        denied @ (MembershipError::UnknownInvitation | MembershipError::Expired | MembershipError::Used),
    ) = &answer
    {
        tracing::warn!(%peer, %denied, "refused a node that asked to join");
        context.transport.penalise(peer, "wrong_invitation");
    }
    messages::answer::<JoinRequest>(&answer)
}

/// Whether Raft's membership lists this node.
fn is_inside(context: &NodeContext) -> bool {
    let metrics = context.raft.metrics();
    metrics.borrow_watched().membership_config.membership().get_node(&context.node).is_some()
}

async fn ask(client: &Handle, peer: NodeId, join_request: JoinRequest) -> Answer {
    let limit = Duration::from_millis(join_request.limit_ms).min(LIMIT_MAX);
    match client.context.route() {
        Route::Here { .. } => judge(client, peer, &join_request).await,
        Route::There(leader) => {
            let frame = ForwardedJoinRequest { peer, join_request };
            let sent = client.context.link.send(leader, Lane::Forward, &frame, limit).await;
            sent.unwrap_or_else(|failure| Answer::Later(format!("the leader did not answer: {failure:?}")))
        }
        Route::Nowhere => Answer::Later("no leader is known".into()),
    }
}

/// On the leader. The asking node stops after a refusal, so a refusal is sent only after a quorum has confirmed this
/// leader.
pub(crate) async fn judge(client: &Handle, peer: NodeId, join_request: &JoinRequest) -> Answer {
    let answer = weigh(client, peer, join_request).await;
    if matches!(answer, Answer::Welcome(_) | Answer::Later(_)) {
        return answer;
    }
    let limit = Duration::from_millis(join_request.limit_ms).min(LIMIT_MAX);
    match linearizable_read::read_index(&client.context.raft, limit).await {
        Ok(_) => answer,
        Err(error) => Answer::Later(format!("not certain to lead: {error}")),
    }
}

async fn weigh(client: &Handle, peer: NodeId, join_request: &JoinRequest) -> Answer {
    let context = &client.context;
    let Leadership::Leading { term } = *context.leadership.borrow() else {
        return Answer::Later("the leader has just changed".into());
    };
    if join_request.address.len() > ADDRESS_MAX {
        return Answer::Denied(MembershipError::UnknownInvitation);
    }
    let known = client.read(|state| state.members().known(peer).cloned());
    let incarnation = known.as_ref().and_then(|known| known.incarnation).or_else(|| context.peers.known(peer));
    if incarnation.is_some_and(|incarnation| incarnation != join_request.incarnation) {
        return Answer::Denied(MembershipError::OtherStore(peer));
    }
    let Some(act) = wanted_act(peer, join_request, known.as_ref()) else {
        return match known {
            Some(known) if known.is_wanted() => welcome(client),
            Some(_) => Answer::Gone,
            None => Answer::Stranger,
        };
    };
    match client.read(|state| state.members().check(&act, state.now())) {
        Ok(true) => {}
        Ok(false) => return welcome(client),
        Err(denied) => return deny(denied, known.as_ref()),
    }
    let limit = Duration::from_millis(join_request.limit_ms).min(LIMIT_MAX);
    let committed = client.submit_as_leader(term, vec![Command::Member(act)], limit).await;
    match committed.map(|committed| committed.replies.into_iter().next()) {
        Ok(Some(Ok(_))) => {
            tracing::info!(%peer, address = join_request.address, "a node joins the cluster");
            welcome(client)
        }
        Ok(Some(Err(Rejection::Member(denied)))) => deny(denied, known.as_ref()),
        other => Answer::Later(format!("not written: {other:?}")),
    }
}

/// The command that has to be committed before the answer, if any.
fn wanted_act(node: NodeId, join_request: &JoinRequest, known: Option<&MemberRecord>) -> Option<MembershipCommand> {
    let incarnation = join_request.incarnation;
    match known.filter(|known| known.is_wanted()) {
        Some(known) if known.incarnation.is_some() => None,
        Some(_) => Some(MembershipCommand::Met { node, incarnation }),
        None => {
            let id = Secret(join_request.secret?).id();
            Some(MembershipCommand::Redeem { id, node, incarnation, address: join_request.address.clone() })
        }
    }
}

fn deny(denied: MembershipError, known: Option<&MemberRecord>) -> Answer {
    match denied {
        MembershipError::InFlight { .. } => Answer::Later(denied.to_string()),
        // A former member that shows its old invitation needs a new one.
        MembershipError::Used | MembershipError::Expired | MembershipError::UnknownInvitation if known.is_some() => {
            Answer::Gone
        }
        denied => Answer::Denied(denied),
    }
}

fn welcome(client: &Handle) -> Answer {
    let raft_members = |state: &ciro_domain::State| {
        state.members().raft_members().map(|(node, known)| (node, known.address.to_string())).collect()
    };
    Answer::Welcome(client.read(raft_members))
}
