//! Advice in the status of the chain. Unlike an alarm, it needs no action, and does not change the node's health.

use ciro_chain::gas;
use ciro_domain::money::currency::{self, Currency};
use ciro_domain::{JobId, Price, State};

use super::summary::Summary;

/// The number of recently settled jobs that are compared with their gas.
const SAMPLE: usize = 200;

pub fn of(summary: &Summary, state: &State) -> Vec<String> {
    let per_job = summary.own.as_ref().and_then(|own| Some(gas::job_cost(own.view.gas_prices?, own.options.tip)));
    per_job.and_then(|gas| gas_above_bills(state.currency()?, &recent_bills(state), Price(gas))).into_iter().collect()
}

/// Of the jobs with an escrow in the newest transactions.
fn recent_bills(state: &State) -> Vec<Price> {
    let finished = state.chain().recent_after(None).flat_map(|transaction| transaction.jobs.iter().copied());
    let tracked = state.chain().tracked().flat_map(|(_, it)| it.items()).map(|item| item.job);
    let jobs: Vec<JobId> = finished.chain(tracked).collect();
    let newest: std::collections::BTreeSet<_> = jobs.into_iter().rev().take(SAMPLE).collect();
    newest.into_iter().filter_map(|job| state.job(job)?.total_owed()).collect()
}

/// Gas is paid in STRK, so bills in another token cannot be compared with it.
fn gas_above_bills(currency: &Currency, bills: &[Price], gas: Price) -> Option<String> {
    let mean = Price(bills.iter().copied().sum::<Price>().0.checked_div(bills.len() as u128)?);
    let [bill, cost] = [mean, gas].map(|amount| currency::show(amount, Some(currency)));
    (currency.matches(&Currency::strk()) && gas > mean).then(|| {
        format!(
            "a job with its own escrow costs {cost} of gas, but the last {} earned their workers {bill} on average. Pay \
             for such jobs from deposits: see the guide to settlement",
            bills.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gas_is_compared_with_the_mean_bill_in_strk() {
        let warns = |currency: &Currency, bills: &[Price]| gas_above_bills(currency, bills, Price(20)).is_some();
        let (strk, other) = (Currency::strk(), Currency::new("CIRO", 18).unwrap());
        assert!(warns(&strk, &[Price(1), Price(30)]));
        assert!(!warns(&strk, &[Price(10), Price(30)]) && !warns(&strk, &[]) && !warns(&other, &[Price(1)]));
    }
}
