//! This node's own membership: joining, noticing a removal, publishing its address.
//!
//! While the log does not list this node as a member, and it was told to join, it sends join requests to the nodes it
//! knows until it is admitted. After a lost answer, a restart or a change of leader it just repeats them. A member
//! that hears no leader for long asks the others too: it may have been removed, or the cluster may know its identity
//! with another data directory.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_domain::command::Command;
use ciro_domain::membership::{MemberRecord, MembershipCommand, MembershipError};
use ciro_mesh::{Lane, is_loopback, is_public};
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use crate::Error;
use crate::context::NodeContext;
use crate::handle::Handle;
use crate::handshake::WAY_OUT;
use crate::messages::{self, Answer, JoinRequest};

/// Interval of checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Interval of join requests of a node that is not a member.
const JOIN_REQUEST_INTERVAL: Duration = Duration::from_millis(300);

/// How long to wait for an answer.
const JOIN_REQUEST_LIMIT: Duration = Duration::from_secs(3);

/// Lower bound for the time without a leader after which a member asks the others.
const SILENCE: Duration = Duration::from_secs(2);

/// Runs until Raft ends.
pub(crate) async fn follow(client: Handle) {
    let context = client.context.clone();
    // Raft answers once it has published the membership that its log has. Before, a member would look like a newcomer,
    // and could use its invitation to another cluster.
    let _ = context.raft.with_raft_state(|_| ()).await;
    let mut join_state = JoinState { client, turn: 0, lost: None, last_logged: None, mesh_members: Vec::new() };
    loop {
        join_state.tell_the_mesh();
        let pause = join_state.step(&context).await;
        sleep(pause).await;
    }
}

struct JoinState {
    client: Handle,
    /// Position of the next node to ask.
    turn: usize,
    /// Since when no leader has been heard.
    lost: Option<Instant>,
    /// The last message that was logged about joining.
    last_logged: Option<String>,
    /// The members' addresses that the mesh was last given.
    mesh_members: Vec<(NodeId, String)>,
}

impl JoinState {
    /// Does what is due, and returns the time until the next check.
    async fn step(&mut self, context: &NodeContext) -> Duration {
        let logged = logged(context);
        let inside = logged == Some(true);
        // A node that believes that it was removed gets no confirmation of what it hears; hearing a leader is enough.
        let led = context.has_leader()
            || context.removed.load(Ordering::Acquire) && context.unheard() <= context.options.leader_timeout();
        // A leader that is not in this node's log was admitted while this node was away; the log will catch up.
        if inside && led && context.leader_is_logged() {
            self.lost = None;
            context.trusted.set_ahead(false);
            mark_readmitted(context);
            self.report_address(context).await;
            return CHECK_INTERVAL;
        }
        if !inside && context.options.join.is_none() {
            // Not a member yet, or no longer one according to the log.
            if logged == Some(false) {
                mark_removed(context);
            }
            return CHECK_INTERVAL;
        }
        let lost = *self.lost.get_or_insert_with(clock::instant);
        if inside && lost.elapsed() < SILENCE.max(context.options.election_max * 2) {
            return CHECK_INTERVAL;
        }
        let Some(peer) = self.next(context) else { return CHECK_INTERVAL };
        match join_request(context, peer, !inside || context.removed.load(Ordering::Acquire)).await {
            Ok(answer) => self.on_answer(context, peer, answer, inside),
            Err(why) => tracing::debug!(%peer, why, "request to join was refused"),
        }
        if inside || context.removed.load(Ordering::Acquire) { CHECK_INTERVAL } else { JOIN_REQUEST_INTERVAL }
    }

    /// Picks the known nodes in turn.
    fn next(&mut self, context: &NodeContext) -> Option<NodeId> {
        let mut peers: BTreeSet<NodeId> = context.trusted.all();
        {
            let metrics = context.raft.metrics();
            let metrics = metrics.borrow_watched();
            peers.extend(metrics.membership_config.membership().nodes().map(|(id, _)| *id));
        }
        peers.extend(context.options.join.iter().flat_map(|join| join.peers.iter().copied()));
        peers.remove(&context.node);
        self.turn = self.turn.wrapping_add(1);
        let count = peers.len().max(1);
        peers.into_iter().nth(self.turn % count)
    }

    fn on_answer(&mut self, context: &NodeContext, peer: NodeId, answer: Answer, inside: bool) {
        match answer {
            Answer::Welcome(members) => {
                self.log_once(peer, "joined the cluster, catching up", inside);
                let mut trusted: BTreeSet<NodeId> = members.iter().map(|(node, _)| *node).collect();
                trusted.insert(peer);
                context.transport.learn(members);
                context.trusted.replace(trusted);
                context.trusted.set_ahead(inside);
            }
            // A former member keeps its state, and serves it.
            Answer::Gone if inside || was_member(context) => mark_removed(context),
            Answer::Gone => context.fail(Error::Setup(format!(
                "this node {} was removed from the cluster: to add it again, use a new invitation (`cluster invite`)",
                context.node
            ))),
            Answer::Stranger if inside || was_member(context) => mark_removed(context),
            Answer::Stranger => self.log_once(
                peer,
                "no invitation: waiting until an operator runs `cluster add` with this node's address",
                false,
            ),
            Answer::Later(why) => tracing::debug!(%peer, why, "not a member yet"),
            Answer::Denied(MembershipError::OtherStore(_)) => context.fail(Error::LostData(format!(
                "the cluster knows this node {} with another data directory. Restore the original directory, never an \
                 older copy. If that is not possible: {WAY_OUT}",
                context.node
            ))),
            Answer::Denied(denied @ MembershipError::Full { .. }) => self.log_once(peer, &denied.to_string(), false),
            Answer::Denied(denied) if !inside && !was_member(context) => context.fail(Error::Setup(format!(
                "cannot join the cluster: {denied}. To create a new invitation, run `ciro-coordinator cluster invite` \
                 on a member"
            ))),
            Answer::Denied(denied) => tracing::warn!(%peer, %denied, "not known as a member"),
        }
    }

    /// Logs a message, unless it repeats the last one.
    fn log_once(&mut self, peer: NodeId, what: &str, inside: bool) {
        if !inside && self.last_logged.as_deref() != Some(what) {
            tracing::info!(%peer, "{what}");
            self.last_logged = Some(what.to_owned());
        }
    }

    /// Corrects this node's address in the replicated state if that is wrong.
    async fn report_address(&self, context: &NodeContext) {
        let own = context.own_addresses();
        let address = context.applied.read(|state| {
            let known = state.members().known(context.node)?;
            let best = own.first()?;
            let is_local = |(node, other): (NodeId, &MemberRecord)| node != context.node && is_loopback(&other.address);
            // Members on one machine keep their loopback addresses.
            let is_better = context.options.external.is_empty()
                && is_better(best, &known.address)
                && !state.members().raft_members().any(is_local);
            let is_wrong =
                !is_there(&known.address, &own) || (is_better && own.iter().any(|own| *own == *known.address));
            (known.is_wanted() && is_wrong).then(|| best.clone())
        });
        let Some(address) = address else { return };
        let act = MembershipCommand::Moved { node: context.node, address: address.clone() };
        match self.client.submit(Command::Member(act), JOIN_REQUEST_LIMIT).await {
            Ok((_, Ok(_))) => tracing::info!(address, "announced the new address of this node"),
            Ok((_, Err(refusal))) => tracing::warn!(%refusal, address, "announce the address of this node"),
            Err(error) => tracing::debug!(%error, "announce the address of this node"),
        }
    }

    /// Gives the mesh the members' addresses from the replicated state.
    fn tell_the_mesh(&mut self) {
        let context = &self.client.context;
        let now: Vec<(NodeId, String)> = context.applied.read(|state| {
            state.members().raft_members().map(|(node, known)| (node, known.address.to_string())).collect()
        });
        if now != self.mesh_members {
            *context.moved.lock() = now.iter().cloned().collect();
            context.transport.learn(now.clone());
            self.mesh_members = now;
        }
    }
}

async fn join_request(context: &NodeContext, peer: NodeId, with_secret: bool) -> Result<Answer, String> {
    let secret = context.options.join.as_ref().and_then(|join| join.secret).filter(|_| with_secret);
    let limit_ms = u64::try_from(JOIN_REQUEST_LIMIT.as_millis()).unwrap_or(u64::MAX) / 10 * 8;
    let frame = JoinRequest {
        incarnation: context.store.incarnation(),
        address: context.own_addresses().into_iter().next().unwrap_or_default(),
        secret: secret.map(|secret| secret.0),
        limit_ms,
    };
    let body = messages::request(&frame).map_err(|error| error.to_string())?;
    let sent = context
        .transport
        .request(peer, Lane::Join, body, JOIN_REQUEST_LIMIT)
        .await
        .map_err(|error| error.to_string())?;
    messages::read_answer::<JoinRequest>(&sent).map_err(|error| error.to_string())
}

/// Whether Raft's membership lists this node; `None` if it is empty, as before the log was read. Both are read at the
/// same moment: else a starting node could see an empty list first, then the others, and believe that it was removed.
pub(super) fn logged(context: &NodeContext) -> Option<bool> {
    let metrics = context.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    membership.nodes().next()?;
    Some(membership.get_node(&context.node).is_some())
}

/// Whether the replicated state lists this node, as a member or a former one.
fn was_member(context: &NodeContext) -> bool {
    context.applied.read(|state| state.members().known(context.node).is_some())
}

/// Other members say that this node is no member.
fn mark_removed(context: &NodeContext) {
    if !context.removed.swap(true, Ordering::AcqRel) {
        tracing::warn!(
            node = %context.node,
            "this node was removed from the cluster. It still serves its last state, and can be stopped"
        );
    }
}

fn mark_readmitted(context: &NodeContext) {
    if context.removed.swap(false, Ordering::AcqRel) {
        tracing::info!("this node is a member again");
    }
}

/// Whether more hosts can reach `address` than `other`.
fn is_better(address: &str, other: &str) -> bool {
    let reach = |address| (is_public(address), !is_loopback(address));
    reach(address) > reach(other)
}

/// Whether `address` is one of `own`, or the same with a DNS name as host.
fn is_there(address: &str, own: &[String]) -> bool {
    let parts = |address: &str| -> Option<(bool, String)> {
        let mut parts = address.trim_start_matches('/').splitn(3, '/');
        let kind = parts.next()?;
        parts.next()?;
        Some((kind.starts_with("dns"), parts.next()?.to_owned()))
    };
    let named = parts(address).filter(|(named, _)| *named).map(|(_, rest)| rest);
    let same = |own: &String| own == address || (named.is_some() && parts(own).map(|(_, rest)| rest) == named);
    // An outdated address is better than a loopback address, which other hosts can not dial.
    let worse = own.iter().all(|own| is_loopback(own)) && !is_loopback(address);
    worse || own.iter().any(same)
}

#[cfg(test)]
mod tests {
    use super::is_there;

    #[test]
    fn a_host_name_with_the_same_port_is_accepted() {
        let own = ["/ip4/10.0.0.1/udp/4001/quic-v1/p2p/P".to_owned(), "/ip4/10.0.0.1/tcp/4001/p2p/P".to_owned()];
        assert!(is_there("/ip4/10.0.0.1/tcp/4001/p2p/P", &own));
        assert!(is_there("/dns4/node-1/tcp/4001/p2p/P", &own), "a host name must be kept instead of its address");
        assert!(!is_there("/dns4/node-1/tcp/4002/p2p/P", &own));
        assert!(!is_there("/ip4/10.0.0.2/tcp/4001/p2p/P", &own));
        assert!(is_there("anything", &[]), "the node reported no address");
    }
}
