//! The totals that each worker's key has earned. They outlive both its jobs and its registration.
//!
//! The accounts only report: settlement never reads them. They begin at feature level 4, with the jobs in memory.
//!
//! Invariants
//!
//! * Each amount that a job owes is in exactly one of `unsettled`, `owed` and `paid`.
//! * An amount is `paid` only after a transaction with its payment has succeeded.

mod queries;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::basics::cow_map::Map;
use crate::basics::felt::Felt;
use crate::money::currency::Currency;
use crate::{JobId, Price, WorkerId};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Accounts {
    pub currency: Option<Currency>,
    pub workers: Map<WorkerId, Account>,
    /// The shares of jobs whose payment has not landed. Such a job may have left memory.
    pub dues: Map<JobId, Arc<[(WorkerId, Price)]>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The amount that the cluster does not pay: jobs without settlement, and debts that were written off.
    pub unsettled: Price,
    /// For settled jobs whose payment has not landed.
    pub owed: Price,
    /// Before the contract's fee.
    pub paid: Price,
    /// The transaction of the latest payment.
    pub last_payment: Option<Felt>,
}
