//! The event loop's handling of gossip, outbound and inbound.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::PeerId;
use libp2p::gossipsub::{MessageAcceptance, PublishError, TopicHash};
use tokio::sync::mpsc;
use tracing::debug;

use super::{EventLoop, Outgoing};
use crate::counters::count;
use crate::gossip::{GRAYLIST_SCORE, Gossip, ValidationResult};
use crate::identity::{from_libp2p, to_libp2p};
use crate::rate_limit::Admission;
use crate::{Audience, Topic};

/// Messages that wait for a first subscriber. Beyond this the oldest is dropped.
const UNSENT_MAX: usize = 256;
const UNSENT_TRIES: u32 = 12;
const UNSENT_PAUSE: Duration = Duration::from_millis(100);

/// How long a connected peer may take to name its topics.
const SUBSCRIBE_WAIT: Duration = Duration::from_secs(5);

/// A message that had no subscriber yet.
pub(super) struct Unsent {
    message: Outgoing,
    tries: u32,
    at: Instant,
}

impl EventLoop {
    pub(super) fn publish_unsent(&mut self, now: Instant) {
        for _ in 0..self.unsent.len() {
            match self.unsent.pop_front() {
                Some(unsent) if unsent.at <= now => self.publish(unsent.message, unsent.tries),
                Some(unsent) => self.unsent.push_back(unsent),
                None => break,
            }
        }
    }

    pub(super) fn copy_scores(&mut self) {
        let Some(gossip) = self.swarm.behaviour().gossip.as_ref() else { return };
        for topic in Topic::ALL {
            let peers = gossip.mesh_peers(&self.topics.of(topic).hash()).count() as u64;
            self.shared.topic(topic).mesh_peers.store(peers, Ordering::Relaxed);
        }
        for peer in self.swarm.connected_peers() {
            if let (Some(score), Some(id)) = (gossip.peer_score(peer), from_libp2p(peer)) {
                self.shared.update(id, |record| record.gossip_score = score);
            }
        }
    }

    /// Disconnects peers that have named no topic, so that both sides start again. Gossipsub names its topics on a
    /// peer's first connection only. If one side still had a dead connection when the new one was made, the other side
    /// would never send it a message.
    pub(super) fn disconnect_unsubscribed(&mut self, now: Instant) {
        let Some(gossip) = self.swarm.behaviour().gossip.as_ref() else { return };
        let unsubscribed = gossip.all_peers().filter(|(_, topics)| topics.is_empty());
        let unsubscribed: Vec<PeerId> = unsubscribed.filter_map(|(peer, _)| from_libp2p(peer)).collect();
        for peer in unsubscribed {
            if self.shared.should_have_subscribed(peer, now, SUBSCRIBE_WAIT) {
                debug!(%peer, "peer has named no topic, disconnected");
                let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
            }
        }
    }

    /// Publishes a message; retries later if nobody has subscribed yet.
    pub(super) fn publish(&mut self, mut message: Outgoing, tries: u32) {
        let name = self.topics.part(message.topic, &message.audience).hash();
        let counters = self.shared.topic(message.topic);
        let Some(gossip) = self.swarm.behaviour_mut().gossip.as_mut() else { return };
        if let Audience::Chosen(workers) = &message.audience {
            gossip.choose(workers.iter().copied().map(to_libp2p));
        }
        match gossip.publish(name, message.body.to_vec()) {
            Ok(_) => {
                count(&counters.messages_out, 1);
                count(&counters.bytes_out, message.body.len());
            }
            Err(PublishError::Duplicate) => {}
            // Others forward the message to that coordinator.
            Err(PublishError::NoPeersSubscribedToTopic) if matches!(message.audience, Audience::One(_)) => {
                message.audience = Audience::Everyone;
                self.publish(message, tries);
            }
            // Only this error is retried: after others gossipsub treats a second try as a duplicate.
            Err(PublishError::NoPeersSubscribedToTopic)
                if tries < UNSENT_TRIES && message.audience == Audience::Everyone =>
            {
                if self.unsent.len() >= UNSENT_MAX {
                    self.unsent.pop_front();
                    count(&counters.dropped, 1);
                }
                let at = clock::instant() + UNSENT_PAUSE;
                self.unsent.push_back(Unsent { message, tries: tries + 1, at });
            }
            Err(error) => {
                count(&counters.dropped, 1);
                debug!(topic = message.topic.name(), %error, "message not published");
            }
        }
    }

    pub(super) fn on_judged(&mut self, judged: ValidationResult) {
        let counters = self.shared.topic(judged.topic);
        match judged.acceptance {
            MessageAcceptance::Accept => {}
            MessageAcceptance::Ignore => count(&counters.ignored, 1),
            MessageAcceptance::Reject => {
                count(&counters.rejected, 1);
                if let Some(peer) = from_libp2p(&judged.from) {
                    self.offend(peer, "invalid_gossip");
                }
            }
        }
        let Some(gossip) = self.swarm.behaviour_mut().gossip.as_mut() else { return };
        gossip.report_message_validation_result(&judged.id, &judged.from, judged.acceptance);
        if judged.acceptance == MessageAcceptance::Reject {
            self.shun(&judged.from);
        }
    }

    /// Counts invalid messages. Nobody forwards such messages, so their sender produced them.
    pub(super) fn on_dropped(&mut self, from: &libp2p::PeerId, topics: &[TopicHash]) {
        let Some(peer) = from_libp2p(from) else { return };
        for hash in topics {
            if let Some(topic) = self.topic(hash) {
                count(&self.shared.topic(topic).rejected, 1);
            }
            self.offend(peer, "invalid_gossip");
        }
        self.shun(from);
    }

    /// Counts offences for messages over the peer's rate, most of them duplicates.
    pub(super) fn on_excess(&mut self, from: &libp2p::PeerId, messages: usize) {
        let Some(peer) = from_libp2p(from) else { return };
        (0..messages).for_each(|_| self.offend(peer, "gossip_rate"));
    }

    /// Disconnects a peer whose score is too low. Gossipsub only ignores such a peer: it still reads and verifies its
    /// messages, and the score recovers within seconds.
    fn shun(&mut self, from: &libp2p::PeerId) {
        let score = self.swarm.behaviour().gossip.as_ref().and_then(|gossip| gossip.peer_score(from));
        let (Some(peer), Some(score)) = (from_libp2p(from), score) else { return };
        self.shared.update(peer, |record| record.gossip_score = score);
        if score < GRAYLIST_SCORE && !self.shared.is_persistent(peer) {
            self.block(peer);
        }
    }

    pub(super) fn topic(&self, hash: &TopicHash) -> Option<Topic> {
        self.topics.find(hash)
    }

    pub(super) fn gossip_limiter(&mut self, topic: Topic, source: PeerId, from: &libp2p::PeerId) -> Admission {
        self.gossip_limiter.admit(&self.shared, topic, source, from_libp2p(from), clock::instant())
    }

    /// Hands a message to the inbox; false if it is full.
    pub(super) fn hand_out(&mut self, gossip: impl FnOnce(mpsc::Sender<ValidationResult>) -> Gossip) -> bool {
        match self.gossip.try_reserve() {
            Ok(slot) => {
                slot.send(gossip(self.verdicts.clone()));
                true
            }
            Err(_) => false,
        }
    }
}
