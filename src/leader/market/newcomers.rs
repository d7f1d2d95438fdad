//! Trials for newcomers: strangers that have never completed a job.
//!
//! The auction gives newcomers only jobs that proven workers do not bid for or have no room for
//! ([`auction`](ciro_domain::market::auction)). In addition, once per [`TRIAL_INTERVAL`], an idle newcomer gets a
//! job that a proven worker would have won. So while proven workers have room, the damage that
//! newcomers can do is bounded, whatever their number and prices, and an honest one is
//! proven by its first job. Newcomers take turns, those with the fewest failed jobs first. A job
//! that was attempted before is never used for a trial.

use std::time::{Duration, Instant};

use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{JobId, WorkerId};

use super::job_bids::{Candidate, JobBids};
use super::likeness::is_judged_by_price;

/// Time between two trials.
const TRIAL_INTERVAL: Duration = Duration::from_secs(2);

/// In a large fleet a trial is also due after this many awards. Otherwise 10 000 newcomers would need five hours.
const TRIAL_AWARDS: usize = 50;

#[derive(Clone, Debug, Default)]
pub(super) struct NewcomerTrials {
    last: Option<(Instant, WorkerId)>,
    /// Awards in a large fleet since the last trial.
    pub awards: usize,
}

impl NewcomerTrials {
    /// Turns one of the jobs into a trial, if one is due: of the bids for it only a newcomer's is kept.
    pub fn hold_trial(&mut self, all: &mut [JobBids<'_>], now: Instant) {
        let fresh = all.iter().filter(|bids| bids.job.redundancy() == 1 && bids.job.attempt == 0);
        let wanted = fresh.filter(|bids| bids.kept.iter().any(|it| it.free.worker.is_proven()));
        let candidates = wanted.flat_map(affordable).filter_map(|it| {
            let worker = &it.free.worker;
            let is_idle = it.free.room == worker.capabilities.max_parallel_jobs;
            (is_idle && !worker.is_proven()).then_some((
                worker.failed.saturating_add(worker.lost),
                worker.id,
                it.bid.job,
            ))
        });
        let Some((worker, job)) = self.choose(candidates, now) else { return };
        for bids in all.iter_mut().filter(|bids| bids.job.id == job) {
            bids.refuse_if(AwardRefusal::TrialOfAnother, |it| it.bid.worker != worker);
        }
    }

    /// If a trial is due, picks the newcomer with the fewest failed jobs; among equals the next one after the last
    /// choice.
    fn choose(
        &mut self,
        candidates: impl Iterator<Item = (u64, WorkerId, JobId)>,
        now: Instant,
    ) -> Option<(WorkerId, JobId)> {
        if self.awards < TRIAL_AWARDS
            && self.last.is_some_and(|(at, _)| now.saturating_duration_since(at) < TRIAL_INTERVAL)
        {
            return None;
        }
        let after = self.last.map(|(_, worker)| worker);
        let turn = |(broken, worker, job): &(u64, WorkerId, JobId)| {
            (*broken, after.is_some_and(|last| *worker <= last), *worker, *job)
        };
        let (_, worker, job) = candidates.min_by_key(turn)?;
        self.last = Some((now, worker));
        self.awards = 0;
        Some((worker, job))
    }
}

/// A trial costs no more than the cheapest proven worker if that is free, and so sets no going price, or if the job is
/// [judged by price](is_judged_by_price).
fn affordable<'a>(bids: &'a JobBids<'_>) -> impl Iterator<Item = &'a Candidate<'a>> {
    let lowest = bids.kept.iter().filter(|it| it.is_reliable(bids.job)).map(|it| it.bid.price).min();
    let has_free = lowest.is_some_and(|price| price.0 == 0);
    bids.kept.iter().filter(move |it| {
        let is_limited = has_free || is_judged_by_price(bids.job, &it.free.worker);
        !is_limited || lowest.is_none_or(|price| it.bid.price <= price)
    })
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use ciro_domain::PeerId;

    use super::*;

    #[test]
    fn newcomers_have_trials_in_turn_and_not_too_often() {
        let (mut trials, now) = (NewcomerTrials::default(), clock::instant());
        let worker = |n: u8| PeerId([n; 32]);
        let bids = [3, 1, 4, 2].map(|n| (u64::from(n == 4), worker(n), JobId([n; 16])));
        let mut chosen = |after| trials.choose(bids.into_iter(), now + after).map(|(worker, _)| worker.0[0]);
        assert_eq!(chosen(Duration::ZERO), Some(1));
        assert_eq!(chosen(TRIAL_INTERVAL / 2), None, "too soon");
        assert_eq!([1, 2, 3, 4].map(|turn| chosen(TRIAL_INTERVAL * turn)), [Some(2), Some(3), Some(1), Some(2)]);
    }
}
