//! Approximate L2 gas of the contract's calls, to decide how many fit into a transaction.
//!
//! The figures are measured ones, rounded up ([contracts/README.md]); a test compares them. The exact amount comes from
//! an estimate. These figures say how many calls are worth estimating, and are used when there is no estimate.
//!
//! [contracts/README.md]: ../../../contracts/README.md

use ciro_domain::chain::{Bounds, Call};

use super::selectors;

/// The maximum L2 gas of a transaction: the network refuses much higher bounds.
pub const TRANSACTION_MAX: u64 = 1_100_000_000;

/// The maximum for the calls of one transaction, as [`super::fees::bounds`] adds 50 %.
pub const CALLS_MAX: u64 = TRANSACTION_MAX / 3 * 2;

const _: () = assert!(CALLS_MAX + CALLS_MAX / 2 <= TRANSACTION_MAX);

const SUBMIT: u64 = 3_300_000;
const ASSIGN: u64 = 900_000;
const RESULT: u64 = 2_000_000;
const DISTRIBUTE: u64 = 4_000_000;
/// A settlement without shares, and each share.
const SETTLE: u64 = 1_500_000;
const SHARE: u64 = 2_400_000;
const REGISTER_WORKER: u64 = 700_000;
const CANCEL: u64 = 700_000;
/// For unknown calls, as much as for the most expensive one.
const OTHER: u64 = 7_500_000;

/// The number of felts of `settle_job` without shares, and of each share.
const SETTLE_FELTS: usize = 11;
const SHARE_FELTS: usize = 3;

/// The approximate L2 gas of a call within a larger transaction.
pub fn of(call: &Call) -> u64 {
    match call.selector {
        name if name == selectors::SUBMIT_AI_JOB.felt() => SUBMIT,
        name if name == selectors::ASSIGN_JOB_TO_WORKER.felt() => ASSIGN,
        name if name == selectors::SETTLE_JOB.felt() => {
            let shares = call.calldata.len().saturating_sub(SETTLE_FELTS) / SHARE_FELTS;
            SETTLE.saturating_add(SHARE.saturating_mul(u64::try_from(shares).unwrap_or(u64::MAX)))
        }
        name if name == selectors::CANCEL_JOB.felt() => CANCEL,
        name if name == selectors::REGISTER_WORKER.felt() => REGISTER_WORKER,
        name if name == selectors::SUBMIT_JOB_RESULT.felt() => RESULT,
        name if name == selectors::DISTRIBUTE_REWARDS.felt() => DISTRIBUTE,
        _ => OTHER,
    }
}

/// The same bounds, limited to what the network accepts.
pub fn capped(bounds: Bounds) -> Bounds {
    Bounds { l2_gas: bounds.l2_gas.min(TRANSACTION_MAX), ..bounds }
}

#[cfg(test)]
mod tests {
    use ciro_domain::chain::{Felt, U256};
    use ciro_domain::{Digest, JobId, PeerId};

    use super::*;
    use crate::calls::{self, Outcome, Share};
    use crate::testing::sample_job;

    const README: &str = include_str!("../../contracts/README.md");

    /// The measured L2 gas of a call, by the name of its row.
    fn measured(row: &str) -> u64 {
        let line = README.lines().find(|line| line.starts_with(&format!("| {row} |")));
        let among = line.unwrap_or_else(|| panic!("no row {row}")).split('|').nth(3).unwrap();
        among.trim().replace(',', "").parse().unwrap()
    }

    #[test]
    fn assumed_gas_is_at_least_the_measured_and_not_much_more() {
        let (at, id, worker) = (Felt::from(1u64), U256::default(), PeerId([1; 32]));
        let outcome = Outcome { worker, output: Digest::of(b""), seconds: 1 };
        let settle = |shares: usize| calls::settle_job(at, id, &outcome, &vec![Share { worker, amount: 1 }; shares]);
        let submit = calls::submit_ai_job(at, &sample_job(JobId::default()), 1, at);
        for (row, call) in [
            ("`submit_ai_job`", submit.clone()),
            ("`submit_ai_job`, charged to the client", submit),
            ("`assign_job_to_worker`", calls::assign_job_to_worker(at, id, worker)),
            ("`submit_job_result`", calls::submit_job_result(at, id, &outcome)),
            ("`distribute_rewards`", calls::distribute_rewards(at, id)),
            ("`settle_job` of one share, never assigned", settle(1)),
            ("`settle_job` of five shares, of 20", settle(5)),
            ("`register_worker`", calls::register_worker(at, worker, at)),
            ("`cancel_job`", calls::cancel_job(at, id)),
        ] {
            let (told, found) = (of(&call), measured(row));
            assert!((found..=found + found / 8).contains(&told), "{row}: {told}, and {found} was measured");
        }
        assert!(of(&calls::assert_epoch(at, 1)) >= measured("`settle_job` of one share, never assigned"));
    }
}
