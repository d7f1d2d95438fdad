//! The balances from which prepaid jobs are paid.
//!
//! An award reserves money, and the bill is taken when the job ends. A submission reserves nothing, so a batch runs as
//! far as the money goes. What a job has reserved follows from its record ([`reservation`]), and is not stored.
//!
//! Invariants
//!
//! * For each client, credited = available + reserved + spent, and none of them is negative. With a
//!   [vault](crate::money::vault), money can also leave: see [`Balance`].
//! * Only an award, and the close of a lot, make a reservation grow.
//! * A client with an excess has nothing available, and something reserved.
//! * The [`Fund`] of a lot pays for all checks that the lot can still need, so no held result waits for money.

mod queries;
mod reservation;

use serde::{Deserialize, Serialize};

use crate::access::{ClientId, TokenId, is_name};
use crate::basics::cow_map::Map;
use crate::money::books::Books;
use crate::money::vault::Vault;
use crate::trust::lots::LotId;
use crate::workers::matching::Class;
use crate::{Digest, Price, Timestamp};

/// The keys that are remembered of credits without a line in a statement, so that a repeated request adds nothing.
pub const CREDITS_MAX: usize = 4_096;

/// Jobs that cannot be paid are offered again after this time, because prices may have fallen.
pub const SHORTAGE_MS: u64 = 10_000;

/// A check that contradicts its result is repeated once.
const CHECKS_PER_RESULT: u128 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub totals: Map<ClientId, Totals>,
    pub tokens: Map<TokenId, PrepaidToken>,
    /// The clients whose tokens are all prepaid.
    pub bound: Map<ClientId, PrepaidToken>,
    /// What jobs have reserved beyond the amount of a `balance set`. It is taken back when they release it.
    pub excesses: Map<ClientId, Price>,
    pub funds: Map<LotId, Fund>,
    /// The class of a prepaid job includes its client.
    pub shortages: Map<Class, Shortage>,
    /// The time and the amount of recent credits that no statement lists, by their keys.
    pub credits: Map<Digest, (Timestamp, Price)>,
    pub vault: Vault,
    pub books: Books,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub credited: Price,
    pub spent: Price,
    /// The sum of the client's funds.
    pub for_checks: Price,
    /// The rests of deposits that are under notice, and of those that are closed.
    pub under_notice: Price,
    pub withdrawn: Price,
    /// The part of `spent` from between a restore and the first reading of the vault. The chain cannot have charged that.
    pub since_restore: Price,
}

impl Totals {
    /// The most that the client can be charged in all.
    pub fn held(&self) -> Price {
        self.credited.minus(self.withdrawn)
    }
}

/// The terms of a token whose jobs are paid from its client's balance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepaidToken {
    /// For jobs that name none.
    pub max_price: Option<Price>,
}

/// Makes all tokens of a client prepaid, the present and the later ones. A token's own `max_price` wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub client: Box<str>,
    /// `None` ends the binding.
    pub terms: Option<PrepaidToken>,
}

impl Binding {
    pub(crate) fn check(&self) -> Result<(), String> {
        is_name(&self.client).then_some(()).ok_or_else(|| "the client's name is not valid".to_owned())
    }

    pub(crate) fn audit(&self) -> (&'static str, String) {
        (if self.terms.is_some() { "balance_bind" } else { "balance_unbind" }, self.client.to_string())
    }
}

/// The money that is reserved for the checks of one lot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fund {
    pub client: ClientId,
    /// The highest `max_price` in the lot, which is the most that one check can cost.
    pub per_check: Price,
    pub amount: Price,
}

/// An award was not made, because it needed more than was available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    pub needed: Price,
    pub at: Timestamp,
}

/// Whether a class of jobs is worth offering to workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Funding {
    Enough,
    /// Nothing is available, or the [`Shortage`] is old. Prices may have fallen since it was noted.
    Doubtful {
        noted_at: Option<Timestamp>,
    },
    Lacking,
}

/// credited + missing = available + reserved + spent + withdrawing + withdrawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    /// All credits, or all deposits.
    pub credited: Price,
    pub available: Price,
    pub reserved: Price,
    pub spent: Price,
    /// In deposits under notice, and not reserved.
    pub withdrawing: Price,
    pub withdrawn: Price,
    /// Spent or reserved, although its deposit is gone.
    pub missing: Price,
}

/// The most that the checks of this many results can cost.
pub(crate) fn cost_of_checks(results: u64, per_check: Price) -> Price {
    Price(per_check.0.saturating_mul(CHECKS_PER_RESULT * u128::from(results)))
}
