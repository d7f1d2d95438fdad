//! The metrics of Raft, the state, the disk and the process that are measured, not counted.

use std::sync::atomic::{AtomicU64, Ordering};

use super::gauges::{Follower, Gauges, Retained};
use super::metric::{Labels, Metric, Unit, Value};
use super::process::Process;
use super::{histogram, log};

/// The longest pause for a checkpoint, in microseconds.
pub(super) static FROZEN_MAX: AtomicU64 = AtomicU64::new(0);

/// The longest times to apply a log entry, in microseconds: while no checkpoint is written, and while one is.
pub(super) static APPLY_MAX: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

/// All metrics that are not counted: the node's gauges and those of the process.
pub(super) fn measured(gauges: &Gauges) -> Vec<Metric> {
    let mut metrics = replicated(gauges);
    metrics.extend(followers(gauges));
    metrics.extend(local(gauges));
    metrics.extend(retained(&gauges.retained));
    metrics.extend(stops());
    metrics.extend(process(&Process::read()));
    metrics
}

fn gauge(name: &'static str, unit: Unit, help: &'static str, value: u64) -> Metric {
    Metric::one(name, unit, help, Value::Gauge(histogram::as_f64(value)))
}

fn by_state(counts: &std::collections::BTreeMap<&'static str, u64>) -> Vec<(Labels, Value)> {
    counts
        .iter()
        .map(|(state, count)| (vec![("state", (*state).to_owned())], Value::Gauge(histogram::as_f64(*count))))
        .collect()
}

fn replicated(g: &Gauges) -> Vec<Metric> {
    let submitted = Value::Counter(histogram::as_f64(g.jobs_submitted_total));
    let ended = g
        .jobs_ended_total
        .iter()
        .map(|(state, count)| (vec![("state", (*state).to_owned())], Value::Counter(histogram::as_f64(*count))));
    let differ = "1 while the voters' states differ and no majority agrees on one";
    vec![
        Metric::new("ciro_jobs", Unit::None, "Jobs by state", by_state(&g.jobs)),
        Metric::new("ciro_workers", Unit::None, "Workers by state", by_state(&g.workers)),
        Metric::one("ciro_jobs_submitted", Unit::None, "Jobs accepted by the cluster since it was created", submitted),
        Metric::new(
            "ciro_jobs_ended",
            Unit::None,
            "Jobs that ended as completed, failed or cancelled",
            ended.collect(),
        ),
        gauge("ciro_job_unmatched", Unit::Seconds, "Wait of the oldest job that no worker fits", g.unmatched_secs),
        gauge("ciro_journal_seq", Unit::None, "Number of the newest event in the journal", g.journal_seq),
        gauge("ciro_callbacks_waiting", Unit::None, "Callbacks that wait for delivery", g.callbacks_waiting),
        gauge("ciro_callback_receivers", Unit::None, "Receivers with waiting callbacks", g.callback_receivers),
        gauge("ciro_pipes", Unit::None, "Open SSH connections into jobs through this node", g.pipes),
        gauge("ciro_raft_term", Unit::None, "Current Raft term", g.term),
        gauge("ciro_raft_is_leader", Unit::None, "1 on the leader", u64::from(g.leader)),
        gauge("ciro_raft_voters_dead", Unit::None, "Voters that this node has not seen for 5 s or more", g.voters_dead),
        gauge("ciro_raft_states_differ", Unit::None, differ, u64::from(g.states_differ)),
        gauge("ciro_raft_applied_index", Unit::None, "Newest log index that this node has applied", g.applied),
        gauge("ciro_raft_committed_index", Unit::None, "Newest log index known to be committed", g.committed),
    ]
}

/// The lag of each member, as the leader sees it.
fn followers(g: &Gauges) -> [Metric; 2] {
    let each = |value: fn(&Follower) -> f64| {
        g.followers.iter().map(|it| (vec![("member", it.id.clone())], Value::Gauge(value(it)))).collect()
    };
    let behind = "On the leader: time for which a member has lagged behind";
    [
        Metric::new(
            "ciro_raft_member_lag",
            Unit::None,
            "On the leader: log entries that a member lacks",
            each(|it| histogram::as_f64(it.lag)),
        ),
        Metric::new("ciro_raft_member_behind", Unit::Seconds, behind, each(|it| it.behind.as_secs_f64())),
    ]
}

fn local(g: &Gauges) -> Vec<Metric> {
    let sync = |quantile: &str, micros| {
        (vec![("quantile", quantile.to_owned())], Value::Gauge(histogram::micros_to_secs(micros)))
    };
    let syncs = vec![sync("0.5", g.sync_p50_us), sync("0.99", g.sync_p99_us)];
    let count = vec![(vec![], Value::Counter(histogram::as_f64(g.syncs)))];
    let mut metrics = vec![
        gauge("ciro_peers_connected", Unit::None, "Peers connected to this node", g.peers_connected),
        gauge("ciro_storage_used", Unit::Bytes, "Disk space used by the store", g.storage_used_bytes),
        gauge("ciro_storage_free", Unit::Bytes, "Free disk space for the store", g.storage_free_bytes),
        Metric::new("ciro_storage_sync", Unit::Seconds, "Duration of recent disk syncs, p50 and p99", syncs),
        Metric::new("ciro_storage_syncs", Unit::None, "Disk syncs of the store", count),
        gauge("ciro_uptime", Unit::Seconds, "Time since this node started", g.uptime_secs),
        gauge("ciro_tls_expires_timestamp", Unit::Seconds, "When the API's certificate expires", g.tls_expires_secs),
    ];
    if let Some(secs) = g.token_expires_secs {
        let help = "When the next token expires that was made for more than 30 days";
        metrics.push(gauge("ciro_token_expires_timestamp", Unit::Seconds, help, secs));
    }
    if let Some(ms) = g.staleness_ms {
        let secs = Value::Gauge(histogram::as_f64(ms) / 1e3);
        metrics.push(Metric::one(
            "ciro_raft_staleness",
            Unit::Seconds,
            "Time since this node last heard from a leader",
            secs,
        ));
    }
    metrics
}

/// Finished jobs and the archive.
fn retained(r: &Retained) -> Vec<Metric> {
    let finished = vec![
        (vec![("place", "memory".to_owned())], Value::Gauge(histogram::as_f64(r.hot))),
        (vec![("place", "archive".to_owned())], Value::Gauge(histogram::as_f64(r.cold))),
    ];
    let removed = Value::Counter(histogram::as_f64(r.removed));
    vec![
        Metric::new("ciro_finished_jobs", Unit::None, "Stored finished jobs, in memory and in the archive", finished),
        Metric::one("ciro_finished_jobs_removed", Unit::None, "Finished jobs deleted by retention", removed),
        gauge("ciro_archive_segments", Unit::None, "Segments of the archive", r.segments),
        gauge("ciro_archive", Unit::Bytes, "Size of the archive", r.bytes),
        gauge("ciro_archive_waiting", Unit::None, "Archive segments that this node has not written yet", r.waiting),
        gauge("ciro_archive_missing", Unit::None, "Archive segments missing or damaged on this node", r.missing),
    ]
}

/// The longest times for which the state was blocked.
fn stops() -> Vec<Metric> {
    let secs = |micros: &AtomicU64| Value::Gauge(histogram::micros_to_secs(micros.load(Ordering::Relaxed)));
    let slowest = [("written", true), ("none", false)].map(|(checkpoint, beside)| {
        (vec![("checkpoint", checkpoint.to_owned())], secs(&APPLY_MAX[usize::from(beside)]))
    });
    let help = "Longest time to apply a log entry, while a snapshot was written and otherwise (none)";
    let pause = "Longest pause to take a consistent view of the state for a snapshot";
    vec![
        Metric::new("ciro_raft_apply_max", Unit::Seconds, help, slowest.into()),
        Metric::one("ciro_checkpoint_pause_max", Unit::Seconds, pause, secs(&FROZEN_MAX)),
    ]
}

fn process(p: &Process) -> Vec<Metric> {
    let lost = Value::Counter(histogram::as_f64(log::lost()));
    let lost = Metric::one(
        "ciro_log_lines_lost",
        Unit::None,
        "Log lines lost because standard error was full, slow or closed",
        lost,
    );
    let cpu = p
        .cpu_secs
        .map(|secs| Metric::one("process_cpu", Unit::Seconds, "User and system CPU time spent", Value::Counter(secs)));
    let gauges = [
        ("process_resident_memory", Unit::Bytes, "Resident memory", p.resident_bytes),
        ("process_virtual_memory", Unit::Bytes, "Virtual memory", p.virtual_bytes),
        ("process_threads", Unit::None, "Threads of the process", p.threads),
        ("process_open_fds", Unit::None, "Open file descriptors", p.open_fds),
        ("process_max_fds", Unit::None, "Limit of open file descriptors", p.max_fds),
    ];
    let known = gauges.into_iter().filter_map(|(name, unit, help, value)| Some(gauge(name, unit, help, value?)));
    cpu.into_iter().chain(known).chain([lost]).collect()
}
