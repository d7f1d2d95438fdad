//! Delivers assignments to the workers that won them.
//!
//! Level-triggered: every attempt that the log has as assigned and not started is sent, and sent
//! again until the worker answers or the lease ends. Repeats are harmless: a worker that already
//! has an attempt repeats its answer. An accepted assignment has started; a declined job is
//! announced again.
//!
//! The start of a very short job is recorded only if its assignment is sent again, and that of a job for a kept process
//! whose last job was short after [`START_DELAY`]. Most have ended by then, which saves one of their four commands.
//!
//! Doubtful deliveries (repeats, and those to workers that have not answered lately) take at most
//! half of the slots, and unreachable workers are retried with exponential back-off, so they do not
//! delay others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::tasks::Tasks;
use ciro_base::telemetry::{metrics, traces};
use ciro_base::wire::proto::job::v1 as job_proto;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::market::waiting_slots::{BACKLOG_MS, SHORT_MIN_MS, WAIT_FACTOR};
use ciro_domain::{Command, Job, JobId, State, Timestamp, WorkerId};
use futures::FutureExt as _;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tracing::{debug, info};

use super::TermContext;
use super::market::pauses;

/// Pause before an assignment is sent again whose answer was not recorded. By then a short job has left its waiting slot.
const RESEND_AFTER: Duration = Duration::from_millis((BACKLOG_MS * WAIT_FACTOR) as u64);

/// This delay ends before a silent worker counts as offline, because only a started attempt waits for its worker.
const START_DELAY: Duration = Duration::from_millis(250);

/// Back-off for a worker that could not be reached: the first pause, doubled each time up to the longest.
const BACKOFF_FIRST: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How long one delivery may take. An assignment is sent again only after its last delivery has ended.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// Most assignments and bytes of input in one message to a worker (its lane takes 1 MiB).
const BATCH_ITEMS: usize = 128;
const BATCH_BYTES: usize = 600 * 1024;

/// Most concurrent deliveries: a whole round. The others wait for the next step.
const DELIVERIES_MAX: usize = wire::ANNOUNCED_MAX;

/// Most concurrent doubtful deliveries: repeats, and those to workers that have not answered lately.
const DOUBTFUL_MAX: usize = DELIVERIES_MAX / 2;

/// A delivery is doubtful if its worker's last answer is older than this.
const ANSWERED_LATELY: Duration = Duration::from_secs(60);

/// Workers whose last answer is remembered. Deliveries to further workers count as doubtful.
const ANSWERED_MAX: usize = 20_000;

const TICK: Duration = Duration::from_millis(100);

/// Longest pause between two scans of the assigned attempts.
const PAUSE_MAX: Duration = Duration::from_millis(2);

pub(super) type Key = (JobId, u32);

/// Assignments for one worker in one message.
pub(super) struct AssignmentBatch {
    pub worker: WorkerId,
    pub items: Vec<Item>,
    bytes: usize,
    /// The delivery may fail: see [`DOUBTFUL_MAX`].
    pub doubtful: bool,
}

/// Whether an assignment must be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    No,
    Yes,
    /// Yes, but the delivery may fail: see [`DOUBTFUL_MAX`].
    Doubtful,
}

/// A delivery that has ended.
pub(super) struct CompletedDelivery {
    pub worker: WorkerId,
    pub keys: Vec<Key>,
    pub doubtful: bool,
    pub answered: bool,
}

pub(super) struct Item {
    pub job: Arc<Job>,
    pub attempt: u32,
    payload: Option<Arc<[u8]>>,
    lease_ms: u64,
    file_max_bytes: u64,
    wait_ms: u32,
    payment: proto::Payment,
    gpus_are_limited: bool,
    pay_terms: Option<proto::PayTerms>,
    warm: Option<ciro_domain::jobs::keep_warm::Warm>,
}

pub(super) async fn run(term: TermContext, tasks: Tasks) {
    let mut applied = term.context.client.applied();
    let mut deliveries: FuturesUnordered<BoxFuture<'static, CompletedDelivery>> = FuturesUnordered::new();
    let mut sent = DeliveryLog::default();
    loop {
        while let Some(Some(completed)) = deliveries.next().now_or_never() {
            sent.end(completed, clock::instant());
        }
        let scan_started = clock::instant();
        for batch in due(&term, &mut sent, DELIVERIES_MAX.saturating_sub(deliveries.len())) {
            deliveries.push(Box::pin(deliver(term.clone(), tasks.clone(), batch)));
        }
        let pause = pauses::after_scan(scan_started.elapsed()).min(PAUSE_MAX);
        let has_attempts = term.context.client.read(|state| state.undelivered_attempts().next().is_some());
        tokio::select! {
            Some(completed) = deliveries.next() => sent.end(completed, clock::instant()),
            Ok(()) = applied.changed() => {}
            () = tokio::time::sleep(TICK), if has_attempts => {}
        }
        pauses::rest("dispatch", pause.saturating_sub(scan_started.elapsed())).await;
    }
}

/// Up to `most` batches of assigned attempts that must be sent now. Marks them as under way.
fn due(term: &TermContext, sent: &mut DeliveryLog, most: usize) -> Vec<AssignmentBatch> {
    if most == 0 {
        return Vec::new();
    }
    let client = &term.context.client;
    let (at, now) = (client.log_now(), clock::instant());
    let batches = client.read(|state| choose(state, sent, at, now, most));
    sent.begin(&batches);
    batches
}

pub(super) fn choose(
    state: &State,
    sent: &mut DeliveryLog,
    at: Timestamp,
    now: Instant,
    most: usize,
) -> Vec<AssignmentBatch> {
    let (mut batches, mut doubtful) = (Vec::new(), Vec::new());
    let mut waiting = BTreeSet::new();
    let doubtful_max = DOUBTFUL_MAX.saturating_sub(sent.doubtful).min(most);
    for (job, attempt) in state.undelivered_attempts().filter(|(_, attempt)| attempt.award.lease_until > at) {
        let (award, key) = (&attempt.award, (job.id, attempt.number));
        waiting.insert(key);
        let due = sent.due(key, award.worker, now);
        let (batches, most) = match due {
            Due::No => continue,
            Due::Yes => (&mut batches, most),
            Due::Doubtful => (&mut doubtful, doubtful_max),
        };
        let payload = state.payload(job.id).cloned();
        let file_max_bytes = state.files().quotas().file_bytes;
        let lease_ms = award.lease_until.since(at);
        let item = Item {
            job: Arc::clone(job),
            attempt: key.1,
            payload,
            lease_ms,
            file_max_bytes,
            wait_ms: state.wait_ms(award),
            payment: wire::payment_of_attempt(state, job),
            gpus_are_limited: state.share_rules().has_limits(),
            pay_terms: wire::pay_terms(state, job, key.1),
            warm: job.warm(state.access(), at),
        };
        pack(batches, award.worker, item, most, due == Due::Doubtful);
    }
    sent.forget(&waiting, now);
    doubtful.truncate(most - batches.len());
    batches.extend(doubtful);
    batches
}

/// Whether an attempt is assigned and its worker has not accepted it yet.
fn is_unanswered(attempt: &Attempt) -> bool {
    attempt.award.started_at.is_none()
}

/// Adds `item` to the last batch or a new one; attempts come sorted by worker. Drops it if there are `most` batches.
fn pack(batches: &mut Vec<AssignmentBatch>, worker: WorkerId, item: Item, most: usize, doubtful: bool) {
    let extended: usize = item.job.spec.extensions.iter().map(JobExtension::client_bytes).sum();
    let bytes = item.payload.as_ref().map_or(0, |payload| payload.len()) + extended;
    let fits = |last: &&mut AssignmentBatch| {
        last.worker == worker && last.items.len() < BATCH_ITEMS && last.bytes + bytes <= BATCH_BYTES
    };
    if let Some(last) = batches.last_mut().filter(fits) {
        last.items.push(item);
        last.bytes += bytes;
        return;
    }
    if batches.len() < most {
        batches.push(AssignmentBatch { worker, items: vec![item], bytes, doubtful });
    }
}

pub(super) fn assignment(item: &Item) -> proto::Assignment {
    let Item { job, attempt, payload, lease_ms, file_max_bytes, wait_ms, payment, gpus_are_limited, pay_terms, warm } =
        item;
    let input = &job.spec.input;
    let bought_secs = job.held_attempt(*attempt).and_then(|it| u32::try_from(job.time_limit_ms(it) / 1_000).ok());

    // A worker downloads a parent's output like any stored file.
    let uri = job.spec.input_parent().map(|_| ciro_domain::files::URI).or(input.uri.as_deref());
    proto::Assignment {
        attempt: Some(wire::attempt_ref(job.id, *attempt)),
        r#type: job.spec.kind.clone(),
        input: Some(job_proto::Input {
            sha256: bytes::Bytes::copy_from_slice(&input.sha256.0),
            size: input.size,
            uri: uri.unwrap_or_default().to_owned(),
            inline: payload.as_ref().map(|bytes| bytes::Bytes::copy_from_slice(bytes)).unwrap_or_default(),
        }),
        timeout_secs: bought_secs.unwrap_or(job.spec.timeout_secs).max(1),
        save_every_secs: job.spec.save_every_secs().unwrap_or(0),
        checkpoint: job.spec.start_checkpoint().map(wire::file_to_proto),
        save_grace_secs: job.spec.save_grace_secs().unwrap_or(0),
        idle_timeout_secs: job.spec.idle_timeout_secs().unwrap_or(0),
        keep_warm_secs: warm.map_or(0, |warm| warm.idle_secs),
        process_digest: warm.map(|warm| bytes::Bytes::copy_from_slice(&warm.digest.0)).unwrap_or_default(),
        takes_parts: job.spec.saves(),
        takes_small_parts: job.spec.saves(),
        disk: wire::disk_need(&job.spec),
        notes: job.notes_on_start(*attempt),
        shared: job.spec.shared().iter().map(wire::attachment_to_proto).collect(),
        shared_uris: job.spec.shared_uris().into_iter().flatten().map(wire::variable).collect(),
        lease_ms: u32::try_from(*lease_ms).unwrap_or(u32::MAX),
        request_id: job.id.to_string(),
        traceparent: traces::traceparent(job.id, traces::Name::Run(*attempt)).unwrap_or_default(),
        attachments: job.spec.attachments().iter().map(wire::attachment_to_proto).collect(),
        env: job.spec.env().into_iter().flatten().map(wire::variable).collect(),
        secrets: job.spec.secrets_file().map(wire::file_to_proto),
        file_max_bytes: *file_max_bytes,
        resources: wire::resources_to_proto(&job.spec),
        container: wire::container_to_proto(&job.spec),
        needs_gpu: job.spec.requirements.min_gpu_memory_mb > 0,
        gpus_are_limited: *gpus_are_limited,
        wait_ms: *wait_ms,
        priority: job.spec.priority.into(),
        may_repeat: job.may_wait(),
        is_run: job.spec.is_run(),
        permits_ssh: job.spec.ssh().is_some(),
        project: job.spec.run_labels().map(|labels| labels.project.clone()).unwrap_or_default(),
        may_use_cache: job.spec.may_use_cache(),
        fresh_cache: job.spec.sandbox().is_some_and(|needs| needs.fresh_cache),
        needed_directories: job.spec.sandbox().map(|needs| needs.directories.to_vec()).unwrap_or_default(),
        model: job.spec.model().map(|request| request.name.clone()).unwrap_or_default(),
        model_path: job.spec.model().map_or("", |request| request.path.as_str()).to_owned(),

        name: job.spec.name().unwrap_or_default().to_owned(),
        directories: job.spec.outputs_of().iter().filter(|of| of.is_directory).map(|of| of.name.clone()).collect(),
        payment: Some(payment.clone()),
        pay_terms: pay_terms.clone(),
        price: job.held_attempt(*attempt).map(|it| wire::price_to_bytes(it.award.price)).unwrap_or_default(),
        parent_outputs: job
            .spec
            .output_attachments()
            .map(|(_, output)| output)
            .chain(job.spec.claimed())
            .map(|output| wire::attachment_to_proto(&output))
            .collect(),
    }
}

/// Sends one batch and records the worker's answers.
async fn deliver(term: TermContext, tasks: Tasks, batch: AssignmentBatch) -> CompletedDelivery {
    let AssignmentBatch { worker, items, doubtful, .. } = batch;
    let attempts: Vec<Key> = items.iter().map(|item| (item.job.id, item.attempt)).collect();
    let assignments = items.iter().map(assignment).collect();
    let body = Some(proto::coordinator_request::Body::Assign(proto::Assign { assignments }));
    let bytes = wire::encode(&proto::CoordinatorRequest { body });
    let answer = term.ask(worker, bytes, ANSWER_LIMIT).await;
    let answered = answer.is_ok();
    match answer {
        Ok(answer) => take_answer(&term, &tasks, worker, &attempts, answer).await,
        Err(error) => {
            debug!(worker = %worker, assignments = attempts.len(), %error, "assignments not delivered, retrying");
            metrics::assignments("unreachable", attempts.len());
        }
    }
    CompletedDelivery { worker, keys: attempts, doubtful, answered }
}

async fn take_answer(term: &TermContext, tasks: &Tasks, worker: WorkerId, attempts: &[Key], answer: bytes::Bytes) {
    let Some(reply) = wire::decode::<proto::CoordinatorReply>(answer).filter(|r| r.items.len() == attempts.len())
    else {
        return term.context.mesh.penalise(worker, "malformed_reply");
    };
    let quick = attempts.iter().zip(&reply.items).filter(|(_, item)| item.accepted && item.has_quick_process);
    let quick: Vec<Key> = quick.map(|(key, _)| *key).collect();
    if !quick.is_empty() {
        tasks.spawn_until_stopped("late starts", record_late_starts(term.clone(), worker, quick));
    }
    let at = term.context.client.log_now();
    let commands = term.context.client.read(|state| outcomes(state, at, worker, attempts, &reply.items));
    if let Err(error) = term.record("dispatch", commands).await {
        debug!(worker = %worker, %error, "answers not recorded, the assignments will be sent again");
    }
}

/// Records the starts of those accepted attempts that go on after [`START_DELAY`].
async fn record_late_starts(term: TermContext, worker: WorkerId, mut attempts: Vec<Key>) {
    tokio::time::sleep(START_DELAY).await;
    term.context.client.read(|state| {
        attempts.retain(|(id, attempt)| {
            state.job(*id).and_then(|job| job.held_attempt(*attempt)).is_some_and(is_unanswered)
        });
    });
    let commands = attempts.into_iter().map(|(job, attempt)| Command::Started { job, attempt, worker }).collect();
    if let Err(error) = term.record("dispatch", commands).await {
        debug!(worker = %worker, %error, "starts not recorded, the assignments will be sent again");
    }
}

/// The commands that record a worker's answers. Jobs that have changed meanwhile need none.
pub(super) fn outcomes(
    state: &State,
    at: Timestamp,
    worker: WorkerId,
    attempts: &[Key],
    items: &[proto::ItemReply],
) -> Vec<Command> {
    let needs_command = |&(&(id, number), item): &(&Key, &proto::ItemReply)| {
        let Some((job, attempt)) = state.job(id).and_then(|job| Some((job, job.held_attempt(number)?))) else {
            return false;
        };
        is_unanswered(attempt) && !(item.accepted && ends_soon(state, job, attempt, item, at))
    };
    let accepted = items.iter().filter(|item| item.accepted).count();
    metrics::assignments("accepted", accepted);
    metrics::assignments("declined", items.len() - accepted);
    let answers = attempts.iter().zip(items).filter(needs_command);
    answers
        .map(|(&(job, number), item)| {
            if item.accepted {
                return Command::Started { job, attempt: number, worker };
            }
            info!(job = %job, attempt = number, worker = %worker, code = item.code, "assignment declined");
            if item.code == wire::NOT_READY {
                return Command::NotReady { job, attempt: number, worker };
            }
            Command::Decline { job, attempt: number, worker }
        })
        .collect()
}

/// Whether an attempt will probably have ended before its assignment is sent again.
fn ends_soon(state: &State, job: &Job, attempt: &Attempt, answer: &proto::ItemReply, at: Timestamp) -> bool {
    let award = &attempt.award;
    let has_short_bid = award.evidence.as_ref().is_some_and(|evidence| evidence.expected_ms() <= SHORT_MIN_MS);
    let is_quick_call =
        answer.has_quick_process && job.spec.keep_warm_secs().is_some() && !job.depends_on_start(attempt);
    Duration::from_millis(at.since(award.assigned_at)) < RESEND_AFTER
        && (is_quick_call || (has_short_bid && state.could_wait(job, award)))
}

/// Deliveries so far, and workers that get none for now.
#[derive(Default)]
pub(super) struct DeliveryLog {
    /// Assigned attempts: `None` while a delivery is under way, else when the next one is due.
    attempts: BTreeMap<Key, Option<Instant>>,
    /// Unreachable workers: until when they get no deliveries, and the length of that pause.
    silent: BTreeMap<WorkerId, (Instant, Duration)>,
    /// When each worker last answered.
    answered: BTreeMap<WorkerId, Instant>,
    /// Doubtful deliveries under way.
    doubtful: usize,
}

impl DeliveryLog {
    /// Notes that the delivery of these batches begins.
    pub(super) fn begin(&mut self, batches: &[AssignmentBatch]) {
        for batch in batches {
            self.doubtful += usize::from(batch.doubtful);
            self.attempts.extend(batch.items.iter().map(|item| ((item.job.id, item.attempt), None)));
        }
    }

    /// Notes that a delivery has ended.
    pub(super) fn end(&mut self, completed: CompletedDelivery, now: Instant) {
        let CompletedDelivery { worker, keys, doubtful, answered } = completed;
        // Without an answer, the worker's back-off applies.
        let again = if answered { now + RESEND_AFTER } else { now };
        self.attempts.extend(keys.into_iter().map(|key| (key, Some(again))));
        self.doubtful -= usize::from(doubtful);
        if answered {
            self.silent.remove(&worker);
            if self.answered.len() < ANSWERED_MAX || self.answered.contains_key(&worker) {
                self.answered.insert(worker, now);
            }
            return;
        }
        self.answered.remove(&worker);
        let longer = |(_, pause): &(Instant, Duration)| (*pause * 2).min(BACKOFF_MAX);
        let pause = self.silent.get(&worker).map_or(BACKOFF_FIRST, longer);
        self.silent.insert(worker, (now + pause, pause));
    }

    fn due(&self, key: Key, worker: WorkerId, now: Instant) -> Due {
        if self.silent.get(&worker).is_some_and(|(until, _)| *until > now) {
            return Due::No;
        }
        let lately = |at: &Instant| now.saturating_duration_since(*at) < ANSWERED_LATELY;
        match self.attempts.get(&key) {
            None if self.answered.get(&worker).is_some_and(lately) => Due::Yes,
            None => Due::Doubtful,
            Some(Some(again)) if now >= *again => Due::Doubtful,
            Some(_) => Due::No,
        }
    }

    /// Forgets attempts that no longer wait, and back-offs that ended long ago.
    fn forget(&mut self, waiting: &BTreeSet<Key>, now: Instant) {
        self.attempts.retain(|key, again| again.is_none() || waiting.contains(key));
        self.silent.retain(|_, (until, _)| *until + 2 * BACKOFF_MAX > now);
        if self.answered.len() >= ANSWERED_MAX {
            self.answered.retain(|_, at| now.saturating_duration_since(*at) < ANSWERED_LATELY);
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    const WORKER: WorkerId = PeerId([1; 32]);
    const OTHER: WorkerId = PeerId([2; 32]);
    const KEY: Key = (JobId([1; 16]), 1);

    fn completed(answered: bool) -> CompletedDelivery {
        CompletedDelivery { worker: WORKER, keys: vec![KEY], doubtful: false, answered }
    }

    #[test]
    fn a_worker_that_is_not_reached_is_left_alone_for_longer_each_time() {
        let (mut sent, mut now) = (DeliveryLog::default(), clock::instant());
        let new = (JobId([2; 16]), 1);
        for millis in [500, 1_000, 2_000, 4_000, 5_000, 5_000] {
            sent.attempts.insert(KEY, None);
            sent.end(completed(false), now);
            let until = now + Duration::from_millis(millis);
            assert_eq!(sent.due(new, WORKER, until - Duration::from_millis(1)), Due::No);
            assert_ne!(sent.due(new, OTHER, now), Due::No, "others are not");
            assert_eq!(sent.due(KEY, WORKER, until), Due::Doubtful);
            assert_eq!(sent.due(new, WORKER, until), Due::Doubtful, "it may be silent still");
            now = until;
        }
        sent.end(completed(true), now);
        assert_eq!(sent.due(new, WORKER, now), Due::Yes, "it answered");
        assert_eq!(sent.due(KEY, WORKER, now), Due::No, "a moment ago");
        assert_eq!(sent.due(new, WORKER, now + ANSWERED_LATELY), Due::Doubtful, "long ago");
        assert_eq!(sent.due(new, OTHER, now), Due::Doubtful, "nothing was ever sent to it");
    }

    #[test]
    fn what_is_under_way_is_not_sent_and_what_no_longer_waits_is_forgotten() {
        let (mut sent, now) = (DeliveryLog::default(), clock::instant());
        sent.attempts.insert(KEY, None);
        sent.forget(&BTreeSet::new(), now);
        assert_eq!(sent.due(KEY, WORKER, now + RESEND_AFTER), Due::No, "under way");
        sent.end(completed(true), now);
        sent.forget(&BTreeSet::from([KEY]), now);
        assert_eq!(sent.due(KEY, WORKER, now + RESEND_AFTER), Due::Doubtful);
        sent.forget(&BTreeSet::new(), now);
        assert!(sent.attempts.is_empty());
    }
}
