//! The server side of requests from other members.
//!
//! Only members are served, and only after a hello. An error returned here reaches the sender as a refusal, which it
//! takes for "no effect". So an error that may follow an effect is sent as an answer instead.

use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock;
use ciro_base::telemetry::request;
use ciro_domain::NodeId;
use ciro_mesh::Lane;

use super::archive::fetch;
use super::codec::Blob;
use super::context::NodeContext;
use super::handle::{Handle, is_submit};
use super::messages::{
    Append, Ballot, ChangeMembers, ClockRequest, ForwardedJoinRequest, Frame, HandOver, Hello, LeaseIndex,
    MemberHealthRequest, PreBallot, ReadIndex, RemoteError, SegmentRead, SnapshotBegin, SnapshotChunk, SnapshotEnd,
    StateHashRequest, Submit, Submitted, Transfer, answer, read_request,
};
use super::proposal::Scope;
use super::proposal_queue::CommandBatch;
use super::raft_messages::{Appended, follows};
use super::snapshot::install;
use super::trackers::hand_over::Reason;
use super::{Error, linearizable_read, membership};
use super::{
    leadership::{step_down, transfer},
    membership::join_request,
};

/// Upper bound for the processing time of another member's request.
const LIMIT_MAX: Duration = Duration::from_secs(60);

pub(super) async fn serve(client: &Handle, peer: NodeId, lane: Lane, body: Bytes) -> Result<Bytes, Error> {
    let context = &client.context;
    if lane == Lane::Join {
        return join_request::serve(client, peer, &body).await;
    }
    if !context.is_member(peer) {
        // A dismissed member learns its state from the answer to its hello, and gets no other answer.
        if let Some((&Hello::KIND, body)) = body.split_first().filter(|_| context.peers.is_dismissed(peer)) {
            return answer::<Hello>(&context.peers.answer(peer, &read_request(body)?).await?);
        }
        return Err(Error::Setup(format!("peer {peer} is not a member of this cluster")));
    }
    let (kind, body) = body.split_first().ok_or_else(|| Error::Setup("empty request".into()))?;
    if *kind == Hello::KIND && lane == Lane::Control {
        let hello = read_request(body)?;
        return answer::<Hello>(&context.peers.answer(peer, &hello).await?);
    }
    if !context.peers.is_greeted(peer) {
        return Err(Error::Setup("the handshake is missing".into()));
    }
    match lane {
        Lane::Append | Lane::Control => protocol(context, *kind, body).await,
        Lane::Snapshot => snapshot(context, peer, *kind, body).await,
        Lane::Forward => forwarded(client, peer, *kind, body).await,
        Lane::Ask | Lane::Relay | Lane::Worker | Lane::Fetch | Lane::Join | Lane::Files | Lane::Heartbeats => {
            Err(Error::Setup("not a Raft request".into()))
        }
    }
}

async fn protocol(context: &NodeContext, kind: u8, body: &[u8]) -> Result<Bytes, Error> {
    match kind {
        Append::KIND => {
            let request = read_request::<Append>(body)?.0;
            let (came, sign) = (clock::instant(), context.sign(&request));
            let response = context.raft.append_entries(request).await.map_err(stopped)?;
            if follows(&response) {
                context.hear_leader(came, sign);
            }
            answer::<Append>(&Appended::from_raft(&response))
        }
        Ballot::KIND => {
            let request = read_request::<Ballot>(body)?.0.into_raft(context.metrics().vote);
            answer::<Ballot>(&context.raft.vote(request).await.map_err(stopped)?)
        }
        PreBallot::KIND => {
            let request = read_request::<PreBallot>(body)?.0.into_raft(context.metrics().vote);
            let response = context.raft.pre_vote(request).await.map_err(stopped)?;
            if response.vote_granted {
                context.elections().promise();
            }
            answer::<PreBallot>(&response)
        }
        Transfer::KIND => {
            let request = read_request::<Transfer>(body)?.into_raft();
            context.hear_transfer();
            answer::<Transfer>(&context.raft.handle_transfer_leader(request).await.map_err(stopped)?)
        }
        _ => Err(unknown(kind)),
    }
}

async fn snapshot(context: &NodeContext, peer: NodeId, kind: u8, body: &[u8]) -> Result<Bytes, Error> {
    match kind {
        SnapshotBegin::KIND => {
            answer::<SnapshotBegin>(&context.receiver.begin(peer, read_request(body)?, context.room()?).await?)
        }
        SnapshotChunk::KIND => {
            context.receiver.chunk(peer, read_request(body)?).await?;
            answer::<SnapshotChunk>(&())
        }
        SnapshotEnd::KIND => answer::<SnapshotEnd>(&install::end(context, peer, read_request(body)?).await?),
        SegmentRead::KIND => {
            let ask: SegmentRead = read_request(body)?;
            let archive = context.archive.clone();
            let read = move || archive.part(ask.number, &ask.sha256, ask.offset, fetch::PART);
            let part = context.tasks.spawn_blocking(read).await.map_err(stopped)?;
            if let Some(bytes) = &part {
                context.link.pace.passed(bytes.len()).await;
            }
            answer::<SegmentRead>(&part.map(|bytes| Blob(bytes.into())))
        }
        _ => Err(unknown(kind)),
    }
}

async fn forwarded(client: &Handle, peer: NodeId, kind: u8, body: &[u8]) -> Result<Bytes, Error> {
    match kind {
        Submit::KIND => {
            let request: Submit = read_request(body)?;
            note(peer, &request.request_ids, "commands forwarded to us");
            answer::<Submit>(&submit(client, request).await)
        }
        ReadIndex::KIND => {
            let ReadIndex { limit_ms, request_id } = read_request(body)?;
            note(peer, request_id.as_slice(), "request for the committed index");
            answer::<ReadIndex>(
                &linearizable_read::read_index(&client.context.raft, limit(limit_ms)).await.map_err(RemoteError::from),
            )
        }
        HandOver::KIND => {
            let HandOver { to, limit_ms, request_id } = read_request(body)?;
            note(peer, request_id.as_slice(), "request to hand over leadership");
            let moved = transfer::hand_over(&client.context, to, Reason::Asked, limit(limit_ms)).await;
            answer::<HandOver>(&moved.map_err(RemoteError::from))
        }
        LeaseIndex::KIND => {
            read_request::<LeaseIndex>(body)?;
            let index = linearizable_read::lease_index(&client.context.raft, &client.context.options).await;
            answer::<LeaseIndex>(&index.map_err(RemoteError::from))
        }
        MemberHealthRequest::KIND => {
            read_request::<MemberHealthRequest>(body)?;
            answer::<MemberHealthRequest>(&step_down::condition(&client.context))
        }
        StateHashRequest::KIND => {
            read_request::<StateHashRequest>(body)?;
            answer::<StateHashRequest>(&client.context.applied.hashes())
        }
        ClockRequest::KIND => {
            read_request::<ClockRequest>(body)?;
            answer::<ClockRequest>(&clock::now())
        }
        ChangeMembers::KIND => {
            let ChangeMembers { change, force, limit_ms, request_id } = read_request(body)?;
            note(peer, request_id.as_slice(), "request to change the members");
            let decided = membership::decide(client, &change, force, limit(limit_ms)).await;
            answer::<ChangeMembers>(&decided.map_err(RemoteError::from))
        }
        ForwardedJoinRequest::KIND => {
            let ForwardedJoinRequest { peer, join_request } = read_request(body)?;
            answer::<ForwardedJoinRequest>(&join_request::judge(client, peer, &join_request).await)
        }
        _ => Err(unknown(kind)),
    }
}

/// Logs the request ids, so that a client's request can be found in the log of every node that handled it.
fn note(peer: NodeId, request_ids: &[String], what: &str) {
    if tracing::enabled!(tracing::Level::DEBUG) {
        for id in request_ids {
            tracing::debug!(request_id = request::clip(id), from = %peer, "{what}");
        }
    }
}

async fn submit(client: &Handle, request: Submit) -> Result<Submitted, RemoteError> {
    if !client.proposals.admits(Scope::Here) {
        return Err(RemoteError::NoLeader);
    }
    let commands = request.commands.decode().map_err(|error| RemoteError::Invalid(error.to_string()))?;
    let submits = commands.iter().any(is_submit);
    drop(commands);
    client.check_room(submits)?;
    let batch = CommandBatch { commands: request.commands, submits, urgent: true };
    let committed = client.proposals.submit(batch, Scope::Here, limit(request.limit_ms), false).await?;
    Ok(Submitted { index: committed.index, term: committed.term, replies: committed.replies })
}

fn limit(ms: u64) -> Duration {
    Duration::from_millis(ms).min(LIMIT_MAX)
}

fn stopped(error: impl std::fmt::Display) -> Error {
    Error::Setup(error.to_string())
}

fn unknown(kind: u8) -> Error {
    Error::Setup(format!("unknown request kind {kind} on this lane"))
}
