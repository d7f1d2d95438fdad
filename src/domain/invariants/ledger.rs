//! The sums of the [ledger](crate::ledger).

use std::collections::BTreeSet;

use crate::access::ClientId;
use crate::{Job, Price, State};

pub(super) fn check(state: &State) {
    let funded = state.ledger.funds.iter().map(|(_, fund)| fund.client);
    let payers = state.jobs_after(None).filter_map(|job| job.spec.prepaid_by());
    for client in BTreeSet::from_iter(state.ledger.totals.iter().map(|(client, _)| *client).chain(funded).chain(payers))
    {
        let balance = state.balance(client);
        assert_eq!(balance.credited.0, balance.available.0 + balance.reserved.0 + balance.spent.0, "{balance:?}");
        let funds = state.ledger.funds.iter().filter(|(_, fund)| fund.client == client).map(|(_, fund)| fund.amount);
        let runs = state.index.prepaid.get(&client).copied();
        assert_eq!(balance.reserved, funds.chain(runs).sum());
        let has_all_jobs = state.submitted_total == state.jobs.len() as u64;
        let billed = billed_to(state, client);
        assert!(balance.spent == billed || (!has_all_jobs && balance.spent > billed), "{billed} billed: {balance:?}");
    }
    for (id, fund) in state.ledger.funds.iter() {
        let lot = state.lots.lot(*id).unwrap_or_else(|| panic!("the fund of lot {id} outlives it"));
        let checks = lot.sample.iter().filter_map(|sampled| state.job(sampled.check?));
        let under_way: Price = checks.filter(|check| !check.state.is_final()).map(|check| check.most()).sum();
        assert!(under_way <= fund.amount, "the fund of lot {id} does not cover its checks");
    }
    let in_lot = |job: &&std::sync::Arc<Job>| job.spec.prepaid_by().is_some() && job.lot().is_some();
    assert!(state.jobs_after(None).filter(in_lot).all(|job| state.ledger.funds.contains(&job.lot().unwrap())));
}

fn billed_to(state: &State, client: ClientId) -> Price {
    state.jobs_after(None).filter(|job| job.spec.prepaid_by() == Some(client)).filter_map(|job| job.total_owed()).sum()
}
