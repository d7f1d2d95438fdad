//! Renews leases while workers report their attempts, and ends them otherwise.
//!
//! A lease is much longer than an election and is renewed when a third of it is gone, so a change
//! of leader restarts nothing. The old leader may have died between renewing a lease and telling
//! the worker. So a new leader tells every worker how long its leases last, and expires none before
//! its term is as old as a lease (for an attempt that has not started: as its shorter first lease). If the lease of
//! such an attempt has passed meanwhile and its worker is online, it is renewed: the assignment may never have been
//! sent.
//!
//! A lease ends in four cases:
//!
//! * The worker went offline (`failure_detector`), and another worker took over the job.
//! * The lease expired, and the worker does not report the attempt. If it is offline, its grace must be
//!   over too ([`ciro_domain::jobs::disconnect_grace`]), and any wait for the end of an outage ([`ciro_domain::jobs::outage_wait`]).
//! * The worker is online, but its heartbeats omit an attempt that the log has as running.
//! * The worker still reports an attempt that it should have ended at its timeout: such a lease is
//!   not renewed. The time is also measured within this term, so that a jump of the log's clock
//!   ends no attempt. It is measured again after an outage, since the worker may still have to deliver the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::soft_state::heartbeats::REST_TOLERATED;
use ciro_base::soft_state::{Heartbeats, LastHeartbeat};
use ciro_base::telemetry::metrics;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_consensus as consensus;
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::job::Award;
use ciro_domain::jobs::messages::Fail;
use ciro_domain::jobs::outage_wait::OutageWaits;
use ciro_domain::jobs::phase::AttemptPhase;
use ciro_domain::{Command, Job, JobId, State, Timestamp, WorkerId};
use tracing::info;

use super::pending_requests::PendingRequests;
use super::{Options, PeriodicDuty, TermContext};

/// Most renewals in one message to a worker.
const RENEWALS_MAX: usize = wire::ITEMS_MAX;

/// Consecutive heartbeats that must omit a running attempt before the worker counts as having lost it.
const OMISSIONS_MAX: u32 = 3;

/// How long after its start a running attempt may be missing from heartbeats.
const OMISSION_GRACE_MS: u64 = 2_000;

/// Age at which an attempt's short first lease is renewed: most attempts end before.
const LASTING_MS: u64 = 2_000;
/// The size that is assumed for a job's next checkpoint, unless its last one was larger.
const CHECKPOINT_BYTES_MIN: u64 = 32 << 20;

/// Workers that are cut off together are all offline this long after the first, also those that rest.
const OUTAGE_NOTICED: Duration = REST_TOLERATED.saturating_add(Duration::from_secs(5));

/// How long a step waits for answers to renewals.
const ANSWERS_WAIT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Leases {
    /// Running attempts that heartbeats omit: how often in a row, and the last heartbeat counted.
    omitted: BTreeMap<Key, (u32, u64)>,
    /// Attempts whose workers have not been told their current lease.
    pub(super) unsent: BTreeSet<Key>,
    /// Attempts that pay for their [known time](ciro_domain::money::known_time), and that this term has not confirmed
    /// yet.
    unconfirmed: BTreeSet<Key>,
    /// Renewals that are being sent.
    sending: PendingRequests<Vec<Key>>,
    /// Time of this term's first step.
    since: Option<Instant>,
    /// When this term first saw each attempt, or last saw it wait for the end of an outage.
    seen: BTreeMap<Key, Instant>,
    /// The attempts that waited for the end of an outage at the last read.
    in_outage: BTreeSet<Key>,
}

pub(super) type Key = (JobId, u32);

/// The clocks and the lease length by which runs are judged.
#[derive(Clone, Copy)]
pub(super) struct LeaseInput {
    /// The log's clock.
    pub at: Timestamp,
    pub instant: Instant,
    pub lease: Duration,
}

/// What an online worker's last heartbeat says it runs.
pub(super) struct ReportedAttempts {
    at: Timestamp,
    seq: u64,
    running: BTreeSet<Key>,
}

/// What to do about one held attempt.
enum Need {
    Nothing,
    Renew,
    Expire,
    FailLost,
}

impl PeriodicDuty for Leases {
    const NAME: &'static str = "leases";

    fn period(&self, options: &Options) -> Duration {
        (options.lease / 20).clamp(Duration::from_millis(100), Duration::from_millis(500))
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let at = term.context.client.log_now();
        let held = term.context.client.read(|state| self.read(state, at));
        let (instant, options) = (clock::instant(), &term.context.options);
        let reports = reports(&held, &term.context.heartbeats, instant, options.offline_after);
        let input = LeaseInput { at, instant, lease: options.lease };
        let commands = self.judge(&held, &reports, input);
        metrics::leases("renewed", commands.iter().filter(|c| matches!(c, Command::Renew { .. })).count());
        let recorded = term.record(Self::NAME, commands).await;
        // Also after an error: workers are told what the log says.
        self.tell(term).await;
        recorded.map(drop)
    }
}

fn key((job, attempt): &(Arc<Job>, u32)) -> Key {
    (job.id, *attempt)
}

/// An attempt that has not started gets its lease with the assignment.
fn has_started(job: &Job, attempt: u32) -> bool {
    job.held_attempt(attempt).is_some_and(|it| it.award.started_at.is_some())
}

fn held(state: &State) -> Vec<(Arc<Job>, u32)> {
    // An attempt whose output is being copied has ended on its worker. The copy has limits of its own.
    let running =
        state.held_attempts().filter(|(job, attempt)| state.files().produced_by(job.id, attempt.number).is_none());
    running.map(|(job, attempt)| (Arc::clone(job), attempt.number)).collect()
}

pub(super) fn reports(
    held: &[(Arc<Job>, u32)],
    heartbeats: &Heartbeats,
    now: Instant,
    offline_after: Duration,
) -> BTreeMap<WorkerId, ReportedAttempts> {
    let holders: BTreeSet<WorkerId> =
        held.iter().filter_map(|(job, attempt)| Some(job.held_attempt(*attempt)?.award.worker)).collect();
    let report = |heard: &LastHeartbeat| {
        let running = heard.running.iter().copied().collect();
        (heard.overdue(now) <= offline_after).then_some(ReportedAttempts { at: heard.at, seq: heard.seq, running })
    };
    holders.into_iter().filter_map(|worker| Some((worker, heartbeats.read(worker, report)??))).collect()
}

impl Leases {
    /// The held attempts. Notes which of them wait for the end of an outage, or for a takeover.
    pub(super) fn read(&mut self, state: &State, at: Timestamp) -> Vec<(Arc<Job>, u32)> {
        let (held, waits) = (held(state), OutageWaits::default());
        let is_waiting = |(job, attempt): &&(Arc<Job>, u32)| {
            job.held_attempt(*attempt)
                .is_some_and(|it| job.awaits_takeover(it, at) || waits.of(state, job, it, at).is_some())
        };
        self.in_outage = held.iter().filter(is_waiting).map(key).collect();
        held
    }

    /// The commands that the held attempts need.
    pub(super) fn judge(
        &mut self,
        held: &[(Arc<Job>, u32)],
        reports: &BTreeMap<WorkerId, ReportedAttempts>,
        input: LeaseInput,
    ) -> Vec<Command> {
        let lease_ms = millis(input.lease);
        let keys: BTreeSet<Key> = held.iter().map(key).collect();
        self.omitted.retain(|key, _| keys.contains(key));
        self.unsent.retain(|key| keys.contains(key));
        self.seen.retain(|key, _| keys.contains(key) && !self.in_outage.contains(key));
        for key in &keys {
            self.seen.entry(*key).or_insert(input.instant);
        }
        if self.since.is_none() {
            self.since = Some(input.instant);
            self.unsent.extend(held.iter().filter(|(job, number)| has_started(job, *number)).map(key));
            let is_timed =
                |(job, number): &&(Arc<Job>, u32)| job.held_attempt(*number).is_some_and(|it| job.needs_known_time(it));
            self.unconfirmed.extend(held.iter().filter(is_timed).map(key));
        }
        let mut commands = Vec::new();
        for (job, number) in held {
            let Some(attempt) = job.held_attempt(*number) else { continue };
            let (id, number, worker) = (job.id, attempt.number, attempt.award.worker);
            match self.decide(input, job, attempt, reports.get(&worker)) {
                Need::Nothing => {}
                Need::Renew => {
                    commands.push(Command::Renew { job: id, attempt: number, lease_ms });
                    self.unsent.insert((id, number));
                }
                Need::Expire => {
                    info!(job = %id, attempt = number, worker = %worker, "lease expired");
                    metrics::leases("expired", 1);
                    commands.push(Command::Expire { job: id, attempt: number });
                }
                Need::FailLost => commands.push(lost_attempt(id, number, worker)),
            }
        }
        commands
    }

    fn decide(&mut self, input: LeaseInput, job: &Job, attempt: &Attempt, report: Option<&ReportedAttempts>) -> Need {
        let LeaseInput { at: now, lease, .. } = input;
        let (key, award) = ((job.id, attempt.number), &attempt.award);
        let lapsed = award.lease_until <= now && !self.is_new(award, input);
        let Some(report) = report else {
            return if lapsed && !self.is_awaited(job, attempt, input) { Need::Expire } else { Need::Nothing };
        };
        if report.running.contains(&key) {
            self.omitted.remove(&key);
            if self.overran(key, job, award, input) {
                return if lapsed { Need::Expire } else { Need::Nothing };
            }
            return if self.unconfirmed.remove(&key) || is_due(award, now, lease) {
                Need::Renew
            } else {
                Need::Nothing
            };
        }
        if lapsed && !self.is_awaited(job, attempt, input) {
            return Need::Expire;
        }
        // An assignment is sent only while its lease lasts.
        if award.started_at.is_none() && award.lease_until <= now {
            return Need::Renew;
        }
        if self.was_lost(key, award, report) { Need::FailLost } else { Need::Nothing }
    }

    /// Whether an attempt outlasts its lease although no heartbeat names it.
    fn is_awaited(&self, job: &Job, attempt: &Attempt, input: LeaseInput) -> bool {
        let key = (job.id, attempt.number);
        if !job.waits_out_outages() || attempt.award.started_at.is_none() {
            return job.is_in_grace(attempt, input.at);
        }
        // The worker has just returned, or is about to be offline. Its next heartbeats or its silence decide.
        let AttemptPhase::Disconnected(since) = attempt.phase() else {
            return !self.overran(key, job, &attempt.award, input);
        };
        let may_be_outage = input.at.since(since) < millis(OUTAGE_NOTICED);
        may_be_outage || self.in_outage.contains(&key) || job.is_in_grace(attempt, input.at)
    }

    /// Whether this term is younger than a lease. All coordinators may have been down for longer than leases last: then
    /// workers still reconnect, and results may be under way.
    fn is_new(&self, award: &Award, input: LeaseInput) -> bool {
        let first = Duration::from_millis(award.lease_until.since(award.assigned_at));
        let lease = if award.started_at.is_some() { input.lease } else { input.lease.min(first) };
        self.since.is_none_or(|since| input.instant.saturating_duration_since(since) <= lease)
    }

    /// Whether the worker should have ended the attempt at its timeout, more than a lease ago.
    fn overran(&self, key: Key, job: &Job, award: &Award, input: LeaseInput) -> bool {
        let began = award.started_at.unwrap_or(award.assigned_at);
        let download = Duration::from_millis(job.spec.download_ms() + last_saves_ms(job));
        let longest = download + Duration::from_secs(job.spec.timeout_secs.into()) + input.lease;
        let seen = self.seen.get(&key).map(|first| input.instant.saturating_duration_since(*first));
        input.at.since(began) > millis(longest) && seen.is_some_and(|seen| seen > longest)
    }

    /// Whether enough heartbeats in a row have omitted this attempt.
    fn was_lost(&mut self, key: Key, award: &Award, report: &ReportedAttempts) -> bool {
        let due = award.started_at.is_some_and(|started| report.at.since(started) > OMISSION_GRACE_MS);
        if !due {
            return false;
        }
        let (count, seq) = self.omitted.entry(key).or_insert((0, 0));
        if *seq != report.seq {
            (*count, *seq) = (*count + 1, report.seq);
        }
        *count >= OMISSIONS_MAX
    }

    /// Tells workers how long their leases last. Failed messages are repeated in the next step.
    async fn tell(&mut self, term: &TermContext) {
        self.take_answers(Duration::ZERO).await;
        let now = term.context.client.log_now();
        let mut renewals = term.context.client.read(|state| self.renewals(state, now));
        renewals.retain(|worker, _| !self.sending.is_busy(*worker));
        for (worker, renewals) in renewals {
            let (keys, renewals): (Vec<Key>, Vec<_>) = renewals.into_iter().unzip();
            // If a lease is renewed while this is under way, its worker is told again.
            for key in &keys {
                self.unsent.remove(key);
            }
            let body = proto::coordinator_request::Body::Renew(proto::Renew { renewals });
            let bytes = wire::encode(&proto::CoordinatorRequest { body: Some(body) });
            let term = term.clone();
            let request = async move { term.ask(worker, bytes, Duration::from_secs(1)).await.is_ok() };
            self.sending.send(worker, keys, request);
        }
        self.take_answers(ANSWERS_WAIT).await;
    }

    /// The renewals that each worker must be told.
    pub(super) fn renewals(&self, state: &State, now: Timestamp) -> BTreeMap<WorkerId, Vec<(Key, proto::Renewal)>> {
        let mut renewals: BTreeMap<WorkerId, Vec<(Key, proto::Renewal)>> = BTreeMap::new();
        for key in &self.unsent {
            let attempt = state.job(key.0).and_then(|job| job.held_attempt(key.1));
            // An offline worker is told when it is back.
            let Some(attempt) = attempt.filter(|it| !it.is_disconnected()) else { continue };
            let award = &attempt.award;
            let told = renewals.entry(award.worker).or_default();
            if told.len() < RENEWALS_MAX {
                told.push((*key, renewal(*key, award.lease_until.since(now))));
            }
        }
        renewals
    }

    async fn take_answers(&mut self, limit: Duration) {
        let ended = self.sending.collect(limit).await;
        self.unsent.extend(ended.into_iter().filter(|end| !end.answered).flat_map(|end| end.note));
    }
}

/// Whether a third of a full lease is gone. The first lease is shorter and is renewed only after the attempt has lasted
/// for a moment: most attempts end before, and a renewal costs a log entry and a message.
fn is_due(award: &Award, now: Timestamp, lease: Duration) -> bool {
    let (left, first) = (award.lease_until.since(now), award.lease_until.since(award.assigned_at));
    let lasts = now.since(award.assigned_at) >= LASTING_MS || left < first * 2 / 3;
    lasts && left < millis(lease) * 2 / 3
}

/// The job's grace, and the time for three checkpoints on the slowest link: the one under way at the timeout, and those
/// before and after SIGTERM.
fn last_saves_ms(job: &Job) -> u64 {
    let bytes = job.spec.start_checkpoint().map_or(0, |file| file.size).max(CHECKPOINT_BYTES_MIN);
    let grace_ms = u64::from(job.spec.save_grace_secs().unwrap_or(0)) * 1_000;
    if job.spec.saves() { grace_ms + bytes / ciro_domain::files::RATE_MIN * 3 } else { 0 }
}

fn lost_attempt(job: JobId, attempt: u32, worker: WorkerId) -> Command {
    info!(job = %job, attempt, worker = %worker, "the worker no longer knows an attempt that it had started");
    Command::Fail(Box::new(Fail {
        job,
        attempt,
        worker,
        code: "worker_forgot".to_owned(),
        detail: "the worker's heartbeats no longer name this attempt; it was probably restarted".to_owned(),
        retryable: true,
    }))
}

fn renewal((job, attempt): Key, lease_ms: u64) -> proto::Renewal {
    let lease_ms = u32::try_from(lease_ms).unwrap_or(u32::MAX);
    proto::Renewal { attempt: Some(wire::attempt_ref(job, attempt)), lease_ms }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use ciro_domain::testing::fixtures;
    use ciro_domain::workers::worker::Liveness;
    use ciro_domain::{PeerId, Price};

    use super::*;

    const JOB: JobId = JobId([1; 16]);
    const WORKER: WorkerId = PeerId([2; 32]);
    const LEASE: Duration = Duration::from_secs(9);

    /// A state with one job, which is assigned to `WORKER`.
    fn state(lease: Duration, further: Vec<Command>) -> State {
        let (price, lease_ms) = (Price(1), millis(lease));
        let assign = Command::Assign { job: JOB, attempt: 1, worker: WORKER, price, lease_ms, evidence: None };
        fixtures::state(WORKER, 1, [JOB], [vec![assign], further].concat())
    }

    #[test]
    fn a_run_past_its_time_is_not_renewed_but_a_clock_that_jumps_ends_none() {
        let started = Command::Started { job: JOB, attempt: 1, worker: WORKER };
        let (state, start, mut leases) = (state(LEASE, vec![started]), clock::instant(), Leases::default());
        let report = ReportedAttempts { at: Timestamp(0), seq: 1, running: BTreeSet::from([(JOB, 1)]) };
        let reports = BTreeMap::from([(WORKER, report)]);
        let mut judge = |passed: u64, log_secs: u64| {
            let (at, instant) = (Timestamp(log_secs * 1_000), start + Duration::from_secs(passed));
            leases.judge(&held(&state), &reports, LeaseInput { at, instant, lease: LEASE })
        };
        assert!(judge(0, 0).is_empty());
        let renewed = [Command::Renew { job: JOB, attempt: 1, lease_ms: millis(LEASE) }];
        assert_eq!(judge(20, 86_400), renewed, "a day has passed in 20 s");
        assert_eq!(judge(70, 86_450), [Command::Expire { job: JOB, attempt: 1 }]);
    }

    #[test]
    fn a_worker_that_returns_after_the_timeout_has_time_to_deliver_its_result() {
        let set = |liveness| Command::SetLiveness { worker: WORKER, liveness };
        let started = Command::Started { job: JOB, attempt: 1, worker: WORKER };
        let offline = state(LEASE, vec![started.clone(), set(Liveness::Offline)]);
        let back = state(LEASE, vec![started, set(Liveness::Offline), set(Liveness::Online)]);
        let (start, mut leases) = (clock::instant(), Leases::default());
        let mut judge = |state: &State, secs: u64, is_reported: bool| {
            let (at, instant) = (Timestamp(secs * 1_000), start + Duration::from_secs(secs));
            let report = is_reported.then(|| (WORKER, ReportedAttempts { at, seq: 1, running: [(JOB, 1)].into() }));
            let held = leases.read(state, at);
            leases.judge(&held, &report.into_iter().collect(), LeaseInput { at, instant, lease: LEASE })
        };
        assert!(judge(&offline, 0, false).is_empty() && judge(&offline, 1_200, false).is_empty());
        assert!(judge(&back, 1_201, false).is_empty(), "it registers before its first heartbeat");
        assert_eq!(judge(&back, 1_202, true), [Command::Renew { job: JOB, attempt: 1, lease_ms: millis(LEASE) }]);
        let expired = [Command::Expire { job: JOB, attempt: 1 }];
        assert_eq!(judge(&back, 1_300, true), expired, "it has not delivered");
        assert_eq!(judge(&offline, 90_000, false), expired, "a day has passed");
    }

    #[test]
    fn a_short_first_lease_is_renewed_when_the_run_lasts() {
        let reports = BTreeMap::from([(
            WORKER,
            ReportedAttempts { at: Timestamp(0), seq: 1, running: BTreeSet::from([(JOB, 1)]) },
        )]);
        let renewed_at = |first: Duration, lease: Duration| {
            let started = Command::Started { job: JOB, attempt: 1, worker: WORKER };
            let (state, instant, mut leases) = (state(first, vec![started]), clock::instant(), Leases::default());
            let renew = [Command::Renew { job: JOB, attempt: 1, lease_ms: millis(lease) }];
            let mut is_renewed = |at| leases.judge(&held(&state), &reports, LeaseInput { at, instant, lease }) == renew;
            (0..20).map(|step| step * 500).find(|at| is_renewed(Timestamp(*at + 1)))
        };
        assert_eq!(renewed_at(LEASE, LEASE * 4), Some(2_000), "most jobs end before that");
        assert_eq!(renewed_at(LEASE / 3, LEASE), Some(1_500), "a third of it is gone");
        assert_eq!(renewed_at(LEASE, LEASE), Some(3_500));
    }

    #[test]
    fn after_an_election_what_nobody_has_begun_waits_no_longer_than_its_own_lease() {
        let (state, start, mut leases) = (state(LEASE / 3, vec![]), clock::instant(), Leases::default());
        let at = Timestamp(millis(LEASE) * 10);
        let mut judge = |passed| {
            leases.judge(&held(&state), &BTreeMap::new(), LeaseInput { at, instant: start + passed, lease: LEASE })
        };
        assert!(judge(Duration::ZERO).is_empty() && judge(LEASE / 3).is_empty(), "its result may be on its way");
        assert_eq!(judge(LEASE / 2), [Command::Expire { job: JOB, attempt: 1 }]);
    }

    #[test]
    fn an_assignment_whose_lease_passed_without_a_leader_gets_a_new_one() {
        let (state, start, mut leases) = (state(LEASE / 3, vec![]), clock::instant(), Leases::default());
        let at = Timestamp(millis(LEASE) * 10);
        let reports = BTreeMap::from([(WORKER, ReportedAttempts { at, seq: 1, running: BTreeSet::new() })]);
        let mut judge =
            |passed| leases.judge(&held(&state), &reports, LeaseInput { at, instant: start + passed, lease: LEASE });
        assert_eq!(judge(Duration::ZERO), [Command::Renew { job: JOB, attempt: 1, lease_ms: millis(LEASE) }]);
        assert_eq!(judge(LEASE / 2), [Command::Expire { job: JOB, attempt: 1 }], "this term has had time to send it");
    }
}
