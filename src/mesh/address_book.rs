//! Addresses of peers, and when to dial them.
//!
//! Persistent peers and members are dialled whenever there is no connection, with exponential back-off and jitter.
//! Other peers are dialled when a request needs them. This module decides; the event loop dials.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ciro_domain::PeerId;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use super::Error;
use super::addresses::{is_dialable, transport};
use super::identity::{from_libp2p, to_libp2p};

const DELAY_MIN: Duration = Duration::from_millis(100);

/// Longest back-off; reached after most of a minute without a connection. If a thousand workers lose their coordinators
/// together and dial more often, they ask for more handshakes than the coordinators can complete, and never connect.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// Members are needed for a majority, so their back-off is shorter.
const DELAY_MAX_MEMBER: Duration = Duration::from_secs(2);

/// A connection that lasted this long resets the back-off.
const STABLE: Duration = Duration::from_secs(5);

/// Pause after a failed dial before a request may trigger another one.
const REQUEST_PAUSE: Duration = Duration::from_millis(200);

/// Failed dials after which other peers are asked for a member's address.
const LOST_AFTER: u32 = 4;

/// Addresses kept per peer. Beyond this the oldest learned one is dropped.
const ADDRESSES_MAX: usize = 16;

/// Peers with known addresses. Beyond this an idle one is dropped for a new one; if none is idle, the new one is
/// ignored.
const PEERS_MAX: usize = 20_000;

pub(super) struct AddressBook {
    me: PeerId,
    entries: HashMap<PeerId, Entry>,
}

#[derive(Default)]
struct Entry {
    /// Configured addresses come first and are never dropped.
    addresses: Vec<Multiaddr>,
    configured: usize,
    member: bool,
    dialling: Option<Instant>,
    connected_at: Option<Instant>,
    /// Transport of the last connection.
    over: Option<&'static str>,
    /// Whether a connection over QUIC was closed once in order to try TCP.
    has_left_quic: bool,
    failures: u32,
    /// Consecutive connections that did not last: a peer at its connection limit, or without use for this one, closes
    /// them.
    cut_short: u32,
    next: Option<Instant>,
    failed_at: Option<Instant>,
}

impl Entry {
    fn wanted(&self) -> bool {
        (self.configured > 0 || self.member) && !self.addresses.is_empty()
    }

    fn idle(&self) -> bool {
        self.connected_at.is_none() && self.dialling.is_none()
    }
}

impl AddressBook {
    pub fn new(me: PeerId) -> Self {
        Self { me, entries: HashMap::new() }
    }

    /// Notes an address to dial and keep.
    pub fn keep(&mut self, peer: PeerId, address: Multiaddr) {
        let Some(entry) = self.entry(peer) else { return };
        match entry.addresses.iter().position(|known| *known == address) {
            Some(at) if at < entry.configured => return,
            Some(at) => drop(entry.addresses.remove(at)),
            None => {}
        }
        entry.addresses.insert(entry.configured, address);
        entry.configured += 1;
    }

    pub fn keeps(&self, peer: PeerId, address: &Multiaddr) -> bool {
        self.entries.get(&peer).is_some_and(|entry| entry.addresses.iter().take(entry.configured).any(|a| a == address))
    }

    /// Drops an address that [`Self::keep`] added.
    pub fn let_go(&mut self, peer: PeerId, address: &Multiaddr) {
        let Some(entry) = self.entries.get_mut(&peer) else { return };
        if let Some(at) = entry.addresses.iter().take(entry.configured).position(|known| known == address) {
            entry.addresses.remove(at);
            entry.configured -= 1;
        }
    }

    /// Adds an address that was reported for a peer, newest last.
    pub fn learn(&mut self, peer: PeerId, address: Multiaddr) {
        let Some(entry) = self.entry(peer) else { return };
        if entry.addresses.contains(&address) {
            return;
        }
        if entry.addresses.len() >= ADDRESSES_MAX.max(entry.configured + 1) {
            entry.addresses.remove(entry.configured);
        }
        entry.addresses.push(address);
    }

    /// Drops a reported address at which another peer answers. The first answer ends a dial to all addresses.
    pub fn unlearn(&mut self, peer: PeerId, dialled: &Multiaddr) {
        let Some(entry) = self.entries.get_mut(&peer) else { return };
        if let Some(at) = entry.addresses.iter().skip(entry.configured).position(|known| dialled.starts_with(known)) {
            entry.addresses.remove(entry.configured + at);
        }
    }

    pub fn set_members<'a>(&mut self, members: impl Iterator<Item = &'a PeerId>) {
        for entry in self.entries.values_mut() {
            entry.member = false;
        }
        for member in members {
            if let Some(entry) = self.entry(*member) {
                entry.member = true;
            }
        }
    }

    pub fn addresses(&self, peer: PeerId) -> &[Multiaddr] {
        self.entries.get(&peer).map_or(&[], |entry| &entry.addresses)
    }

    /// Addresses to dial now, all of one transport: a handshake over each transport would cost both sides twice. The
    /// first choice is the transport of the last connection, or `first`; after each failed dial the transport changes.
    pub fn one_way(&self, peer: PeerId, first: &str) -> Vec<Multiaddr> {
        let Some(entry) = self.entries.get(&peer) else { return vec![] };
        let is_quic = |address: &&Multiaddr| transport(address) == Some("quic");
        let (quic, tcp): (Vec<&Multiaddr>, Vec<_>) = entry.addresses.iter().partition(is_quic);
        let by_quic = (entry.over.unwrap_or(first) == "quic") == entry.failures.is_multiple_of(2);
        let chosen = if tcp.is_empty() || (by_quic && !quic.is_empty()) { quic } else { tcp };
        chosen.into_iter().cloned().collect()
    }

    /// A peer whose connection is to be closed, because it uses QUIC and the next dial can use TCP. If that dial fails,
    /// the peer is connected over QUIC again, and stays so. `None` while any wanted peer is not connected.
    pub fn leave_quic(&mut self) -> Option<PeerId> {
        if self.has_dials_left() {
            return None;
        }
        let has_tcp = |entry: &Entry| entry.addresses.iter().any(|address| transport(address) == Some("tcp"));
        let can_move = |entry: &Entry| entry.over == Some("quic") && !entry.has_left_quic && has_tcp(entry);
        let (peer, entry) = self.entries.iter_mut().find(|(_, entry)| entry.wanted() && can_move(entry))?;
        (entry.over, entry.failures, entry.has_left_quic) = (Some("tcp"), 0, true);
        Some(*peer)
    }

    /// Peers to dial now.
    pub fn due(&self, now: Instant) -> Vec<PeerId> {
        let due = |entry: &Entry| entry.wanted() && entry.idle() && entry.next.is_none_or(|next| next <= now);
        self.entries.iter().filter(|(_, entry)| due(entry)).map(|(peer, _)| *peer).collect()
    }

    /// Whether a peer that should be connected is not.
    pub fn has_dials_left(&self) -> bool {
        self.entries.values().any(|entry| entry.wanted() && entry.connected_at.is_none())
    }

    /// Ends the pauses before the next dials.
    pub fn end_pauses(&mut self) {
        self.entries.values_mut().for_each(|entry| entry.next = None);
    }

    /// Members without a known or working address: other peers may know where they moved.
    pub fn lost_members(&self) -> impl Iterator<Item = PeerId> + '_ {
        let nowhere = |entry: &Entry| entry.addresses.is_empty() || entry.failures >= LOST_AFTER;
        let lost = move |entry: &Entry| entry.member && entry.connected_at.is_none() && nowhere(entry);
        self.entries.iter().filter(move |(_, entry)| lost(entry)).map(|(peer, _)| *peer)
    }

    /// Whether a request may trigger a dial to the peer now.
    pub fn may_dial(&self, peer: PeerId, now: Instant) -> bool {
        self.entries.get(&peer).is_some_and(|entry| {
            !entry.addresses.is_empty()
                && entry.failed_at.is_none_or(|at| now.saturating_duration_since(at) > REQUEST_PAUSE)
                // The peer is being redialled with back-off already.
                && !(entry.wanted() && entry.failures > 0)
        })
    }

    pub fn is_dialling(&self, peer: PeerId) -> bool {
        self.entries.get(&peer).is_some_and(|entry| entry.dialling.is_some())
    }

    /// How long a dial has been under way.
    pub fn dialling_for(&self, peer: PeerId, now: Instant) -> Option<Duration> {
        let since = self.entries.get(&peer)?.dialling?;
        Some(now.saturating_duration_since(since))
    }

    pub fn failures(&self, peer: PeerId) -> u32 {
        self.entries.get(&peer).map_or(0, |entry| entry.failures)
    }

    pub fn dialling(&mut self, peer: PeerId, now: Instant) {
        if let Some(entry) = self.entries.get_mut(&peer) {
            entry.dialling.get_or_insert(now);
        }
    }

    pub fn connected(&mut self, peer: PeerId, over: &'static str, now: Instant) {
        if let Some(entry) = self.entry(peer) {
            entry.over = Some(over);
            entry.dialling = None;
            entry.failed_at = None;
            entry.connected_at.get_or_insert(now);
        }
    }

    /// The last connection to the peer ended. `jitter` is in 0..1.
    pub fn disconnected(&mut self, peer: PeerId, now: Instant, jitter: f64) {
        let Some(entry) = self.entries.get_mut(&peer) else { return };
        let since = entry.connected_at.take();
        let lasted = since.is_some_and(|since| now.saturating_duration_since(since) >= STABLE);
        if lasted {
            (entry.failures, entry.cut_short) = (0, 0);
        }
        entry.next = Some(now + delay(entry, jitter));
        if !lasted {
            entry.cut_short = entry.cut_short.saturating_add(1);
        }
    }

    /// An attempt to dial failed. `jitter` is in 0..1.
    pub fn failed(&mut self, peer: PeerId, now: Instant, jitter: f64) {
        let Some(entry) = self.entries.get_mut(&peer) else { return };
        entry.dialling = None;
        entry.failures = entry.failures.saturating_add(1);
        entry.failed_at = Some(now);
        entry.next = Some(now + delay(entry, jitter));
    }

    fn entry(&mut self, peer: PeerId) -> Option<&mut Entry> {
        if peer == self.me {
            return None;
        }
        if self.entries.len() >= PEERS_MAX && !self.entries.contains_key(&peer) {
            let gone = self.entries.iter().find(|(_, entry)| entry.idle() && !entry.member && entry.configured == 0);
            let gone = gone.map(|(peer, _)| *peer)?;
            self.entries.remove(&gone);
        }
        Some(self.entries.entry(peer).or_default())
    }
}

/// The back-off with up to 50 % jitter. Members never disconnect each other for lack of use, so a short connection to a
/// member does not count as a failure.
fn delay(entry: &Entry, jitter: f64) -> Duration {
    let (times, max) = match entry.member {
        true => (entry.failures, DELAY_MAX_MEMBER),
        false => (entry.failures.max(entry.cut_short), DELAY_MAX),
    };
    let full = DELAY_MIN.saturating_mul(1 << times.min(10)).min(max);
    full.mul_f64(0.5 + 0.5 * jitter)
}

/// Parses a multiaddr: TCP or QUIC, with or without `/p2p/…`.
///
/// # Errors
///
/// [`Error::Setup`] with the address and the reason.
pub(super) fn parse(text: &str) -> Result<(Multiaddr, Option<PeerId>), Error> {
    let bad = |why: &str| Error::Setup(format!("address {text}: {why}"));
    let mut address: Multiaddr =
        text.parse().map_err(|_| bad("not a multiaddr, expected e.g. /ip4/127.0.0.1/tcp/4001"))?;
    let mut peer = None;
    if let Some(Protocol::P2p(id)) = address.iter().last() {
        peer = Some(from_libp2p(&id).ok_or_else(|| bad("the peer id is not of an ed25519 key"))?);
        address.pop();
    }
    if transport(&address).is_none() {
        return Err(bad("expected /ip4|ip6|dns…/tcp/PORT or /udp/PORT/quic-v1"));
    }
    Ok((address, peer))
}

/// Parses an address to dial, which must contain the peer id.
pub(super) fn parse_persistent(text: &str) -> Result<(Multiaddr, PeerId), Error> {
    match parse(text)? {
        (address, Some(peer)) => Ok((address, peer)),
        (_, None) => Err(Error::Setup(format!("address {text}: expected /p2p/PEER_ID at the end"))),
    }
}

/// An address with its `/p2p/…` part, as shown to users.
pub(super) fn with_peer(address: &Multiaddr, peer: PeerId) -> String {
    format!("{address}/p2p/{}", to_libp2p(peer))
}

/// Whether an address that a peer reports for itself can be right: a remote peer's loopback address would be this
/// host's.
pub(super) fn plausible(address: &Multiaddr, from: &Multiaddr) -> bool {
    let loopback = |address: &Multiaddr| match address.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_loopback() || ip.is_unspecified(),
        Some(Protocol::Ip6(ip)) => ip.is_loopback() || ip.is_unspecified(),
        _ => false,
    };
    is_dialable(address) && (!loopback(address) || loopback(from))
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use ciro_base::clock;

    use super::*;

    fn address(port: u16) -> Multiaddr {
        format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap()
    }

    #[test]
    fn connections_leave_quic_one_at_a_time_and_only_once() {
        let (mut book, now) = (AddressBook::new(PeerId::default()), clock::instant());
        let quic: Multiaddr = "/ip4/127.0.0.1/udp/1/quic-v1".parse().unwrap();
        let peers = [1, 2].map(|number| PeerId([number; 32]));
        for peer in peers {
            book.keep(peer, quic.clone());
            book.connected(peer, "quic", now);
        }
        assert_eq!(book.leave_quic(), None, "no address for TCP is known");
        peers.iter().for_each(|peer| book.learn(*peer, address(1)));
        for _ in peers {
            let peer = book.leave_quic().unwrap();
            book.disconnected(peer, now, 0.0);
            assert_eq!((book.one_way(peer, "tcp"), book.leave_quic()), (vec![address(1)], None));
            book.failed(peer, now, 0.0);
            assert_eq!(book.one_way(peer, "tcp"), from_ref(&quic));
            book.connected(peer, "quic", now);
        }
        assert_eq!(book.leave_quic(), None);
    }

    #[test]
    fn a_lost_peer_is_dialled_with_limited_back_off() {
        let (peer, mut now) = (PeerId([1; 32]), clock::instant());
        for (member, cap) in [(false, DELAY_MAX), (true, DELAY_MAX_MEMBER)] {
            let mut book = AddressBook::new(PeerId::default());
            book.keep(peer, address(1));
            book.set_members([peer].iter().filter(|_| member));
            let mut last = Duration::ZERO;
            for _ in 0..12 {
                assert_eq!(book.due(now), vec![peer]);
                book.dialling(peer, now);
                assert!(book.due(now).is_empty());
                book.failed(peer, now, 1.0);
                let pause = book.entries[&peer].next.unwrap() - now;
                assert!(pause >= last && pause <= cap, "{pause:?}");
                last = pause;
                now += pause;
            }
            assert_eq!(last, cap);
            book.connected(peer, "tcp", now);
            assert!(book.due(now + DELAY_MAX).is_empty());
            now += STABLE;
            book.disconnected(peer, now, 1.0);
            assert_eq!(book.due(now + DELAY_MIN), vec![peer], "a stable connection resets the back-off");
        }
    }

    #[test]
    fn short_connections_do_not_reset_the_back_off() {
        let (peer, now, mut book) = (PeerId([1; 32]), clock::instant(), AddressBook::new(PeerId::default()));
        book.keep(peer, address(1));
        let pauses = [(); 12].map(|()| {
            book.connected(peer, "tcp", now);
            book.disconnected(peer, now, 1.0);
            book.entries[&peer].next.unwrap() - now
        });
        assert_eq!((pauses[0], pauses[1], pauses[11]), (DELAY_MIN, 2 * DELAY_MIN, DELAY_MAX));
        book.connected(peer, "tcp", now);
        book.disconnected(peer, now + STABLE, 1.0);
        assert_eq!(book.due(now + STABLE + DELAY_MIN), vec![peer], "the last connection was stable");
    }

    #[test]
    fn learned_addresses_are_bounded_and_configured_ones_stay() {
        let (peer, mut book) = (PeerId([1; 32]), AddressBook::new(PeerId::default()));
        for port in 1..100 {
            book.learn(peer, address(port));
        }
        book.keep(peer, address(1_000));
        for port in 100..200 {
            book.learn(peer, address(port));
        }
        let known = book.addresses(peer);
        assert!(known.len() <= ADDRESSES_MAX + 1, "{}", known.len());
        assert_eq!(known.first(), Some(&address(1_000)));
        assert_eq!(known.last(), Some(&address(199)));
    }

    #[test]
    fn an_unreachable_member_is_searched_until_it_returns() {
        let (member, other, now) = (PeerId([1; 32]), PeerId([2; 32]), clock::instant());
        let mut book = AddressBook::new(PeerId::default());
        book.keep(member, address(1));
        book.keep(other, address(2));
        book.set_members([member].iter());
        for failures in 0..LOST_AFTER {
            assert_eq!(book.lost_members().count(), 0, "after {failures} failures");
            book.failed(member, now, 1.0);
            book.failed(other, now, 1.0);
        }
        assert_eq!(book.lost_members().collect::<Vec<_>>(), vec![member]);
        book.connected(member, "tcp", now);
        assert_eq!(book.lost_members().count(), 0);
    }

    #[test]
    fn transports_are_tried_one_by_one_beginning_with_the_last_good_one() {
        let (peer, now, mut book) = (PeerId([1; 32]), clock::instant(), AddressBook::new(PeerId::default()));
        let (tcp, quic): (_, Multiaddr) = (address(1), "/ip4/127.0.0.1/udp/1/quic-v1".parse().unwrap());
        book.keep(peer, tcp.clone());
        assert_eq!(book.one_way(peer, "quic"), from_ref(&tcp), "there is no other address");
        book.keep(peer, quic.clone());
        assert_eq!(book.one_way(peer, "quic"), from_ref(&quic));
        book.failed(peer, now, 1.0);
        assert_eq!(book.one_way(peer, "quic"), from_ref(&tcp), "UDP may be blocked");
        book.failed(peer, now, 1.0);
        assert_eq!(book.one_way(peer, "quic"), from_ref(&quic), "the peer may have been down");
        book.failed(peer, now, 1.0);
        book.connected(peer, "tcp", now);
        book.disconnected(peer, now + STABLE, 1.0);
        assert_eq!(book.one_way(peer, "quic"), from_ref(&tcp), "the transport that worked last");
        book.failed(peer, now, 1.0);
        assert_eq!(book.one_way(peer, "quic"), from_ref(&quic));
    }

    #[test]
    fn a_node_does_not_dial_itself() {
        let mut book = AddressBook::new(PeerId([1; 32]));
        book.keep(PeerId([1; 32]), address(1));
        assert!(book.due(clock::instant()).is_empty());
    }

    #[test]
    fn addresses_are_checked() {
        assert_eq!(parse("/ip4/127.0.0.1/tcp/1").unwrap().0, address(1));
        assert!(parse("/ip4/127.0.0.1/udp/1").is_err());
        assert!(parse("127.0.0.1:4001").unwrap_err().to_string().contains("127.0.0.1:4001"));
        assert!(parse_persistent("/ip4/127.0.0.1/tcp/1").is_err());
        let quic: Multiaddr = "/dns4/node/udp/4001/quic-v1".parse().unwrap();
        assert_eq!(transport(&quic), Some("quic"));
        assert!(!plausible(&address(1), &"/ip4/10.0.0.1/tcp/9".parse().unwrap()));
        assert!(plausible(&address(1), &address(2)));
    }
}
