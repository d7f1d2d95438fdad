//! What jobs that others submitted to the contract cost this cluster, and what they earn.
//!
//! The sums are of the jobs in memory whose transactions are all among the remembered ones. Jobs share transactions,
//! so each counts with an equal part of a transaction's fee.

use std::collections::{BTreeMap, BTreeSet};

use ciro_chain::Options;
use ciro_domain::basics::felt::Felt;
use ciro_domain::jobs::job::Source;
use ciro_domain::money::chain::{ChainState, Landed, Settlement};
use ciro_domain::{JobId, State};
use serde::Serialize;
use utoipa::ToSchema;

/// Jobs that others submit to the contract. The sums are of those in the last 1000 transactions.
#[derive(Serialize, ToSchema)]
pub struct ContractJobs {
    /// Whether this node accepts them; null while settlement is disabled.
    accepted: Option<bool>,
    /// The least payment that this node demands of them.
    min_payment: Option<String>,
    /// Number of jobs in the sums.
    jobs: u64,
    /// What the cluster's account paid for their gas, in the fee token's smallest unit.
    gas_paid: String,
    /// The contract's fee on their payments, in the payment token's smallest unit.
    fees_earned: String,
}

impl ContractJobs {
    pub fn of(options: Option<&Options>, state: &State) -> Self {
        let chain = state.chain();
        let mut theirs =
            chain.arrivals().filter_map(|id| state.job(id)).filter(|job| job.source == Source::Chain).peekable();
        let shares = theirs.peek().map(|_| fee_shares(chain)).unwrap_or_default();
        let (mut jobs, mut gas_paid, mut fees_earned) = (0, 0_u128, 0_u128);
        for job in theirs {
            let Some(settlement) = chain.settlement(job.id) else { continue };
            let Some(gas) = gas_of(settlement, &shares) else { continue };
            let price = job.price().filter(|_| !settlement.payments.is_empty()).unwrap_or_default();
            jobs += 1;
            gas_paid = gas_paid.saturating_add(gas);
            fees_earned = fees_earned.saturating_add(price.0.saturating_sub(settlement.paid()));
        }
        Self {
            accepted: options.map(|options| options.accept_contract_jobs),
            min_payment: options.and_then(|options| options.min_contract_job_payment).map(|least| least.to_string()),
            jobs,
            gas_paid: gas_paid.to_string(),
            fees_earned: fees_earned.to_string(),
        }
    }
}

/// One job's part of the fee of each remembered transaction, by hash.
fn fee_shares(chain: &ChainState) -> BTreeMap<Felt, u128> {
    let share = |landed: &Landed, jobs: BTreeSet<JobId>| (landed.hash, landed.fee / jobs.len().max(1) as u128);
    let tracked = chain.tracked().filter_map(|(_, tracked_nonce)| {
        Some(share(tracked_nonce.landed.as_ref()?, tracked_nonce.items().iter().map(|item| item.job).collect()))
    });
    let closed = chain
        .recent_after(None)
        .filter_map(|closed| Some(share(closed.landed.as_ref()?, closed.jobs.iter().copied().collect())));
    tracked.chain(closed).collect()
}

/// `None` if one of the job's transactions is not remembered any more.
fn gas_of(settlement: &Settlement, shares: &BTreeMap<Felt, u128>) -> Option<u128> {
    let landed = settlement.links.iter().filter(|link| link.confirmation.is_some());
    let hashes: BTreeSet<Felt> = landed.map(|link| link.hash).collect();
    hashes.iter().try_fold(0_u128, |sum, hash| Some(sum.saturating_add(*shares.get(hash)?)))
}
