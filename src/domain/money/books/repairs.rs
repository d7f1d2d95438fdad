//! The times that restores have lost, and the corrections by which administrators repair the earnings of owners.
//!
//! Everything here belongs to feature level [`LEVEL_7`](crate::basics::feature_level::LEVEL_7). Below it, the books know only the
//! start of the last lost time.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::payouts::{Payee, PaymentId};
use super::{Books, Month, is_note};
use crate::basics::cow_map::Map;
use crate::{State, Timestamp};

/// Further corrections are refused.
pub const CORRECTIONS_MAX: usize = 100_000;

/// Beyond this, the oldest two become one.
const LOST_TIMES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Repairs {
    /// The oldest first.
    pub lost: Vec<LostTime>,
    pub corrections: Map<PaymentId, Arc<(Timestamp, Correction)>>,
}

/// The time between a backup and its restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostTime {
    pub from: Timestamp,
    /// `None` until the restored cluster knows it.
    pub until: Option<Timestamp>,
    /// An administrator has compared the payouts with other records.
    pub is_checked: bool,
}

/// Commands of administrators. Each has an effect only once, however often it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repair {
    Correct(Correction),
    /// Marks all lost times as checked.
    EndWarning,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Correction {
    pub id: PaymentId,
    pub payee: Payee,
    /// The change of the payee's earnings.
    pub amount: i128,
    pub note: Box<str>,
}

impl Repair {
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_valid = match self {
            Self::Correct(it) => it.amount != 0 && !it.note.is_empty() && is_note(&it.note),
            Self::EndWarning => true,
        };
        is_valid.then_some(()).ok_or_else(|| "a correction needs an amount and a note".to_owned())
    }

    pub(crate) fn audit(&self) -> (&'static str, String) {
        match self {
            Self::Correct(it) => ("payout_correct", format!("{:+} for {}: {}", it.amount, it.payee, it.note)),
            Self::EndWarning => ("payout_end_warning", String::new()),
        }
    }
}

impl LostTime {
    pub fn touches(&self, month: Month) -> bool {
        Month::of(self.from) <= month && self.until.is_none_or(|until| month <= Month::of(until))
    }
}

impl Repairs {
    pub fn begin_lost_time(&mut self, from: Timestamp) {
        if self.lost.len() >= LOST_TIMES_MAX {
            let oldest = self.lost.remove(0);
            self.lost[0].from = oldest.from;
            self.lost[0].is_checked &= oldest.is_checked;
        }
        // The backup may be of a restored cluster that had not begun to work.
        if self.lost.last().is_none_or(|last| last.until.is_some()) {
            self.lost.push(LostTime { from, until: None, is_checked: false });
        }
    }

    /// Returns whether a lost time was open.
    pub fn end_lost_time(&mut self, now: Timestamp) -> bool {
        let open = self.lost.last_mut().filter(|last| last.until.is_none() && last.from < now);
        open.map(|last| last.until = Some(now)).is_some()
    }
}

impl Books {
    /// The oldest first.
    pub fn lost_times(&self) -> Vec<LostTime> {
        if self.repairs.lost.is_empty() {
            return Vec::from_iter(self.head.restored_from.map(|from| LostTime {
                from,
                until: None,
                is_checked: false,
            }));
        }
        self.repairs.lost.clone()
    }

    /// In the order of their ids, each with its time.
    pub fn corrections(&self) -> impl Iterator<Item = &(Timestamp, Correction)> {
        self.repairs.corrections.iter().map(|(_, correction)| &**correction)
    }

    pub fn correction(&self, id: PaymentId) -> Option<&(Timestamp, Correction)> {
        self.repairs.corrections.get(&id).map(Arc::as_ref)
    }
}

impl State {
    /// An amount of the books for a message. It is not rounded.
    pub fn amount_in_words(&self, amount: crate::Price) -> String {
        match (self.currency_of_books(), i128::try_from(amount.0)) {
            (Some(currency), Ok(amount)) => currency.unrounded(amount),
            _ => amount.to_string(),
        }
    }
}
