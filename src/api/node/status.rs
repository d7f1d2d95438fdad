//! `GET /status`: a summary of this node.

use std::collections::BTreeMap;

use ciro_base::clock;
use ciro_bodies::cluster::{FinishedBody, StatusBody};
use ciro_consensus as consensus;
use ciro_domain::{JobState, State};
use warp::reply::Response;

use crate::access::Need;
use crate::cluster::member_body::members;
use crate::cluster::member_views;
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::workers::presence::Presence;
use crate::{Api, respond};
use ciro_bodies::cluster::MemberBody;
use ciro_bodies::currency::CurrencyBody;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            Need::Token,
            "/status",
            "Get the status of this node: role, applied log, and numbers of jobs and workers",
            get,
        )
        .fresh()
        .answers::<StatusBody>(200, "The node's status"),
    ]
}

fn finished(state: &State, view: consensus::ArchiveView) -> FinishedBody {
    let archive = state.archive();
    FinishedBody {
        in_memory: state.hot_jobs() as u64,
        archived: archive.jobs(),
        removed_total: archive.removed_total(),
        segments: archive.segment_count() as u64,
        bytes: archive.bytes(),
        segments_missing: view.missing,
    }
}

/// Number of jobs in each state, including states without jobs.
pub fn job_counts(state: &State) -> BTreeMap<&'static str, u64> {
    let mut counts: BTreeMap<_, _> = JobState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
    counts.extend(state.job_counts().into_iter().map(|(state, count)| (state.as_str(), count)));
    counts
}

async fn get(api: Api, _request: Request) -> Result<Response, Problem> {
    let owned = |counts: BTreeMap<&str, u64>| counts.into_iter().map(|(name, it)| (name.to_owned(), it)).collect();
    let (status, archive) = (api.client().status(), api.client().archive());
    let (info, urls) = (&api.context.info, member_views::api_urls(&api.context));
    let presence = Presence::of(&api.context);
    let body = api.client().read(|state| StatusBody {
        node_id: status.node.to_string(),
        version: info.version.clone(),
        environment: info.environment.clone(),
        role: status.role.as_str().to_owned(),
        term: status.term,
        leader_id: status.leader.map(|leader| leader.to_string()),
        applied_index: state.applied(),
        committed_index: status.committed.max(state.applied()),
        state_hash: state.hash().to_string(),
        members: members(&status)
            .into_iter()
            .map(|it| MemberBody { api_url: urls.get(&it.id).cloned(), ..it })
            .collect(),
        jobs: owned(job_counts(state)),
        finished_jobs: finished(state, archive),
        workers: owned(presence.counts(state)),
        jobs_submitted_total: state.submitted_total(),
        journal_seq: state.journal().last_seq(),
        journal_cursors: state.journal().cursors().map(|(sink, at)| (sink.as_str().to_owned(), at)).collect(),
        staleness_ms: status.staleness_ms,
        ready: status.ready,
        currency: state.currency().map(CurrencyBody::of),
        unit: state.books().unit().map(CurrencyBody::of),
        started_at: crate::json_format::time(info.started),
        uptime_secs: clock::now().since(info.started) / 1_000,
    });
    respond::json(&body)
}
