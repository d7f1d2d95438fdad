//! The holdings and limits of clients.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ciro_domain::State;
use ciro_domain::access::ClientId;
use ciro_domain::market::shares::{Holding, Limit, UNLIMITED};
use serde::Serialize;
use utoipa::ToSchema;

use crate::jobs::inputs::ResourcesBody;

const LISTED_MAX: usize = 1_000;

/// Null means that there is no limit.
#[derive(Serialize, ToSchema)]
#[schema(as = ShareLimit)]
pub struct LimitBody {
    gpus: Option<u32>,
    cpus: Option<u32>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ClientShare)]
pub struct ClientBody {
    /// Null stands for all jobs without a token.
    client: Option<String>,
    /// The resources of all its running jobs.
    held: ResourcesBody,
    /// The part of `held` that does not count towards the limit.
    preemptible: ResourcesBody,
    /// The limit in force: its own, or else the default.
    limit: LimitBody,
    has_own_limit: bool,
}

impl LimitBody {
    pub fn of(limit: Limit) -> Self {
        let [gpus, cpus] = [limit.gpus, limit.cpus].map(|most| most.filter(|most| *most != UNLIMITED));
        Self { gpus, cpus }
    }
}

impl ClientBody {
    pub fn of(state: &State, client: ClientId) -> Self {
        let rules = state.share_rules();
        Self {
            client: name_of(state, client).map(str::to_owned),
            limit: LimitBody::of(rules.limit_of(client)),
            has_own_limit: rules.own.contains_key(&client),
            ..Self::without_token(state.holding(client))
        }
    }

    fn without_token(holding: Holding) -> Self {
        Self {
            client: None,
            held: ResourcesBody::of(holding.all()),
            preemptible: ResourcesBody::of(holding.preemptible),
            limit: LimitBody::of(Limit::default()),
            has_own_limit: false,
        }
    }
}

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

/// An invited person may have a limit before the first token.
fn name_of(state: &State, client: ClientId) -> Option<&str> {
    state.access().client_name(client).or_else(|| Some(&*state.share_rules().own.get(&client)?.0))
}
