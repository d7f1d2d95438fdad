//! `GET /cluster/elections`: the changes of leader that this node has seen since it started.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::access::Right;
use parking_lot::Mutex;
use serde::Serialize;
use utoipa::ToSchema;

use crate::route::Route;
use crate::{Api, json_format, respond};

const KEPT: usize = 50;
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub fn routes() -> Vec<Route> {
    let list = async |api: Api, _| respond::json(&ElectionList { elections: api.elections.0.lock().clone().into() });
    vec![
        Route::get(Right::Read, "/cluster/elections", "List the changes of leader that this node has seen", list)
            .answers::<ElectionList>(200, "The last 50 since the node started, newest first"),
    ]
}

#[derive(Serialize, ToSchema)]
struct ElectionList {
    elections: Vec<Election>,
}

#[derive(Clone, Serialize, ToSchema)]
struct Election {
    term: u64,
    leader_id: String,
    #[schema(format = DateTime)]
    at: String,
    /// For how long this node had not heard from a leader, exact to 250 ms; null for the first leader that it saw.
    leaderless_ms: Option<u64>,
}

#[derive(Default)]
pub struct Elections(Mutex<VecDeque<Election>>);

impl Elections {
    pub fn watch(client: consensus::Handle, tasks: &Tasks) -> Arc<Self> {
        let elections = Arc::<Self>::default();
        tasks.spawn_until_stopped("elections", Arc::clone(&elections).record(client));
        elections
    }

    async fn record(self: Arc<Self>, client: consensus::Handle) {
        // The term of the last leader, and when it was heard.
        let mut last: Option<(u64, u64)> = None;
        loop {
            let (summary, now) = (client.summary(), clock::now());
            if let Some(leader) = summary.leader {
                if last.is_none_or(|(term, _)| term != summary.term) {
                    let leaderless_ms = last.map(|(_, heard)| now.0.saturating_sub(heard));
                    let (term, leader_id, at) = (summary.term, leader.to_string(), json_format::time(now));
                    let mut all = self.0.lock();
                    all.push_front(Election { term, leader_id, at, leaderless_ms });
                    all.truncate(KEPT);
                }
                last = Some((summary.term, now.0.saturating_sub(summary.staleness_ms.unwrap_or(0))));
            }
            clock::tick(LOOK_EVERY).await;
        }
    }

    pub fn last_leader(&self) -> Option<String> {
        self.0.lock().front().map(|election| election.leader_id.clone())
    }
}
