//! Gossip: gossipsub settings, and messages with their validation.
//!
//! Every message is signed by its publisher (gossipsub's strict mode). It is forwarded only after the reader of the
//! inbox has accepted it.
//!
//! Workers connect to coordinators and not to each other, so a coordinator sends announcements to all of its workers
//! itself. With gossipsub's usual mesh of six peers, the seventh worker would get an announcement one gossip heartbeat
//! later, when the auction is over. Other coordinators have a large mesh too: they forward announcements to workers
//! that lost their connection to the leader.
//!
//! In large networks most messages concern few peers: a round is announced to [chosen](super::chosen) workers, and a
//! bid is for the leader. Each such [`Audience`] has its own gossipsub topic, which nobody forwards.

use std::time::Duration;

use bytes::Bytes;
use ciro_domain::PeerId;
use libp2p::gossipsub::{
    self, ConfigBuilder, IdentTopic, IdentityTransform, MaxCountSubscriptionFilter, Message, MessageAcceptance,
    MessageAuthenticity, MessageId, PeerScoreParams, PeerScoreThresholds, TopicHash, TopicScoreParams,
    TopicSubscriptionFilter, ValidationMode,
};
use libp2p::identity::Keypair;
use prometheus_client::registry::Registry;
use tokio::sync::mpsc;

use super::{Audience, Error, Footprint, Options, Role, Topic};

/// Largest body we publish, in bytes.
pub(super) const BODY_MAX: usize = 64 * 1024;

/// Most bytes that signature, key and topic add to a body.
const ENVELOPE: usize = 2 * 1024;

/// Largest message that is accepted, in bytes.
const MESSAGE_MAX: usize = BODY_MAX + ENVELOPE;

/// Largest frame read from a peer. It is twice the largest message, so that an oversized message can be attributed to
/// its sender. A larger frame ends the stream.
const READ_MAX: usize = 2 * MESSAGE_MAX;

/// How long message ids are remembered to detect duplicates: longer than any auction.
const REMEMBERED: Duration = Duration::from_secs(60);
const REMEMBERED_LIGHT: Duration = Duration::from_secs(10);

/// How long a message may wait for a slow peer. After that it is too late for any auction.
const QUEUED: Duration = Duration::from_secs(1);

/// The same for a worker's messages: a late heartbeat still shows that the worker is online.
const QUEUED_WORKER: Duration = Duration::from_secs(5);

/// Interval of gossipsub's heartbeat and of the decay of scores. Both read all peers, and no published message waits
/// for them.
const UPKEEP: Duration = Duration::from_secs(2);
const UPKEEP_LIGHT: Duration = Duration::from_secs(20);

/// Heartbeats for which a message is kept, to be forwarded or sent again.
const HISTORY: usize = 2;

/// Messages that wait for one peer. Beyond this they are dropped, and the peer counts as slow.
const QUEUED_MAX: usize = 1_024;

/// Message ids in one control message, 32 bytes and framing each. Peers reject control messages over 16 KiB, and in the
/// end all gossip of their sender.
const IDS_MAX: usize = 450;

/// Workers to which a coordinator forwards announcements of other coordinators. Further workers depend on other nodes.
const ANNOUNCE_FAN_OUT: usize = 1_024;

pub(super) type Behaviour = gossipsub::Behaviour<IdentityTransform, MaxCountSubscriptionFilter<TopicFilter>>;

/// Topics that one peer may subscribe to; no node needs more.
const SUBSCRIBED_MAX: usize = 8;

/// The last part of the topic of [`Audience::Chosen`].
const CHOSEN: &str = "chosen";

/// Accepts subscriptions to this network's topics only.
pub(super) struct TopicFilter(Topics);

impl TopicSubscriptionFilter for TopicFilter {
    fn can_subscribe(&mut self, hash: &TopicHash) -> bool {
        self.0.find(hash).is_some()
    }
}

/// A gossip message with a valid signature by `source`. It is forwarded only after [`Validation::accept`]; dropping it
/// without a validation ignores it.
pub struct Gossip {
    pub topic: Topic,
    pub source: PeerId,
    pub body: Bytes,
    /// Whether its topic has no other subscriber than this peer, so that there is nobody to forward it to.
    pub is_only_for_us: bool,
    pub validation: Validation,
}

/// The reader's validation on a message.
pub struct Validation {
    case: Option<Case>,
}

struct Case {
    judged: mpsc::Sender<ValidationResult>,
    id: MessageId,
    from: libp2p::PeerId,
    topic: Topic,
}

/// A validation on its way back to gossipsub.
pub(super) struct ValidationResult {
    pub id: MessageId,
    /// The peer that forwarded the message to this node.
    pub from: libp2p::PeerId,
    pub topic: Topic,
    pub acceptance: MessageAcceptance,
}

impl Validation {
    pub(super) fn new(
        judged: mpsc::Sender<ValidationResult>,
        id: MessageId,
        from: libp2p::PeerId,
        topic: Topic,
    ) -> Self {
        Self { case: Some(Case { judged, id, from, topic }) }
    }

    /// Valid: forward it.
    pub fn accept(mut self) {
        self.judge(MessageAcceptance::Accept);
    }

    /// Outdated, repeated or over its rate: do not forward it.
    pub fn ignore(mut self) {
        self.judge(MessageAcceptance::Ignore);
    }

    /// Malformed or forged: do not forward it, and lower the sender's score.
    pub fn reject(mut self) {
        self.judge(MessageAcceptance::Reject);
    }

    fn judge(&mut self, acceptance: MessageAcceptance) {
        if let Some(Case { judged, id, from, topic }) = self.case.take() {
            // When the queue is full, the message is not forwarded, as if ignored.
            let _ = judged.try_send(ValidationResult { id, from, topic, acceptance });
        }
    }
}

impl Drop for Validation {
    fn drop(&mut self) {
        self.judge(MessageAcceptance::Ignore);
    }
}

/// The gossipsub topics of one network.
#[derive(Clone)]
pub(super) struct Topics {
    all: [(Topic, IdentTopic); Topic::ALL.len()],
}

impl Topics {
    pub fn new(network: &str) -> Self {
        Self { all: Topic::ALL.map(|topic| (topic, IdentTopic::new(format!("/ciro/{network}/{}/1", topic.name())))) }
    }

    pub fn of(&self, topic: Topic) -> &IdentTopic {
        &self.all[topic as usize].1
    }

    /// The gossipsub topic of `topic` for `audience`.
    pub fn part(&self, topic: Topic, audience: &Audience) -> IdentTopic {
        let whole = self.of(topic);
        match audience {
            Audience::Everyone => whole.clone(),
            Audience::Chosen(_) => IdentTopic::new(format!("{whole}/{CHOSEN}")),
            Audience::One(peer) => IdentTopic::new(format!("{whole}/{peer}")),
        }
    }

    pub fn chosen(&self) -> IdentTopic {
        self.part(Topic::Announcements, &Audience::Chosen(vec![]))
    }

    /// The topic that a gossipsub topic belongs to.
    pub fn find(&self, hash: &TopicHash) -> Option<Topic> {
        let is_part = |topic: Topic, rest: &str| match (topic, rest.strip_prefix('/')) {
            (_, None) => rest.is_empty(),
            (Topic::Announcements, Some(part)) => part == CHOSEN,
            (Topic::Bids, Some(peer)) => peer.parse::<PeerId>().is_ok(),
            (Topic::Heartbeats, Some(_)) => false,
        };
        let name = hash.as_str();
        let found = self
            .all
            .iter()
            .find(|(topic, whole)| name.strip_prefix(whole.hash().as_str()).is_some_and(|rest| is_part(*topic, rest)));
        found.map(|(topic, _)| *topic)
    }

    /// The topics that a peer of this role and id subscribes to.
    fn listened(&self, role: Role, me: PeerId) -> Vec<IdentTopic> {
        match role {
            Role::Coordinator => {
                let mut all: Vec<_> = self.all.iter().map(|(_, topic)| topic.clone()).collect();
                all.push(self.part(Topic::Bids, &Audience::One(me)));
                all
            }
            Role::Worker => vec![self.of(Topic::Announcements).clone(), self.chosen()],
        }
    }
}

/// The one peer that a topic is for. No other may subscribe to it.
pub(super) fn addressee(topic: &TopicHash) -> Option<PeerId> {
    topic.as_str().rsplit('/').next()?.parse().ok()
}

/// Gossipsub with the subscriptions of this node's role.
pub(super) fn behaviour(
    key: &Keypair,
    me: PeerId,
    options: &Options,
    topics: &Topics,
    footprint: Footprint,
    registry: Option<&mut Registry>,
) -> Result<Behaviour, Error> {
    let setup = |error: &dyn std::fmt::Display| Error::Setup(format!("set gossip up: {error}"));
    let filter = MaxCountSubscriptionFilter {
        filter: TopicFilter(topics.clone()),
        max_subscribed_topics: SUBSCRIBED_MAX,
        max_subscriptions_per_request: 16,
    };
    let listened = topics.listened(options.role, me);
    let config = config(options.role, topics, &listened, footprint).map_err(|error| setup(&error))?;
    let scores = scores(&listened, config.heartbeat_interval());
    let mut gossip = Behaviour::new_with_subscription_filter(MessageAuthenticity::Signed(key.clone()), config, filter)
        .map_err(|error| setup(&error))?;
    let thresholds = PeerScoreThresholds { graylist_threshold: GRAYLIST_SCORE, ..PeerScoreThresholds::default() };
    gossip.with_peer_score(scores, thresholds).map_err(|error| setup(&error))?;
    // The metrics must see the subscriptions.
    if let Some(registry) = registry {
        gossip = measured(gossip, registry);
    }
    for topic in &listened {
        gossip.subscribe(topic).map_err(|error| setup(&error))?;
    }
    Ok(gossip)
}

fn measured(gossip: Behaviour, registry: &mut Registry) -> Behaviour {
    let mut config = gossipsub::MetricsConfig::default();
    // OpenMetrics forbids a histogram with a sum and negative buckets.
    config.score_buckets.retain(|bound| *bound >= 0.0);
    gossip.with_metrics(registry.sub_registry_with_prefix("libp2p_gossip"), config)
}

fn config(
    role: Role,
    topics: &Topics,
    listened: &[IdentTopic],
    footprint: Footprint,
) -> Result<gossipsub::Config, gossipsub::ConfigBuilderError> {
    let remembered = if footprint == Footprint::Light { REMEMBERED_LIGHT } else { REMEMBERED };
    let mut builder = ConfigBuilder::default();
    builder
        .validation_mode(ValidationMode::Strict)
        .validate_messages()
        .message_id_fn(message_id)
        .max_transmit_size(READ_MAX)
        .heartbeat_interval(if footprint == Footprint::Light { UPKEEP_LIGHT } else { UPKEEP })
        .history_length(HISTORY)
        .history_gossip(1)
        .heartbeat_initial_delay(Duration::from_millis(200))
        .duplicate_cache_time(remembered)
        .flood_publish(true)
        // No IDONTWANT: a thousand workers would send it after each announcement, and none of them gets second copies.
        .idontwant_message_size_threshold(usize::MAX)
        .publish_queue_duration(if role == Role::Coordinator { QUEUED } else { QUEUED_WORKER })
        .forward_queue_duration(QUEUED)
        .connection_handler_queue_len(QUEUED_MAX)
        .max_control_messages_sent(IDS_MAX);
    for topic in listened {
        builder.max_transmit_size_for_topic(MESSAGE_MAX, topic.hash());
    }
    if role == Role::Coordinator {
        let announcements = topics.of(Topic::Announcements).hash();
        builder
            .mesh_n_for_topic(ANNOUNCE_FAN_OUT / 2, announcements.clone())
            .mesh_n_low_for_topic(5, announcements.clone())
            .mesh_n_high_for_topic(ANNOUNCE_FAN_OUT, announcements.clone())
            .mesh_outbound_min_for_topic(0, announcements);
    }
    builder.build()
}

/// Messages with equal publisher, topic and body are duplicates.
fn message_id(message: &Message) -> MessageId {
    let mut hash = blake3::Hasher::new();
    let source = message.source.map(libp2p::PeerId::to_bytes).unwrap_or_default();
    for part in [source.as_slice(), message.topic.as_str().as_bytes()] {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.update(&message.data);
    MessageId::new(hash.finalize().as_bytes())
}

/// Peers with a lower score are ignored. Three invalid messages in a short time are enough.
pub(super) const GRAYLIST_SCORE: f64 = -80.0;

/// Peer scoring. The library's defaults expect busy topics and one peer per address; here topics can be quiet, and a
/// test host or a NAT holds many workers. Invalid messages cost much, valid ones earn little that could offset them.
fn scores(listened: &[IdentTopic], decay_interval: Duration) -> PeerScoreParams {
    let decay = 0.9_f64.powf(decay_interval.as_secs_f64());
    let topic = TopicScoreParams {
        topic_weight: 1.0,
        time_in_mesh_weight: 0.01,
        time_in_mesh_quantum: Duration::from_secs(1),
        time_in_mesh_cap: 100.0,
        first_message_deliveries_weight: 0.1,
        first_message_deliveries_decay: decay,
        first_message_deliveries_cap: 100.0,
        mesh_message_deliveries_weight: 0.0,
        mesh_failure_penalty_weight: 0.0,
        invalid_message_deliveries_weight: -10.0,
        invalid_message_deliveries_decay: decay,
        ..TopicScoreParams::default()
    };
    PeerScoreParams {
        topics: listened.iter().map(|listened| (listened.hash(), topic.clone())).collect(),
        decay_interval,
        ip_colocation_factor_weight: 0.0,
        behaviour_penalty_threshold: 6.0,
        retain_score: Duration::from_secs(600),
        ..PeerScoreParams::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_in_a_control_message_fit_into_the_size_that_peers_accept() {
        let topics = Topics::new("test");
        let topic = topics.of(Topic::Bids).hash();
        let id = message_id(&Message { source: None, data: vec![], sequence_number: None, topic });
        for role in [Role::Coordinator, Role::Worker] {
            let config = config(role, &topics, &[], Footprint::Own).unwrap();
            // The encoding adds two bytes to each id, and the names of topics.
            let size = config.max_control_messages_sent() * (id.0.len() + 2) + 1_000;
            assert!(size <= config.max_control_message_size(), "{size}");
        }
    }
}
