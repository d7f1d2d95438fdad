//! Turns records of the Kafka job topic into jobs.
//!
//! The leader reads every partition from the offset in the *replicated state*. Each batch becomes one command per
//! partition, with the jobs, the dead letters and the next offset, so they are committed together or not at all.
//! Kafka's own group offsets are written for dashboards only.
//!
//! If the leader dies or is deposed
//!
//! * before the command is in the log: the records were only in memory, and the next leader reads them again from the
//!   same offset;
//! * after the command is in the log, but before it is applied or answered: the next leader first applies everything
//!   that was committed before its election, and so continues after these records;
//! * but continues to read: its commands are refused because of their old term. Should one be accepted, `apply` skips
//!   the records below the replicated offset.
//!
//! Invariants
//!
//! * Nothing is skipped. A partition stops with an alarm if the broker does not have its next offset, or has replaced
//!   records that were already read. All of intake stops if another Kafka cluster answers. An operator decides where to
//!   continue.
//! * That a partition is stuck is written to the log, so it stays stuck even if a recreated topic grows past the
//!   offset. If the topic grew past the offset before the first check, this is not detected: the client library does
//!   not expose topic ids.
//! * Records that cannot be read are not skipped either: their partition is left out for a while and then retried from
//!   there.
//! * Nothing is dropped: records for which the log has no room wait, in memory and in Kafka.
//! * A record that cannot become a job never blocks those after it.
//!
//! While one batch is being committed, the next one is read and parsed.

mod busiest_client;
mod error;
mod parse;
mod partitions;
mod session;
mod stall_detector;
mod start_offset;

use std::time::Duration;

use tracing::{debug, info};

use super::TermContext;
use ciro_base::clock::{self, Backoff};
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::alarms::{Alarm, AlarmKind};
use ciro_chain as chain;
use ciro_consensus as consensus;
use ciro_domain::access::KafkaRights;
use ciro_kafka as kafka;
use ciro_submission::SubmissionLimits;
use error::IntakeError;
use partitions::BatchLimits;
use session::Session;

/// Upper limits for the records and bytes in one commit, whatever the configuration says.
const RECORDS_MAX: usize = 8_192;
const BYTES_MAX: usize = 1 << 20;

/// Exponential back-off between attempts to start reading: first and longest pause, with jitter.
const RESTART_DELAY: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A session that lasted longer than this resets the back-off.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10);

/// The inputs of this duty.
pub(super) struct KafkaIntake {
    client: consensus::Handle,
    term: u64,
    handle: kafka::Handle,
    tasks: Tasks,
    submission_limits: SubmissionLimits,
    /// `None` if settlement is disabled.
    chain: Option<chain::Handle>,
    /// The number of answers from the log, of any kind.
    #[cfg(test)]
    answers: std::sync::Arc<std::sync::atomic::AtomicUsize>,
}

/// Runs until the term ends; returns at once if Kafka is not configured.
pub(super) async fn run(term: TermContext, tasks: Tasks) {
    let Some(handle) = term.context.kafka else { return };
    let submission_limits = term.context.options.submission_limits;
    let duty = KafkaIntake {
        client: term.context.client,
        term: term.number,
        handle,
        tasks,
        submission_limits,
        chain: term.context.chain,
        #[cfg(test)]
        answers: Default::default(),
    };
    duty.run().await;
}

impl KafkaIntake {
    async fn run(self) {
        let alarm = self.handle.alarm("ingest");
        let mut reader = None;
        let mut backoff = Backoff::new(RESTART_DELAY, PAUSE_MAX);
        loop {
            let begun = clock::instant();
            let error = match self.session(&mut reader, &alarm).await {
                Ok(never) => match never {},
                Err(error) => error,
            };
            if begun.elapsed() > BACKOFF_RESET_AFTER {
                backoff.reset();
            }
            debug!(%error, "reading from kafka starts again");
            match &error {
                IntakeError::Kafka(kafka::Error::Stopping) => return,
                error if error.wants_new_reader() => reader = None,
                _ => {}
            }
            if let Some(text) = error.alarm() {
                alarm.note(AlarmKind::Intake, Some(text));
            }
            backoff.pause().await;
        }
    }

    /// Reads until an error requires a restart. Keeps the reader if it can be reused.
    async fn session(&self, reader: &mut Option<kafka::Reader>, alarm: &Alarm) -> Result<!, IntakeError> {
        let reader = match reader {
            Some(reader) => reader,
            none => none.insert(self.handle.reader()?),
        };
        let mut session = Session::begin(self, reader, alarm).await?;
        info!(cluster = session.cluster(), partitions = session.partitions(), "reading jobs from kafka");
        session.run().await
    }

    /// The rights of jobs from Kafka. `None` while no token is required: all.
    fn rights(&self) -> Option<KafkaRights> {
        self.client.read(|state| state.requires_tokens().then(|| state.access().kafka().clone()))
    }

    fn batch_limits(&self) -> BatchLimits {
        let intake = &self.handle.options().intake;
        let (per_partition, bytes) =
            (intake.batch_records.clamp(1, RECORDS_MAX), intake.batch_bytes.clamp(1, BYTES_MAX));
        BatchLimits { per_partition, records: RECORDS_MAX, bytes }
    }
}

#[cfg(test)]
mod tests;
