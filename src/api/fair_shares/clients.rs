//! The holdings and limits of clients.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ciro_bodies::shares::{ClientBody, name_of};
use ciro_domain::State;
use ciro_domain::access::ClientId;
use ciro_domain::market::shares::Holding;

const LISTED_MAX: usize = 1_000;

/// The clients that hold something or have a limit of their own, and the number of those that are left out.
pub fn all(state: &State) -> (Vec<ClientBody>, usize) {
    let mut named: BTreeSet<ClientId> = state.share_rules().own.keys().copied().collect();
    let mut nameless = Holding::default();
    for (client, holding) in state.holdings() {
        if name_of(state, client).is_some() {
            named.insert(client);
        } else {
            nameless.ordinary = nameless.ordinary.plus(holding.ordinary);
            nameless.preemptible = nameless.preemptible.plus(holding.preemptible);
        }
    }
    let mut named = Vec::from_iter(named);
    named.sort_by_cached_key(|client| {
        let held = state.holding(*client).all();
        (Reverse((held.gpus, held.millicpus)), name_of(state, *client))
    });
    let listed = named.iter().take(LISTED_MAX).map(|client| ClientBody::of(state, *client));
    let rest = (nameless != Holding::default()).then(|| ClientBody::without_token(nameless));
    (listed.chain(rest).collect(), named.len().saturating_sub(LISTED_MAX))
}
