//! The known coordinators, and which one to ask next.
//!
//! Configured coordinators stay until a [move](super::moving), also those that were found at a configured host name. The others are those of
//! the last announcement or answer to a registration, so the list follows the cluster and stays bounded. It is saved on disk. A worker takes orders
//! only from listed peers. It opens no port, so every announcement arrives through a coordinator that it dialled, and
//! coordinators forward only announcements of members.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::files;
use ciro_base::tasks::Tasks;
use ciro_domain::PeerId;
use ciro_mesh::{self as mesh, Host};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::settings;

/// Most addresses taken from one announcement, and the longest allowed one in bytes.
const ADDRESSES_MAX: usize = 64;
const ADDRESS_LENGTH_MAX: usize = 256;

/// A member keeps earlier addresses while it has fewer than this.
const ADDRESSES_PER_MEMBER: usize = 8;

/// How long a coordinator that did not answer is asked last.
const AVOID_FOR: Duration = Duration::from_secs(5);

/// How long heartbeats go to a coordinator that has missed them.
const PINGED_FOR: Duration = Duration::from_secs(60);

/// Interval of lookups of host names while no coordinator is connected.
const LOOK_UP_EVERY: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct Coordinators {
    inner: Arc<Mutex<Inner>>,
    /// Signals that the list on disk is outdated.
    changed: Arc<Notify>,
    path: PathBuf,
}

#[derive(Default)]
struct Inner {
    configured: BTreeSet<PeerId>,
    learned: BTreeMap<PeerId, BTreeSet<String>>,
    leader: Option<PeerId>,
    /// The addresses of the last announcement. Announcements repeat them, so they are parsed only if they differ.
    heard: Vec<String>,
    avoid: BTreeMap<PeerId, Instant>,
    /// Those that the last request has not reached. A dead connection can look alive for minutes.
    unreached: BTreeSet<PeerId>,
    turn: usize,
    /// As of the last answer of a coordinator.
    is_crowd: bool,
    pinged_by: Option<(PeerId, Instant)>,
}

impl Coordinators {
    /// The configured coordinators and those saved in `path`.
    pub fn new(configured: &[(PeerId, String)], path: PathBuf) -> Self {
        let learned = remembered(&path);
        let configured = configured.iter().map(|(peer, _)| *peer).collect();
        let inner = Arc::new(Mutex::new(Inner { configured, learned, ..Inner::default() }));
        Self { inner, changed: Arc::default(), path }
    }

    /// Forgets all coordinators but these.
    pub fn replace(&self, configured: &[(PeerId, String)]) {
        *self.lock() = Inner { configured: configured.iter().map(|(peer, _)| *peer).collect(), ..Inner::default() };
        self.changed.notify_one();
    }

    /// Learned addresses, to be dialled in addition to the configured ones.
    pub fn learned_addresses(&self) -> Vec<String> {
        self.lock().learned.values().flatten().cloned().collect()
    }

    /// Learns coordinators from the leader's announcement. Returns all of them if an address is new, because the mesh
    /// keeps the addresses that were named last.
    pub fn learn(&self, leader: PeerId, addresses: &[String]) -> Vec<String> {
        if self.lock().repeats(leader, addresses) {
            return vec![];
        }
        let told = self.learn_members(leader, addresses);
        let mut inner = self.lock();
        inner.leader = Some(leader);
        inner.heard = addresses.iter().take(ADDRESSES_MAX + 1).cloned().collect();
        told
    }

    /// The same for a list from any coordinator. Each knows other addresses of the members, so a member keeps some of
    /// its earlier ones.
    pub fn learn_members(&self, from: PeerId, addresses: &[String]) -> Vec<String> {
        let mut named: BTreeMap<PeerId, BTreeSet<String>> = BTreeMap::from([(from, BTreeSet::new())]);
        for address in addresses.iter().take(ADDRESSES_MAX).filter(|address| address.len() <= ADDRESS_LENGTH_MAX) {
            if let Some(peer) = settings::parse_peer(address) {
                named.entry(peer).or_default().insert(address.clone());
            }
        }
        let mut inner = self.lock();
        let most = (ADDRESSES_MAX / named.len()).min(ADDRESSES_PER_MEMBER);
        for (peer, addresses) in &mut named {
            let earlier = inner.learned.get(peer).into_iter().flatten().filter(|it| !addresses.contains(*it));
            let earlier: Vec<String> = earlier.take(most.saturating_sub(addresses.len())).cloned().collect();
            addresses.extend(earlier);
        }
        if inner.learned == named || (addresses.is_empty() && inner.knows(from)) {
            return vec![];
        }
        let has_new = |(peer, addresses): (&PeerId, &BTreeSet<String>)| match inner.learned.get(peer) {
            Some(old) => !addresses.is_subset(old),
            None => !addresses.is_empty(),
        };
        let told = if named.iter().any(has_new) { named.values().flatten().cloned().collect() } else { vec![] };
        inner.learned = named;
        drop(inner);
        self.changed.notify_one();
        told
    }

    /// Looks `hosts` up again whenever no coordinator is connected: all of them may have moved, or been replaced.
    pub async fn follow_hosts(self, hosts: Vec<Host>, mesh: mesh::Handle) {
        loop {
            tokio::time::sleep(LOOK_UP_EVERY).await;
            if !self.any(|peer| mesh.is_connected(peer)) {
                let (peers, addresses): (BTreeSet<_>, _) = mesh::find(&hosts).await.into_iter().unzip();
                self.lock().configured.extend(peers);
                mesh.add_peers(addresses);
            }
        }
    }

    /// Saves the list whenever it changes. A slow disk delays nothing else.
    pub async fn keep(self, tasks: Tasks) {
        loop {
            self.changed.notified().await;
            let known = self.clone();
            // Fails only on a panic, which ends the process.
            let _ = tasks.spawn_blocking(move || known.remember()).await;
        }
    }

    pub fn knows(&self, peer: PeerId) -> bool {
        self.lock().knows(peer)
    }

    /// The coordinator to ask next: the leader if it answers, else the others in turn.
    pub fn choose(&self, now: Instant, is_connected: impl Fn(PeerId) -> bool) -> Option<PeerId> {
        let mut inner = self.lock();
        inner.avoid.retain(|_, until| *until > now);
        let connected: Vec<PeerId> = inner.all().into_iter().filter(|peer| is_connected(*peer)).collect();
        let good: Vec<PeerId> = connected.iter().copied().filter(|peer| !inner.avoid.contains_key(peer)).collect();
        if let Some(leader) = inner.leader.filter(|leader| good.contains(leader)) {
            return Some(leader);
        }
        let candidates = if good.is_empty() { connected } else { good };
        candidates.get(inner.turn % candidates.len().max(1)).copied()
    }

    /// Whether heartbeats go to one coordinator, and are rare while the worker is idle.
    pub fn is_crowd(&self) -> bool {
        self.lock().is_crowd
    }

    pub fn set_crowd(&self, is_crowd: bool) {
        self.lock().is_crowd = is_crowd;
    }

    /// Notes a ping. Its sender is the leader or reaches it, and has missed this worker's heartbeats.
    pub fn note_ping(&self, from: PeerId, now: Instant) {
        self.lock().pinged_by = Some((from, now + PINGED_FOR));
    }

    /// The coordinator for the heartbeats of `worker`. The ids spread the workers evenly.
    pub fn for_heartbeats(
        &self,
        worker: PeerId,
        now: Instant,
        is_connected: impl Fn(PeerId) -> bool,
    ) -> Option<PeerId> {
        let good = self.all(|peer| is_connected(peer) && self.answers(peer, now));
        let pinged_by = self.lock().pinged_by.filter(|(peer, until)| *until > now && good.contains(peer));
        pinged_by
            .map(|(peer, _)| peer)
            .or_else(|| good.iter().nth(usize::from(worker.0[1]).checked_rem(good.len())?).copied())
    }

    /// Notes that `peer` did not answer: others are asked first for a while.
    pub fn avoid(&self, peer: PeerId, now: Instant) {
        let mut inner = self.lock();
        inner.avoid.insert(peer, now + AVOID_FOR);
        inner.turn = inner.turn.wrapping_add(1);
    }

    pub fn note_request(&self, peer: PeerId, is_reached: bool) {
        let mut inner = self.lock();
        inner.unreached.retain(|other| *other != peer);
        inner.unreached.extend((!is_reached).then_some(peer));
    }

    /// Whether no coordinator is both connected and reached by requests.
    pub fn is_cut_off(&self, is_connected: impl Fn(PeerId) -> bool) -> bool {
        let inner = self.lock();
        !inner.all().into_iter().any(|peer| is_connected(peer) && !inner.unreached.contains(&peer))
    }

    /// Whether `peer` has answered lately, or was not asked.
    pub fn answers(&self, peer: PeerId, now: Instant) -> bool {
        self.lock().avoid.get(&peer).is_none_or(|until| *until <= now)
    }

    pub fn all(&self, are: impl Fn(PeerId) -> bool) -> BTreeSet<PeerId> {
        let mut all = self.lock().all();
        all.retain(|peer| are(*peer));
        all
    }

    pub fn any(&self, is: impl Fn(PeerId) -> bool) -> bool {
        let all = self.lock().all();
        all.into_iter().any(is)
    }

    fn remember(&self) {
        let addresses = self.learned_addresses();
        let written = serde_json::to_vec(&addresses).map_err(Into::into);
        if let Err(error) = written.and_then(|bytes| files::replace(&self.path, &bytes)) {
            tracing::warn!(path = %self.path.display(), %error, "cannot remember coordinators");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn all(&self) -> BTreeSet<PeerId> {
        self.configured.iter().chain(self.learned.keys()).copied().collect()
    }

    /// Whether the same leader announced the same list before. An empty list may still name a new leader.
    fn repeats(&self, leader: PeerId, addresses: &[String]) -> bool {
        !addresses.is_empty() && self.leader == Some(leader) && self.heard == addresses
    }

    fn knows(&self, peer: PeerId) -> bool {
        self.configured.contains(&peer) || self.learned.contains_key(&peer)
    }
}

/// The list that an earlier process saved; empty if the file is missing or invalid.
fn remembered(path: &Path) -> BTreeMap<PeerId, BTreeSet<String>> {
    let addresses: Vec<String> =
        std::fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let mut learned: BTreeMap<PeerId, BTreeSet<String>> = BTreeMap::new();
    for address in addresses.into_iter().take(ADDRESSES_MAX) {
        if let Some(peer) = settings::parse_peer(&address) {
            learned.entry(peer).or_default().insert(address);
        }
    }
    learned
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    fn peer(n: u8) -> PeerId {
        PeerId([n; 32])
    }

    fn address(n: u8) -> String {
        format!("/ip4/127.0.0.1/tcp/{n}/p2p/{}", peer(n))
    }

    #[tokio::test]
    async fn the_list_follows_announcements_and_survives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("coordinators.json");
        let known = Coordinators::new(&[(peer(1), address(1))], path.clone());
        let tasks = Tasks::new();
        tasks.spawn_until_stopped("coordinators", known.clone().keep(tasks.clone()));
        assert!(!known.knows(peer(2)));
        assert_eq!(known.learn(peer(2), &[address(1), address(2), address(3)]), [address(1), address(2), address(3)]);
        assert_eq!(known.learn(peer(2), &[address(2), address(4), "junk".to_owned()]), [address(2), address(4)]);
        assert_eq!(known.learn(peer(2), &[address(4), address(2)]), [""; 0], "nothing new");

        while remembered(&path) != known.lock().learned.clone().into_iter().filter(|(_, a)| !a.is_empty()).collect() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let known = Coordinators::new(&[(peer(1), address(1))], path);
        let all: Vec<bool> = (1..=5).map(|n| known.knows(peer(n))).collect();
        assert_eq!(
            all,
            [true, true, false, true, false],
            "configured ones stay, others are those of the last announcement"
        );
    }

    #[test]
    fn an_announcement_does_not_replace_the_addresses_from_a_registration() {
        let directory = tempfile::tempdir().unwrap();
        let known = Coordinators::new(&[], directory.path().join("coordinators.json"));
        let public = format!("/ip4/198.51.100.2/tcp/2/p2p/{}", peer(2));
        assert_eq!(known.learn_members(peer(1), &[address(1), public.clone()]).len(), 2);
        assert_eq!(known.learn(peer(2), &[address(1), address(2)]), [address(1), address(2), public]);
    }

    #[test]
    fn the_leader_is_asked_first_and_silent_coordinators_last() {
        let directory = tempfile::tempdir().unwrap();
        let configured: Vec<_> = (1..=3).map(|n| (peer(n), address(n))).collect();
        let known = Coordinators::new(&configured, directory.path().join("coordinators.json"));
        let now = clock::instant();
        known.learn(peer(3), &[]);
        assert_eq!(known.choose(now, |_| true), Some(peer(3)));
        known.avoid(peer(3), now);
        assert!(!known.answers(peer(3), now) && known.answers(peer(3), now + AVOID_FOR));
        let second = known.choose(now, |_| true).unwrap();
        assert_ne!(second, peer(3));
        known.avoid(second, now);
        let third = known.choose(now, |_| true).unwrap();
        assert!(third != peer(3) && third != second);
        known.avoid(third, now);
        assert!(known.choose(now, |_| true).is_some(), "if none answers, one is still asked");
        assert_eq!(known.choose(now + AVOID_FOR, |_| true), Some(peer(3)), "it is asked first again");
        assert_eq!(known.choose(now, |_| false), None);
    }
}
