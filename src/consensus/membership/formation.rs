//! Forming or joining a cluster with a shared secret, without peer ids in the configuration.
//!
//! A node that has no membership in its log asks its peers once a second for their [`Stance`], and takes the next step
//! of [`super::formation_rules`]. A member admits every new node that proves the secret, as a voter.
//!
//! Invariants
//!
//! * Both sides prove the secret, by a keyed hash of both peer ids. The mesh has authenticated these ids, so a proof is
//!   worthless to anybody else.
//! * A stance is durable before another node hears it.
//!
//! Deliberately absent: admitting a node that was removed. That needs an invitation, or a new data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::domain::NodeId;
use crate::domain::command::Command;
use crate::domain::membership::{ADDRESS_MAX, MEMBERS_MAX, MembershipCommand, Secret};
use crate::mesh::Lane;

use super::formation_rules::{NewNode, Stance, Step};
use super::join::logged;
use crate::consensus::Error;
use crate::consensus::client::Client;
use crate::consensus::codec::{decode, encode};
use crate::consensus::context::NodeContext;
use crate::consensus::messages::{self, Frame};

/// Interval of rounds. Together with join requests it stays below the rate limit of their lane.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Time limits for an answer, and for the log entry that admits a node.
const ASK_LIMIT: Duration = Duration::from_secs(3);
const ADMIT_LIMIT: Duration = Duration::from_secs(2);

/// Where the stance is stored.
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

/// The question for a node's stance. On the join lane.
#[derive(Serialize, Deserialize)]
pub(super) struct StanceRequest {
    proof: [u8; 32],
    /// The sender's address, if it follows the receiver and wants to be admitted.
    admit_at: Option<String>,
}

impl Frame for StanceRequest {
    const KIND: u8 = 40;
    /// `None`: the receiver has another secret, or none.
    type Answer = Option<StanceAnswer>;
}

#[derive(Serialize, Deserialize)]
pub(super) struct StanceAnswer {
    proof: [u8; 32],
    stance: Stance,
    address: String,
    /// From a member that was asked for admission: the members with their addresses, or why it admits nobody now.
    admission: Option<Result<Vec<(NodeId, String)>, String>>,
}

/// Runs until this node's log has a membership.
pub(in crate::consensus) async fn run(client: Client) {
    let core = &client.core;
    let Some(formation) = core.options.formation.clone() else { return };
    // Raft answers once it has published the membership that its log has.
    if core.raft.with_raft_state(|_| ()).await.is_ok()
        && logged(core).is_none()
        && let Err(error) = form_or_join(core, formation).await
    {
        core.fail(error);
    }
    *core.formation.waiting.lock() = None;
}

async fn form_or_join(core: &NodeContext, mut formation: Formation) -> Result<(), Error> {
    let stored = core.store.tree(TREE)?.get(KEY)?.map(|bytes| decode::<Stance>(&bytes)).transpose();
    let stored = stored.map_err(|error| Error::Setup(format!("read the state of the formation: {error}")))?;
    let mut node = NewNode { id: core.node, expect: formation.expect, stance: stored.unwrap_or_default().restarted() };
    *core.formation.stance.lock() = Some(node.stance);
    let _ = formation.peers.changed().await;
    while logged(core).is_none() {
        let round = Round::ask(core, &formation, node.stance).await;
        let stances = round.answers.iter().map(|(peer, answer)| (*peer, answer.stance)).collect();
        match node.step(&stances, rand::random()) {
            Step::Form(followers) => return form(core, &round, &followers).await,
            Step::Take(stance) if stance != node.stance => {
                take(core, stance).await?;
                node.stance = stance;
            }
            Step::Take(_) => {}
        }
        round.trust(core, node.stance);
        let waiting = round.describe(&node);
        if core.formation.waiting.lock().replace(waiting.clone()).as_ref() != Some(&waiting) {
            // In production, the log has only warnings.
            tracing::warn!("{waiting}");
        }
        sleep(ROUND_INTERVAL).await;
    }
    Ok(())
}

async fn take(core: &NodeContext, stance: Stance) -> Result<(), Error> {
    let bytes = encode(&stance).map_err(|error| Error::Setup(format!("encode the state of the formation: {error}")))?;
    core.store.tree(TREE)?.put(KEY, &bytes)?;
    core.store.barrier().await?;
    *core.formation.stance.lock() = Some(stance);
    Ok(())
}

/// Writes the first membership. Followers beyond the limit of members stay outside.
async fn form(core: &NodeContext, round: &Round, followers: &[NodeId]) -> Result<(), Error> {
    let others = followers.iter().filter_map(|node| Some((*node, round.answers.get(node)?.address.clone())));
    let members: BTreeMap<_, _> = others.take(MEMBERS_MAX - 1).chain([(core.node, own_address(core))]).collect();
    let voters = members.len();
    core.raft.initialize(members).await.map_err(|error| Error::Setup(format!("form the cluster: {error}")))?;
    tracing::info!(voters, "cluster formed");
    Ok(())
}

fn own_address(core: &NodeContext) -> String {
    core.own_addresses().into_iter().next().unwrap_or_default()
}

/// The answers of one round.
#[derive(Default)]
struct Round {
    answers: BTreeMap<NodeId, StanceAnswer>,
    /// Peers that have another secret, or none.
    strangers: usize,
}

impl Round {
    async fn ask(core: &NodeContext, formation: &Formation, own: Stance) -> Self {
        let mut peers = formation.peers.borrow().clone();
        if let Stance::Follower { of, .. } = own {
            peers.insert(of);
        }
        peers.remove(&core.node);
        let ask = async |peer: NodeId| {
            let admit_at = own.follows(peer).then(|| own_address(core));
            let request = StanceRequest { proof: formation.proof(core.node, peer).into(), admit_at };
            let body = messages::request(&request).ok()?;
            let answer = core.transport.request(peer, Lane::Join, body, ASK_LIMIT).await.ok()?;
            Some((peer, messages::read_answer::<StanceRequest>(&answer).ok()?))
        };
        let mut round = Self::default();
        for (peer, answer) in join_all(peers.into_iter().map(ask)).await.into_iter().flatten() {
            match answer.filter(|answer| formation.proof(peer, core.node) == answer.proof) {
                Some(answer) => drop(round.answers.insert(peer, answer)),
                None => round.strangers += 1,
            }
        }
        round
    }

    /// Lets the nodes use the members' lanes that will send this node its log.
    fn trust(&self, core: &NodeContext, own: Stance) {
        let Stance::Follower { of, .. } = own else { return core.trusted.replace(BTreeSet::new()) };
        match self.answers.get(&of) {
            Some(StanceAnswer { admission: Some(Ok(members)), .. }) => {
                core.trusted.replace(members.iter().map(|(node, _)| *node).collect());
                core.transport.learn(members.clone());
            }
            Some(StanceAnswer { stance: Stance::Candidate { .. }, .. }) => core.trusted.replace([of].into()),
            _ => {}
        }
    }

    fn describe(&self, node: &NewNode) -> String {
        let found = self.answers.len() + 1;
        let waiting = match node.stance {
            Stance::Follower { of, .. } => match self.answers.get(&of) {
                Some(StanceAnswer { admission: Some(Err(why)), .. }) => format!("waiting to be admitted: {why}"),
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

/// Answers a [`StanceRequest`].
pub(super) async fn serve(client: &Client, peer: NodeId, request: StanceRequest) -> Result<Bytes, Error> {
    let core = &client.core;
    let formation = core.options.formation.as_ref();
    let Some(formation) = formation.filter(|formation| formation.proof(peer, core.node) == request.proof) else {
        return messages::answer::<StanceRequest>(&None);
    };
    let stance = match logged(core) {
        Some(inside) => inside.then_some(Stance::Member),
        None => *core.formation.stance.lock(),
    };
    let stance = stance.ok_or_else(|| Error::Setup("this node is neither new nor a member".into()))?;
    let admission = match request.admit_at.filter(|address| stance == Stance::Member && address.len() <= ADDRESS_MAX) {
        Some(address) => Some(admit(client, peer, address).await),
        None => None,
    };
    let proof = formation.proof(core.node, peer).into();
    messages::answer::<StanceRequest>(&Some(StanceAnswer { proof, stance, address: own_address(core), admission }))
}

/// Adds the node unless the cluster has it, and returns the members.
async fn admit(client: &Client, node: NodeId, address: String) -> Result<Vec<(NodeId, String)>, String> {
    let metrics = client.core.metrics();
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
