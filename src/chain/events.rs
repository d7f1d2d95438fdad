//! Decodes the contract's events. Their keys contain the ids.

use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::Block;

use super::decode::Reader;
use super::selectors::{self, Name};

/// An event of the contract. Events are in the order of the chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// `None` if the block is still open.
    pub block: Option<Block>,
    pub transaction: Felt,
    pub what: EventKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    Submitted {
        job: U256,
        client: Felt,
        payment: U256,
    },
    /// `worker` is the id that [`super::worker_felt`] returns.
    Assigned {
        job: U256,
        worker: Felt,
    },
    Completed {
        job: U256,
        worker: Felt,
    },
    /// `amount` is what remains after the contract's fee.
    Paid {
        job: U256,
        payee: Felt,
        amount: U256,
    },
    Cancelled {
        job: U256,
        payer: Felt,
        refund: U256,
    },
    Expired {
        job: U256,
        payer: Felt,
        refund: U256,
    },
    WorkerRegistered {
        worker: Felt,
        payee: Felt,
    },
    EpochRaised {
        coordinator: Felt,
        epoch: u64,
    },
}

impl EventKind {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Submitted { .. } => "JobSubmitted",
            Self::Assigned { .. } => "JobAssigned",
            Self::Completed { .. } => "JobCompleted",
            Self::Paid { .. } => "PaymentReleased",
            Self::Cancelled { .. } => "JobCancelled",
            Self::Expired { .. } => "JobExpired",
            Self::WorkerRegistered { .. } => "WorkerRegistered",
            Self::EpochRaised { .. } => "EpochRaised",
        }
    }

    /// The job that the event is about.
    pub fn job(&self) -> Option<U256> {
        match self {
            Self::Submitted { job, .. }
            | Self::Assigned { job, .. }
            | Self::Completed { job, .. }
            | Self::Paid { job, .. }
            | Self::Cancelled { job, .. }
            | Self::Expired { job, .. } => Some(*job),
            Self::WorkerRegistered { .. } | Self::EpochRaised { .. } => None,
        }
    }
}

/// Selectors of the events that are decoded.
pub(super) const READ: [Name; 8] = [
    selectors::JOB_SUBMITTED,
    selectors::JOB_ASSIGNED,
    selectors::JOB_COMPLETED,
    selectors::PAYMENT_RELEASED,
    selectors::JOB_CANCELLED,
    selectors::JOB_EXPIRED,
    selectors::WORKER_REGISTERED,
    selectors::EPOCH_RAISED,
];

/// `None` for other events, and for those in another form.
pub(super) fn decode(keys: &[Felt], data: &[Felt]) -> Option<EventKind> {
    let (mut keys, mut data) = (Reader(keys), Reader(data));
    let selector = keys.felt()?;
    let is = |name: Name| selector == name.felt();
    let what = if is(selectors::WORKER_REGISTERED) {
        EventKind::WorkerRegistered { worker: keys.felt()?, payee: keys.felt()? }
    } else if is(selectors::EPOCH_RAISED) {
        EventKind::EpochRaised { coordinator: keys.felt()?, epoch: data.number()? }
    } else {
        let (job, who) = (keys.u256()?, keys.felt()?);
        if is(selectors::JOB_SUBMITTED) {
            EventKind::Submitted { job, client: who, payment: data.u256()? }
        } else if is(selectors::JOB_ASSIGNED) {
            EventKind::Assigned { job, worker: who }
        } else if is(selectors::JOB_COMPLETED) {
            EventKind::Completed { job, worker: who }
        } else if is(selectors::PAYMENT_RELEASED) {
            EventKind::Paid { job, payee: who, amount: data.u256()? }
        } else if is(selectors::JOB_CANCELLED) {
            EventKind::Cancelled { job, payer: who, refund: data.u256()? }
        } else if is(selectors::JOB_EXPIRED) {
            EventKind::Expired { job, payer: who, refund: data.u256()? }
        } else {
            return None;
        }
    };
    keys.end(()).and(data.end(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_from_the_keys() {
        let felt = |number: u64| Felt::from(number);
        let keys = [selectors::JOB_SUBMITTED.felt(), felt(7), felt(0), felt(0xc)];
        let data = [felt(100), felt(1)];
        let job = U256 { high: 0, low: 7 };
        let payment = U256 { high: 1, low: 100 };
        assert_eq!(decode(&keys, &data), Some(EventKind::Submitted { job, client: felt(0xc), payment }));
        // Some clients expect ids in the data. The contract never emits that form.
        assert_eq!(decode(&keys[..1], &[felt(7), felt(0), felt(0xc), felt(100), felt(1)]), None);
        assert_eq!(decode(&keys, &[]), None);
        assert_eq!(decode(&[], &[]), None);
        assert_eq!(decode(&[felt(1), felt(7), felt(0), felt(0xc)], &data), None);
    }

    #[test]
    fn every_event_is_decoded() {
        let felt = |number: u64| Felt::from(number);
        let of_job = |name: Name| [name.felt(), felt(1), felt(2), felt(3)];
        let amount = [felt(4), felt(5)];
        for name in READ {
            let found = match name {
                selectors::WORKER_REGISTERED => decode(&[name.felt(), felt(1), felt(2)], &[]),
                selectors::EPOCH_RAISED => decode(&[name.felt(), felt(1)], &[felt(2)]),
                selectors::JOB_ASSIGNED | selectors::JOB_COMPLETED => decode(&of_job(name), &[]),
                _ => decode(&of_job(name), &amount),
            };
            let found = found.unwrap_or_else(|| panic!("{name:?} is not read"));
            if let Some(job) = found.job() {
                assert_eq!(job, U256 { high: 2, low: 1 });
            }
            assert!(!found.name().is_empty());
        }
    }
}
