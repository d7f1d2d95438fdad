//! Starting the mesh, and the handle through which the rest of the program uses it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::metrics;
use ciro_domain::{NodeId, PeerId};
use libp2p::Multiaddr;
use prometheus_client::registry::Registry;
use tokio::sync::{Semaphore, mpsc};
use tracing::{debug, warn};

use super::address_book::{parse, parse_persistent, with_peer};
use super::behaviour;
use super::event_loop::{Command, EventLoop, Inputs, Outgoing, TICK_LIGHT};
use super::fetch::window::Windows;
use super::gossip::{BODY_MAX, Gossip, Topics};
use super::identity::to_libp2p;
use super::inbound::{Acceptor, INBOX_QUEUE, Request, queues};
use super::listen::bind;
use super::losses;
use super::outbound::Lanes;
use super::pipe::{self, Incoming, Pipe, Pipes};
use super::shared::Shared;
use super::{
    Audience, Error, Footprint, Identity, Lane, Options, PeerView, Role, Stats, Topic, addresses, process_probe,
    transports,
};

/// Commands to the event loop. When the queue is full, opening a stream waits.
const COMMANDS: usize = 1_024;

/// Messages to be published. When the queue is full, publishing fails with [`Error::Busy`].
const PUBLISHES: usize = 1_024;

/// Gossip that waits for the reader of the inbox. When the queue is full, messages are ignored and counted.
const GOSSIP_QUEUE: usize = 4_096;

/// Validation results for gossipsub. When the queue is full, the message is not forwarded.
const VERDICTS: usize = 8_192;

/// Streams that peers opened and that wait for the acceptor. When the queue is full, streams are dropped.
const ACCEPTED: usize = 1_024;

/// Sends requests and gossip. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    shared: Arc<Shared>,
    lanes: Lanes,
    pipes: Pipes,
    commands: mpsc::Sender<Command>,
    publishes: mpsc::Sender<Outgoing>,
    gossip: bool,
    external: Arc<[Multiaddr]>,
    pub(super) windows: Windows,
    pub(super) tasks: Tasks,
}

/// Inbound requests and gossip, for a single reader.
pub struct Inbox {
    pub requests: mpsc::Receiver<Request>,
    pub gossip: mpsc::Receiver<Gossip>,
}

/// Binds the sockets and starts the mesh's tasks under `tasks`.
///
/// # Errors
///
/// A listen address that cannot be bound (the error names it), or an invalid multiaddr.
pub async fn start(identity: Identity, options: Options, tasks: &Tasks) -> Result<(Handle, Inbox), Error> {
    let plan = ParsedAddresses::check(&options)?;
    let parts = Parts::build(&identity, &options, Footprint::Own, None)?;
    parts.start(options, plan, tasks).await
}

/// As [`start`], for one of many meshes in this process: coordinators must be named by IP address, and lost connections
/// are noticed later. `dials` limits the concurrent dials of all of them.
///
/// # Errors
///
/// As [`start`].
pub async fn start_light(
    identity: Identity,
    options: Options,
    dials: Arc<Semaphore>,
    tasks: &Tasks,
) -> Result<(Handle, Inbox), Error> {
    let plan = ParsedAddresses::check(&options)?;
    let mut parts = Parts::build(&identity, &options, Footprint::Light, None)?;
    parts.event_loop.dials_left = Some(dials);
    parts.start(options, plan, tasks).await
}

/// As [`start`], with libp2p's own metrics in the process's registry. Call it once per process: a second mesh would
/// register the same names again.
///
/// # Errors
///
/// As [`start`].
pub async fn start_with_metrics(identity: Identity, options: Options, tasks: &Tasks) -> Result<(Handle, Inbox), Error> {
    let plan = ParsedAddresses::check(&options)?;
    let parts = metrics::with_registry(|registry| Parts::build(&identity, &options, Footprint::Own, Some(registry)))?;
    parts.start(options, plan, tasks).await
}

/// An event loop that knows the persistent peers of `options` but is not started: the caller must poll it.
pub(super) fn event_loop_of(identity: &Identity, options: &Options) -> Result<EventLoop, Error> {
    let plan = ParsedAddresses::check(options)?;
    let mut event_loop = Parts::build(identity, options, Footprint::Own, None)?.event_loop;
    for (address, peer) in plan.persistent {
        event_loop.add_persistent(peer, address);
    }
    Ok(event_loop)
}

/// The addresses in [`Options`], parsed.
struct ParsedAddresses {
    listen: Vec<Multiaddr>,
    external: Vec<Multiaddr>,
    persistent: Vec<(Multiaddr, PeerId)>,
}

impl ParsedAddresses {
    fn check(options: &Options) -> Result<Self, Error> {
        let name = &options.network;
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.is_empty() || name.len() > 64 || !name.chars().all(plain) {
            return Err(Error::Setup(format!(
                "network name {name:?}: expected 1 to 64 letters, digits, '-', '_' or '.'"
            )));
        }
        let plain = |text: &String| parse(text).map(|(address, _)| address);
        Ok(Self {
            listen: options.listen.iter().map(plain).collect::<Result<_, _>>()?,
            external: options.external.iter().map(plain).collect::<Result<_, _>>()?,
            persistent: options.persistent.iter().map(|text| parse_persistent(text)).collect::<Result<_, _>>()?,
        })
    }
}

/// The parts of a mesh before its tasks are started.
pub(super) struct Parts {
    shared: Arc<Shared>,
    pub event_loop: EventLoop,
    commands: mpsc::Sender<Command>,
    publishes: mpsc::Sender<Outgoing>,
    inputs: Inputs,
    accepted: mpsc::Receiver<super::streams::Inbound>,
    gossip: mpsc::Receiver<Gossip>,
}

impl Parts {
    pub fn build(
        identity: &Identity,
        options: &Options,
        footprint: Footprint,
        mut registry: Option<&mut Registry>,
    ) -> Result<Self, Error> {
        let topics = Topics::new(&options.network);
        let shared = Arc::new(Shared::new(identity.id(), options.role, options.max_frame, options.members.clone()));
        let (commands, commands_in) = mpsc::channel(COMMANDS);
        let (publishes, publishes_in) = mpsc::channel(PUBLISHES);
        let (verdicts, judged) = mpsc::channel(VERDICTS);
        let (gossip_out, gossip) = mpsc::channel(GOSSIP_QUEUE);
        let (accepting, accepted) = mpsc::channel(ACCEPTED);
        let behaviour = behaviour::behaviour(
            identity,
            options,
            &topics,
            footprint,
            shared.clone(),
            accepting,
            registry.as_deref_mut(),
        )?;
        let swarm = transports::swarm(identity, behaviour, options, shared.clone(), registry.as_deref_mut())?;
        let mut event_loop = EventLoop::new(swarm, shared.clone(), options, topics, gossip_out, verdicts);
        if footprint == Footprint::Light {
            event_loop.tick = TICK_LIGHT;
        }
        if let Some(registry) = registry {
            event_loop.recorder = Some(libp2p::metrics::Metrics::new(registry));
        }
        let inputs = Inputs { commands: commands_in, publishes: publishes_in, judged };
        Ok(Self { shared, event_loop, commands, publishes, inputs, accepted, gossip })
    }

    async fn start(mut self, options: Options, plan: ParsedAddresses, tasks: &Tasks) -> Result<(Handle, Inbox), Error> {
        for address in &plan.external {
            self.event_loop.swarm.add_external_address(address.clone());
        }
        for (address, peer) in plan.persistent {
            self.event_loop.add_persistent(peer, address);
        }
        bind(&mut self.event_loop, &plan.listen).await?;
        let (inbox, requests) = mpsc::channel(INBOX_QUEUE);
        let pipes = Pipes::new(self.shared.clone(), self.commands.clone(), tasks.clone());
        let acceptor = Acceptor {
            shared: self.shared.clone(),
            commands: self.commands.clone(),
            tasks: tasks.clone(),
            queues: queues(tasks, inbox),
            pipes: pipes.clone(),
            open: HashMap::new(),
        };
        tasks.spawn_until_stopped("mesh-accept", acceptor.run(self.accepted));
        if options.role == Role::Coordinator {
            let watch = losses::watch(self.shared.clone(), self.commands.clone(), tasks.clone());
            tasks.spawn_until_stopped("mesh-losses", watch);
        }
        tasks.spawn("mesh", self.event_loop.run(self.inputs, tasks.token().clone()));
        let handle = Handle {
            lanes: Lanes::new(self.shared.clone(), self.commands.clone(), tasks.clone()),
            pipes,
            shared: self.shared,
            commands: self.commands,
            publishes: self.publishes,
            gossip: options.gossip,
            external: plan.external.into(),
            windows: Windows::default(),
            tasks: tasks.clone(),
        };
        Ok((handle, Inbox { requests, gossip: self.gossip }))
    }
}

impl Handle {
    pub fn id(&self) -> PeerId {
        self.shared.me
    }

    /// Sends `body` and waits for the answer. `timeout` is the time for the peer's work; the network's time is added,
    /// see [`super::progress`]. Opens the stream if necessary; if the peer is not connected, dials it once.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] and [`Error::TooLarge`] if nothing was sent, [`Error::Refused`] if the peer did nothing,
    /// [`Error::Timeout`] and [`Error::Lost`] if the outcome is unknown.
    pub async fn request(&self, peer: PeerId, lane: Lane, body: Bytes, timeout: Duration) -> Result<Bytes, Error> {
        self.lanes.request(peer, lane, body, timeout).await
    }

    /// Opens a pipe to a connected worker, which decides by `header`.
    ///
    /// # Errors
    ///
    /// The worker refuses, has too many pipes, or does not answer.
    pub async fn open_pipe(&self, worker: PeerId, header: &[u8]) -> Result<Pipe, pipe::OpenError> {
        self.pipes.open(worker, header).await
    }

    /// The pipes that this worker's coordinators open from now on. Without a receiver, none can be opened.
    pub fn serve_pipes(&self) -> mpsc::Receiver<Incoming> {
        self.pipes.serve()
    }

    /// Signs and publishes a message. When the queue is full, the caller drops the message or tries later.
    ///
    /// # Errors
    ///
    /// [`Error::Busy`], [`Error::TooLarge`] over 64 KiB, [`Error::Setup`] if gossip is switched off.
    pub fn publish(&self, topic: Topic, body: Bytes) -> Result<(), Error> {
        self.publish_to(topic, Audience::Everyone, body)
    }

    /// As [`Self::publish`], to some subscribers only. A message to a group without connected workers is dropped.
    ///
    /// # Errors
    ///
    /// As [`Self::publish`].
    pub fn publish_to(&self, topic: Topic, audience: Audience, body: Bytes) -> Result<(), Error> {
        if !self.gossip {
            return Err(Error::Setup("gossip is switched off".to_owned()));
        }
        if body.len() > BODY_MAX {
            return Err(Error::TooLarge { size: body.len(), limit: BODY_MAX });
        }
        self.publishes.try_send(Outgoing { topic, audience, body }).map_err(|_| Error::Busy)
    }

    /// Replaces the set of peers that may use the member lanes.
    pub fn set_members(&self, members: BTreeSet<NodeId>) {
        self.shared.set_members(members);
        self.tell(Command::Members);
    }

    /// The peers that may use the member lanes.
    pub fn members(&self) -> Arc<BTreeSet<NodeId>> {
        self.shared.members()
    }

    /// Replaces the set of workers that take part in gossip. `None`: all peers may.
    pub fn set_admitted(&self, admitted: Option<BTreeSet<PeerId>>) {
        self.shared.set_admitted(admitted);
        self.tell(Command::Admitted);
    }

    /// Adds addresses to dial and keep connected: a worker learns of coordinators that its configuration does not name.
    /// Unusable addresses are ignored. Beyond [`super::KEEP_MAX`] the oldest ones are dropped.
    pub fn add_peers(&self, addresses: Vec<String>) {
        let mut wanted = HashSet::new();
        for text in addresses.iter().take(super::KEEP_MAX) {
            match parse_persistent(text) {
                Ok((address, peer)) => drop(wanted.insert((peer, address))),
                Err(error) => debug!(%error, "address not stored"),
            }
        }
        if !wanted.is_empty() {
            self.tell(Command::Keep(wanted.into_iter().collect()));
        }
    }

    /// Notes addresses of peers as hints; only the newest few are kept. Unusable addresses are ignored.
    pub fn learn(&self, addresses: &[(PeerId, String)]) {
        let mut hints = Vec::new();
        for (peer, text) in addresses.iter().take(super::KEEP_MAX).filter(|(peer, _)| *peer != self.shared.me) {
            match parse_persistent(text) {
                Ok((address, named)) if named == *peer => hints.push((*peer, address)),
                Ok(_) => debug!(%peer, address = text, "address of another peer not learned"),
                Err(error) => debug!(%error, "address ignored"),
            }
        }
        if !hints.is_empty() {
            self.tell(Command::Learn(hints));
        }
    }

    /// Counts an offence of a peer, such as an invalid message. Too many of them block the peer for a while.
    pub fn penalise(&self, peer: PeerId, reason: &'static str) {
        if self.shared.offend(peer, reason) {
            // If the command queue is full, the next offence repeats the command.
            let _ = self.commands.try_send(Command::Block(peer));
        }
    }

    /// Protects a peer that does useful work from disconnection for a while when the connection limit is reached.
    pub fn protect_peer(&self, peer: PeerId) {
        self.shared.note_useful(peer, clock::instant());
    }

    /// Closes connections to an earlier process of a peer: its present process has run for `uptime` only.
    pub fn close_stale_connections(&self, peer: PeerId, uptime: Duration) {
        // If the command queue is full, the connection ends by its idle timeout.
        let _ = self.commands.try_send(Command::Restarted(peer, uptime));
    }

    pub fn is_connected(&self, peer: PeerId) -> bool {
        self.shared.is_connected(peer)
    }

    /// Whether two processes use the peer's key, for instance because a copy of its data directory is in use.
    pub fn is_key_shared(&self, peer: PeerId) -> bool {
        self.shared.is_key_shared(peer)
    }

    /// Whether a peer's host reports that its process has ended. Takes at most 50 ms and two round trips.
    pub async fn is_process_dead(&self, peer: PeerId) -> bool {
        process_probe::is_gone(&self.shared.addresses(peer), self.round_trip(peer)).await
    }

    /// Time since the peer's host closed its connection, as it does when the process ends, unless there is a new one.
    pub fn closed_for(&self, peer: PeerId) -> Option<Duration> {
        self.shared.closed_for(peer)
    }

    /// Dials all peers that should be connected, without waiting for their back-off.
    pub fn redial(&self) {
        // If the command queue is full, the back-off applies.
        let _ = self.commands.try_send(Command::Redial);
    }

    /// Replaces one connection over QUIC by one over TCP, if the peer has such an address. An idle connection over TCP
    /// needs no keep-alive packets. The peer is not connected for a moment.
    pub fn leave_quic(&self) {
        // If the command queue is full, a later call does it.
        let _ = self.commands.try_send(Command::LeaveQuic);
    }

    /// The distance to a peer, also if its connection has ended. Zero if it was never measured.
    pub fn round_trip(&self, peer: PeerId) -> Duration {
        self.shared.round_trip(peer)
    }

    /// How long the network may take for a request of `bytes` to a peer, and for a short answer.
    pub fn network_time(&self, peer: PeerId, bytes: usize) -> Duration {
        self.shared.network_time(peer, bytes)
    }

    /// The last round-trip time to a connected peer.
    pub fn rtt_us(&self, peer: PeerId) -> Option<u32> {
        self.shared.rtt_us(peer)
    }

    pub fn peers(&self) -> Vec<PeerView> {
        self.shared.views()
    }

    pub fn peers_connected(&self) -> u32 {
        self.shared.peers_connected()
    }

    pub fn stats(&self) -> Stats {
        self.shared.stats()
    }

    /// Actual listen addresses with `/p2p/…`, after port 0 was resolved.
    pub fn addresses(&self) -> Vec<String> {
        self.shared.listening()
    }

    /// The addresses at which others can reach this node, the best first, with `/p2p/…`.
    pub fn own_addresses(&self) -> Vec<String> {
        self.addresses_of(self.id()).iter().map(|address| with_peer(address, self.id())).collect()
    }

    /// The addresses of all members that workers are given, with `/p2p/…`.
    pub fn member_addresses(&self) -> Vec<String> {
        let members = self.members();
        let of = |member: &NodeId| {
            let best = addresses::for_workers(&self.addresses_of(*member)).into_iter();
            best.take(super::KEEP_MAX / members.len()).map(|address| with_peer(&address, *member)).collect::<Vec<_>>()
        };
        members.iter().flat_map(of).collect()
    }

    fn addresses_of(&self, peer: PeerId) -> Vec<Multiaddr> {
        match peer == self.id() {
            true if self.external.is_empty() => self.shared.own_addresses(),
            true => self.external.to_vec(),
            false => self.shared.addresses(peer),
        }
    }

    /// Sends a command that must arrive. If the queue is full, it waits in the background.
    fn tell(&self, command: Command) {
        match self.commands.try_send(command) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(command)) => {
                let commands = self.commands.clone();
                self.tasks.spawn_until_stopped("mesh-command", async move {
                    let _ = commands.send(command).await;
                });
            }
            Err(mpsc::error::TrySendError::Closed(_)) => warn!(peer = %to_libp2p(self.shared.me), "mesh has stopped"),
        }
    }
}
