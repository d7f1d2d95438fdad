//! State that all parts of the mesh share: members, a record of each peer, and counters.
//!
//! The event loop writes most of it; the others read. Locks are held for a lookup or an update, never across an await.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::pace::Pace;
use ciro_base::soft_state::ProcessHistory;
use ciro_base::telemetry::metrics;
use ciro_domain::{PeerId, Timestamp};
use libp2p::Multiaddr;
use libp2p::swarm::ConnectionId;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::address_book::with_peer;
use super::counters::{LaneCounters, TopicCounters, read};
use super::distance::{Pings, network_time};
use super::{Lane, PeerView, Role, Stats, Topic, addresses};

/// Up to so many connections get large windows and frequent pings.
pub(super) const CONNECTIONS_FEW: usize = 128;

/// Peers with a record. Beyond this those without a connection are forgotten.
const RECORDS_MAX: usize = 20_000;

/// Offences within [`OFFENCE_WINDOW`] after which a peer is blocked.
const OFFENCES_MAX: u32 = 100;

const OFFENCE_WINDOW: Duration = Duration::from_secs(60);

/// How long a key counts as shared after two processes alternated last.
const SHARED_FOR: Duration = Duration::from_secs(120);

/// Largest message on the workers' lane, in bytes.
pub(super) const WORKER_FRAME_MAX: usize = 1024 * 1024;

/// Largest message on the lane for nodes that want to join, in bytes.
const JOIN_FRAME_MAX: usize = 16 * 1024;

pub(super) struct Shared {
    pub me: PeerId,
    pub role: Role,
    max_frame: usize,
    members: RwLock<Arc<BTreeSet<PeerId>>>,
    /// Workers that take part in gossip. `None`: all peers may.
    admitted: RwLock<Option<Arc<BTreeSet<PeerId>>>>,
    persistent: RwLock<Arc<BTreeSet<PeerId>>>,
    peers: Mutex<BTreeMap<PeerId, Record>>,
    listening: Mutex<Vec<Multiaddr>>,
    lanes: [LaneCounters; Lane::ALL.len()],
    topics: [TopicCounters; Topic::ALL.len()],
    pub dials_failed: AtomicU64,
}

/// What this node knows of a peer.
#[derive(Default)]
pub(super) struct Record {
    pub addresses: Vec<Multiaddr>,
    pub links: Vec<Link>,
    pub preference: Preference,
    processes: ProcessHistory,
    /// When two processes that use the peer's key alternated last.
    alternated: Option<Instant>,
    pub agent: Option<String>,
    pub protocols: Vec<String>,
    pub rtt_us: Option<u64>,
    /// Kept when the connection ends.
    pub pings: Pings,
    /// The IP address that the peer sees this node's connections come from.
    pub observed: Option<IpAddr>,
    /// When the peer's host closed the last TCP connection, unless there is a new one.
    pub closed_at: Option<Instant>,
    pub gossip_score: f64,
    /// Rate of the gossip that the peer sends.
    pub gossip: Option<Pace>,
    /// When a message showed last that the peer is a registered worker.
    useful: Option<Instant>,
    offences: u64,
    recent: u32,
    window: Option<Instant>,
}

/// The transport that this node wants for a peer, by the rules of [`super::near`].
#[derive(Default)]
pub(super) struct Preference {
    /// There was a connection over TCP, or a try to get one. So if QUIC follows, the peer has a reason.
    pub has_tried_tcp: bool,
    pub times_left_tcp: u8,
    /// The next dial must not wait, or the peer's comes first and brings TCP again.
    pub dials_at_once: bool,
}

/// One connection.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub id: ConnectionId,
    pub since: Timestamp,
    pub established: Instant,
    pub inbound: bool,
    pub transport: &'static str,
    pub remote: Multiaddr,
    /// Identifies the peer's process at the other end. `None` if it did not report one, or not yet.
    pub process_id: Option<u64>,
}

impl Shared {
    pub fn new(me: PeerId, role: Role, max_frame: usize, members: BTreeSet<PeerId>) -> Self {
        Self {
            me,
            role,
            max_frame,
            members: RwLock::new(Arc::new(members)),
            admitted: RwLock::default(),
            persistent: RwLock::default(),
            peers: Mutex::default(),
            listening: Mutex::default(),
            lanes: Default::default(),
            topics: Default::default(),
            dials_failed: AtomicU64::new(0),
        }
    }

    /// Largest body on a lane, in bytes.
    pub fn frame_max(&self, lane: Lane) -> usize {
        match lane {
            Lane::Worker | Lane::Files => WORKER_FRAME_MAX.min(self.max_frame),
            Lane::Join => JOIN_FRAME_MAX.min(self.max_frame),
            _ => self.max_frame,
        }
    }

    pub fn members(&self) -> Arc<BTreeSet<PeerId>> {
        self.members.read().clone()
    }

    pub fn set_members(&self, members: BTreeSet<PeerId>) {
        *self.members.write() = Arc::new(members);
    }

    pub fn is_member(&self, peer: PeerId) -> bool {
        self.members.read().contains(&peer)
    }

    pub fn admitted(&self) -> Option<Arc<BTreeSet<PeerId>>> {
        self.admitted.read().clone()
    }

    pub fn set_admitted(&self, admitted: Option<BTreeSet<PeerId>>) {
        *self.admitted.write() = admitted.map(Arc::new);
    }

    /// Whether `peer` is kept out of gossip: the cluster is closed, and the peer is neither a member nor admitted.
    pub fn is_outsider(&self, peer: PeerId) -> bool {
        let may_gossip = self.admitted.read().as_ref().is_none_or(|admitted| admitted.contains(&peer));
        !may_gossip && !self.is_member(peer) && !self.is_newcomer()
    }

    pub fn is_persistent(&self, peer: PeerId) -> bool {
        self.persistent.read().contains(&peer)
    }

    pub fn add_persistent(&self, peer: PeerId) {
        let mut persistent = self.persistent.write();
        Arc::make_mut(&mut persistent).insert(peer);
    }

    /// Whether this is a coordinator that has not joined yet. It does not know the members then, and must not block the
    /// ones that admit it.
    pub fn is_newcomer(&self) -> bool {
        self.role == Role::Coordinator && !self.is_member(self.me)
    }

    /// Whether `peer` is a member or, for a worker, one of its coordinators.
    pub fn is_coordinator(&self, peer: PeerId) -> bool {
        self.is_member(peer) || (self.role == Role::Worker && self.is_persistent(peer))
    }

    /// Whether this node and `peer` are members, or are named as such. A new cluster connects before it has members.
    pub fn is_fellow_node(&self, peer: PeerId) -> bool {
        self.role == Role::Coordinator && (self.is_member(peer) || self.is_persistent(peer))
    }

    /// Whether `peer` may send requests on `lane`.
    pub fn serves(&self, peer: PeerId, lane: Lane) -> bool {
        // A worker checks by itself which peers are its coordinators.
        matches!(lane, Lane::Worker | Lane::Join | Lane::Files)
            || (lane == Lane::Fetch && self.role == Role::Worker)
            || self.is_member(peer)
    }

    pub fn is_connected(&self, peer: PeerId) -> bool {
        self.lock().get(&peer).is_some_and(|record| !record.links.is_empty())
    }

    /// Whether two processes use the peer's key, or did a short while ago.
    pub fn is_key_shared(&self, peer: PeerId) -> bool {
        let alternated = self.lock().get(&peer).and_then(|record| record.alternated);
        alternated.is_some_and(|at| at.elapsed() < SHARED_FOR)
    }

    pub fn peers_connected(&self) -> u32 {
        let connected = self.lock().values().filter(|record| !record.links.is_empty()).count();
        u32::try_from(connected).unwrap_or(u32::MAX)
    }

    pub fn rtt_us(&self, peer: PeerId) -> Option<u32> {
        let rtt = self.lock().get(&peer)?.rtt_us?;
        Some(u32::try_from(rtt).unwrap_or(u32::MAX))
    }

    /// Notes how long an answer took. Pings are rare in a crowd, and the first one often waits for a busy CPU.
    pub fn note_answer(&self, peer: PeerId, took: Duration) {
        if let Some(record) = self.lock().get_mut(&peer) {
            record.pings.limit(took);
            record.rtt_us = record.rtt_us.min(Some(u64::try_from(took.as_micros()).unwrap_or(u64::MAX)));
        }
    }

    pub fn round_trip(&self, peer: PeerId) -> Duration {
        self.lock().get(&peer).map(|record| record.pings.round_trip()).unwrap_or_default()
    }

    /// See [`network_time`].
    pub fn network_time(&self, peer: PeerId, bytes: usize) -> Duration {
        network_time(self.round_trip(peer), bytes)
    }

    pub fn closed_for(&self, peer: PeerId) -> Option<Duration> {
        Some(self.lock().get(&peer)?.closed_at?.elapsed())
    }

    /// Whether there are more than `count` connections.
    pub fn has_more_connections(&self, count: usize) -> bool {
        self.lock().values().flat_map(|record| &record.links).nth(count).is_some()
    }

    /// Whether a coordinator or a registered worker with gossipsub has had `wait` and the network's time to subscribe.
    pub fn should_have_subscribed(&self, peer: PeerId, now: Instant, wait: Duration) -> bool {
        let (is_coordinator, wait) = (self.is_coordinator(peer), wait + self.network_time(peer, 0));
        self.lock().get(&peer).is_some_and(|record| {
            (is_coordinator || record.useful.is_some())
                && record.protocols.iter().any(|protocol| protocol.starts_with("/meshsub/"))
                && record.links.iter().all(|link| now.saturating_duration_since(link.established) > wait)
        })
    }

    /// Notes that a known peer does useful work.
    pub fn note_useful(&self, peer: PeerId, now: Instant) {
        if let Some(record) = self.lock().get_mut(&peer) {
            record.useful = Some(now);
        }
    }

    /// Inbound peers that did no useful work for `age`. Members and persistent peers are never among them.
    pub fn idlers(&self, now: Instant, age: Duration) -> Vec<PeerId> {
        let long_ago = |at: Instant| now.saturating_duration_since(at) >= age;
        let old = |link: &Link| link.inbound && long_ago(link.established);
        let peers = self.lock();
        let idle = peers.iter().filter(|(_, record)| {
            record.useful.is_none_or(long_ago) && !record.links.is_empty() && record.links.iter().all(old)
        });
        let idle = idle.map(|(peer, _)| *peer);
        idle.filter(|peer| !self.is_member(*peer) && !self.is_persistent(*peer)).collect()
    }

    /// Changes the record of a peer. Creates it if there is room.
    pub fn update<R>(&self, peer: PeerId, change: impl FnOnce(&mut Record) -> R) -> Option<R> {
        let mut peers = self.lock();
        if !peers.contains_key(&peer) && peers.len() >= RECORDS_MAX {
            self.forget_one(&mut peers);
            if peers.len() >= RECORDS_MAX {
                return None;
            }
        }
        Some(change(peers.entry(peer).or_default()))
    }

    fn forget_one(&self, peers: &mut BTreeMap<PeerId, Record>) {
        let gone = peers.iter().find(|(peer, record)| record.links.is_empty() && !self.is_persistent(**peer));
        if let Some(peer) = gone.map(|(peer, _)| *peer) {
            peers.remove(&peer);
        }
    }

    /// Counts an offence. True if the peer must be blocked; offences of members and persistent peers are only counted.
    pub fn offend(&self, peer: PeerId, reason: &'static str) -> bool {
        metrics::mesh_offence(reason);
        let now = clock::instant();
        let recent = self.update(peer, |record| {
            record.offences += 1;
            if record.window.is_none_or(|start| now.saturating_duration_since(start) > OFFENCE_WINDOW) {
                record.window = Some(now);
                record.recent = 0;
            }
            record.recent = record.recent.saturating_add(1);
            record.recent
        });
        let over = recent.is_some_and(|recent| recent >= OFFENCES_MAX);
        over && !self.is_member(peer) && !self.is_persistent(peer)
    }

    /// Resets recent offences, when a block begins or ends.
    pub fn forgive(&self, peer: PeerId) {
        self.update(peer, |record| record.window = None);
    }

    pub fn lane(&self, lane: Lane) -> &LaneCounters {
        &self.lanes[lane as usize]
    }

    pub fn topic(&self, topic: Topic) -> &TopicCounters {
        &self.topics[topic as usize]
    }

    pub fn set_listening(&self, addresses: Vec<Multiaddr>) {
        *self.listening.lock() = addresses;
    }

    pub fn listening(&self) -> Vec<String> {
        self.listening.lock().iter().map(|address| with_peer(address, self.me)).collect()
    }

    /// See [`addresses::own`].
    pub fn own_addresses(&self) -> Vec<Multiaddr> {
        let observed: Vec<IpAddr> = self.members().iter().filter_map(|id| self.lock().get(id)?.observed).collect();
        addresses::own(&self.listening.lock(), &observed)
    }

    /// The known addresses of a peer.
    pub fn addresses(&self, peer: PeerId) -> Vec<Multiaddr> {
        self.lock().get(&peer).map(|record| record.addresses.clone()).unwrap_or_default()
    }

    pub fn views(&self) -> Vec<PeerView> {
        let members = self.members();
        self.lock().iter().map(|(peer, record)| record.view(*peer, members.contains(peer))).collect()
    }

    pub fn stats(&self) -> Stats {
        let (known, connected) = {
            let peers = self.lock();
            (peers.len(), peers.values().filter(|record| !record.links.is_empty()).count())
        };
        Stats {
            peers_known: known as u64,
            peers_connected: connected as u64,
            dials_failed: read(&self.dials_failed),
            topics: Topic::ALL.iter().map(|topic| self.topic(*topic).view(topic.name())).collect(),
            lanes: Lane::ALL.iter().map(|lane| self.lane(*lane).view(lane.name())).collect(),
            listening: self.listening(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PeerId, Record>> {
        self.peers.lock()
    }
}

impl Record {
    /// Notes the process that uses the peer's key. True if a warning is due because another process uses the key as
    /// well. Only for members and registered workers: others could flood the log.
    pub fn shares_key(&mut self, process_id: u64, member: bool) -> bool {
        let before = self.processes.returns();
        let is_due = self.processes.record(process_id).is_some();
        if self.processes.returns() > before.max(1) {
            self.alternated = Some(clock::instant());
        }
        is_due && (member || self.useful.is_some())
    }

    /// Notes which process is at the other end of a connection. True if another connection is to a different process of
    /// this peer, which must be dead. Peers that report no process count as one process for ever.
    pub fn is_new_process(&mut self, connection: ConnectionId, process_id: Option<u64>) -> bool {
        let Some(process_id) = process_id else { return false };
        if let Some(link) = self.links.iter_mut().find(|link| link.id == connection) {
            link.process_id = Some(process_id);
        }
        self.links.iter().any(|link| link.process_id.is_some_and(|other| other != process_id))
    }

    fn view(&self, id: PeerId, member: bool) -> PeerView {
        let link = self.link_to_use();
        PeerView {
            id,
            addresses: self.addresses.iter().map(ToString::to_string).collect(),
            connected: link.is_some(),
            connected_since: self.links.first().map(|link| link.since),
            inbound: link.is_some_and(|link| link.inbound),
            transport: link.map_or("", |link| link.transport),
            agent: self.agent.clone(),
            protocols: self.protocols.clone(),
            rtt_us: self.rtt_us,
            gossip_score: self.gossip_score,
            member,
            offences: self.offences,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(members: &[PeerId]) -> Shared {
        Shared::new(PeerId::default(), Role::Coordinator, 1 << 22, members.iter().copied().collect())
    }

    #[test]
    fn many_offences_block_a_stranger_but_never_a_member() {
        let (stranger, member) = (PeerId([1; 32]), PeerId([2; 32]));
        let shared = shared(&[member]);
        let blocked = (0..OFFENCES_MAX).filter(|_| shared.offend(stranger, "test")).count();
        assert_eq!(blocked, 1, "at the threshold, not before");
        assert!((0..2 * OFFENCES_MAX).all(|_| !shared.offend(member, "test")));
        let views = shared.views();
        assert_eq!(views.iter().map(|view| view.offences).collect::<Vec<_>>(), vec![100, 200]);
    }

    #[test]
    fn a_key_is_shared_when_two_processes_alternate() {
        let (peer, shared) = (PeerId([1; 32]), shared(&[PeerId([1; 32])]));
        let connect = |process_id| {
            shared.update(peer, |record| record.shares_key(process_id, true));
            shared.is_key_shared(peer)
        };
        assert_eq!([1, 2, 1].map(connect), [false; 3], "a restart, and a delayed message");
        assert!(connect(2) && connect(1));
    }

    #[test]
    fn a_closed_cluster_has_outsiders() {
        let (me, member, worker, other) = (PeerId::default(), PeerId([1; 32]), PeerId([2; 32]), PeerId([3; 32]));
        let shared = shared(&[me, member]);
        let outsiders = || [member, worker, other].map(|peer| shared.is_outsider(peer));
        assert_eq!(outsiders(), [false; 3], "an open cluster has none");
        shared.set_admitted(Some([worker].into()));
        assert_eq!(outsiders(), [false, false, true]);
        shared.set_members([member].into());
        assert_eq!(outsiders(), [false; 3], "a node that has not joined does not know the members");
    }

    #[test]
    fn records_are_bounded_and_a_connected_peer_keeps_its_own() {
        let shared = shared(&[]);
        let id = |n: usize| {
            let mut bytes = [0u8; 32];
            bytes[..8].copy_from_slice(&(n as u64).to_be_bytes());
            PeerId(bytes)
        };
        shared.update(id(0), |record| record.links.push(link(clock::instant())));
        for n in 1..=2 * RECORDS_MAX {
            shared.update(id(n), |_| ());
        }
        assert_eq!(shared.stats().peers_known, RECORDS_MAX as u64);
        assert!(shared.is_connected(id(0)));
    }

    fn link(established: Instant) -> Link {
        let remote = "/ip4/192.0.2.1/tcp/1".parse().unwrap();
        let id = ConnectionId::new_unchecked(1);
        Link { id, since: Timestamp(0), established, inbound: true, transport: "tcp", remote, process_id: None }
    }

    #[test]
    fn two_processes_with_the_key_of_a_member_are_reported() {
        let shared = shared(&[]);
        let reports = |peer: u8, member: bool| {
            let hear = |process| shared.update(PeerId([peer; 32]), |record| record.shares_key(process, member));
            [1, 2, 1, 2].map(hear)
        };
        assert_eq!(reports(1, true), [Some(false), Some(false), Some(false), Some(true)]);
        assert_eq!(reports(2, false), [Some(false); 4], "a stranger could fill the log");
    }

    #[test]
    fn connections_without_useful_work_are_found() {
        let (idle, member, kept, useful, fresh, dialled) =
            (PeerId([1; 32]), PeerId([2; 32]), PeerId([3; 32]), PeerId([4; 32]), PeerId([5; 32]), PeerId([6; 32]));
        let shared = shared(&[member]);
        let (start, age) = (clock::instant(), Duration::from_secs(30));
        for peer in [idle, member, kept, useful] {
            shared.update(peer, |record| record.links.push(link(start)));
        }
        shared.update(fresh, |record| record.links.push(link(start + Duration::from_secs(1))));
        shared.update(dialled, |record| record.links.push(Link { inbound: false, ..link(start) }));
        shared.add_persistent(kept);
        shared.note_useful(useful, start + Duration::from_secs(20));
        let known = shared.stats().peers_known;
        shared.note_useful(PeerId([7; 32]), start);
        assert_eq!(shared.stats().peers_known, known, "a publisher without a connection must get no record");
        assert_eq!(shared.idlers(start, age), vec![]);
        assert_eq!(shared.idlers(start + age, age), vec![idle]);
        assert_eq!(shared.idlers(start + 2 * age, age), vec![idle, useful, fresh], "the useful peer became silent");
    }
}
