//! The earnings of owners from jobs that credit has paid, and the payments that administrators have noted for them.
//!
//! The cluster moves no money here. A bill belongs to the payout address that its worker has when the job ends.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Books;
use crate::basics::felt::Felt;
use crate::{Digest, Price, State, Timestamp, WorkerId};

/// Further payees are not listed, and their earnings are [unassigned](Books::unassigned).
pub const PAYEES_MAX: usize = 100_000;

/// Beyond this, the oldest payment is dropped from the list. The totals keep its amount.
pub const PAYMENTS_MAX: usize = 100_000;

pub const NO_WORKER: WorkerId = crate::PeerId([0; 32]);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Payee {
    Address(Felt),
    /// A worker without a payout address.
    Worker(WorkerId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earned {
    pub earned: Price,
    /// The payments that are not reversed. They never exceed `earned`.
    pub paid: Price,
    /// The last worker that has earned something for the payee, and the name that it gave itself. [`NO_WORKER`] if the
    /// payee is known only from a correction.
    pub worker: WorkerId,
    pub worker_name: Option<Arc<str>>,
}

/// The beginning of the digest of an idempotency key. So a restored cluster gives no id to another payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PaymentId([u8; 8]);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPayment {
    pub id: PaymentId,
    pub payee: Payee,
    pub amount: Price,
    pub note: Box<str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payment {
    pub noted: NewPayment,
    pub at: Timestamp,
    /// The time and the note of the reversal.
    pub reversal: Option<(Timestamp, Box<str>)>,
}

impl Earned {
    pub fn owed(&self) -> Price {
        self.earned.minus(self.paid)
    }
}

impl PaymentId {
    pub fn of(payee: Payee, idempotency_key: &str) -> Self {
        let digest = Digest::of(format!("{payee}\0{idempotency_key}").as_bytes());
        Self(std::array::from_fn(|at| digest.0[at]))
    }
}

impl fmt::Display for PaymentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for PaymentId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        hex::FromHex::from_hex(text).map(Self).map_err(|_| "the id of a payment has 16 hex digits")
    }
}

impl fmt::Display for Payee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => fmt::Display::fmt(address, f),
            Self::Worker(worker) => fmt::Display::fmt(worker, f),
        }
    }
}

impl FromStr for Payee {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let payee = text.parse().map(Self::Address).ok().or_else(|| text.parse().map(Self::Worker).ok());
        payee.ok_or("a payee is a payout address, or the whole id of a worker without one")
    }
}

impl Books {
    pub fn payees(&self) -> impl Iterator<Item = (Payee, &Earned)> {
        self.payees.iter().map(|(payee, earned)| (*payee, earned))
    }

    pub fn earned_by(&self, payee: Payee) -> Option<&Earned> {
        self.payees.get(&payee)
    }

    /// In the order of their ids.
    pub fn payments(&self) -> impl Iterator<Item = &Payment> {
        self.payments.iter().map(|(_, payment)| &**payment)
    }

    pub fn payment(&self, id: PaymentId) -> Option<&Payment> {
        self.payments.get(&id).map(Arc::as_ref)
    }
}

impl State {
    /// The amounts that are owed and paid to a worker and to its payout address. `None` if neither has earned anything.
    pub fn owed_and_paid_by_hand(&self, worker: WorkerId) -> Option<(Price, Price)> {
        let payees = self.payout_address(worker).map(Payee::Address).into_iter().chain([Payee::Worker(worker)]);
        let amounts = payees.filter_map(|payee| self.books().earned_by(payee)).map(|it| (it.owed(), it.paid));
        amounts.reduce(|(owed, paid), more| (owed.plus(more.0), paid.plus(more.1)))
    }
}
