//! `GET /metrics` and its history.

use std::collections::BTreeSet;

use ciro_base::soft_state::utilization::HeldGpus;
use ciro_base::telemetry::gauges::{Follower, Gauges, Retained};
use ciro_base::telemetry::{gauges, metrics};
use ciro_base::{clock, telemetry};
use ciro_consensus::{Member, Role, Status};
use ciro_domain::access::Right;
use ciro_domain::state::archive::FINAL;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::{Job, State, Timestamp};
use warp::reply::Response;

use super::status::job_counts;
use crate::cluster::member_body::dead_voters;
use crate::kafka::Summary;
use crate::problem::Problem;
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::workers::presence::Presence;
use crate::{Api, Context, chain, json_format, respond};

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Prometheus' older text format. Browsers display it, but download OpenMetrics.
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub fn routes() -> Vec<Route> {
    let format = Kind::Choice(vec!["openmetrics", "text", "json"]);
    let text_schema = serde_json::json!({"type": "string"});
    let any = serde_json::json!({"type": "object"});
    vec![
        Route::get(Right::Metrics, "/metrics", "Get the metrics of this node", get)
            .param(Param::new("format", format, "Format of the answer; wins over the Accept header."))
            .answers_raw(
                200,
                "Counters, gauges and histograms",
                vec![(OPENMETRICS, text_schema.clone()), (TEXT, text_schema), ("application/json", any)],
            ),
        Route::get(
            Right::Metrics,
            "/metrics/history",
            "Get time series of this node's most important metrics",
            history,
        )
        .param(Param::new("name", Kind::Text(1_024), "Only the series with these names, with commas between them."))
        .param(Param::new("from", Kind::Time, "Only points at or after this time."))
        .param(Param::new("to", Kind::Time, "Only points at or before this time."))
        .param(Param::new(
            "step",
            Kind::Integer { min: 1, max: 86_400 },
            "Seconds between points. By default, the answer has about a thousand points.",
        ))
        .answers_raw(200, "The time series", vec![("application/json", serde_json::json!({"type": "object"}))]),
    ]
}

/// The node's current values, for a scrape.
pub fn gauges(context: &Context) -> Gauges {
    let files = files(context);
    let status = context.client.status();
    let storage = context.client.storage();
    let archive = context.client.archive();
    let kafka = Summary::of(context).gauges();
    let chain = chain::Summary::of(context).gauges();
    let history = crate::history::Summary::of(context).map(|summary| summary.gauges());
    let presence = Presence::of(context);
    context.client.read(|state| Gauges {
        jobs: job_counts(state),
        workers: presence.counts(state),
        unmatched_secs: state.unmatched_since().map_or(0, |since| clock::now().since(since) / 1_000),
        balances: telemetry::balances::Gauges::of(state),
        checks: telemetry::checks::Gauges::of(state),
        gpus: telemetry::gpus::Gauges::of(state, &HeldGpus::of(state, &context.heartbeats, clock::instant())),
        jobs_submitted_total: state.submitted_total(),
        jobs_ended_total: FINAL.into_iter().map(|end| (end.as_str(), state.ended_total(end))).collect(),
        recent_waits_ms: recent(state, Job::wait_ms),
        recent_runs_ms: recent(state, Job::run_ms),
        leader: status.role == Role::Leader,
        voters_dead: dead_voters(&status).len() as u64,
        followers: followers(&status),
        states_differ: status.states_differ,
        term: status.term,
        applied: state.applied(),
        committed: status.committed,
        staleness_ms: status.staleness_ms,
        peers_connected: context.mesh.stats().peers_connected,
        journal_seq: state.journal().last_seq(),
        callbacks_waiting: state.callbacks().len() as u64,
        callback_receivers: state.callbacks().receivers() as u64,
        pipes: context.open_pipes.count() as u64,
        retained: Retained {
            hot: state.hot_jobs() as u64,
            cold: state.archive().jobs(),
            removed: state.archive().removed_total(),
            segments: state.archive().segment_count() as u64,
            bytes: state.archive().bytes(),
            waiting: archive.waiting,
            missing: archive.missing,
        },
        storage_used_bytes: storage.used_bytes,
        storage_free_bytes: storage.free_bytes,
        syncs: storage.sync.barriers,
        sync_p50_us: storage.sync.p50_us,
        sync_p99_us: storage.sync.p99_us,
        uptime_secs: clock::now().since(context.info.started) / 1_000,
        token_expires_secs: state.access().lasting_tokens(state.now()).map(|(end, _)| end.0 / 1_000).min(),
        tls_expires_secs: context.certificates.expires().0 / 1_000,
        kafka,
        chain,
        history,
        files,
        backup: context.backup.view().scheduled.then(|| backup(context)),
    })
}

fn recent(state: &State, time_ms: fn(&Job) -> Option<u64>) -> Vec<u64> {
    let since = Timestamp(clock::now().0.saturating_sub(telemetry::history::INTERVAL.as_secs() * 1_000));
    let ended = state.ended_in_memory(EndKey::first_at(since)..EndKey::MAX, Order::NewestFirst).take(500);
    let mut times: Vec<u64> = ended.filter_map(|ended| time_ms(&ended.job)).collect();
    times.sort_unstable();
    times
}

fn followers(status: &Status) -> Vec<Follower> {
    let one = |member: &Member| {
        let lag = status.last_log.saturating_sub(member.matched.unwrap_or(0));
        Some(Follower { id: member.id.to_string(), lag, behind: member.behind? })
    };
    status.members.iter().filter_map(one).collect()
}

fn files(context: &Context) -> telemetry::files::Gauges {
    let (used, quotas, removals) =
        context.client.read(|state| (state.files().usage(), state.files().quotas(), state.files().removals()));
    let view = context.files.view();
    telemetry::files::Gauges {
        stored: used.files,
        bytes: used.bytes,
        limit_bytes: quotas.total_bytes,
        missing: view.missing.files,
        missing_bytes: view.missing.bytes,
        lost: view.lost,
        below_majority: view.below_majority,
        outputs_without_room: view.outputs_without_room,
        unstored_outputs: view.unstored_outputs,
        is_disk_failing: view.disk_error.is_some(),
        is_bucket_failing: view.bucket_error.is_some(),
        removals,
    }
}

fn backup(context: &Context) -> gauges::Backup {
    let view = context.backup.view();
    gauges::Backup {
        taken: view.taken,
        failed: view.failed,
        last_at_ms: view.last.as_ref().map(|done| done.at.0),
        last_bytes: view.last.as_ref().map(|done| done.bytes),
        failing: view.error.is_some(),
    }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let gauges = gauges(&api.context);
    match request.text("format").unwrap_or_else(|| accepted(&request)) {
        "json" => respond::json(&metrics::render_json(&gauges)),
        "text" => Ok(respond::text(TEXT, older(&metrics::render_text(&gauges)))),
        _ => Ok(respond::text(OPENMETRICS, metrics::render_text(&gauges))),
    }
}

/// The format that the client names in `Accept`; OpenMetrics if it names neither.
fn accepted(request: &Request) -> &'static str {
    let formats = [
        ("application/json", "json"),
        ("application/openmetrics-text", "openmetrics"),
        ("text/plain", "text"),
        ("text/html", "text"),
    ];
    formats.into_iter().find(|(media_type, _)| request.accepts(media_type)).map_or("openmetrics", |(_, format)| format)
}

/// Converts OpenMetrics text to Prometheus' older format, where a counter is described under the name of its sample.
fn older(openmetrics: &str) -> String {
    let kind = |line: &str| {
        line.strip_prefix("# TYPE ")
            .and_then(|rest| rest.split_once(' ').map(|(name, kind)| (name.to_owned(), kind.to_owned())))
    };
    let counters: BTreeSet<String> =
        openmetrics.lines().filter_map(kind).filter(|(_, kind)| kind == "counter").map(|(name, _)| name).collect();
    let mut text = String::with_capacity(openmetrics.len());
    for line in openmetrics.lines() {
        let described = ["# HELP ", "# TYPE "].into_iter().find_map(|mark| Some((mark, line.strip_prefix(mark)?)));
        match described.and_then(|(mark, rest)| Some((mark, rest.split_once(' ')?))) {
            Some((mark, (name, rest))) if counters.contains(name) => {
                text.extend([mark, name, "_total ", rest, "\n"]);
            }
            None if line.starts_with("# ") => {}
            _ => text.extend([line, "\n"]),
        }
    }
    text.replace(" unknown\n", " untyped\n")
}

async fn history(_api: Api, request: Request) -> Result<Response, Problem> {
    let moment = |name| request.text(name).and_then(json_format::parse_time).map(|at| at.0);
    let step_ms = request.integer("step").map(|step| step * 1_000);
    respond::json(&telemetry::history::query(request.text("name"), moment("from"), moment("to"), step_ms))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn browsers_and_older_scrapers_get_plain_text() {
        let format = |accept: &str| {
            let mut request = Request::with_query(vec![]);
            Arc::make_mut(&mut request.headers).insert("accept", accept.parse().unwrap());
            accepted(&request)
        };
        assert_eq!(format("text/html,application/xhtml+xml,*/*;q=0.8"), "text");
        assert_eq!(format("text/plain;version=0.0.4"), "text");
        assert_eq!(format("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5"), "openmetrics");
        assert_eq!((format("*/*"), format("application/json")), ("openmetrics", "json"));
    }

    #[test]
    fn the_older_format_describes_counters_by_the_names_of_their_samples() {
        let new = "# HELP a Things.\n# TYPE a counter\na_total 1\n# HELP b_seconds Time.\n# TYPE b_seconds gauge\n\
                   # UNIT b_seconds seconds\nb_seconds 2\n# EOF\n";
        let old = "# HELP a_total Things.\n# TYPE a_total counter\na_total 1\n# HELP b_seconds Time.\n\
                   # TYPE b_seconds gauge\nb_seconds 2\n";
        assert_eq!(older(new), old);
    }
}
