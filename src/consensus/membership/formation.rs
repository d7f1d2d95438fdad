//! Forming or joining a cluster with a shared secret, without peer ids in the configuration.
//!
//! A node that has no membership in its log asks its peers once a second for their [`FormationState`], and takes the
//! next step of [`super::formation_rules`]. A member admits every new node that proves the secret, as a voter.
//!
//! Invariants
//!
//! * Both sides prove the secret, by a keyed hash of both peer ids. The mesh has authenticated these ids, so a proof is
//!   worthless to anybody else.
//! * A formation state is durable before another node hears it.
//!
//! Deliberately absent: admitting a node that was removed. That needs an invitation, or a new data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ciro_domain::NodeId;
use ciro_domain::command::Command;
use ciro_domain::membership::{ADDRESS_MAX, MEMBERS_MAX, MembershipCommand, Secret};
use ciro_mesh::Lane;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::formation_rules::{FormationState, NewNode, Step};
use super::join::logged;
use crate::Error;
use crate::codec::{decode, encode};
use crate::context::NodeContext;
use crate::handle::Handle;
use crate::messages::{self, Frame};

/// Interval of rounds. Together with join requests it stays below the rate limit of their lane.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Time limits for an answer, and for the log entry that admits a node.
const ASK_LIMIT: Duration = Duration::from_secs(3);
const ADMIT_LIMIT: Duration = Duration::from_secs(2);

/// Where the formation state is stored.
const TREE: &str = "formation";
const KEY: &[u8] = b"stance";

/// How this node finds or forms its cluster.
#[derive(Clone, Debug)]
pub struct Formation {
    /// Voters of a new cluster. 0: this node starts none itself.
    pub expect: u32,
    pub key: Secret,
    /// The coordinators that are in reach. The first round waits for the first change.
    pub peers: watch::Receiver<BTreeSet<NodeId>>,
}

impl Formation {
    /// The key for a secret as operators write it.
    pub fn key_of(secret: &str) -> Secret {
        Secret(blake3::derive_key("ciro-coordinator cluster.secret 1", secret.as_bytes()))
    }

    fn proof(&self, from: NodeId, to: NodeId) -> blake3::Hash {
        blake3::keyed_hash(&self.key.0, &[from.0, to.0].concat())
    }
}

/// The question for a node's formation state. On the join lane.
#[derive(Serialize, Deserialize)]
pub(super) struct FormationRequest {
    proof: [u8; 32],
    /// The sender's address, if it follows the receiver and wants to be admitted.
    admit_at: Option<String>,
}

impl Frame for FormationRequest {
    const KIND: u8 = 40;
    /// `None`: the receiver has another secret, or none.
    type Answer = Option<FormationAnswer>;
}

#[derive(Serialize, Deserialize)]
pub(super) struct FormationAnswer {
    proof: [u8; 32],
    formation_state: FormationState,
    address: String,
    /// From a member that was asked for admission: the members with their addresses, or why it admits nobody now.
    admission: Option<Result<Vec<(NodeId, String)>, String>>,
}

/// Runs until this node's log has a membership.
pub(crate) async fn run(client: Handle) {
    let context = &client.context;
    let Some(formation) = context.options.formation.clone() else { return };
    // Raft answers once it has published the membership that its log has.
    if context.raft.with_raft_state(|_| ()).await.is_ok()
        && logged(context).is_none()
        && let Err(error) = form_or_join(context, formation).await
    {
        context.fail(error);
    }
    *context.formation.waiting.lock() = None;
}

async fn form_or_join(context: &NodeContext, mut formation: Formation) -> Result<(), Error> {
    let stored = context.store.tree(TREE)?.get(KEY)?.map(|bytes| decode::<FormationState>(&bytes)).transpose();
    let stored = stored.map_err(|error| Error::Setup(format!("read the state of the formation: {error}")))?;
    let mut node =
        NewNode { id: context.node, expect: formation.expect, formation_state: stored.unwrap_or_default().restarted() };
    *context.formation.formation_state.lock() = Some(node.formation_state);
    let _ = formation.peers.changed().await;
    while logged(context).is_none() {
        let round = Round::ask(context, &formation, node.formation_state).await;
        let states = round.answers.iter().map(|(peer, answer)| (*peer, answer.formation_state)).collect();
        match node.step(&states, rand::random()) {
            Step::Form(followers) => return form(context, &round, &followers).await,
            Step::Take(formation_state) if formation_state != node.formation_state => {
                take(context, formation_state).await?;
                node.formation_state = formation_state;
            }
            Step::Take(_) => {}
        }
        round.trust(context, node.formation_state);
        let waiting = round.describe(&node);
        if context.formation.waiting.lock().replace(waiting.clone()).as_ref() != Some(&waiting) {
            // In production, the log has only warnings.
            tracing::warn!("{waiting}");
        }
        sleep(ROUND_INTERVAL).await;
    }
    Ok(())
}

async fn take(context: &NodeContext, formation_state: FormationState) -> Result<(), Error> {
    let bytes = encode(&formation_state)
        .map_err(|error| Error::Setup(format!("encode the state of the formation: {error}")))?;
    context.store.tree(TREE)?.put(KEY, &bytes)?;
    context.store.barrier().await?;
    *context.formation.formation_state.lock() = Some(formation_state);
    Ok(())
}

/// Writes the first membership. Followers beyond the limit of members stay outside.
async fn form(context: &NodeContext, round: &Round, followers: &[NodeId]) -> Result<(), Error> {
    let others = followers.iter().filter_map(|node| Some((*node, round.answers.get(node)?.address.clone())));
    let members: BTreeMap<_, _> = others.take(MEMBERS_MAX - 1).chain([(context.node, own_address(context))]).collect();
    let voters = members.len();
    context.raft.initialize(members).await.map_err(|error| Error::Setup(format!("form the cluster: {error}")))?;
    tracing::info!(voters, "cluster formed");
    Ok(())
}

fn own_address(context: &NodeContext) -> String {
    context.own_addresses().into_iter().next().unwrap_or_default()
}

/// The answers of one round.
#[derive(Default)]
struct Round {
    answers: BTreeMap<NodeId, FormationAnswer>,
    /// Peers that have another secret, or none.
    strangers: usize,
}

impl Round {
    async fn ask(context: &NodeContext, formation: &Formation, own: FormationState) -> Self {
        let mut peers = formation.peers.borrow().clone();
        if let FormationState::Follower { of, .. } = own {
            peers.insert(of);
        }
        peers.remove(&context.node);
        let ask = async |peer: NodeId| {
            let admit_at = own.follows(peer).then(|| own_address(context));
            let request = FormationRequest { proof: formation.proof(context.node, peer).into(), admit_at };
            let body = messages::request(&request).ok()?;
            let answer = context.transport.request(peer, Lane::Join, body, ASK_LIMIT).await.ok()?;
            Some((peer, messages::read_answer::<FormationRequest>(&answer).ok()?))
        };
        let mut round = Self::default();
        for (peer, answer) in join_all(peers.into_iter().map(ask)).await.into_iter().flatten() {
            match answer.filter(|answer| formation.proof(peer, context.node) == answer.proof) {
                Some(answer) => drop(round.answers.insert(peer, answer)),
                None => round.strangers += 1,
            }
        }
        round
    }

    /// Lets the nodes use the members' lanes that will send this node its log.
    fn trust(&self, context: &NodeContext, own: FormationState) {
        let FormationState::Follower { of, .. } = own else { return context.trusted.replace(BTreeSet::new()) };
        match self.answers.get(&of) {
            Some(FormationAnswer { admission: Some(Ok(members)), .. }) => {
                context.trusted.replace(members.iter().map(|(node, _)| *node).collect());
                context.transport.learn(members.clone());
            }
            Some(FormationAnswer { formation_state: FormationState::Candidate { .. }, .. }) => {
                context.trusted.replace([of].into())
            }
            _ => {}
        }
    }

    fn describe(&self, node: &NewNode) -> String {
        let found = self.answers.len() + 1;
        let waiting = match node.formation_state {
            FormationState::Follower { of, .. } => match self.answers.get(&of) {
                Some(FormationAnswer { admission: Some(Err(why)), .. }) => format!("waiting to be admitted: {why}"),
                Some(_) => format!("joining the cluster of {of}"),
                None => format!(
                    "waiting for {of}, whose cluster this node has agreed to join. If that cluster is gone for good, \
                     empty this node's data directory"
                ),
            },
            _ if node.expect == 0 => "waiting for a member in cluster.peers, because cluster.expect is 0".to_owned(),
            _ => format!("waiting to form a cluster: {found} of {} nodes (cluster.expect) found", node.expect),
        };
        match self.strangers {
            0 => waiting,
            strangers => format!("{waiting}; {strangers} more with another cluster.secret, or none"),
        }
    }
}

/// Answers a [`FormationRequest`].
pub(super) async fn serve(client: &Handle, peer: NodeId, request: FormationRequest) -> Result<Bytes, Error> {
    let context = &client.context;
    let formation = context.options.formation.as_ref();
    let Some(formation) = formation.filter(|formation| formation.proof(peer, context.node) == request.proof) else {
        return messages::answer::<FormationRequest>(&None);
    };
    let formation_state = match logged(context) {
        Some(inside) => inside.then_some(FormationState::Member),
        None => *context.formation.formation_state.lock(),
    };
    let formation_state =
        formation_state.ok_or_else(|| Error::Setup("this node is neither new nor a member".into()))?;
    let admission = match request
        .admit_at
        .filter(|address| formation_state == FormationState::Member && address.len() <= ADDRESS_MAX)
    {
        Some(address) => Some(admit(client, peer, address).await),
        None => None,
    };
    let proof = formation.proof(context.node, peer).into();
    messages::answer::<FormationRequest>(&Some(FormationAnswer {
        proof,
        formation_state,
        address: own_address(context),
        admission,
    }))
}

/// Adds the node unless the cluster has it, and returns the members.
async fn admit(client: &Handle, node: NodeId, address: String) -> Result<Vec<(NodeId, String)>, String> {
    let metrics = client.context.metrics();
    let members: Vec<_> = metrics.membership_config.nodes().map(|(id, address)| (*id, address.clone())).collect();
    // A founding member is needed for the first election, so it gets its answer without a leader.
    if members.iter().any(|(id, _)| *id == node) {
        return Ok(members);
    }
    match client.read(|state| state.members().known(node).map(|known| known.is_wanted())) {
        Some(true) => Ok(members),
        Some(false) => Err("this node was removed from the cluster. Empty its data directory, key included".to_owned()),
        None => {
            let add = MembershipCommand::Add { node, address: address.clone(), voter: true };
            let (_, reply) = client.submit(Command::Member(add), ADMIT_LIMIT).await.map_err(|it| it.to_string())?;
            reply.map_err(|refusal| refusal.to_string())?;
            tracing::info!(peer = %node, address, "a node with the cluster's secret joins");
            Ok(members)
        }
    }
}
