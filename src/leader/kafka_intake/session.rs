//! One session of intake: reads and commits until an error requires a restart.

mod epochs;
mod new_partitions;

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::telemetry::alarms::{Alarm, AlarmKind};
use ciro_base::telemetry::metrics;
use ciro_chain as chain;
use ciro_consensus::{self as consensus, Committed};
use ciro_domain::command::Reply;
use ciro_domain::journal::kafka::Partition;
use ciro_domain::{Command, JobSpec, State, Timestamp};
use ciro_kafka::{self as kafka, Error, Reader, Record};
use ciro_submission::payment;
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

use super::busiest_client;
use super::error::IntakeError;
use super::parse::{ParsedRecord, Rules, with_idempotency_key};
use super::partitions::{CommitOutcome, PartitionBuffers, Sent};
use super::stall_detector::StallDetector;
use super::start_offset::{out_of_range, truncated};
use super::{BatchLimits, KafkaIntake};
use crate::COMMIT_LIMIT;

/// The longest time that one read waits for records.
const READ_WAIT: Duration = Duration::from_millis(200);

/// How often the replicated state is checked, for moved offsets and the number of unfinished jobs.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often to look for new partitions.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);

/// How often group offsets are written to Kafka, for dashboards.
const OFFSETS_INTERVAL: Duration = Duration::from_secs(5);

/// Pause after the log refused a batch, and while Kafka is unreachable.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long the number of unfinished jobs may stand still at the limit before an alarm names a client.
const BLOCKED_LIMIT: Duration = if cfg!(test) { Duration::from_millis(300) } else { Duration::from_secs(300) };

/// Larger batches are parsed on a blocking thread.
const PARSE_INLINE_BYTES: usize = 64 << 10;
const PARSE_INLINE_RECORDS: usize = 64;

pub(super) struct Session<'a> {
    duty: &'a KafkaIntake,
    reader: &'a mut Reader,
    alarm: &'a Alarm,
    cluster: String,
    buffers: PartitionBuffers,
    stall_detector: StallDetector,
    batch_limits: BatchLimits,
    commit: Option<Commit>,
    /// Set while too many jobs are unfinished: nothing is read or committed.
    backpressure: Option<Backpressure>,
    /// Why the last batch was not committed, for the alarm.
    problem: Option<String>,
    /// The reader's assignment does not match `buffers` any more.
    reassign: bool,
    timers: Timers,
}

/// Unfinished jobs that block intake.
struct Backpressure {
    active: usize,
    /// Since when the number has not changed.
    since: Instant,
    /// Names the client with the most of these jobs, once they have blocked intake for too long.
    alarm: Option<String>,
}

/// When each periodic step is due.
struct Timers {
    poll: Instant,
    survey: Instant,
    offsets: Instant,
    send: Instant,
}

/// A commit in flight.
struct Commit {
    sent: Vec<Sent>,
    begun: Instant,
    answer: JoinHandle<Option<Result<Committed, consensus::Error>>>,
}

impl<'a> Session<'a> {
    /// Finds the partitions, and where to begin in each.
    pub async fn begin(duty: &'a KafkaIntake, reader: &'a mut Reader, alarm: &'a Alarm) -> Result<Self, IntakeError> {
        let now = clock::instant();
        let mut session = Self {
            duty,
            reader,
            alarm,
            cluster: String::new(),
            buffers: PartitionBuffers::default(),
            stall_detector: StallDetector::default(),
            batch_limits: duty.batch_limits(),
            commit: None,
            backpressure: None,
            problem: None,
            reassign: true,
            timers: Timers { poll: now, survey: now + SURVEY_INTERVAL, offsets: now + OFFSETS_INTERVAL, send: now },
        };
        session.add_new_partitions().await?;
        Ok(session)
    }

    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub fn partitions(&self) -> usize {
        self.buffers.partitions().count()
    }

    /// Reads and commits until an error requires a restart.
    pub async fn run(&mut self) -> Result<!, IntakeError> {
        loop {
            self.check_state().await?;
            self.update_assignment().await?;
            self.send();
            let (most, bytes) = (self.batch_limits.per_partition, self.batch_limits.bytes);
            tokio::select! {
                biased;
                answer = answer(&mut self.commit) => self.on_commit(answer)?,
                read = self.reader.read(most, bytes, READ_WAIT) => self.on_read(read).await?,
            }
        }
    }

    /// Checks the replicated state: an operator may have moved an offset, and the number of unfinished jobs changes.
    async fn check_state(&mut self) -> Result<(), IntakeError> {
        let now = clock::instant();
        if now >= self.timers.survey {
            self.timers.survey = now + SURVEY_INTERVAL;
            if self.has_new_partitions() {
                self.add_new_partitions().await?;
            }
            self.replace_stalled_client()?;
        }
        if now < self.timers.poll {
            return Ok(());
        }
        self.timers.poll = now + POLL_INTERVAL;
        let free = self.commit.is_none();
        let buffers = &self.buffers;
        let (cluster, active, offsets) = self.duty.client.read(|state| {
            let kafka = state.kafka();
            let offset = |partition: &Partition| (partition.clone(), kafka.intake_of(partition));
            let offsets: Vec<_> = if free { buffers.partitions().map(offset).collect() } else { vec![] };
            (kafka.cluster().map(str::to_owned), state.active_kafka_jobs(), offsets)
        });
        if let Some(known) = cluster.filter(|known| *known != self.cluster) {
            return Err(IntakeError::OtherCluster { known, found: self.cluster.clone() });
        }
        for (partition, known) in offsets {
            if self.buffers.compare(&partition, known) {
                let next = known.map(|intake| intake.next);
                info!(topic = &*partition.topic, partition = partition.number, next, "offset was changed");
                self.reassign = true;
            }
        }
        self.update_backpressure(active);
        self.find_busiest_client().await;
        self.report().await;
        Ok(())
    }

    /// Replaces the client if it has stopped fetching a partition.
    fn replace_stalled_client(&mut self) -> Result<(), IntakeError> {
        let view = self.duty.handle.view();
        let behind =
            if view.state == kafka::State::Connected { self.buffers.not_at_end(&view.watermarks) } else { vec![] };
        if let Some(Partition { topic, number }) = self.stall_detector.find(behind, clock::instant()) {
            warn!(
                topic = &*topic,
                partition = number,
                "no records arrive although the broker has some: using a new client"
            );
            metrics::intake_paused("standstill");
            self.reader.renew()?;
            self.reassign = true;
        }
        Ok(())
    }

    /// Pauses intake when too many of its jobs are unfinished, until half of them have ended. Returns how many more
    /// jobs may be committed.
    fn update_backpressure(&mut self, active: usize) -> usize {
        let most = self.duty.handle.options().intake.max_in_flight_jobs;
        let paused = if self.backpressure.is_some() { active > most / 2 } else { active >= most };
        if paused != self.backpressure.is_some() {
            info!(active, most, paused, "unfinished jobs from kafka");
            if paused {
                metrics::intake_paused("in_flight");
            }
        }
        if !paused {
            self.backpressure = None;
            return most.saturating_sub(active);
        }
        if self.backpressure.as_ref().is_none_or(|pressure| pressure.active != active) {
            self.backpressure = Some(Backpressure { active, since: clock::instant(), alarm: None });
        }
        0
    }

    /// Prepares the alarm that names the client with the most unfinished jobs, if their number has not changed for
    /// long.
    async fn find_busiest_client(&mut self) {
        let Some(pressure) = &mut self.backpressure else { return };
        if pressure.alarm.is_none() && pressure.since.elapsed() >= BLOCKED_LIMIT {
            let (view, active) = (self.duty.client.view(), pressure.active);
            pressure.alarm = self.duty.tasks.spawn_blocking(move || busiest_client::describe(&view, active)).await.ok();
        }
    }

    /// Updates the alarm, and the group offsets for dashboards.
    async fn report(&mut self) {
        let blocked = self.backpressure.iter().filter_map(|pressure| pressure.alarm.clone());
        let alarms: Vec<String> = self.problem.iter().cloned().chain(blocked).chain(self.buffers.alarms()).collect();
        self.alarm.note(AlarmKind::Intake, (!alarms.is_empty()).then(|| alarms.join("; ")));
        let now = clock::instant();
        if now < self.timers.offsets {
            return;
        }
        self.timers.offsets = now + OFFSETS_INTERVAL;
        if let Err(error) = self.reader.note_offsets(&self.buffers.offsets()).await {
            debug!(%error, "offsets were not recorded");
        }
    }

    /// Assigns, pauses and resumes partitions as the buffers require.
    async fn update_assignment(&mut self) -> Result<(), IntakeError> {
        self.reassign |= self.buffers.resume(clock::instant());
        if self.reassign {
            let at = self.buffers.assignment();
            self.learn_epochs(&at);
            self.reader.assign(&at).await?;
            self.reassign = false;
        }
        let (pause, resume) = self.buffers.pauses(self.backpressure.is_some(), clock::instant());
        if !pause.is_empty() {
            self.reader.pause(&pause).await?;
        }
        if !resume.is_empty() {
            self.reader.resume(&resume).await?;
        }
        Ok(())
    }

    /// Commits the next batch, unless a commit is in flight.
    fn send(&mut self) {
        let now = clock::instant();
        if self.commit.is_some() || now < self.timers.send {
            return;
        }
        let duty = self.duty;
        let client = &duty.client;
        let room = self.update_backpressure(client.read(State::active_kafka_jobs));
        let batch_limits = BatchLimits { records: self.batch_limits.records.min(room), ..self.batch_limits };
        let known = |job| client.read(|state: &State| state.remembers(job));
        let min_payment = duty.chain.as_ref().and_then(chain::Handle::min_payment);
        let (rights, account) = (duty.rights(), duty.chain.as_ref().map(|chain| chain.options().account));
        let may_pay = |spec: &JobSpec| match &rights {
            Some(rights) => payment::check(spec, account, rights.spend, &rights.accounts),
            None => Ok(()),
        };
        let rules = Rules {
            submission_limits: duty.submission_limits,
            now: client.log_now(),
            clock_skew_ms: client.real_time().clock_skew_ms,
            min_payment,
            level: client.read(ciro_domain::State::level),
            may_pay: &may_pay,
            known: &known,
        };
        let batch = self.buffers.next_batch(&self.cluster, batch_limits, &rules, now);
        if batch.is_empty() {
            return;
        }
        let (sent, mut commands): (Vec<Sent>, Vec<Command>) = batch.into_iter().unzip();
        commands.extend(self.note_epochs(&sent));
        let (client, term, token) = (client.clone(), duty.term, duty.tasks.token().clone());
        let answer = duty.tasks.spawn("intake commit", async move {
            let commit = async {
                // Without an answer the records are read again, and by then the segment may be back.
                let unreadable = |error| consensus::Error::Unknown(format!("look up a parent: {error}"));
                let commands = client.with_ended_parents(commands).await.map_err(unreadable)?;
                client.submit_as_leader(term, commands, COMMIT_LIMIT).await
            };
            token.run_until_cancelled(commit).await
        });
        self.commit = Some(Commit { sent, begun: now, answer });
    }

    /// Handles the outcome of a commit.
    fn on_commit(&mut self, answer: Option<Result<Committed, consensus::Error>>) -> Result<(), IntakeError> {
        let Some(Commit { sent, begun, .. }) = self.commit.take() else { return Ok(()) };
        #[cfg(test)]
        self.duty.answers.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        let replies = match answer {
            // The epochs, if any, have a reply of their own at the end.
            Some(Ok(committed)) if committed.replies.len() >= sent.len() => committed.replies,
            Some(Err(error)) => return self.on_commit_error(&error),
            _ => return Err(IntakeError::Unanswered),
        };
        metrics::intake_batch(begun.elapsed());
        self.problem = None;
        self.batch_limits = self.duty.batch_limits();
        let now = self.duty.client.log_now();
        for (sent, reply) in sent.iter().zip(&replies) {
            self.on_reply(sent, reply, now)?;
        }
        for (outcome, count) in self.buffers.take_tally() {
            metrics::intake(outcome, count);
        }
        Ok(())
    }

    fn on_reply(&mut self, sent: &Sent, reply: &Reply, now: Timestamp) -> Result<(), IntakeError> {
        match self.buffers.on_reply(sent, reply, now, clock::instant()) {
            CommitOutcome::Accepted => {}
            CommitOutcome::Held(why) => metrics::intake_paused(why),
            CommitOutcome::DeadLetter(code) => {
                debug!(partition = sent.partition.number, code, "a record became a dead letter")
            }
            CommitOutcome::Moved => self.reassign = true,
            CommitOutcome::Restart => return Err(IntakeError::Unanswered),
        }
        Ok(())
    }

    /// Handles a commit that failed. Only if its outcome is unknown must intake restart.
    fn on_commit_error(&mut self, error: &consensus::Error) -> Result<(), IntakeError> {
        debug!(%error, "a batch was not committed");
        match error {
            error if error.is_full() => {
                self.problem = Some("the disk has too little free space for new jobs".to_owned());
                metrics::intake_paused("storage_full");
            }
            consensus::Error::Overloaded | consensus::Error::ClockInDoubt(_) => {}
            // The estimate was too low. Halving the size ends with a single record.
            consensus::Error::TooLarge { size, limit } => {
                self.problem = Some(format!("a batch has {size} bytes, but a log entry can have at most {limit}"));
                self.batch_limits.bytes = (self.batch_limits.bytes / 2).max(1);
            }
            _ => return Err(IntakeError::Unanswered),
        }
        self.timers.send = clock::instant() + RETRY_DELAY.mul_f64(0.5 + rand::random::<f64>());
        Ok(())
    }

    /// Handles the result of a read.
    async fn on_read(&mut self, read: Result<Vec<Record>, Error>) -> Result<(), IntakeError> {
        match read {
            Ok(mut records) => {
                if !records.is_empty() {
                    metrics::intake_read(records.len());
                    // Tombstones of a compacted topic, which are no submissions.
                    let without_value = records.extract_if(.., |record| record.value.is_none()).count();
                    if without_value > 0 {
                        metrics::intake("no_value", without_value);
                    }
                    let entries = self.parse(records).await?;
                    self.buffers.push(entries);
                }
                self.buffers.note_positions(self.reader.positions());
            }
            Err(Error::OutOfRange { partition, next, low, high }) => {
                // Being stuck will be written to the log, so first make sure that the same Kafka cluster answers.
                let found = self.reader.survey(&self.duty.handle.options().topics.jobs).await?.cluster_id;
                if found != self.cluster {
                    return Err(IntakeError::OtherCluster { known: self.cluster.clone(), found });
                }
                self.buffers.mark_stuck(&partition, out_of_range(&partition, next, low, high));
                self.reassign = true;
            }
            Err(Error::Truncated { partition, next, from }) => {
                self.buffers.mark_stuck(&partition, truncated(&partition, next, from));
                metrics::intake_paused("truncated");
                self.reassign = true;
            }
            Err(Error::Unreadable(why)) => {
                let found = self.reader.find_unreadable().await?;
                let (partition, why) = found.ok_or(Error::Unreadable(why))?;
                self.buffers.exclude(&partition, &why, clock::instant());
                metrics::intake_paused("unreadable");
                self.reader.renew()?;
                self.reassign = true;
            }
            // The client reconnects by itself, with its own back-off. A commit in flight is not affected.
            Err(Error::Down(why)) => {
                debug!(why, "kafka is down");
                tokio::time::sleep(RETRY_DELAY.mul_f64(0.5 + rand::random::<f64>())).await;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Parses records, on a blocking thread if there are many.
    async fn parse(&self, records: Vec<Record>) -> Result<Vec<ParsedRecord>, IntakeError> {
        let (submission_limits, now, cluster) =
            (self.duty.submission_limits, self.duty.client.log_now(), self.cluster.clone());
        let parse_all = move |records: Vec<Record>| -> Vec<ParsedRecord> {
            records
                .into_iter()
                .map(|record| ParsedRecord::of(with_idempotency_key(record, &cluster), submission_limits, now))
                .collect()
        };
        let bytes: usize = records.iter().map(Record::size).sum();
        if bytes < PARSE_INLINE_BYTES && records.len() < PARSE_INLINE_RECORDS {
            return Ok(parse_all(records));
        }
        self.duty.tasks.spawn_blocking(move || parse_all(records)).await.map_err(|_| Error::Stopping.into())
    }
}

/// Waits for the commit in flight; forever if there is none.
async fn answer(commit: &mut Option<Commit>) -> Option<Result<Committed, consensus::Error>> {
    match commit {
        Some(commit) => (&mut commit.answer).await.ok().flatten(),
        None => std::future::pending().await,
    }
}
