//! Requests to any coordinator that answers.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock::{self, Backoff};
use ciro_base::tasks::Tasks;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::worker_request::Body;
use ciro_base::wire::proto::mesh::v1::{
    Finished, Inquiry, ItemReply, RefusedJob, Standing, WorkerReply, WorkerRequest,
};
use ciro_domain::PeerId;
use ciro_mesh::{self as mesh, Error as MeshError, Handle, Lane};
use tokio::time::timeout;

use super::coordinators::Coordinators;

/// Longer than a coordinator may take to commit a log entry.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Time without an answer, besides the network's, after which a second coordinator is asked too. The connections of
/// a killed one may look alive.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The pauses between requests that fail.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(BACKOFF_FIRST, BACKOFF_MAX)
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NoAnswer {
    #[error("no coordinator is connected")]
    Alone,
    #[error("coordinator {0} is not reachable")]
    Failed(PeerId, #[source] MeshError),
    /// The coordinator refuses this request, or is not ready yet.
    #[error("coordinator {0} refused: {1}")]
    Refused(PeerId, String),
    #[error("coordinator {0} could not process the request: {1}")]
    Undecided(PeerId, String),
    #[error("coordinator {0} sent an unexpected answer")]
    Malformed(PeerId),
}

#[derive(Clone)]
pub(crate) struct CoordinatorClient {
    pub mesh: Handle,
    pub coordinators: Coordinators,
    pub tasks: Tasks,
}

impl CoordinatorClient {
    /// Asks one coordinator for a reply to each of `items`; if it is slow, asks another one too. So a request may be
    /// processed twice. A coordinator that does not answer is avoided for a while, so a retry goes to another one.
    pub async fn ask(&self, body: Body, items: usize) -> Result<Vec<ItemReply>, NoAnswer> {
        Ok(self.request(&WorkerRequest { body: Some(body), ..Default::default() }, items).await?.items)
    }

    /// Asks about this worker.
    pub async fn inquire(&self, full: bool) -> Result<Option<Standing>, NoAnswer> {
        let mut standing = self.ask_standing(Inquiry { full, ..Inquiry::default() }).await?;
        if let Some(standing) = standing.as_mut().filter(|it| full && it.refused.is_none()) {
            standing.refused = self.ask_all_for_refusal().await;
        }
        Ok(standing)
    }

    /// Only the leader knows why it keeps a job from this worker. A worker learns the leader from announcements, and one
    /// that all jobs are kept from hears none.
    async fn ask_all_for_refusal(&self) -> Option<RefusedJob> {
        let peers = self.coordinators.all(|peer| self.mesh.is_connected(peer));
        if peers.len() < 2 {
            return None;
        }
        let request = wire::encode(&WorkerRequest { inquiry: Some(Inquiry::default()), ..empty_request() });
        let questions = peers.into_iter().map(|peer| self.ask_once(peer, request.clone(), 0, HEDGE_DELAY));
        let replies = futures::future::join_all(questions).await;
        replies.into_iter().find_map(|reply| reply.ok()?.standing?.refused)
    }

    pub async fn ask_standing(&self, inquiry: Inquiry) -> Result<Option<Standing>, NoAnswer> {
        let request = WorkerRequest { inquiry: Some(inquiry), ..empty_request() };
        Ok(self.request(&request, 0).await?.standing)
    }

    /// Sends a heartbeat to one coordinator. False if it was not taken.
    pub async fn send_heartbeat(&self, heartbeat: Bytes) -> bool {
        let is_connected = |peer| self.mesh.is_connected(peer);
        let Some(peer) = self.coordinators.for_heartbeats(self.mesh.id(), clock::instant(), is_connected) else {
            return false;
        };
        let request = wire::encode(&WorkerRequest { heartbeat, ..empty_request() });
        let reply = self.ask_once(peer, request, 1, HEDGE_DELAY).await;
        let is_taken = reply.is_ok_and(|reply| reply.items.iter().all(|item| item.accepted));
        if !is_taken {
            self.coordinators.avoid(peer, clock::instant());
        }
        is_taken
    }

    async fn request(&self, request: &WorkerRequest, items: usize) -> Result<WorkerReply, NoAnswer> {
        let request = wire::encode(request);
        let peer = self.next().ok_or(NoAnswer::Alone)?;
        let mut first = pin!(self.ask_peer(peer, request.clone(), items));
        if let Ok(answer) = timeout(HEDGE_DELAY + self.mesh.network_time(peer, request.len()), &mut first).await {
            return answer;
        }
        self.coordinators.avoid(peer, clock::instant());
        let Some(other) = self.next().filter(|other| *other != peer) else { return first.await };
        let mut second = pin!(self.ask_peer(other, request, items));
        tokio::select! {
            answer = &mut first => if answer.is_ok() { answer } else { second.await },
            answer = &mut second => if answer.is_ok() { answer } else { first.await },
        }
    }

    pub fn is_cut_off(&self) -> bool {
        self.coordinators.is_cut_off(|peer| self.mesh.is_connected(peer))
    }

    pub fn next(&self) -> Option<PeerId> {
        self.coordinators.choose(clock::instant(), |peer| self.mesh.is_connected(peer))
    }

    /// Runs as a task until the request times out: the mesh must learn that this peer does not answer, even if another
    /// one did.
    async fn ask_peer(&self, peer: PeerId, request: Bytes, items: usize) -> Result<WorkerReply, NoAnswer> {
        let (coordinator_client, stopped) = (self.clone(), self.tasks.token().clone());
        let asked = self.tasks.spawn("ask", async move {
            let answer = tokio::select! {
                answer = coordinator_client.ask_once(peer, request, items, ANSWER_LIMIT) => answer,
                () = stopped.cancelled() => Err(NoAnswer::Alone),
            };
            if answer.is_err() {
                coordinator_client.coordinators.avoid(peer, clock::instant());
            }
            answer
        });
        asked.await.unwrap_or(Err(NoAnswer::Alone))
    }

    async fn ask_once(
        &self,
        peer: PeerId,
        request: Bytes,
        items: usize,
        limit: Duration,
    ) -> Result<WorkerReply, NoAnswer> {
        let answer = self.mesh.request(peer, Lane::Worker, request, limit).await;
        self.coordinators.note_request(peer, matches!(answer, Ok(_) | Err(MeshError::Refused { .. })));
        let answer = match answer {
            Ok(answer) => answer,
            Err(MeshError::Refused { reason, .. }) if reason == mesh::BUSY => {
                return Err(NoAnswer::Undecided(peer, reason));
            }
            Err(MeshError::Refused { reason, .. }) => return Err(NoAnswer::Refused(peer, reason)),
            Err(error) => return Err(NoAnswer::Failed(peer, error)),
        };
        let reply: WorkerReply = wire::decode(answer).ok_or(NoAnswer::Malformed(peer))?;
        if !reply.error.is_empty() {
            return Err(NoAnswer::Undecided(peer, reply.error));
        }
        self.coordinators.set_crowd(reply.is_crowd);
        if !reply.coordinators.is_empty() {
            self.mesh.add_peers(self.coordinators.learn_members(peer, &reply.coordinators));
        }
        if reply.items.len() == items { Ok(reply) } else { Err(NoAnswer::Malformed(peer)) }
    }
}

/// A request that coordinators of every version answer.
fn empty_request() -> WorkerRequest {
    WorkerRequest { body: Some(Body::Finished(Finished::default())), ..Default::default() }
}
