//! Bids whose hourly part is charged for the time used: fixed part + hourly part × time used ÷ timeout.
//!
//! The bid is still the price of the whole timeout, and so the most that the attempt can cost. The worker's signature
//! covers only that price, so programs of earlier releases verify the award.
//!
//! Invariants
//!
//! * The hourly part is at most the bid.
//! * It is recorded only if it changes the [bill](crate::money::bill). It does not for a metered job if the bid has no fixed
//!   part, nor for an attempt that is paid by its [tokens](crate::money::model_tokens). Below feature level 6 it does
//!   not for a job with checkpoints either.

use serde::{Deserialize, Serialize};

use crate::jobs::attempt::Attempt;
use crate::jobs::extension::JobExtension;
use crate::{Job, JobSpec, Price, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HourlyPart {
    pub attempt: u32,
    pub amount: Price,
    /// The time of the attempt's result. 0 until it has one.
    pub used_ms: u64,
}

impl JobSpec {
    /// The part of a bid that the job pays only for the time used, if it completes. `hourly` is what the bid says.
    pub fn part_by_time(&self, bid: Price, hourly: Price) -> Price {
        let saves_at_old_terms = self.saves() && !self.keeps_owners_price();
        if saves_at_old_terms || (self.is_always_metered() && hourly.0 == 0) { bid } else { hourly }
    }
}

impl Job {
    pub fn hourly_part(&self, attempt: &Attempt) -> Option<HourlyPart> {
        self.spec.hourly_parts().iter().find(|part| part.attempt == attempt.number).copied()
    }

    /// Records the hourly part of the newest attempt, and forgets those of attempts that have ended.
    pub(crate) fn record_hourly_part(&mut self, amount: Price) {
        let Some(Attempt { number: attempt, award, .. }) = self.attempts.last() else { return };
        let is_all_by_time = self.spec.is_metered() && self.spec.part_by_time(award.price, amount) == award.price;
        if amount.0 == 0 || is_all_by_time || self.token_prices(*attempt).is_some() {
            return;
        }
        let new = HourlyPart { attempt: *attempt, amount, used_ms: 0 };
        let parts = self.attempts.iter().filter_map(|it| self.hourly_part(it)).chain([new]).collect();
        self.spec.set_extension(JobExtension::HourlyParts(parts));
    }

    /// Records the time of a result: the smaller of the worker's and the log's.
    pub(crate) fn record_hourly_time(&mut self, attempt: u32, reported_ms: u64, now: Timestamp) {
        let logged_ms = self.held_attempt(attempt).map_or(0, |it| now.since(it.award.assigned_at));
        let used_ms = reported_ms.min(logged_ms).min(self.spec.timeout_ms());
        let timed = |part: &HourlyPart| if part.attempt == attempt { HourlyPart { used_ms, ..*part } } else { *part };
        let parts = self.spec.hourly_parts().iter().map(timed).collect();
        self.spec.set_extension(JobExtension::HourlyParts(parts));
    }
}
