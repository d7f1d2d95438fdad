//! Says what an amount covers that a job cannot pay, and which option lowers it.
//!
//! The command line shows each whole number in these texts as an amount, so they have none.

use ciro_domain::workers::matching::may_win;
use ciro_domain::{Job, State};

/// For a bid. It is empty if the workers have fixed prices, which no option lowers.
pub fn of_bid(state: &State, job: &Job) -> &'static str {
    let mut fitting = state.workers().filter(|worker| may_win(&job.spec, worker, None));
    let coverage = fitting.find_map(|worker| match worker.capabilities.token_prices(&job.spec) {
        Some(_) => Some("; the amount covers the longest answer that the request allows, so max_tokens lowers it"),
        None => (worker.capabilities.rent(&job.spec).0 > 0)
            .then_some("; the amount covers the job's whole timeout, so a shorter --timeout (timeout_secs) lowers it"),
    });
    coverage.unwrap_or_default()
}

/// For what an award reserves of a balance.
pub fn of_reservation(state: &State, job: &Job) -> String {
    if job.redundancy() > 1 {
        return "; the amount is max_price for each run, so a lower max_price or redundancy lowers it".to_owned();
    }
    let checks = "; on a stranger it includes two checks at max_price, so a lower max_price lowers it";
    format!("{}{}", of_bid(state, job), if job.spec.check().is_some() { checks } else { "" })
}
