//! The jobs that wait because of prices. Only the leader sees bids, so the other nodes ask it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_base::clock;
use ciro_domain::State;
use ciro_mesh::Lane;

use super::explain::price_wait::{self, PriceWaits};
use super::explain::price_wait_of;
use crate::cluster::question::{Question, other_leader};
use crate::{Api, Context};

const ASK_AFTER: Duration = Duration::from_secs(1);

/// The time for an answer, besides the network's.
const LIMIT: Duration = Duration::from_millis(300);

pub type TooLow = Arc<PriceWaits>;

/// When the leader was last asked, and its last answer.
pub type Cache = parking_lot::Mutex<(Option<Instant>, TooLow)>;

pub(super) async fn jobs(api: &Api) -> TooLow {
    let context = &api.context;
    if api.client().read(State::open_count) == 0 {
        return TooLow::default();
    }
    let Some((leader, _)) = other_leader(context) else { return Arc::new(known_here(context)) };
    if is_due(&api.too_low)
        && let Ok(answer) = context.mesh.request(leader, Lane::Ask, Question::TooLow.encode(), LIMIT).await
    {
        api.too_low.lock().1 = Arc::new(price_wait::decode(&answer));
    }
    Arc::clone(&api.too_low.lock().1)
}

fn is_due(cache: &Cache) -> bool {
    let asked = &mut cache.lock().0;
    let is_due = asked.is_none_or(|at| at.elapsed() >= ASK_AFTER);
    if is_due {
        *asked = Some(clock::instant());
    }
    is_due
}

fn known_here(context: &Context) -> PriceWaits {
    let (view, now) = (context.client.view(), context.client.log_now());
    context
        .lost_bids
        .jobs()
        .into_iter()
        .filter_map(|id| Some((id, price_wait_of(context, view.job(id)?, now)?)))
        .collect()
}

pub fn answer(context: &Context) -> Bytes {
    price_wait::encode(&known_here(context)).into()
}
