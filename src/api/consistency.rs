//! How fresh a read must be, and how a node waits until its state is that fresh.
//!
//! [`session`] keeps a client from going back in time, [`catch_up`] keeps a node from deciding by an old state, and
//! [`deadline`] stops a write that its client has given up.

pub mod catch_up;
pub mod deadline;
pub mod session;

use super::Api;
use super::problem::{Code, Problem};
use super::request::Request;
use super::request::params::{Kind, Param};

/// Attached to a response whose handler waited by itself: the index of the state that the handler then read.
#[derive(Clone, Copy)]
pub struct ReadAt(pub u64);

/// The parameters of every read of replicated state.
pub fn params() -> [Param; 3] {
    [
        Param::new(
            "consistency",
            Kind::Choice(vec!["stale", "linearizable", "lease"]),
            "stale: this node's current state. That is the default, except that a node catches up once before it says that \
             a job or worker is unknown. linearizable: includes every write that was committed \
             before the request; a quorum confirms it. lease: the same without asking a quorum, which relies on \
             clocks; needs api.lease_reads.",
        ),
        Param::new(
            "min_index",
            Kind::Integer { min: 0, max: u64::MAX >> 1 },
            "Wait until this node has applied this log index, for instance to read your own writes.",
        ),
        Param::new(
            "max_staleness_ms",
            Kind::Integer { min: 0, max: u64::MAX >> 1 },
            "Refuse the request if this node has not heard from a leader for longer than this.",
        ),
    ]
}

/// Waits until this node's state is as fresh as the request demands.
///
/// # Errors
///
/// The state is not fresh enough within the read deadline.
pub async fn ensure(api: &Api, request: &Request) -> Result<(), Problem> {
    let limit = api.limits().read_deadline;
    match request.text("consistency") {
        Some("linearizable") => api.client().wait_linearizable(limit).await.map(drop)?,
        Some("lease") if !api.client().lease_reads() => return Err(lease_reads_off()),
        Some("lease") => api.client().wait_linearizable_by_lease(limit).await.map(drop)?,
        _ => {}
    }
    if let Some(index) = request.integer("min_index") {
        reach(api, index, "min_index").await?;
    }
    check_staleness(api, request)
}

/// Checks that this node's state is not older than the request allows. A handler that waits before it reads the state
/// calls this again.
///
/// # Errors
///
/// The state is too old.
pub fn check_staleness(api: &Api, request: &Request) -> Result<(), Problem> {
    let Some(most) = request.integer("max_staleness_ms") else { return Ok(()) };
    match api.client().status().staleness_ms {
        Some(staleness) if staleness <= most => Ok(()),
        Some(staleness) => Err(too_stale(format!(
            "this node last heard from a leader {staleness} ms ago, more than max_staleness_ms ({most})"
        ))),
        None => Err(too_stale("this node has not heard from a leader since it started".to_owned())),
    }
}

/// Waits until this node has applied `index`, or until it is certain that `index` does not exist. Clients only learn of
/// committed indexes, so none of them was ever told an index beyond the read index. `field` names the parameter or
/// header that contained the index.
pub async fn reach(api: &Api, index: u64, field: &'static str) -> Result<(), Problem> {
    let limit = api.limits().read_deadline;
    let client = api.client();
    tokio::select! {
        biased;
        reached = client.wait_applied(index, limit) => reached.map_err(|_| behind(api, index, field)),
        Ok(newest) = client.wait_linearizable(limit) => if index <= newest { Ok(()) } else { Err(ahead(index, newest, field)) },
    }
}

fn lease_reads_off() -> Problem {
    Problem::new(Code::LeaseReadsOff, "lease reads are disabled on this node").field("consistency")
}

fn behind(api: &Api, index: u64, field: &'static str) -> Problem {
    let (applied, limit) = (api.client().status().applied, api.limits().read_deadline);
    let detail = format!(
        "after {} seconds this node has applied the log only to index {applied}, not to {index}",
        limit.as_secs()
    );
    Problem::new(Code::NotCaughtUp, detail).field(field)
}

fn ahead(index: u64, newest: u64, field: &'static str) -> Problem {
    let detail = format!("index {index} does not exist: the newest committed index is {newest}");
    Problem::new(Code::IndexAhead, detail).field(field)
}

fn too_stale(detail: String) -> Problem {
    Problem::new(Code::TooStale, detail).field("max_staleness_ms")
}
