//! Checks that jobs, the accounts of workers, the history and the chain agree on every amount.
//!
//! Receipts are made from the same amounts of a job; the tests of `verify` recompute them.

use std::collections::BTreeMap;

use ciro_chain::worker_felt;
use ciro_database::{Include, Row};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::bill::Basis;
use ciro_domain::money::chain::Stage;
use ciro_domain::{JobId, Price, State, WorkerId};

use super::contract::Contract;

/// The bill of each job, as it was when the job ended.
#[derive(Default)]
pub(super) struct Bills(BTreeMap<JobId, Bill>);

#[derive(Clone, Debug, PartialEq)]
struct Bill {
    basis: Basis,
    /// Without the workers that are owed nothing, except that of the main run.
    shares: Vec<(WorkerId, Price)>,
    is_settled: bool,
    is_backed: bool,
    has_result: bool,
}

impl Bills {
    /// Notes the jobs that are billed, and checks that no bill changes.
    pub fn note(&mut self, state: &State) {
        for (job, billed) in state.jobs_after(None).filter_map(|job| Some((job, job.bill()?))) {
            let main = billed.main_attempt.map(|it| it.award.worker);
            let bill = Bill {
                basis: billed.basis,
                shares: billed
                    .shares()
                    .into_iter()
                    .filter(|(worker, amount)| amount.0 > 0 || Some(*worker) == main)
                    .collect(),
                is_settled: job.spec.settlement.is_some(),
                is_backed: job.spec.is_backed(),
                has_result: job.outcome.is_some(),
            };
            if let Some(known) = self.0.insert(job.id, bill.clone()) {
                assert_eq!(known, bill, "the bill of job {} has changed", job.id);
                continue;
            }
            let total = bill.shares.iter().map(|(_, amount)| *amount).sum();
            let most = if job.spec.saves() { job.spec.max_price } else { job.price() };
            assert!(most.is_none_or(|most| total <= most), "job {} owes more than its bids or its budget", job.id);
            assert_eq!(Row::of(state.whole_job(job.id).unwrap(), None, Include::default()).price(), Some(total));
        }
    }

    pub fn has(&self, job: JobId) -> bool {
        self.0.contains_key(&job)
    }

    /// Number of metered jobs that were paid on chain although they have no result.
    pub fn settled_without_result(&self) -> usize {
        self.0.values().filter(|bill| bill.is_settled && !bill.has_result).count()
    }

    /// The shares of the bills that deposits pay.
    pub fn backed_shares(&self) -> impl Iterator<Item = (WorkerId, Price)> {
        self.0.values().filter(|bill| bill.is_backed).flat_map(|bill| bill.shares.iter().copied())
    }

    /// The names of the ways in which jobs were billed.
    pub fn bases(&self) -> impl Iterator<Item = &'static str> {
        self.0.values().map(|bill| match bill.basis {
            Basis::WholeBid => "whole bid",
            Basis::TimeUsed(_) => "time used",
            Basis::HourlyParts => "hourly parts",
            Basis::Tokens => "tokens",
            Basis::SavedTime => "saved time",
            Basis::ClosedStream(_) => "closed stream",
        })
    }

    /// Compares the bills with the payments on chain and with the accounts, after all work has ended.
    pub fn check(&self, state: &State, contract: &Contract) {
        let payments = contract.succeeded().filter(|item| item.stage == Stage::Settle);
        let calls: BTreeMap<_, _> = payments.map(|item| (item.job, item.calls.last().unwrap())).collect();
        assert!(calls.keys().all(|job| self.has(*job)), "a job was paid without a bill");
        let mut totals: BTreeMap<WorkerId, [u128; 3]> = BTreeMap::new();
        for (job, bill) in &self.0 {
            let mut shares = vec![Felt::from(bill.shares.len() as u64)];
            for (worker, amount) in &bill.shares {
                shares.extend([worker_felt(*worker), amount.0.into(), Felt::ZERO]);
                let stage = usize::from(bill.is_settled) + usize::from(calls.contains_key(job));
                totals.entry(*worker).or_default()[if bill.is_backed { 2 } else { stage }] += amount.0;
            }
            assert!(
                calls.get(job).is_none_or(|call| call.calldata.ends_with(&shares)),
                "job {job} paid another amount"
            );
        }
        super::vault::check(state, &contract.vault(), self.backed_shares());
        for (worker, total) in totals {
            let account = state.account(worker);
            assert_eq!([account.unsettled.0, account.owed.0, account.paid.0], total, "the account of {worker}");
        }
    }
}
