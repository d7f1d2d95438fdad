//! Approximate gas of the contract's calls: how many fit into a transaction, and what they cost at given prices.
//!
//! The figures are measured ones, rounded up ([contracts/README.md]); a test compares them. The exact amount comes from
//! an estimate. These figures say how many calls are worth estimating, and are used when there is no estimate.
//!
//! [contracts/README.md]: ../../../contracts/README.md

use ciro_domain::money::chain::{Bounds, Call};

use super::{GasPrices, fees, selectors};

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
const CANCEL: u64 = 660_000;
/// For unknown calls, as much as for the most expensive one.
const OTHER: u64 = 7_500_000;

/// A job of one worker from submission to payment, within a larger transaction: its L2 gas, and its L1 data gas.
const JOB: u64 = SUBMIT + ASSIGN + SETTLE + SHARE;
const JOB_DATA: u64 = 850;

/// Declaring the class of the Job Manager. The other steps of a deployment cost a hundredth of that.
const DECLARE: u64 = 2_300_000_000;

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

/// What a job costs from submission to payment if it shares its transactions, in the fee token's smallest unit.
pub fn job_cost(prices: GasPrices, tip: u64) -> u128 {
    fees::max_cost(&priced(JOB, JOB_DATA, prices, tip))
}

/// The balance that an account needs to deploy the contract. A third of it is paid.
pub fn deployment_bound(prices: GasPrices, tip: u64) -> u128 {
    fees::max_cost(&fees::bounds(&priced(DECLARE, 0, prices, tip), tip))
}

/// The most gas that the calls of one transaction may have, so that its bounds stay within `max_fee`. Bounds that are
/// predicted without an estimate allow up to twice the gas at twice the price.
pub fn calls_within(max_fee: u128, prices: GasPrices, tip: u64) -> u64 {
    let bound = job_cost(prices, tip).saturating_mul(4);
    let gas = max_fee.saturating_mul(JOB.into()).checked_div(bound).unwrap_or(u128::MAX);
    u64::try_from(gas).unwrap_or(u64::MAX).min(CALLS_MAX)
}

/// The number of jobs, from submission to payment, whose calls have this much gas.
pub fn jobs_in(gas: u64) -> u64 {
    gas / JOB
}

fn priced(l2_gas: u64, l1_data_gas: u64, prices: GasPrices, tip: u64) -> Bounds {
    Bounds { l2_gas, l2_gas_price: prices.l2, l1_data_gas, l1_data_gas_price: prices.l1_data, tip, ..Bounds::default() }
}

#[cfg(test)]
mod tests {
    use ciro_domain::basics::felt::{Felt, U256};
    use ciro_domain::{Digest, JobId, PeerId};

    use super::*;
    use crate::calls::{self, Outcome, Share};
    use crate::testing::sample_job;

    const README: &str = include_str!("../../contracts/README.md");

    /// The measured L2 gas of a call, by the name of its row: among others if that was measured, else alone.
    fn measured(row: &str) -> u64 {
        let line = README.lines().find(|line| line.starts_with(&format!("| {row} |")));
        let cells = line.unwrap_or_else(|| panic!("no row {row}")).split('|').skip(2).take(2);
        cells.filter_map(|cell| cell.trim().replace(',', "").parse().ok()).last().unwrap()
    }

    const STRK: u128 = 10_u128.pow(18);

    /// L2 gas at the floor that mainnet's sequencer is configured with.
    const MAINNET: GasPrices = GasPrices { l1: 0, l2: 30_100_000_000, l1_data: 0 };

    #[test]
    fn costs_follow_the_price() {
        assert_eq!(job_cost(MAINNET, 0) * 100 / STRK, 24);
        assert_eq!(deployment_bound(MAINNET, 0) / STRK, 207);
        assert!(job_cost(MAINNET, 1) > job_cost(MAINNET, 0));
        let declared = measured("declaring the class, once");
        assert!((declared..=declared + declared / 8).contains(&DECLARE), "{declared} was measured");
    }

    #[test]
    fn a_batch_is_as_large_as_the_fee_limit_allows() {
        let gas = calls_within(25 * STRK, MAINNET, 0);
        assert_eq!(jobs_in(gas), 25);
        assert!(fees::max_cost(&fees::bounds(&priced(gas, 0, MAINNET, 0), 0)) <= 25 * STRK);
        assert_eq!(calls_within(u128::MAX, MAINNET, 0), CALLS_MAX);
        assert_eq!(calls_within(1, GasPrices { l2: 0, ..MAINNET }, 0), CALLS_MAX);
    }

    #[test]
    fn assumed_gas_is_at_least_the_measured_and_not_much_more() {
        let (at, id, worker) = (Felt::from(1u64), U256::default(), PeerId([1; 32]));
        let outcome = Outcome { worker, output: Digest::of(b""), seconds: 1 };
        let settle = |shares: usize| calls::settle_job(at, id, &outcome, &vec![Share { worker, amount: 1 }; shares]);
        let submit = calls::submit_ai_job(at, &sample_job(JobId::default()), 1, at);
        for (row, call) in [
            // Today's class takes less, and nodes support both.
            ("the same in the earlier class", submit),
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
        assert!(SUBMIT >= measured("`submit_ai_job`, charged to the client"));
        assert!(of(&calls::assert_epoch(at, 1)) >= measured("`settle_job` of one share, never assigned"));
    }
}
