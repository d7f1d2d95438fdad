//! The sums of the [ledger](crate::money::ledger).

use std::collections::BTreeSet;

use crate::access::ClientId;
use crate::money::ledger::Balance;
use crate::{Job, Price, State};

pub(super) fn check(state: &State) {
    let funded = state.ledger.funds.iter().map(|(_, fund)| fund.client);
    let payers = state.jobs_after(None).filter_map(|job| job.spec.prepaid_by());
    for client in BTreeSet::from_iter(state.ledger.totals.iter().map(|(client, _)| *client).chain(funded).chain(payers))
    {
        let balance = state.balance(client);
        let Balance { credited, available, reserved, spent, withdrawing, withdrawn, missing } = balance;
        assert_eq!(credited.plus(missing), [available, reserved, spent, withdrawing, withdrawn].into_iter().sum());
        let funds = state.ledger.funds.iter().filter(|(_, fund)| fund.client == client).map(|(_, fund)| fund.amount);
        let attempts = state.index.prepaid.get(&client).copied();
        assert_eq!(balance.reserved, funds.chain(attempts).sum());
        let is_taken_back = state.excess(client).0 == 0 || (available.0 == 0 && reserved.0 > 0);
        assert!(is_taken_back, "the client has an excess of {}: {balance:?}", state.excess(client));
        if state.vault().id().is_some() {
            check_deposits(state, client);
            continue;
        }
        assert_eq!(missing.0, 0, "the client has spent more than it has: {balance:?}");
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
    let is_backed = state.vault().id().is_some();
    assert!(
        state.active_jobs_after(None).all(|job| job.spec.is_backed() == (is_backed && job.spec.prepaid_by().is_some()))
    );
    for (address, payee) in state.vault().payees.iter() {
        assert!(payee.paid <= payee.due && payee.due <= payee.earned, "payee {address}: {payee:?}");
    }
}

fn check_deposits(state: &State, client: ClientId) {
    let (deposits, balance) = (state.vault().deposits_of(client), state.balance(client));
    assert!(
        deposits.iter().all(|it| it.on_chain.charged <= it.spent && it.spent <= it.on_chain.amount),
        "{deposits:?}"
    );
    assert_eq!(balance.credited, deposits.iter().map(|it| it.on_chain.amount).sum());
    assert!(deposits.iter().map(|it| it.spent).sum::<Price>() <= balance.spent, "{deposits:?} {balance:?}");
}

fn billed_to(state: &State, client: ClientId) -> Price {
    state.jobs_after(None).filter(|job| job.spec.prepaid_by() == Some(client)).filter_map(|job| job.total_owed()).sum()
}
