//! Workers that fail one client's jobs of a type in a row.
//!
//! Such a worker is *paused* for those jobs: they wait for other workers ([`super::vetting`]). A broken machine fails
//! faster than others complete, so the pause begins before anybody has. If the jobs are at fault, all workers are soon
//! paused, and then none is preferred. Once another worker has completed such a job, the paused one counts as *broken*:
//! it is told, and each further pause is twice as long. Its first completed job ends all that.
//!
//! This is needed against keys that fail every job at once. Without pauses, a batch beside two of them takes twice as
//! long, and there is no refusal `keeps_failing`.
//!
//! Invariants
//!
//! * A pause holds only for one client and type.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::{Job, Timestamp, WorkerId};

use super::likeness::{Key, bound};

/// The shortest streak that counts. For a client whose jobs often fail it is longer: so long that a healthy worker has
/// it only with the probability [`BY_CHANCE`].
const STREAK_MIN: f64 = 3.0;
const BY_CHANCE: f64 = 0.001;

/// A client's counts halve at this many attempts.
const ATTEMPTS_COUNTED: f64 = 256.0;

/// The first pause lasts as long as the failed attempt, within these bounds.
const PAUSE_MIN_MS: u64 = 30_000;
const PAUSE_MAX_MS: u64 = 3_600_000;

/// If more workers than this are paused while nobody completes a job, the jobs are at fault.
const SUSPECTS_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Streaks {
    clients: BTreeMap<Key, Attempts>,
    streaks: BTreeMap<(Key, WorkerId), Streak>,
    paused: BTreeMap<Key, Arc<BTreeSet<WorkerId>>>,
    /// Whether a worker may have become broken since the last [`Self::notices`].
    has_news: bool,
}

/// The recent attempts of one client's jobs of a type, on workers that have completed one since.
#[derive(Default)]
struct Attempts {
    completed: f64,
    failed: f64,
    completed_at: Timestamp,
}

#[derive(Default)]
struct Streak {
    failures: u32,
    began_at: Timestamp,
    paused_until: Timestamp,
    /// Pauses as a broken worker.
    pauses: u32,
    /// For the worker, until it is told.
    notice: Option<proto::Pause>,
}

impl Attempts {
    fn streak_min(&self) -> f64 {
        let share = self.failed / (self.failed + self.completed + 1.0);
        (BY_CHANCE.ln() / share.ln()).max(STREAK_MIN)
    }
}

impl Streaks {
    pub fn completed(&mut self, work: Key, worker: WorkerId, at: Timestamp) {
        let attempts = self.clients.entry(work).or_default();
        let ended = self.streaks.remove(&(work, worker));
        attempts.failed += ended.map_or(0.0, |streak| f64::from(streak.failures).min(attempts.streak_min()));
        attempts.completed += 1.0;
        attempts.completed_at = at;
        if attempts.completed + attempts.failed >= ATTEMPTS_COUNTED {
            (attempts.completed, attempts.failed) = (attempts.completed / 2.0, attempts.failed / 2.0);
        }
        bound(&mut self.clients, |attempts| attempts.completed_at);
        self.has_news |= self.paused.contains_key(&work);
    }

    pub fn failed(&mut self, work: Key, worker: WorkerId, job: &Job, run_ms: u64, at: Timestamp) {
        let streak_min = self.clients.get(&work).map_or(STREAK_MIN, Attempts::streak_min);
        let is_broken = self.is_broken(work, worker);
        let streak = self.streaks.entry((work, worker)).or_insert(Streak { began_at: at, ..Streak::default() });
        streak.failures += 1;
        if f64::from(streak.failures) >= streak_min && streak.paused_until <= at {
            streak.pauses += u32::from(is_broken);
            let length_ms = run_ms.max(PAUSE_MIN_MS).saturating_mul(1 << streak.pauses.min(16)).min(PAUSE_MAX_MS);
            streak.paused_until = at.after_ms(length_ms);
            let (r#type, last_job) = (job.spec.kind.clone(), job.id.0.to_vec().into());
            streak.notice = Some(proto::Pause { r#type, failures: streak.failures, length_ms, last_job });
            Arc::make_mut(self.paused.entry(work).or_default()).insert(worker);
            self.has_news = true;
        }
        bound(&mut self.streaks, |streak| streak.began_at.max(streak.paused_until));
    }

    /// Whether the worker has been paused, and another one has completed such a job since its streak began.
    pub fn is_broken(&self, work: Key, worker: WorkerId) -> bool {
        let streak = self.streaks.get(&(work, worker)).filter(|streak| streak.paused_until > streak.began_at);
        streak.zip(self.clients.get(&work)).is_some_and(|(streak, attempts)| attempts.completed_at >= streak.began_at)
    }

    /// Ends the pauses that are over, and those of workers that have completed a job.
    pub fn expire(&mut self, at: Timestamp) {
        for (work, workers) in &mut self.paused {
            let lasts = |worker: &WorkerId| self.streaks.get(&(*work, *worker)).is_some_and(|it| it.paused_until > at);
            if !workers.iter().all(lasts) {
                Arc::make_mut(workers).retain(lasts);
            }
        }
        self.paused.retain(|_, workers| !workers.is_empty());
    }

    pub fn pauses_any(&self) -> bool {
        !self.paused.is_empty()
    }

    pub fn paused(&self, work: Key) -> Option<&Arc<BTreeSet<WorkerId>>> {
        let workers = self.paused.get(&work)?;
        (workers.len() <= SUSPECTS_MAX || workers.iter().any(|worker| self.is_broken(work, *worker))).then_some(workers)
    }

    /// The notices for broken workers that have not been told of their pause.
    pub fn notices(&mut self, at: Timestamp) -> Vec<(WorkerId, proto::Pause)> {
        if !std::mem::take(&mut self.has_news) {
            return Vec::new();
        }
        let all = self.paused.iter().flat_map(|(work, workers)| workers.iter().map(|worker| (*work, *worker)));
        let broken: Vec<_> = all.filter(|(work, worker)| self.is_broken(*work, *worker)).collect();
        let take = |key: (Key, WorkerId)| {
            let streak = self.streaks.get_mut(&key)?;
            Some((key.1, proto::Pause { length_ms: streak.paused_until.since(at), ..streak.notice.take()? }))
        };
        broken.into_iter().filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobId;
    use ciro_domain::testing::fixtures;

    use super::*;

    const WORK: Key = 1;

    fn fail(streaks: &mut Streaks, worker: u64, times: usize, at_secs: u64) {
        let state = fixtures::state(worker.into(), 1, [JobId([1; 16])], vec![]);
        let job = state.job(JobId([1; 16])).unwrap();
        (0..times).for_each(|_| streaks.failed(WORK, worker.into(), job, 5, Timestamp(at_secs * 1_000)));
    }

    fn is_paused(streaks: &mut Streaks, worker: u64, at_secs: u64) -> bool {
        streaks.expire(Timestamp(at_secs * 1_000));
        streaks.paused(WORK).is_some_and(|workers| workers.contains(&worker.into()))
    }

    #[test]
    fn three_failures_pause_a_worker_and_longer_once_others_complete() {
        let mut streaks = Streaks::default();
        fail(&mut streaks, 1, 2, 1);
        assert!(!is_paused(&mut streaks, 1, 1));
        fail(&mut streaks, 1, 5, 1);
        assert!(is_paused(&mut streaks, 1, 1) && streaks.paused(WORK + 1).is_none());
        assert_eq!(streaks.notices(Timestamp(1_000)), [], "the jobs may be at fault");

        streaks.completed(WORK, 2.into(), Timestamp(2_000));
        let notices = streaks.notices(Timestamp(2_000));
        assert_eq!((notices.len(), notices[0].0, notices[0].1.length_ms), (1, 1.into(), 29_000));
        assert!(!is_paused(&mut streaks, 1, 31));
        fail(&mut streaks, 1, 1, 40);
        assert!(is_paused(&mut streaks, 1, 99));
        streaks.completed(WORK, 1.into(), Timestamp(99_000));
        assert!(!is_paused(&mut streaks, 1, 99));
    }

    #[test]
    fn a_client_whose_jobs_often_fail_needs_a_longer_streak() {
        let mut streaks = Streaks::default();
        for _ in 0..50 {
            fail(&mut streaks, 1, 1, 1);
            streaks.completed(WORK, 1.into(), Timestamp(1_000));
        }
        fail(&mut streaks, 2, 9, 2);
        assert!(!is_paused(&mut streaks, 2, 2));
        fail(&mut streaks, 2, 1, 2);
        assert!(is_paused(&mut streaks, 2, 2));
    }
}
