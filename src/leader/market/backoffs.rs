//! The back-offs of unwanted jobs.
//!
//! A job that was announced and got no valid bid is *unwanted*: it backs off for a moment, so that it does not occupy the
//! market. In a small fleet, a worker that joins or returns ends this. In a large one the back-off stays short until all
//! fitting workers were asked. A job whose bidders have no room left does not back off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::workers::matching::class;
use ciro_domain::{Job, JobId, Price, State, Timestamp};

use super::fanout::ResponseRate;
use super::fleet::Fleet;
use super::room::FreeWorker;
use super::round::Round;
use super::shortlist::{SEARCHED_MAX, Search};
use super::sieve::Sifted;

/// Back-off of an unwanted job, doubled each time up to the longest.
pub(super) const BACKOFF_FIRST: Duration = Duration::from_millis(250);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Number of jobs in back-off above which a scan for others takes long. Up to twice as many are kept while they wait.
const MANY: usize = 10_000;

#[derive(Default)]
pub(crate) struct Backoffs {
    pub(super) by_job: BTreeMap<JobId, Backoff>,
    /// The jobs that wait for a busy worker.
    awaiting_others: BTreeSet<JobId>,
}

pub(super) struct Backoff {
    until: Instant,
    /// Length of this back-off; the next one is twice as long.
    pub length: Duration,
    /// Rounds that found no bidder for the job. Only rounds that most workers answered in time count: others say too
    /// little to justify asking more workers.
    pub rounds_without_bids: u32,
    /// The price that the job offered at most. When it offers more, the back-off ends.
    ceiling: Option<Price>,
}

impl Backoffs {
    /// Whether a job got no valid bid when it was last announced.
    pub fn was_unwanted(&self, job: JobId) -> bool {
        self.by_job.contains_key(&job)
    }

    pub fn are_many(&self) -> bool {
        self.by_job.len() > MANY
    }

    pub(super) fn is_due(&self, job: &Job, now: Instant, at: Timestamp) -> bool {
        self.by_job.get(&job.id).is_none_or(|backoff| backoff.until <= now || job.ceiling(at) > backoff.ceiling)
    }

    pub(super) fn rounds_without_bids(&self, job: &Job) -> u32 {
        self.by_job.get(&job.id).map_or(0, |backoff| backoff.rounds_without_bids)
    }

    pub(super) fn search(&self, job: &Job, fleet: &Fleet) -> Search {
        let Some(searches) = self.rounds_without_bids(job).checked_sub(1) else { return Search::NotNeeded };
        let fitting = fleet.pools.get(&class(&job.spec)).map_or(0, |pool| pool.len());
        if searches as usize * SEARCHED_MAX < fitting { Search::UnderWay } else { Search::Ended }
    }

    /// Forgets back-offs that ended long ago. While there are few, those of waiting jobs are kept: in a long queue of
    /// unwanted jobs the first would otherwise count as new before the last had its turn.
    pub(super) fn forget(&mut self, state: &State, now: Instant) {
        let few = self.by_job.len() <= 2 * MANY;
        let waits = |id| state.job(id).is_some_and(|job| job.needs_attempt());
        self.by_job.retain(|id, backoff| backoff.until + backoff.length > now || (few && waits(*id)));
    }

    /// Starts or extends the back-offs of unwanted jobs, and ends those of the others.
    pub(super) fn update(
        &mut self,
        round: &Round,
        fleet: &Fleet,
        (bids, wins): (&[Bid], &[Win]),
        response_rate: ResponseRate,
        now: Instant,
    ) {
        // A job with a valid bid has won, or the room went to other jobs.
        let wanted = round.with_valid_bids(bids.iter());
        let is_usable = |free: &&FreeWorker| round.jobs.iter().any(|job| round.vetting.accepts(job, &free.worker));
        let room_left =
            round.free_workers.values().filter(is_usable).map(|free| free.room as usize).sum::<usize>() > wins.len();
        for job in &round.jobs {
            if wanted.contains(&job.id) || !room_left {
                self.by_job.remove(&job.id);
                continue;
            }
            if response_rate == ResponseRate::Hardly {
                continue;
            }
            let last = self.by_job.get(&job.id);
            let grown = last.filter(|_| self.search(job, fleet) != Search::UnderWay);
            let length = grown.map_or(BACKOFF_FIRST, |backoff| (backoff.length * 2).min(BACKOFF_MAX));
            let rounds_without_bids = last.map_or(0, |backoff| backoff.rounds_without_bids)
                + u32::from(response_rate == ResponseRate::InTime);
            let backoff = Backoff { until: now + length, length, rounds_without_bids, ceiling: job.ceiling(round.at) };
            self.by_job.insert(job.id, backoff);
        }
    }

    /// The back-off of a job that waits for a busy worker ends when any worker gets room, or when that wait is over.
    pub(super) fn await_others(&mut self, sifted: &Sifted, now: Instant, at: Timestamp) {
        let others = sifted
            .refused
            .iter()
            .filter(|(_, why)| matches!(why, AwardRefusal::CannotBePaid | AwardRefusal::LastAttempt));
        for job in others.map(|(bid, _)| bid.job).chain(sifted.waits.keys().copied()) {
            let Some(backoff) = self.by_job.get_mut(&job) else { continue };
            if let Some(until) = sifted.waits.get(&job).and_then(|going| going.waits_until) {
                backoff.until = backoff.until.min(now + Duration::from_millis(until.since(at)));
            }
            self.awaiting_others.insert(job);
        }
    }

    pub(super) fn note_more_room(&mut self) {
        std::mem::take(&mut self.awaiting_others).iter().for_each(|job| _ = self.by_job.remove(job));
    }
}
