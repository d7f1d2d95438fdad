//! The task that owns the swarm.
//!
//! The loop passes events to their handlers and commands to the behaviours, and never waits or computes. Of requests it
//! only opens the streams; their messages bypass it.

mod gossip_events;
mod outsiders;
mod swarm_events;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_base::clock;
use ciro_domain::PeerId;
use futures::StreamExt as _;
use libp2p::Multiaddr;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{DialError, Swarm, SwarmEvent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use self::gossip_events::Unsent;
use super::address_book::AddressBook;
use super::behaviour::{Behaviour, BehaviourEvent};
use super::counters::count;
use super::gossip::{Gossip, Topics, ValidationResult};
use super::identity::{from_libp2p, to_libp2p};
use super::rate_limit::GossipLimiter;
use super::shared::Shared;
use super::streams::{Open, OpenError};
use super::{Audience, Options, Role, Topic};

/// Interval of redials and retries, while there are any.
const TICK: Duration = Duration::from_millis(50);
pub(super) const TICK_LIGHT: Duration = Duration::from_millis(250);

/// A slow tick copies gossip scores and closes connections that are not needed.
const TICKS_PER_SLOW_TICK: u32 = 20;

const LOOK_FOR_MEMBERS: Duration = Duration::from_secs(30);

/// A slow tick reads all peers, so its interval grows with their number.
const PEERS_PER_SLOW_TICK: u32 = 200;
const SLOW_TICKS_MAX: u32 = 10;

/// How long a peer that offended too often is blocked.
const BLOCK: Duration = Duration::from_secs(60);

/// Peers blocked at once. Beyond this the one blocked first is unblocked.
const BLOCKED_MAX: usize = 10_000;

/// At the connection limit, inbound peers that did no useful work for this long are disconnected.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Time for closing connections when the mesh stops.
const FAREWELL: Duration = Duration::from_millis(300);

/// Application-specific gossip score of a member. Gossipsub multiplies it by 10.
pub(super) const MEMBER_SCORE: f64 = 10.0;

#[derive(Debug)]
pub(super) enum Command {
    Open(Open),
    Keep(Vec<(PeerId, Multiaddr)>),
    /// Addresses that others reported for peers.
    Learn(Vec<(PeerId, Multiaddr)>),
    /// [`Shared::members`] has changed.
    Members,
    /// [`Shared::admitted`] has changed.
    Admitted,
    Block(PeerId),
    /// Dials without waiting for the back-off.
    Redial,
    /// Moves one connection from QUIC to TCP.
    LeaveQuic,
    /// The TCP connection to this member loses packets.
    LeaveTcp(PeerId),
    /// The peer's present process has run for this long only.
    Restarted(PeerId, Duration),
}

/// A message to be published.
pub(super) struct Outgoing {
    pub topic: Topic,
    pub audience: Audience,
    pub body: Bytes,
}

/// The queues that the event loop reads.
pub(super) struct Inputs {
    pub commands: mpsc::Receiver<Command>,
    pub publishes: mpsc::Receiver<Outgoing>,
    pub judged: mpsc::Receiver<ValidationResult>,
}

pub(super) struct EventLoop {
    pub(super) swarm: Swarm<Behaviour>,
    pub(super) shared: Arc<Shared>,
    address_book: AddressBook,
    network: String,
    max_connections: u32,
    topics: Topics,
    gossip_limiter: GossipLimiter,
    gossip: mpsc::Sender<Gossip>,
    verdicts: mpsc::Sender<ValidationResult>,
    waiting: HashMap<PeerId, Vec<Open>>,
    unsent: VecDeque<Unsent>,
    blocked: VecDeque<(PeerId, Instant)>,
    /// The addresses of [`Command::Keep`], oldest first.
    kept: VecDeque<(PeerId, Multiaddr)>,
    members: BTreeSet<PeerId>,
    /// The last [`Shared::admitted`] that was handled.
    admitted: Option<Arc<BTreeSet<PeerId>>>,
    /// Persistent peers of other networks, and the names of those networks.
    foreign: HashMap<PeerId, String>,
    /// Permits for concurrent dials, shared by all meshes of this process, and those that this mesh holds.
    pub(super) dials_left: Option<Arc<Semaphore>>,
    dials: HashMap<PeerId, OwnedSemaphorePermit>,
    /// When the next slow tick is due.
    slow_at: Instant,
    looked_at: Instant,
    pub(super) tick: Duration,

    pub(super) recorder: Option<libp2p::metrics::Metrics>,
}

impl EventLoop {
    pub fn new(
        swarm: Swarm<Behaviour>,
        shared: Arc<Shared>,
        options: &Options,
        topics: Topics,
        gossip: mpsc::Sender<Gossip>,
        verdicts: mpsc::Sender<ValidationResult>,
    ) -> Self {
        let (me, now) = (shared.me, clock::instant());
        Self {
            swarm,
            shared,
            address_book: AddressBook::new(me),
            network: options.network.clone(),
            max_connections: options.max_connections,
            topics,
            gossip_limiter: GossipLimiter::default(),
            gossip,
            verdicts,
            waiting: HashMap::new(),
            unsent: VecDeque::new(),
            blocked: VecDeque::new(),
            kept: VecDeque::new(),
            members: BTreeSet::new(),
            admitted: None,
            foreign: HashMap::new(),
            dials_left: None,
            dials: HashMap::new(),
            slow_at: now,
            looked_at: now,
            tick: TICK,

            recorder: None,
        }
    }

    pub async fn run(mut self, mut inputs: Inputs, token: CancellationToken) {
        self.on_members();
        let mut tick = pin!(sleep(Duration::ZERO));
        loop {
            // Whether there may be something to dial or to send again.
            let mut has_work = false;
            tokio::select! {
                () = token.cancelled() => break,
                event = self.swarm.select_next_some() => {
                    has_work = !matches!(event, SwarmEvent::Behaviour(BehaviourEvent::Gossip(_) | BehaviourEvent::Ping(_)));
                    self.on_event(event);
                }
                Some(command) = inputs.commands.recv() => {
                    has_work = !matches!(&command, Command::Open(open) if self.shared.is_connected(open.peer)); self.on_command(command);
                }
                Some(message) = inputs.publishes.recv() => self.publish(message, 0),
                Some(judged) = inputs.judged.recv() => self.on_judged(judged),
                () = &mut tick => {
                    self.on_tick(clock::instant());
                    tick.as_mut().reset(self.slow_at.into());
                    has_work = self.address_book.has_dials_left();
                }
            }
            if has_work || !self.unsent.is_empty() {
                let next = tick.deadline().min(clock::next_tick(self.tick).into());
                tick.as_mut().reset(next);
            }
        }
        self.close().await;
    }

    /// Disconnects all peers, so that they need not wait for a timeout.
    async fn close(mut self) {
        let connected: Vec<_> = self.swarm.connected_peers().copied().collect();
        for peer in connected {
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let farewell = async {
            while self.swarm.network_info().num_peers() > 0 {
                let event = self.swarm.select_next_some().await;
                self.on_event(event);
            }
        };
        let _ = timeout(FAREWELL, farewell).await;
    }

    pub(super) fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        self.record(&event);
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour(event),
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.on_connected(&peer_id, connection_id, &endpoint);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, cause, .. } => {
                debug!(peer = %peer_id, ?cause, "connection closed");
                self.on_disconnected(&peer_id, connection_id, cause.as_ref());
            }
            SwarmEvent::OutgoingConnectionError { peer_id: Some(peer), error, .. } => self.on_dial_error(&peer, &error),
            SwarmEvent::NewListenAddr { address, .. } => self.on_listening(&address),
            SwarmEvent::ExpiredListenAddr { .. } => self.show_listening(),
            SwarmEvent::ListenerError { error, .. } => warn!(%error, "listener failed"),
            SwarmEvent::ListenerClosed { addresses, reason, .. } => warn!(?addresses, ?reason, "listener closed"),
            _ => {}
        }
    }

    fn record(&self, event: &SwarmEvent<BehaviourEvent>) {
        use super::gossip_filter;
        use libp2p::metrics::Recorder as _;
        let Some(recorder) = &self.recorder else { return };
        recorder.record(event);
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Gossip(gossip_filter::Event::Gossip(event))) => {
                recorder.record(event)
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(event)) => recorder.record(event),
            SwarmEvent::Behaviour(BehaviourEvent::Kad(event)) => recorder.record(event),
            SwarmEvent::Behaviour(BehaviourEvent::Identify(event)) => recorder.record(event),
            _ => {}
        }
    }

    fn on_listening(&mut self, address: &Multiaddr) {
        info!(%address, "listening");
        self.show_listening();
    }

    pub(super) fn show_listening(&self) {
        self.shared.set_listening(self.swarm.listeners().cloned().collect());
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Open(open) => self.on_open(open),
            Command::Keep(addresses) => self.on_keep(addresses),
            Command::Learn(addresses) => {
                for (peer, address) in addresses {
                    self.address_book.learn(peer, address);
                    self.show_addresses(peer);
                }
            }
            Command::Members => self.on_members(),
            Command::Admitted => self.on_admitted(),
            Command::Block(peer) => self.block(peer),
            Command::Redial => self.address_book.end_pauses(),
            Command::LeaveQuic => {
                if let Some(peer) = self.address_book.leave_quic() {
                    debug!(%peer, "connection over QUIC closed, to use TCP");
                    let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
                }
            }
            Command::LeaveTcp(peer) => self.leave_tcp(peer),
            Command::Restarted(peer, uptime) => self.close_older(peer, uptime),
        }
    }

    /// Opens a stream, after a dial if necessary.
    fn on_open(&mut self, open: Open) {
        let peer = open.peer;
        if self.shared.is_connected(peer) {
            self.open_stream(open);
            return;
        }
        let under_way = self.address_book.is_dialling(peer) && self.address_book.failures(peer) == 0;
        if under_way || (self.address_book.may_dial(peer, clock::instant()) && self.dial(peer)) {
            let waiting = self.waiting.entry(peer).or_default();
            waiting.retain(|open| !open.reply.is_closed());
            waiting.push(open);
        } else {
            let _ = open.reply.send(Err(OpenError::NotConnected));
        }
    }

    /// Starts a dial; false if none can be started.
    pub(super) fn dial(&mut self, peer: PeerId) -> bool {
        let permit = self.dials_left.clone().map(Semaphore::try_acquire_owned).transpose();
        let Ok(permit) = permit else { return false };
        let addresses = match self.shared.role {
            // Members are needed for a majority: all addresses are dialled in parallel, those for TCP a little earlier.
            Role::Coordinator => self.address_book.addresses(peer).to_vec(),
            // TCP has the larger windows and needs no keep-alive, and a host closes it when the process has ended.
            Role::Worker => self.address_book.one_way(peer, "tcp"),
        };
        let options =
            DialOpts::peer_id(to_libp2p(peer)).addresses(addresses).condition(PeerCondition::DisconnectedAndNotDialing);
        let options = match self.shared.role {
            // Dial from a new port: if two nodes dial each other at once from their listen ports, both can end up with
            // one broken connection.
            Role::Coordinator => options.allocate_new_port(),
            // Nobody dials a worker, so one socket serves all its connections; each socket takes megabytes of receive
            // buffer.
            Role::Worker => options,
        };
        match self.swarm.dial(options.build()) {
            // Another dial to this peer is under way; its end is reported as well.
            Ok(()) | Err(DialError::DialPeerConditionFalse(_)) => {
                self.address_book.dialling(peer, clock::instant());
                self.dials.extend(permit.map(|permit| (peer, permit)));
                true
            }
            Err(error) => {
                debug!(%peer, %error, "dial refused");
                self.address_book.failed(peer, clock::instant(), rand::random());
                false
            }
        }
    }

    fn on_dial_error(&mut self, peer: &libp2p::PeerId, error: &DialError) {
        let Some(peer) = from_libp2p(peer) else { return };
        self.dials.remove(&peer);
        if matches!(error, DialError::DialPeerConditionFalse(_)) || self.shared.is_connected(peer) {
            return;
        }
        count(&self.shared.dials_failed, 1);
        self.address_book.failed(peer, clock::instant(), rand::random());
        if let DialError::WrongPeerId { obtained, address } = error {
            warn!(expected = %peer, %obtained, %address, "another peer answers at this address");
            self.address_book.unlearn(peer, address);
            self.show_addresses(peer);
        } else {
            debug!(%peer, %error, "dial failed");
        }
        self.fail_waiting(peer);
    }

    fn fail_waiting(&mut self, peer: PeerId) {
        for open in self.waiting.remove(&peer).unwrap_or_default() {
            let _ = open.reply.send(Err(OpenError::NotConnected));
        }
    }

    pub(super) fn open_waiting(&mut self, peer: PeerId) {
        for open in self.waiting.remove(&peer).unwrap_or_default() {
            self.open_stream(open);
        }
    }

    fn open_stream(&mut self, open: Open) {
        let connection = self.shared.update(open.peer, |record| Some(record.link_to_use()?.id)).flatten();
        self.swarm.behaviour_mut().streams.open(open, connection);
    }

    fn on_keep(&mut self, addresses: Vec<(PeerId, Multiaddr)>) {
        for named in addresses {
            if let Some(at) = self.kept.iter().position(|kept| *kept == named) {
                drop(self.kept.remove(at));
            } else if named.0 == self.shared.me || self.address_book.keeps(named.0, &named.1) {
                continue;
            } else {
                self.add_persistent(named.0, named.1.clone());
            }
            self.kept.push_back(named);
            if self.kept.len() > super::KEEP_MAX
                && let Some((peer, address)) = self.kept.pop_front()
            {
                debug!(%peer, %address, "address removed: newer ones are known");
                self.address_book.let_go(peer, &address);
                self.show_addresses(peer);
            }
        }
    }

    pub(super) fn add_persistent(&mut self, peer: PeerId, address: Multiaddr) {
        if peer == self.shared.me {
            return;
        }
        self.address_book.keep(peer, address);
        self.shared.add_persistent(peer);
        self.swarm.behaviour_mut().limits.bypass_peer_id(&to_libp2p(peer));
        self.show_addresses(peer);
    }

    pub(super) fn show_addresses(&self, peer: PeerId) {
        let addresses = self.address_book.addresses(peer).to_vec();
        self.shared.update(peer, |record| record.addresses = addresses);
    }

    /// Exempts members from connection limits and blocks, and raises their gossip score.
    fn on_members(&mut self) {
        let members = self.shared.members();
        self.address_book.set_members(members.iter());
        let former = std::mem::replace(&mut self.members, (*members).clone());
        for peer in former.difference(&members) {
            if !self.shared.is_persistent(*peer) {
                self.swarm.behaviour_mut().limits.remove_peer_id(&to_libp2p(*peer));
            }
        }
        for peer in members.iter() {
            self.swarm.behaviour_mut().limits.bypass_peer_id(&to_libp2p(*peer));
            self.unblock(*peer);
        }
        self.rank_peers();
    }

    pub(super) fn is_member(&self, peer: PeerId) -> bool {
        self.members.contains(&peer)
    }

    pub(super) fn set_score(&mut self, peer: PeerId, score: f64) {
        if let Some(gossip) = self.swarm.behaviour_mut().gossip.as_mut() {
            gossip.set_application_score(&to_libp2p(peer), score);
        }
    }

    pub(super) fn block(&mut self, peer: PeerId) {
        if self.shared.is_member(peer) || self.blocked.iter().any(|(blocked, _)| *blocked == peer) {
            return;
        }
        if self.blocked.len() >= BLOCKED_MAX
            && let Some((first, _)) = self.blocked.front().copied()
        {
            self.unblock(first);
        }
        warn!(%peer, seconds = BLOCK.as_secs(), "peer blocked after too many violations");
        self.swarm.behaviour_mut().blocked.block_peer(to_libp2p(peer));
        self.shared.forgive(peer);
        self.blocked.push_back((peer, clock::instant() + BLOCK));
    }

    fn unblock(&mut self, peer: PeerId) {
        if self.swarm.behaviour_mut().blocked.unblock_peer(to_libp2p(peer)) {
            info!(%peer, "peer no longer blocked");
            self.blocked.retain(|(blocked, _)| *blocked != peer);
            self.shared.forgive(peer);
        }
    }

    pub(super) fn offend(&mut self, peer: PeerId, reason: &'static str) {
        if self.shared.offend(peer, reason) {
            self.block(peer);
        }
    }

    pub(super) fn on_tick(&mut self, now: Instant) {
        for peer in self.address_book.due(now) {
            self.dial(peer);
        }
        while let Some((peer, _)) = self.blocked.front().filter(|(_, until)| *until <= now).copied() {
            self.unblock(peer);
        }
        self.publish_unsent(now);
        if now >= self.slow_at {
            let connections = self.swarm.network_info().connection_counters().num_established();
            let slow_ticks = (1 + connections / PEERS_PER_SLOW_TICK).min(SLOW_TICKS_MAX);
            self.slow_at = clock::next_tick(self.tick * TICKS_PER_SLOW_TICK * slow_ticks);
            self.copy_scores();
            self.disconnect_unsubscribed(now);
            self.make_room(now);
            self.waiting.retain(|_, waiting| waiting.iter().any(|open| !open.reply.is_closed()));
        }
        if now.saturating_duration_since(self.looked_at) >= LOOK_FOR_MEMBERS {
            self.looked_at = now;
            self.look_for_members();
        }
    }

    /// At the connection limit, disconnects peers that do no useful work.
    fn make_room(&mut self, now: Instant) {
        if self.swarm.network_info().connection_counters().num_established() < self.max_connections {
            return;
        }
        for peer in self.shared.idlers(now, IDLE_MAX) {
            debug!(%peer, "connection not needed, closed");
            let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
        }
    }
}
