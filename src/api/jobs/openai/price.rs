//! Refuses a request whose `max_price` no worker will ever take, so that its client does not wait in vain.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_domain::workers::matching::may_win;
use ciro_domain::workers::worker::Liveness;
use ciro_domain::{JobId, Price, State, Worker, WorkerId};
use serde_json::Value;

use crate::Api;
use crate::jobs::explain::{self, coverage};
use crate::problem::{Code, Problem};

/// The pause before the leader is asked for the bids. It doubles up to the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Completes only if every worker that could answer asks too much.
pub(super) async fn until_too_low(api: &Api, id: JobId) -> Problem {
    if api.client().read(|state| state.job(id)?.spec.max_price).is_none() {
        return std::future::pending().await;
    }
    let mut pause = PAUSE_FIRST;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        let bids = last_bids(&explain::as_json(api, id).await.unwrap_or_default());
        if let Some(problem) = api.client().read(|state| too_low(state, id, &bids)) {
            return problem;
        }
    }
}

fn last_bids(explanation: &Value) -> BTreeMap<WorkerId, Price> {
    let lost = explanation["last_round"]["lost"].as_array().into_iter().flatten();
    let bid = |lost: &Value| Some((lost["worker_id"].as_str()?.parse().ok()?, lost["price"].as_str()?.parse().ok()?));
    lost.filter_map(bid).collect()
}

/// A busy worker makes no bid, so its declared prices count. A free one must have bid, since a hook may lower them.
fn too_low(state: &State, id: JobId, bids: &BTreeMap<WorkerId, Price>) -> Option<Problem> {
    let job = state.job(id).filter(|job| job.needs_attempt())?;
    let (spec, most) = (&job.spec, job.spec.max_price?);
    let declared = |worker: &Worker| match worker.capabilities.token_prices(spec) {
        _ if state.free_slots(worker) > 0 => Price(0),
        Some(prices) => prices.cost(spec.token_limits()),
        None => worker.capabilities.rent(spec),
    };
    let able = state.workers().filter(|worker| worker.verdict != Liveness::Offline && may_win(spec, worker, None));
    let least = able.map(|worker| bids.get(&worker.id).copied().unwrap_or_else(|| declared(worker))).min()?;
    let [offered, asked] = [most, least].map(|amount| state.amount_in_words(amount));
    let coverage = coverage::of_bid(state, job);
    let detail = format!("the request offers {offered}, and the cheapest worker asks {asked}{coverage}");
    (least > most).then(|| Problem::new(Code::PriceTooLow, detail))
}
