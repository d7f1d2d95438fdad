//! `GET /status`: a summary of this node.

use std::collections::BTreeMap;

use ciro_base::clock;
use ciro_consensus as consensus;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{JobState, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::Api;
use super::currency_body::CurrencyBody;
use super::member_body::{MemberBody, members};
use super::member_views;
use super::problem::Problem;
use super::request::Request;
use super::respond;
use super::route::Route;
use crate::access::Need;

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

#[derive(Serialize, ToSchema)]
#[schema(as = Status)]
struct StatusBody {
    node_id: String,
    version: String,
    environment: String,
    #[schema(pattern = "^(leader|follower|candidate|learner)$")]
    role: &'static str,
    term: u64,
    leader_id: Option<String>,
    applied_index: u64,
    committed_index: u64,
    /// Rolling hash of the state at `applied_index`: equal on all nodes at the same index.
    state_hash: String,
    members: Vec<MemberBody>,
    /// Number of stored jobs by state, in memory and in the archive.
    jobs: BTreeMap<&'static str, u64>,
    finished_jobs: FinishedBody,
    /// Number of workers by state.
    workers: BTreeMap<&'static str, u64>,
    /// Number of jobs that were ever accepted, including removed ones.
    jobs_submitted_total: u64,
    /// Number of the newest event.
    journal_seq: u64,
    /// The last event that was delivered to `kafka` and to `chain`. A sink that was never used or was given up is
    /// missing.
    journal_cursors: BTreeMap<&'static str, u64>,
    /// Milliseconds since this node heard from a leader; null if it never did.
    staleness_ms: Option<u64>,
    ready: bool,
    #[schema(format = DateTime)]
    started_at: String,
    uptime_secs: u64,
    /// The token in which jobs are paid. Null without a chain, and below feature level 4.
    currency: Option<CurrencyBody>,
    /// The currency that the operator has named. It labels amounts while `currency` is null.
    unit: Option<CurrencyBody>,
}

/// Where finished jobs are stored.
#[derive(Serialize, ToSchema)]
#[schema(as = FinishedJobs)]
struct FinishedBody {
    in_memory: u64,
    archived: u64,
    /// Number of jobs that retention has removed so far.
    removed_total: u64,
    segments: u64,
    /// Size of the archive's segments.
    bytes: u64,
    /// Number of segments that are missing or damaged on this node.
    segments_missing: u64,
}

impl FinishedBody {
    fn of(state: &State, view: consensus::ArchiveView) -> Self {
        let archive = state.archive();
        Self {
            in_memory: state.hot_jobs() as u64,
            archived: archive.jobs(),
            removed_total: archive.removed_total(),
            segments: archive.segment_count() as u64,
            bytes: archive.bytes(),
            segments_missing: view.missing,
        }
    }
}

/// Number of jobs in each state, including states without jobs.
pub fn job_counts(state: &State) -> BTreeMap<&'static str, u64> {
    let mut counts: BTreeMap<_, _> = JobState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
    counts.extend(state.job_counts().into_iter().map(|(state, count)| (state.as_str(), count)));
    counts
}

/// Number of workers in each state, including states without workers.
pub fn worker_counts(state: &State) -> BTreeMap<&'static str, u64> {
    let mut counts: BTreeMap<_, _> = WorkerState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
    for worker in state.workers() {
        *counts.entry(state.worker_state(worker).as_str()).or_default() += 1;
    }
    counts
}

async fn get(api: Api, _request: Request) -> Result<Response, Problem> {
    let (status, archive) = (api.client().status(), api.client().archive());
    let (info, urls) = (&api.context.info, member_views::api_urls(&api.context));
    let body = api.client().read(|state| StatusBody {
        node_id: status.node.to_string(),
        version: info.version.clone(),
        environment: info.environment.clone(),
        role: status.role.as_str(),
        term: status.term,
        leader_id: status.leader.map(|leader| leader.to_string()),
        applied_index: state.applied(),
        committed_index: status.committed.max(state.applied()),
        state_hash: state.hash().to_string(),
        members: members(&status)
            .into_iter()
            .map(|it| MemberBody { api_url: urls.get(&it.id).cloned(), ..it })
            .collect(),
        jobs: job_counts(state),
        finished_jobs: FinishedBody::of(state, archive),
        workers: worker_counts(state),
        jobs_submitted_total: state.submitted_total(),
        journal_seq: state.journal().last_seq(),
        journal_cursors: state.journal().cursors().map(|(sink, cursor)| (sink.as_str(), cursor)).collect(),
        staleness_ms: status.staleness_ms,
        ready: status.ready,
        currency: state.currency().map(CurrencyBody::of),
        unit: state.books().unit().map(CurrencyBody::of),
        started_at: super::json_format::time(info.started),
        uptime_secs: clock::now().since(info.started) / 1_000,
    });
    respond::json(&body)
}
