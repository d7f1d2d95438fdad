//! One gossip message for any set of workers.
//!
//! Gossipsub signs each message and searches all peers for its subscribers, so a message for each of 32 workers costs
//! 32 searches. Instead all workers subscribe to one more topic. A coordinator hides these subscriptions from its
//! gossipsub, and shows it only those of the next message's receivers.
//!
//! Invariant: gossipsub has exactly the peers in `shown` as subscribers of the topic.

use std::collections::HashSet;

use futures::io::Cursor;
use futures::{FutureExt as _, StreamExt as _, future};
use libp2p::PeerId;
use libp2p::core::{InboundUpgrade as _, UpgradeInfo as _};
use libp2p::gossipsub::TopicHash;
use libp2p::swarm::{ConnectionHandler as _, ConnectionId, NetworkBehaviour as _, THandler, THandlerOutEvent};

use super::gossip;

/// An event of a connection. Gossipsub does not export its name.
pub(super) type Report = THandlerOutEvent<gossip::Behaviour>;

pub(super) struct Chosen {
    topic: TopicHash,
    subscribers: HashSet<PeerId>,
    shown: HashSet<PeerId>,
    /// The events of a peer that subscribes, and of one that unsubscribes.
    events: Option<(Report, Report)>,
}

impl Chosen {
    pub fn new(topic: TopicHash) -> Self {
        Self { topic, subscribers: HashSet::new(), shown: HashSet::new(), events: None }
    }

    pub fn on_connection(&mut self, handler: &THandler<gossip::Behaviour>) {
        if self.events.is_none() {
            self.events = subscription(handler, &self.topic, true).zip(subscription(handler, &self.topic, false));
        }
    }

    /// Removes a subscription to the topic from the report of a peer, and remembers it.
    pub fn hide(&mut self, from: PeerId, report: &mut Report) {
        if let Report::Message { rpc, .. } = report
            && rpc.subscriptions.extract_if(.., |it| it.topic_hash == self.topic).count() > 0
        {
            self.subscribers.insert(from);
        }
    }

    pub fn on_disconnected(&mut self, peer: &PeerId) {
        self.subscribers.remove(peer);
        self.shown.remove(peer);
    }

    /// Makes those of `workers` the subscribers of the topic that have asked for it.
    pub fn show(&mut self, gossip: &mut gossip::Behaviour, workers: impl Iterator<Item = PeerId>) {
        let Some((subscribe, unsubscribe)) = &self.events else { return };
        let receivers: HashSet<PeerId> = workers.filter(|worker| self.subscribers.contains(worker)).collect();
        let gone = self.shown.difference(&receivers).map(|peer| (peer, unsubscribe));
        let added = receivers.difference(&self.shown).map(|peer| (peer, subscribe));
        for (peer, event) in gone.chain(added) {
            if let Report::Message { rpc, .. } = event {
                let report = Report::Message { rpc: rpc.clone(), invalid_messages: vec![] };
                gossip.on_connection_handler_event(*peer, ConnectionId::new_unchecked(0), report);
            }
        }
        self.shown = receivers;
    }
}

/// Gossipsub does not export the type of a subscription, so its own decoder reads one from the wire format: a length,
/// and `RPC { subscriptions: [{ subscribe, topic_id }] }`. A topic is short enough for lengths of one byte.
fn subscription(handler: &THandler<gossip::Behaviour>, topic: &TopicHash, subscribe: bool) -> Option<Report> {
    let name = topic.as_str().as_bytes();
    let length = u8::try_from(name.len()).ok()?;
    let frame = [&[length + 6, 0x0a, length + 4, 0x08, subscribe.into(), 0x12, length], name].concat();
    let (upgrade, ()) = handler.listen_protocol().into_upgrade();
    let protocol = upgrade.protocol_info().next()?;
    match upgrade.upgrade_inbound(Cursor::new(frame), protocol).now_or_never()?.ok()? {
        future::Either::Left((mut reports, _)) => reports.next().now_or_never()??.ok(),
        future::Either::Right(_) => None,
    }
}
