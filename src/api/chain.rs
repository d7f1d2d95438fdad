//! The chain over REST: status, metrics, transactions, jobs, the contract's events, and dead letters.
//!
//! Every node shows its own connection and the replicated state, see [`summary`]. Writes go through the log, so they
//! work on any node, also on one that is not connected to the chain. [`events`] sends requests to the chain, and
//! [`status`] has an old view renewed; the other routes answer from memory.

mod admin;
mod alarms;
mod contract_jobs;
mod dead_letters;
mod events;
mod gauges;
mod jobs;
mod metrics;
mod status;
mod summary;
#[cfg(test)]
pub(crate) mod tests;
mod transactions;
mod vault;
mod warnings;

pub use self::summary::Summary;

use ciro_domain::basics::felt::U256;

use super::problem::{Code, Problem};
use super::route::Route;
use ciro_bodies::settlement::chain_name;

pub fn routes() -> Vec<Route> {
    let mut routes = status::routes();
    routes.extend(transactions::routes());
    routes.extend(metrics::routes());
    routes.extend(jobs::routes());
    routes.extend(events::routes());
    routes.extend(dead_letters::routes());
    routes.extend(admin::routes());
    routes.extend(vault::routes());
    routes
}

/// An amount in decimal digits.
pub fn amount(number: U256) -> String {
    const CHUNK: u128 = 10_000_000_000_000_000_000;
    let mut limbs = [number.high >> 64, number.high & LOW, number.low >> 64, number.low & LOW];
    let mut chunks = vec![];
    while limbs.iter().any(|limb| *limb > 0) {
        let mut rest = 0;
        for limb in &mut limbs {
            let whole = rest << 64 | *limb;
            (*limb, rest) = (whole / CHUNK, whole % CHUNK);
        }
        chunks.push(rest);
    }
    let Some(first) = chunks.pop() else { return "0".to_owned() };
    chunks.into_iter().rev().fold(first.to_string(), |text, chunk| format!("{text}{chunk:019}"))
}

const LOW: u128 = (1 << 64) - 1;

/// The refusal of a node without a chain; `what`: what it can not do.
fn disabled(what: &str) -> Problem {
    let why = if cfg!(feature = "chain") {
        "the chain is not enabled on this node"
    } else {
        "this build has no chain support"
    };
    Problem::new(Code::NotAvailable, format!("{why}, so {what}"))
        .hint("Ask a node on which blockchain.enabled is true.")
}
