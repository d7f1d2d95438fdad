//! The Kafka client. What is read and published is decided in `leader`.
//!
//! A [`Handle`] is a node's access to Kafka. It checks the brokers every few seconds, on leader and followers alike,
//! and provides the result as a [`View`]. The leader's duties get their clients from it: a [`Reader`], a [`Writer`], or
//! a [`TransactionalWriter`], which commits records and a published sequence number together.
//!
//! Invariants
//!
//! * Every call has a deadline and ends early when the node stops. Blocking calls of librdkafka run on separate
//!   threads.
//! * Every queue is bounded, in records and bytes. At the bound, reading pauses and writing waits.
//! * This module never commits, skips or resets an offset by itself: offsets belong to the replicated state.
//! * Credentials leave [`Secret`] only for librdkafka. No error, log line or `Debug` output contains them.
//! * A panic caused by a broker's data does not end the process ([`is_guarded`]). But librdkafka is written in C, and a
//!   broker that violates the protocol may crash it. The node then restarts from its disk, as after any crash.
//!
//! Deliberately absent: consumer groups that rebalance, reading offsets that are stored in Kafka, librdkafka's
//! statistics. Without the feature `kafka`, only the descriptive types remain: no client, and no librdkafka.

mod catch_panic;
mod connection;
mod error;
mod options;
mod record;

#[cfg(feature = "kafka")]
mod client;

use std::sync::Arc;

use parking_lot::RwLock;

pub use catch_panic::is_guarded;
pub use connection::{OffsetRange, State, View};
pub use error::Error;
pub use options::{Delivery, Intake, Mode, Options, Protocol, Security, Start, Timing, Topics};
pub use record::{HEADERS_MAX, Message, PublishedSeq, PublishedSeqStatus, Record, RecordPosition, TopicState};

#[cfg(feature = "kafka")]
pub use client::{Reader, TransactionalWriter, Writer, broker};

#[cfg(all(feature = "kafka", any(test, feature = "testing")))]
pub use client::testing;

pub use ciro_base::secret::Secret;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::alarms::{Alarm, Alarms};

/// A node's access to Kafka. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: Options,
    /// The result of the last check, without alarms.
    view: RwLock<View>,
    alarms: Alarms,
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "without a client nobody makes a handle"))]
    tasks: Tasks,
}

impl Handle {
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "without a client nobody makes a handle"))]
    fn new(options: Options, tasks: &Tasks) -> Self {
        let (view, alarms) = (RwLock::new(View::new(State::Connecting)), Alarms::new("kafka"));
        Self(Arc::new(Shared { options, view, alarms, tasks: tasks.clone() }))
    }

    /// The result of the last check, with the current alarms of this node's duties.
    pub fn view(&self) -> View {
        let view = self.0.view.read().clone();
        View { alarms: self.0.alarms.all(), ..view }
    }

    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The place where a duty reports what blocks it. The report is removed when the duty ends.
    pub fn alarm(&self, duty: &'static str) -> Alarm {
        self.0.alarms.for_duty(duty)
    }
}
