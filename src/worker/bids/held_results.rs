//! The results of checked jobs that this worker has delivered, so that it knows what a rejected one was worth.
//!
//! The cluster does not say when a result has passed, so the newest ones are kept. They are not stored.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use ciro_domain::Price;
use ciro_domain::trust::lots::LOT_MAX;
use serde::{Deserialize, Serialize};

use crate::attempts::running_attempts::Key;

const KEPT: usize = 20 * LOT_MAX as usize;

pub(crate) struct HeldResult {
    pub client: String,
    pub worked: Duration,
    pub bid: Price,
    pub is_metered: bool,
    /// Whether its time was counted as paid.
    pub counts_as_paid: bool,
}

/// The results that were rejected or could not be checked, since the worker's start.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rejected {
    pub results: u64,
    pub bids: Price,
}

#[derive(Default)]
pub(crate) struct HeldResults {
    results: HashMap<Key, HeldResult>,
    order: VecDeque<Key>,
    pub rejected: Rejected,
}

impl HeldResults {
    pub fn add(&mut self, key: Key, result: HeldResult) {
        if self.order.len() >= KEPT
            && let Some(oldest) = self.order.pop_front()
        {
            self.results.remove(&oldest);
        }
        self.order.push_back(key);
        self.results.insert(key, result);
    }

    /// `None` if the result is not known, or was rejected before.
    pub fn reject(&mut self, key: Key) -> Option<HeldResult> {
        let result = self.results.remove(&key)?;
        self.rejected = Rejected { results: self.rejected.results + 1, bids: self.rejected.bids.plus(result.bid) };
        Some(result)
    }
}
