//! Detects offline and unhealthy workers from the heartbeats that every coordinator receives.
//!
//! Only a change of a worker's status enters the log. A change of leader neither changes nor delays
//! a status: silence is counted from the last heartbeat that this process received, also before it
//! became leader. Some of that silence may be this node's fault: it was partitioned, or the worker
//! reached other nodes only. So silence before this term counts only for a worker that did not
//! answer a ping, and only as far back as other workers were heard continuously
//! ([`Heartbeats::connected_for`]). A worker that this process has never heard gets a longer limit:
//! the process may be young, and workers still reconnect to it. Time in which this process was
//! suspended does not count ([`Heartbeats::note_running`]).
//!
//! Heartbeats can be lost, or late where there are many workers. So a worker is pinged before its
//! time is up, through other members if necessary, and stays online if it answers.
//!
//! In a crowd an idle worker rests between heartbeats. Its rest ends when it wins a job. A step reads only the workers
//! that were heard, have changed in the log or have become overdue, and those whose case is still open.
//!
//! An online worker is unhealthy while its heartbeats report a problem
//! ([`HealthReport::ailments`]): it keeps its running jobs and gets no new ones. So is one whose version is too old.
//! Every rule that looks for another worker, also in `apply`, then leaves it out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::soft_state::heartbeats::{HeartbeatWatch, REST_TOLERATED};
use ciro_domain::{State, Timestamp, WorkerView};

use ciro_base::soft_state::Heartbeats;

use ciro_base::{clock, wire};
use ciro_consensus as consensus;
use ciro_domain::workers::worker::{Liveness, is_too_old};
use ciro_domain::workers::worker_health::HealthReport;
use ciro_domain::{Command, WorkerId};
use tracing::info;

use super::pending_requests::PendingRequests;
use super::{Options, PeriodicDuty, TermContext};

/// Factor on the limit for a worker that this process has never heard.
const NEVER_HEARD: u32 = 3;

/// A silent worker is pinged this long before its time is up: enough for a direct ping and one through other members,
/// and later than its next heartbeat is due.
const ASKED_BEFORE: Duration = Duration::from_millis(1_600);

/// Time limit of a ping, for each of the two ways.
const ANSWER_LIMIT: Duration = Duration::from_millis(700);

/// How long beyond the limit the answer to a ping is awaited.
const ANSWER_GRACE: Duration = Duration::from_millis(500);

/// A worker must report another health status for this long, at least two heartbeats, before the log is changed.
const STEADY: Duration = Duration::from_secs(5);

/// Most concurrent pings. If a whole network is gone, the other workers are judged by their silence alone.
const ASKED_MAX: usize = 2_048;

/// What to do about a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// Ping it, directly or through other members.
    Ask,
    Tell(Liveness),
}

/// A worker that a step judges.
#[derive(Clone, Copy)]
pub(super) struct Case {
    pub worker: WorkerId,
    /// Its status in the log.
    old: Liveness,
    /// The age of its oldest award.
    holds_for: Option<Duration>,
    may_rest: bool,
    is_too_old: bool,
}

#[derive(Default)]
pub(super) struct FailureDetector {
    view: WorkerView,
    watch: HeartbeatWatch,
    /// Workers whose status may change without an event.
    open: BTreeSet<WorkerId>,
    /// Workers that this process has never heard, and since when it listens for them.
    unheard: BTreeMap<WorkerId, Instant>,
    /// Time of this term's first step.
    since: Option<Instant>,
    /// Pings under way: the worker, and when it was sent.
    asked: PendingRequests<(WorkerId, Instant)>,
    /// Workers that did not answer a ping and have been silent since; they are not pinged again.
    pub(super) unanswered: BTreeSet<WorkerId>,
    /// Workers that report another health status than the log has, and since when.
    differing: BTreeMap<WorkerId, Instant>,
}

impl PeriodicDuty for FailureDetector {
    const NAME: &'static str = "failure_detector";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_millis(200)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let now = clock::instant();
        term.context.heartbeats.note_running(now);
        self.take_answers(term).await;
        let at = term.context.client.log_now();
        let (heartbeats, limit) = (&term.context.heartbeats, term.context.options.offline_after);
        let mut commands = Vec::new();
        for case in term.context.client.read(|state| self.cases(state, heartbeats, limit, (now, at))) {
            let worker = case.worker;
            match self.judge(heartbeats, limit, now, case) {
                Need::Nothing => {}
                Need::Ask => self.ask(term, now, worker),
                Need::Tell(liveness) => commands.push(Command::SetLiveness { worker, liveness }),
            }
        }
        term.record(Self::NAME, commands).await.map(drop)
    }
}

impl FailureDetector {
    /// The workers that this step must judge.
    pub(super) fn cases(
        &mut self,
        state: &State,
        heartbeats: &Heartbeats,
        limit: Duration,
        (now, at): (Instant, Timestamp),
    ) -> Vec<Case> {
        let mut workers = std::mem::take(&mut self.open);
        workers.extend(self.view.advance(state));
        workers.extend(self.watch.advance(heartbeats, now, doubt_after(limit)));
        let mut cases = Vec::new();
        for worker in workers {
            if let Some(known) = state.worker(worker) {
                let jobs = state.jobs_of(worker).into_iter().flatten();
                let awarded = jobs.filter_map(|job| Some(state.job(*job)?.attempt_of(worker)?.award.assigned_at)).min();
                let holds_for = awarded.map(|awarded| Duration::from_millis(at.since(awarded)));
                let is_too_old = is_too_old(&known.version);
                cases.push(Case { worker, old: known.verdict, holds_for, may_rest: state.is_crowd(), is_too_old });
            } else {
                self.unheard.remove(&worker);
                self.unanswered.remove(&worker);
                self.differing.remove(&worker);
            }
        }
        cases
    }

    /// Decides what to do about a worker, and keeps its case open if necessary.
    pub(super) fn judge(&mut self, heartbeats: &Heartbeats, limit: Duration, now: Instant, case: Case) -> Need {
        let need = self.decide(heartbeats, limit, now, case);
        let has_no_timer =
            heartbeats.read(case.worker, |heard| heard.rests && case.holds_for.is_some()).unwrap_or(true);
        let is_undecided = has_no_timer || self.differing.contains_key(&case.worker);
        if need != Need::Nothing || (is_undecided && case.old != Liveness::Offline) {
            self.open.insert(case.worker);
        }
        need
    }

    fn decide(&mut self, heartbeats: &Heartbeats, limit: Duration, now: Instant, case: Case) -> Need {
        let Case { worker, old, holds_for, may_rest, .. } = case;
        let led_for = now.saturating_duration_since(*self.since.get_or_insert(now));
        let heard = heartbeats.read(worker, |heard| (heard.instant, heard.overdue(now), heard.health_report()));
        let Some((heard_at, overdue, health_report)) = heard else {
            let since = *self.unheard.entry(worker).or_insert(now);
            let rest = if may_rest && holds_for.is_none() { REST_TOLERATED } else { Duration::ZERO };
            let gone = now.saturating_duration_since(since) > limit * NEVER_HEARD + rest;
            return if gone && old != Liveness::Offline { offline(worker, None) } else { Need::Nothing };
        };
        let whole_silence = now.saturating_duration_since(heard_at);
        let silence = overdue.max(whole_silence.min(holds_for.unwrap_or_default()));
        let doubtful = is_doubtful(silence, limit);
        if !doubtful {
            self.unanswered.remove(&worker);
        }
        if old == Liveness::Offline {
            return if whole_silence < limit / 2 { back(case, health_report) } else { Need::Nothing };
        }
        let listened =
            if self.unanswered.contains(&worker) { heartbeats.connected_for(now).max(led_for) } else { led_for };
        // If it may be pinged, the caller does so now.
        let asked = self.asked.is_busy(worker) || (doubtful && self.may_ask(worker));
        if is_gone(silence.min(listened), asked, limit) {
            return offline(worker, Some(silence));
        }
        if doubtful { Need::Ask } else { self.examine(now, case, health_report) }
    }

    /// Compares the health that an online worker reports with its status in the log.
    fn examine(&mut self, now: Instant, case: Case, health_report: HealthReport) -> Need {
        let Case { worker, old, is_too_old, .. } = case;
        let ailments = health_report.ailments(old == Liveness::Unhealthy);
        let is = if ailments.is_empty() && !is_too_old { Liveness::Online } else { Liveness::Unhealthy };
        if is == old {
            self.differing.remove(&worker);
            return Need::Nothing;
        }
        let since = *self.differing.entry(worker).or_insert(now);
        if now.saturating_duration_since(since) < STEADY {
            return Need::Nothing;
        }
        if is == Liveness::Online {
            info!(worker = %worker, "worker is healthy again");
        } else {
            info!(worker = %worker, ?ailments, is_too_old, "worker is unhealthy");
        }
        Need::Tell(is)
    }

    fn may_ask(&self, worker: WorkerId) -> bool {
        self.asked.len() < ASKED_MAX && !self.asked.is_busy(worker) && !self.unanswered.contains(&worker)
    }

    /// Pings a worker.
    fn ask(&mut self, term: &TermContext, now: Instant, worker: WorkerId) {
        if !self.may_ask(worker) {
            return;
        }
        let term = term.clone();
        let request = async move { term.ask(worker, wire::ping(), ANSWER_LIMIT).await.is_ok() };
        self.asked.send(worker, (worker, now), request);
    }

    async fn take_answers(&mut self, term: &TermContext) {
        for ended in self.asked.collect(Duration::ZERO).await {
            let (worker, asked) = ended.note;
            if ended.answered {
                term.context.heartbeats.answered(worker, asked);
            } else {
                self.unanswered.insert(worker);
            }
        }
    }
}

fn offline(worker: WorkerId, silence: Option<Duration>) -> Need {
    info!(worker = %worker, silent_ms = silence.map(|silence| silence.as_millis()), "worker is offline");
    Need::Tell(Liveness::Offline)
}

/// A returning worker gets its current health status at once, so an unhealthy one gets no jobs.
fn back(Case { worker, is_too_old, .. }: Case, health_report: HealthReport) -> Need {
    let ailments = health_report.ailments(false);
    info!(worker = %worker, ?ailments, "worker is online again");
    Need::Tell(if ailments.is_empty() && !is_too_old { Liveness::Online } else { Liveness::Unhealthy })
}

/// Whether a worker that was silent for so long is pinged.
fn is_doubtful(silence: Duration, limit: Duration) -> bool {
    silence > doubt_after(limit)
}

fn doubt_after(limit: Duration) -> Duration {
    limit.saturating_sub(ASKED_BEFORE).max(limit / 2)
}

/// Whether a worker is offline after this much counted silence. `asked`: the answer to a ping may be under way.
fn is_gone(silence: Duration, asked: bool, limit: Duration) -> bool {
    silence > if asked { limit + ANSWER_GRACE } else { limit }
}

#[cfg(test)]
mod tests;
