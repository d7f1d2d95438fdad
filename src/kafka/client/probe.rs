//! Checks the brokers every few seconds, on every node.
//!
//! The probe has its own thread, because its calls block, and its own client, so that a busy reader or writer does not
//! affect it. Only the probe decides whether Kafka counts as reachable. If configured, it also creates missing topics.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::journal::kafka::Partition;
use rdkafka::consumer::{BaseConsumer, Consumer};
use tracing::{info, warn};

use super::blocking::{Deadline, STEP_MAX};
use super::context::ClientCallbacks;
use super::metadata::Marks;
use super::{admin, errors, metadata, settings};
use crate::{Error, Handle, State, View};

/// Pause between attempts to create a topic.
const CREATE_EVERY: Duration = Duration::from_secs(10);

/// A client whose checks failed for this long is replaced. After a pause of the broker that had broken its connections,
/// one was seen to go on failing long after others had reconnected.
const RENEW_AFTER: Duration = Duration::from_secs(10);

struct Probe {
    handle: Handle,
    consumer: BaseConsumer<ClientCallbacks>,
    /// When the client last succeeded, or was created.
    fresh: Instant,
    created: Option<Instant>,
}

/// The result of a successful check.
struct ProbeResult {
    cluster_id: String,
    brokers: Vec<String>,
    watermarks: Marks,
    missing: Vec<(String, u32)>,
    /// Why the watermarks are those of an earlier check.
    failure: Option<String>,
}

pub(super) fn start(handle: &Handle) -> Result<(), Error> {
    let consumer = client(handle)?;
    let mut probe = Probe { handle: handle.clone(), consumer, fresh: clock::instant(), created: None };
    let run = move || probe.run();
    match Tasks::thread("kafka-probe", run) {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::Spent(format!("start a thread: {error}"))),
    }
}

fn client(handle: &Handle) -> Result<BaseConsumer<ClientCallbacks>, Error> {
    let config = settings::consumer(handle.options(), None);
    config.create_with_context(ClientCallbacks::new("probe")).map_err(|error| errors::of(&error, None, ""))
}

impl Probe {
    fn run(&mut self) {
        let token = self.handle.tasks().token().clone();
        while !token.is_cancelled() {
            let seen = self.query();
            self.renew(seen.is_ok());
            self.tell(seen);
            self.create_missing();
            self.rest();
        }
    }

    fn query(&self) -> Result<ProbeResult, Error> {
        let options = self.handle.options();
        let mut brokers = vec![];
        let mut missing = vec![];
        let mut partitions = vec![];
        for (topic, wanted) in options.topics.all(options.delivery) {
            let shape = self.shape(&topic)?;
            brokers = shape.brokers;
            match shape.partitions {
                Some(numbers) => partitions.extend(numbers.into_iter().map(|number| (topic.clone(), number))),
                None => missing.push((topic, wanted)),
            }
        }
        let cluster_id = metadata::cluster_id(self.consumer.client(), &self.deadline())?;
        let (watermarks, failure) = match metadata::watermarks(&self.consumer, &partitions, &self.deadline()) {
            Ok(watermarks) => (watermarks, None),
            Err(error) if brokers.len() < 2 || matches!(error, Error::Stopping) => return Err(error),
            // A broker has just answered, so another one fails, which leads some of the partitions.
            Err(error) => (Marks { ranges: self.handle.view().watermarks, ..Marks::default() }, Some(self.why(&error))),
        };
        Ok(ProbeResult { cluster_id, brokers, watermarks, missing, failure })
    }

    /// Each request has its own deadline: a slow broker is not an unreachable one.
    fn deadline(&self) -> Deadline {
        Deadline::new(self.handle.options().timing.request, self.handle.tasks().token().clone())
    }

    /// The request goes to any broker, which may be the only one that fails. So it is tried once for each.
    fn shape(&self, topic: &str) -> Result<metadata::TopicMetadata, Error> {
        let ask = || metadata::shape(&self.consumer, topic, &self.deadline());
        (1..self.handle.view().brokers.len()).fold(ask(), |answer, _| answer.or_else(|_| ask()))
    }

    /// librdkafka's own reason names the broker.
    fn why(&self, error: &Error) -> String {
        metadata::serve(&self.consumer);
        match (error, self.consumer.client().context().reason()) {
            (Error::Down(_), Some(reason)) => reason,
            _ => error.to_string(),
        }
    }

    fn renew(&mut self, saw: bool) {
        if saw {
            self.fresh = clock::instant();
        } else if self.fresh.elapsed() >= RENEW_AFTER {
            self.fresh = clock::instant();
            match client(&self.handle) {
                Ok(consumer) => {
                    // The new client has seen no error yet, so it reports the last one of the old client.
                    consumer.client().context().keep_reason(self.consumer.client().context().reason());
                    self.consumer = consumer;
                }
                Err(error) => warn!(%error, "cannot replace the client that checks the connection"),
            }
        }
    }

    /// Publishes the result of a check. Only changes are logged.
    fn tell(&self, seen: Result<ProbeResult, Error>) {
        let callbacks = self.consumer.client().context();
        metadata::serve(&self.consumer);
        let before = self.handle.view();
        let after = match seen {
            Ok(found) => {
                callbacks.forget_reason();
                connected(found)
            }
            Err(Error::Stopping) => return,
            Err(error) => View { state: State::Down, last_error: Some(self.why(&error)), ..before.clone() },
        };
        match (before.state, after.state) {
            (State::Connected, State::Connected) if before.last_error == after.last_error => {}
            (_, State::Connected) => {
                let cluster = after.cluster_id.as_deref().unwrap_or_default();
                info!(cluster, brokers = ?after.brokers, missing = ?after.missing, "connected to kafka");
            }
            (State::Down, _) => {}
            _ => warn!(error = after.last_error, "kafka is down"),
        }
        *self.handle.0.view.write() = after;
    }

    fn create_missing(&mut self) {
        let options = self.handle.options();
        let missing = self.handle.view().missing;
        let due = self.created.is_none_or(|at| at.elapsed() >= CREATE_EVERY);
        if !options.create_topics || !due || missing.is_empty() || self.handle.view().state != State::Connected {
            return;
        }
        self.created = Some(clock::instant());
        let mut wanted = options.topics.all(options.delivery);
        wanted.retain(|(topic, _)| missing.contains(topic));
        if let Err(error) = admin::create(options, &wanted) {
            warn!(%error, topics = ?missing, "topics not created");
        }
    }

    /// Waits for the next check, with jitter, and handles librdkafka's events meanwhile.
    fn rest(&self) {
        let usual = self.handle.options().timing.probe;
        let pause = if self.created.is_some_and(|at| at.elapsed() < usual) {
            // Topics were just created: check again soon.
            STEP_MAX * 3
        } else {
            usual.mul_f64(rand::random_range(0.8..1.2))
        };
        let until = clock::instant() + pause;
        let token = self.handle.tasks().token();
        while !token.is_cancelled() && clock::instant() < until {
            // Errors are stored by the callbacks.
            let _ = self.consumer.poll(STEP_MAX);
        }
    }
}

fn connected(found: ProbeResult) -> View {
    let missing: Vec<String> = found.missing.into_iter().map(|(topic, _)| topic).collect();
    let last_error = match missing.as_slice() {
        [] => match found.failure {
            Some(why) => Some(format!("the leader of some partitions does not answer: {why}")),
            None => leaderless(&found.watermarks.leaderless),
        },
        [topic] => Some(format!("topic {topic} does not exist")),
        topics => Some(format!("topics {} do not exist", topics.join(", "))),
    };
    View {
        state: State::Connected,
        cluster_id: Some(found.cluster_id),
        brokers: found.brokers,
        watermarks: found.watermarks.ranges,
        missing,
        last_error,
        alarms: vec![],
        as_of: Some(clock::now()),
    }
}

/// Lists partitions that have no leader and cannot be used now; others can.
fn leaderless(partitions: &[Partition]) -> Option<String> {
    let names: Vec<String> = partitions.iter().map(|one| format!("{}/{}", one.topic, one.number)).collect();
    (!names.is_empty()).then(|| format!("no leader for {}", names.join(", ")))
}
