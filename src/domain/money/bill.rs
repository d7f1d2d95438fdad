//! The bill of a job: which workers it pays, and how much.
//!
//! [`crate::jobs::attempt_end`] decides which time is recorded. This module turns that record into amounts. Receipts,
//! settlement, accounts, the history and Kafka all read the same lines.
//!
//! Invariants
//!
//! * No line exceeds the bid of its attempt.
//! * Only a job that has ended has a bill. The bill never changes, and its job never runs again.

use std::collections::BTreeMap;

use crate::jobs::attempt::Attempt;
use crate::jobs::checkpoints::PaidAttempt;
use crate::jobs::extension::JobExtension;
use crate::money::metering::charge;
use crate::{Job, JobState, Price, WorkerId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The job has completed. Each attempt whose result counts is paid its bid.
    WholeBid,
    /// The job is [metered](crate::money::metering), and its only attempt is paid for this time.
    TimeUsed(u64),
    /// The job has [checkpoints](crate::jobs::checkpoints). Each attempt is paid for the time that it has saved, and
    /// the last one as in a metered job.
    SavedTime,
    /// The client or the timeout has ended a [stream](crate::jobs::models) that is not metered. It pays for this time, which
    /// is the whole timeout unless the bid has an hourly part or the cluster has cut the stream. With prices for
    /// tokens, it pays for those that were delivered instead.
    ClosedStream(u64),
    /// As [`Self::WholeBid`], but a bid's [hourly part](crate::money::hourly) is paid only for the time of its result.
    HourlyParts,
    /// As [`Self::WholeBid`], but an attempt with prices for [tokens](crate::money::model_tokens) is paid for those
    /// that it has used.
    Tokens,
}

#[derive(Clone, Copy, Debug)]
pub struct Line<'a> {
    pub attempt: &'a Attempt,
    /// `None` if the amount does not depend on time.
    pub used_ms: Option<u64>,
    /// The part of the bid that depends on time, if that is recorded. The rest is owed in full.
    pub hourly_part: Option<Price>,
    /// It may be 0.
    pub amount: Price,
}

#[derive(Clone, Debug)]
pub struct Bill<'a> {
    pub basis: Basis,
    /// In the order of the attempts.
    pub lines: Vec<Line<'a>>,
    /// The attempt with the job's result, else the last one that is paid.
    pub main_attempt: Option<&'a Attempt>,
}

impl Job {
    /// `None` if the job has not ended, or has ended without a payment.
    pub fn bill(&self) -> Option<Bill<'_>> {
        let basis = self.basis()?;
        let lines: Vec<Line<'_>> = match basis {
            Basis::WholeBid | Basis::HourlyParts | Basis::Tokens => {
                self.attempts.iter().filter(|it| self.counts(it)).map(|it| self.result_line(it)).collect()
            }
            Basis::TimeUsed(ms) => self.attempts.iter().map(|it| self.line(it, None, ms)).collect(),
            Basis::ClosedStream(ms) => self
                .attempts
                .iter()
                .map(|attempt| self.line(attempt, self.hourly_part(attempt).map(|it| it.amount), ms))
                .collect(),
            Basis::SavedTime => self.saved_lines().collect(),
        };
        let accepted = self.outcome.as_ref().map(|outcome| outcome.attempt);
        let main = lines.iter().find(|line| Some(line.attempt.number) == accepted).or(lines.last());
        Some(Bill { basis, main_attempt: main.map(|line| line.attempt), lines })
    }

    /// The first rule that applies decides.
    fn basis(&self) -> Option<Basis> {
        if !self.state.is_final() {
            return None;
        }
        let is_completed = self.state == JobState::Completed;

        // A job with checkpoints pays for saved time. If it has failed and owes nothing, it has no bill, so that it can
        // be retried.
        if !self.paid_attempts().is_empty() {
            let has_bill = is_completed || self.saved_lines().any(|line| line.amount.0 > 0);
            return has_bill.then_some(Basis::SavedTime);
        }

        // A result pays for its own time if its bid has an hourly part.
        let mut results = self.attempts.iter().filter(|attempt| self.counts(attempt));
        if results.clone().any(|attempt| self.hourly_part(attempt).is_some()) {
            return Some(Basis::HourlyParts);
        }

        // Time is recorded only for metered jobs and closed streams. These pay also without a result.
        if let Some(ms) = self.spec.used_ms() {
            return Some(if self.spec.is_metered() { Basis::TimeUsed(ms) } else { Basis::ClosedStream(ms) });
        }

        // Any other job pays only if it has completed.
        if !is_completed {
            return None;
        }
        let has_token_prices = results.any(|attempt| self.token_prices(attempt.number).is_some());
        Some(if has_token_prices { Basis::Tokens } else { Basis::WholeBid })
    }

    /// Without an hourly part, the whole bid is charged by time.
    fn line<'a>(&self, attempt: &'a Attempt, hourly_part: Option<Price>, used_ms: u64) -> Line<'a> {
        let by_time = hourly_part.unwrap_or(attempt.award.price);
        let fixed = attempt.award.price.0.saturating_sub(by_time.0);
        let for_time = Price(fixed + charge(by_time, used_ms, self.spec.timeout_secs).0);
        let amount = self.amount_for_tokens(attempt).unwrap_or(for_time);
        Line { attempt, used_ms: Some(used_ms), hourly_part, amount }
    }

    /// A result pays for its tokens if it has prices for them, else for its time if it has an hourly part, else its bid.
    fn result_line<'a>(&self, attempt: &'a Attempt) -> Line<'a> {
        let amount = self.amount_for_tokens(attempt).unwrap_or(attempt.award.price);
        let whole = Line { attempt, used_ms: None, hourly_part: None, amount };
        self.hourly_part(attempt).map_or(whole, |part| self.line(attempt, Some(part.amount), part.used_ms))
    }

    /// The amount for a held result, if its lot passes.
    pub(crate) fn held_amount(&self) -> Option<Price> {
        let (attempt, result) = self.attempts.first().zip(self.held_result())?;
        let is_all_by_time = self.spec.is_metered() && self.hourly_part(attempt).is_none();
        let line =
            if is_all_by_time { self.line(attempt, None, result.duration_ms) } else { self.result_line(attempt) };
        Some(line.amount)
    }

    /// What a job with checkpoints owes for the attempts that have ended.
    pub fn owed_for_ended_attempts(&self) -> Price {
        self.saved_lines().filter(|line| self.held_attempt(line.attempt.number).is_none()).map(|line| line.amount).sum()
    }

    /// The lines of a job with checkpoints so far: one for each attempt that has saved, by its time.
    ///
    /// The list of paid attempts has copies without the evidence of their awards. A line refers to the original while the
    /// job still has it.
    pub(crate) fn saved_lines(&self) -> impl Iterator<Item = Line<'_>> {
        let mut left = self.spec.max_price.unwrap_or(Price(u128::MAX));
        self.paid_attempts().iter().map(move |PaidAttempt { attempt, used_ms }| {
            let attempt = self.attempts.iter().find(|own| own.number == attempt.number).unwrap_or(attempt);
            let has_result = self.outcome.as_ref().is_some_and(|outcome| outcome.attempt == attempt.number);
            let hourly_part = self.hourly_part(attempt).filter(|_| has_result).map(|part| part.amount);
            let mut line = self.line(attempt, hourly_part, *used_ms);
            // An attempt's time limit keeps its time within `max_price`. A line with an hourly part also pays the bid's
            // fixed rest, so it alone needs a cap.
            if line.hourly_part.is_some() {
                line.amount = line.amount.min(left);
            }
            left = left.minus(line.amount);
            line
        })
    }

    /// Records the time that the job's attempt is paid for. That of a job with checkpoints only grows.
    pub(crate) fn record_paid_time(&mut self, used_ms: u64) {
        let Some(mut attempt) = self.attempts.first().filter(|_| self.spec.saves()).cloned() else {
            return self.spec.set_extension(JobExtension::UsedMs(used_ms));
        };
        (attempt.award.evidence, attempt.voting) = (None, None);
        self.spec.change_saving(|saving| {
            let before =
                saving.paid.pop_if(|paid| paid.attempt.number == attempt.number).map_or(0, |paid| paid.used_ms);
            saving.paid.push(PaidAttempt { attempt, used_ms: used_ms.max(before) });
        });
    }

    /// The line of an attempt. That of a job with checkpoints is known before the job ends.
    pub fn paid_line(&self, attempt: u32) -> Option<Line<'_>> {
        let billed = self.bill().into_iter().flat_map(|bill| bill.lines);
        billed.chain(self.saved_lines()).find(|line| line.attempt.number == attempt)
    }

    /// Whether the job has a bill, and so a receipt.
    pub fn is_billed(&self) -> bool {
        self.basis().is_some()
    }

    /// Whether the job has ended without a bill, so that its escrow goes back.
    pub fn is_refundable(&self) -> bool {
        self.state.is_final() && !self.is_billed()
    }

    /// The total of the bill, or 0 without one. `None` until the job has ended.
    pub fn total_owed(&self) -> Option<Price> {
        self.state.is_final().then(|| self.bill().map(|bill| bill.total()).unwrap_or_default())
    }

    /// As [`Self::total_owed`], for one attempt.
    pub fn owed(&self, attempt: &Attempt) -> Option<Price> {
        let lines = self.bill().into_iter().flat_map(|bill| bill.lines);
        let own = lines.filter(|line| line.attempt.number == attempt.number);
        self.state.is_final().then(|| own.map(|line| line.amount).sum())
    }
}

impl Bill<'_> {
    pub fn total(&self) -> Price {
        self.lines.iter().map(|line| line.amount).sum()
    }

    /// The time that is paid for; of parallel attempts, the longest. `None` if no amount depends on time.
    pub fn used_ms(&self) -> Option<u64> {
        let times = self.lines.iter().filter_map(|line| line.used_ms);
        if self.basis == Basis::SavedTime { times.reduce(u64::saturating_add) } else { times.max() }
    }

    /// Each worker once, with its amount.
    pub fn shares(&self) -> Vec<(WorkerId, Price)> {
        match self.basis {
            Basis::SavedTime => by_worker(self.lines.iter().copied()).into_iter().collect(),
            Basis::WholeBid | Basis::TimeUsed(_) | Basis::ClosedStream(_) | Basis::HourlyParts | Basis::Tokens => {
                self.lines.iter().map(|line| (line.attempt.award.worker, line.amount)).collect()
            }
        }
    }
}

pub(crate) fn by_worker<'a>(lines: impl Iterator<Item = Line<'a>>) -> BTreeMap<WorkerId, Price> {
    let mut shares = BTreeMap::<WorkerId, Price>::new();
    for line in lines {
        let share = shares.entry(line.attempt.award.worker).or_default();
        share.0 = share.0.saturating_add(line.amount.0);
    }
    shares
}
