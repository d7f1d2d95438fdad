//! Health of the node, liveness and readiness.
//!
//! Each component reports its condition, and the node is as healthy as its worst component. Disabled components do not
//! count.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::soft_state::UnreachableMembers;
use ciro_chain as chain;
use ciro_consensus as consensus;
use ciro_domain::basics::feature_level::FLOOR_RELEASE;
use ciro_domain::basics::plural::{counted, counted_as};
use ciro_domain::workers::worker::{Liveness, is_too_old};
use ciro_domain::{NodeId, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::http::StatusCode;
use warp::reply::Response;

use crate::access::{Need, token_expiry};
use crate::cluster::member_body::dead_voters;
use crate::cluster::{member_views, separate_cluster};
use crate::kafka::Summary;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::workers::presence::Presence;
use crate::{Api, respond};

/// Silence of the leader beyond which the node is unhealthy. An ordinary election is much shorter.
const STALE: Duration = Duration::from_secs(10);

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::Open, "/health", "Health of the node and of each component", health)
            .answers::<HealthBody>(200, "Healthy or degraded: the node serves requests")
            .answers::<HealthBody>(503, "Unhealthy: use another node"),
        Route::get(Need::Open, "/health/live", "Liveness probe: whether the process answers", live)
            .answers::<Probe>(200, "The process is alive"),
        Route::get(Need::Open, "/health/ready", "Readiness probe: whether this node can serve requests", ready)
            .answers::<Probe>(
                200,
                "The node has caught up with the log and knows a leader. A new voter also has the files",
            )
            .problems(&[Code::NotReady]),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Condition {
    Disabled,
    Healthy,
    Degraded,
    Unhealthy,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Health)]
struct HealthBody {
    /// The status of the worst component: healthy, degraded or unhealthy.
    status: Condition,
    node_id: String,
    version: String,
    /// By name: raft, storage, files, mesh, workers, backup, kafka, blockchain, tls, tokens, database.
    components: BTreeMap<&'static str, Component>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = HealthComponent)]
struct Component {
    status: Condition,
    detail: String,
}

#[derive(Serialize, ToSchema)]
struct Probe {
    status: &'static str,
}

impl Component {
    fn new(status: Condition, detail: impl Into<String>) -> Self {
        Self { status, detail: detail.into() }
    }
}

async fn health(api: Api, request: Request) -> Result<Response, Problem> {
    let status = api.client().status();
    let full_leader = full_leader(&api, &status).await;
    let chain = || blockchain(&crate::chain::Summary::of(&api.context));
    let mut components = BTreeMap::from([
        ("raft", separate_cluster(&api).unwrap_or_else(|| raft(&status))),
        ("storage", storage(api.client().storage(), api.client().archive().missing, full_leader)),
        ("files", files(&api)),
        ("mesh", mesh(&api, &status)),
        ("workers", workers(&api)),
        ("backup", backup(&api)),
        ("kafka", unless_not_enabled(&api, "kafka", kafka(&Summary::of(&api.context)))),
        (
            "blockchain",
            api.client().read(other_unit).unwrap_or_else(|| unless_not_enabled(&api, "blockchain", chain())),
        ),
        ("tls", tls(&api)),
        ("tokens", tokens(&api)),
        ("database", database(&api)),
    ]);
    if !request.caller.sees_details(api.client().read(State::requires_tokens)) {
        components.values_mut().for_each(|component| component.detail.clear());
    }
    let worst = components.values().map(|component| component.status).max();
    let worst = worst.unwrap_or(Condition::Healthy).max(Condition::Healthy);
    let code = if worst == Condition::Unhealthy { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let body = HealthBody {
        status: worst,
        node_id: status.node.to_string(),
        version: api.context.info.version.clone(),
        components,
    };
    respond::with_status(code, &body)
}

/// Reports that this node is a cluster of its own although another one may be expected.
fn separate_cluster(api: &Api) -> Option<Component> {
    separate_cluster::warning(&api.context).map(|detail| Component::new(Condition::Degraded, detail))
}

fn raft(status: &consensus::Status) -> Component {
    if status.removed {
        return Component::new(
            Condition::Unhealthy,
            "this node was removed from the cluster: stop it, or add it again with an invitation",
        );
    }
    if let Some(detail) = status.too_old_member() {
        return Component::new(if status.ready { Condition::Degraded } else { Condition::Unhealthy }, detail);
    }
    if status.waits_for_raise {
        return Component::new(Condition::Unhealthy, consensus::Error::BelowFloor(status.level).to_string());
    }
    if status.states_differ {
        let detail = "the voters' states differ, and no majority agrees on one: restart the voters one by one";
        return Component::new(Condition::Degraded, detail);
    }
    if let Some(detail) = &status.clock {
        return Component::new(Condition::Degraded, detail);
    }
    let dead = dead_voters(status);
    // Only a leader with a majority gives this advice. Another node may be the one that is cut off.
    if let Some(first) = dead.first().filter(|_| status.role == consensus::Role::Leader) {
        let detail = match dead.len() {
            1 => format!("voter {first} is dead: replace or remove it"),
            count => format!("{count} voters are dead, such as {first}: replace or remove them"),
        };
        return Component::new(Condition::Degraded, detail);
    }
    if let Some(late) = status.members.iter().find(|member| member.late && !member.dead) {
        let secs = late.behind.unwrap_or_default().as_secs();
        let lacks = status.last_log.saturating_sub(late.matched.unwrap_or(0));
        let detail = format!(
            "member {} answers, but has lagged behind the leader for {secs} s and lacks {lacks} log entries",
            late.id
        );
        return Component::new(Condition::Degraded, detail);
    }
    if let Some(detail) = no_leader(status) {
        let condition = if is_long(status.silence) { Condition::Unhealthy } else { Condition::Degraded };
        return Component::new(condition, detail);
    }
    let stale = status.staleness_ms.map(Duration::from_millis);
    match status.leader {
        Some(leader) if is_long(stale) => {
            let since = stale.map_or("its start".to_owned(), |stale| format!("{} s", stale.as_secs()));
            Component::new(
                Condition::Unhealthy,
                format!("this node has not received the newest log entries from leader {leader} since {since}"),
            )
        }
        Some(leader) if !status.ready => {
            let catching_up = || format!("catching up with leader {leader}");
            Component::new(Condition::Degraded, status.log_clock.clone().unwrap_or_else(catching_up))
        }
        // This can last for months, so it must hide no other problem.
        _ => match &status.log_clock {
            Some(detail) => Component::new(Condition::Degraded, detail),
            None => Component::new(Condition::Healthy, format!("{} in term {}", status.role.as_str(), status.term)),
        },
    }
}

/// Whether the silence is longer than an ordinary election.
fn is_long(silence: Option<Duration>) -> bool {
    silence.is_none_or(|silence| silence > STALE)
}

/// Reports that there is no leader, and the reason, as far as this node knows it.
fn no_leader(status: &consensus::Status) -> Option<String> {
    if status.forming.is_some() {
        return status.forming.clone();
    }
    let what = match status.leader {
        _ if is_long(status.silence) => "this node hears no leader",
        None => "an election is in progress",
        Some(_) => return None,
    };
    Some(match (status.candidacy, dead_voters(status).len()) {
        (Some(candidacy), _) => format!("{what}: {candidacy}"),
        (None, 0) => what.to_owned(),
        (None, dead) => format!("{what}: {} not answer", counted_as(dead, "voter does", "voters do")),
    })
}

/// The leader, if it is another node and has no room for new jobs.
async fn full_leader(api: &Api, status: &consensus::Status) -> Option<NodeId> {
    let leader = status.leader.filter(|leader| *leader != status.node)?;
    member_views::refresh(&api.context).await;
    member_views::is_full(&api.context, leader).then_some(leader)
}

fn storage(view: consensus::StorageView, missing_segments: u64, full_leader: Option<NodeId>) -> Component {
    let (used, free, sync) = (view.used_bytes >> 20, view.free_bytes >> 20, view.sync.p99_us / 1_000);
    let mut detail = format!("{used} MiB used, {free} MiB free, syncs take up to {sync} ms");
    if missing_segments > 0 {
        detail += &format!("; the archive lacks {}", counted(missing_segments, "segment"));
    }
    if let Some(leader) = full_leader {
        detail += &format!("; new jobs are refused, because the disk of leader {leader} is full: free space there");
    }
    let condition = if view.free_bytes < view.min_free_bytes {
        Condition::Unhealthy
    } else if view.free_bytes < view.min_free_bytes.saturating_mul(2) || missing_segments > 0 || full_leader.is_some() {
        Condition::Degraded
    } else {
        Condition::Healthy
    };
    Component::new(condition, detail)
}

/// Names every problem, the worst first.
fn files(api: &Api) -> Component {
    let view = api.context.files.view();
    let any = |count: u64, [one, several]: [&str; 2], rest: &str| {
        (count > 0).then(|| format!("{} {rest}", counted_as(count, one, several)))
    };
    let (missing, mib) = (view.missing.files, view.missing.bytes.div_ceil(1 << 20));
    let problems = [
        view.disk_error.as_ref().map(|error| format!("this node cannot write files: {error}")),
        view.bucket_error,
        any(view.lost, ["file is", "files are"], "lost: the log has the digests"),
        any(
            view.below_majority,
            ["file has", "files have"],
            "fewer copies than a majority of the voters: stop no node",
        ),
        any(
            view.outputs_without_room,
            ["output of a paid job waits", "outputs of paid jobs wait"],
            "for room: remove files, or raise files.store_mb",
        ),
        any(
            view.unstored_outputs,
            ["output is only on its worker,", "outputs are only on their workers,"],
            "until the disks and the limits of files allow a copy",
        ),
        api.client().read(kept_saves),
        api.client().read(store_full_of_runs),
        (missing > 0).then(|| format!("this node still has to copy {}, {mib} MiB", counted(missing, "file"))),
        view.is_unchecked.then(|| "this node has not yet compared its copies with the leader's list".to_owned()),
        view.differing_limit.map(|difference| format!("{difference}: set the same on all nodes")),
    ];
    let problems: Vec<String> = problems.into_iter().flatten().collect();
    if problems.is_empty() {
        let (used, quotas) = api.client().read(|state| (state.files().usage(), state.files().quotas()));
        let noun = if used.files == 1 { "file" } else { "files" };
        let detail = format!("{} {noun}, {} of {} MiB", used.files, used.bytes >> 20, quotas.total_bytes >> 20);
        return Component::new(Condition::Healthy, detail);
    }
    let condition = if view.disk_error.is_some() { Condition::Unhealthy } else { Condition::Degraded };
    Component::new(condition, problems.join("; "))
}

fn kept_saves(state: &State) -> Option<String> {
    let kept = state.names_of_kept_saves();
    let more = if kept.len() > 1 { format!(" and {} more", kept.len() - 1) } else { String::new() };
    let advice = "keep the worker's disk, and raise files.store_mb; `file runs` lists such saves";
    Some(format!("only its worker has the last save of {}{more}: {advice}", kept.first()?))
}

/// Nothing but their clients or an administrator frees that room.
fn store_full_of_runs(state: &State) -> Option<String> {
    let total = state.files().quotas().total_bytes;
    let limit = total / 4 * 3;
    if state.files().usage().bytes <= limit {
        return None;
    }
    let unfetched: u64 = state.unfetched_runs(None).map(|job| state.stored_bytes_of(job)).sum();
    let advice = "ask their clients to fetch them, raise files.store_mb, or see `file runs` and `file remove-run`";
    (unfetched > limit).then(|| format!("unfetched runs take {} of {} MiB: {advice}", unfetched >> 20, total >> 20))
}

fn mesh(api: &Api, status: &consensus::Status) -> Component {
    let others: Vec<_> = status.members.iter().filter(|member| member.id != status.node).collect();
    if let Some(member) = others.iter().find(|member| api.context.mesh.is_key_shared(member.id)) {
        let what = "two processes use its key: find and stop the copy of its data directory";
        return Component::new(Condition::Degraded, format!("member {}: {what}", member.id));
    }
    let missing = member_views::missing(&api.context, status);
    let connected = format!("{} of {} other members are connected", others.len() - missing.len(), others.len());
    if let Some(member) = missing.first() {
        if status.too_old_member().is_some() {
            return Component::new(Condition::Degraded, connected);
        }
        let advice = "if it runs, open its network.p2p_port, or set network.external_addresses on it";
        return Component::new(Condition::Degraded, format!("{connected}; not {}: {advice}", member.address));
    }
    if let Some((_, address)) = api.context.unreachable.get().first() {
        return Component::new(Condition::Degraded, format!("{connected}; {address}: {}", UnreachableMembers::ADVICE));
    }
    Component::new(Condition::Healthy, connected)
}

fn workers(api: &Api) -> Component {
    if let Some(detail) = api.client().read(too_old_workers) {
        return Component::new(Condition::Degraded, detail);
    }
    let presence = Presence::of(&api.context);
    let counts = api.client().read(|state| presence.counts(state));
    let able = ["online", "busy"].iter().filter_map(|state| counts.get(state)).sum::<u64>();
    let condition = if able > 0 { Condition::Healthy } else { Condition::Degraded };
    Component::new(
        condition,
        format!("{able} of {} online", counted_as(counts.values().sum::<u64>(), "worker is", "workers are")),
    )
}

/// Reports the workers that are online, but get no jobs because of their version.
fn too_old_workers(state: &State) -> Option<String> {
    let mut old = state.workers().filter(|it| it.verdict != Liveness::Offline && is_too_old(&it.version));
    let first = old.next()?;
    let count = counted_as(1 + old.count(), "worker gets", "workers get");
    Some(format!("{count} no jobs, such as {}: install ciro-worker {FLOOR_RELEASE} or later there", first.id))
}

/// A failed backup never makes a node unhealthy, because it can still serve requests.
fn backup(api: &Api) -> Component {
    let view = api.context.backup.view();
    let lost = view.last.as_ref().map_or(0, |done| done.lost_segments);
    let last = view.last.map_or_else(
        || "no backup was taken yet".to_owned(),
        |done| {
            format!(
                "the last backup was taken at {} and has log index {}",
                crate::json_format::time(done.at),
                done.index
            )
        },
    );
    match view.error {
        Some(error) => Component::new(Condition::Degraded, format!("{error}; {last}")),
        None if lost > 0 => {
            let detail =
                format!("{last}, but lacks {} of finished jobs that no member has any more", counted(lost, "segment"));
            Component::new(Condition::Degraded, detail)
        }
        None if view.scheduled => Component::new(Condition::Healthy, last),
        None => Component::new(Condition::Disabled, "backup.directory is not configured"),
    }
}

pub fn not_enabled_warning(section: &str) -> String {
    format!("[{section}] is filled in, but not used: set {section}.enabled = true")
}

/// Says so if the component's section is filled in but not enabled.
fn unless_not_enabled(api: &Api, section: &str, component: Component) -> Component {
    let is_forgotten = component.status == Condition::Disabled && api.context.info.not_enabled.contains(&section);
    if is_forgotten { Component::new(Condition::Disabled, not_enabled_warning(section)) } else { component }
}

/// Kafka never makes a node unhealthy: only intake from Kafka and delivery to it depend on it.
fn kafka(summary: &Summary) -> Component {
    let alarms: Vec<String> = summary.alarms().into_iter().map(|alarm| alarm.detail).collect();
    if !alarms.is_empty() {
        return Component::new(Condition::Degraded, alarms.join("; "));
    }
    let Some(own) = &summary.own else { return Component::new(Condition::Disabled, "not configured") };
    if own.state != "connected" {
        let servers = own.bootstrap_servers.join(", ");
        return Component::new(Condition::Degraded, format!("{} to {servers}", own.state));
    }
    let lag = summary.lag().map_or_else(|| "an unknown number of".to_owned(), |lag| lag.to_string());
    let detail = format!(
        "connected to {}; {} to read, {} to deliver, {}",
        counted(own.brokers.len(), "broker"),
        counted(lag, "record"),
        counted(summary.undelivered, "event"),
        counted(summary.letters, "dead letter")
    );
    Component::new(Condition::Healthy, detail)
}

/// The chain never makes a node unhealthy: only jobs that must be registered before they are distributed wait for it.
fn blockchain(summary: &crate::chain::Summary) -> Component {
    let alarms: Vec<String> = summary.alarms().into_iter().map(|alarm| alarm.detail).collect();
    if !alarms.is_empty() {
        return Component::new(Condition::Degraded, alarms.join("; "));
    }
    let Some(own) = &summary.own else {
        let why = if cfg!(feature = "chain") { "not configured" } else { "not in this build" };
        return Component::new(Condition::Disabled, why);
    };
    let Some(block) = own.view.block.filter(|_| summary.state() == "connected") else {
        return Component::new(Condition::Degraded, format!("{} to the chain", summary.state()));
    };
    let known = own.view.generation() == Some(chain::ContractVersion::SubmissionOnly);
    let only = if known { "; the contract supports only the registration of jobs" } else { "" };
    let detail = format!(
        "block {}; {} and {} wait{only}",
        block.number,
        counted(summary.waiting, "transaction"),
        counted(summary.unsettled, "event")
    );
    Component::new(Condition::Healthy, detail)
}

/// Reports a chain that was added to a cluster whose amounts are in another currency.
fn other_unit(state: &State) -> Option<Component> {
    let (unit, token) = (state.books().unit()?.symbol(), state.currency()?.symbol());
    let detail = format!(
        "balances are in {unit}, but prices are now in {token}, and nothing was converted: save the statements and \
         payouts, set each balance again, and run `balance unit none --relabel`"
    );
    Some(Component::new(Condition::Degraded, detail))
}

fn tls(api: &Api) -> Component {
    let certificates = &api.context.certificates;
    let valid = || format!("the certificate is valid until {}", crate::json_format::time(certificates.expires()));
    match certificates.warning() {
        Some(warning) => Component::new(Condition::Degraded, warning),
        None => Component::new(Condition::Healthy, valid()),
    }
}

fn tokens(api: &Api) -> Component {
    let now = api.client().log_now();
    match api.client().read(|state| token_expiry::for_operator(state, now)) {
        Some(warning) => Component::new(Condition::Degraded, warning),
        None => Component::new(Condition::Healthy, "no token expires soon"),
    }
}

/// The database never makes a node unhealthy: no job waits for it.
fn database(api: &Api) -> Component {
    let Some(summary) = crate::history::Summary::of(&api.context) else {
        return Component::new(Condition::Disabled, "not configured");
    };
    let alarms: Vec<String> = summary.alarms().into_iter().map(|alarm| alarm.detail).collect();
    match summary.unwritten {
        _ if !alarms.is_empty() => Component::new(Condition::Degraded, alarms.join("; ")),
        _ if summary.state() != "connected" => Component::new(Condition::Degraded, "connecting to the database"),
        Some(jobs) => Component::new(Condition::Healthy, format!("{jobs} finished jobs wait to be written")),
        None => Component::new(Condition::Healthy, "the leader has not written yet"),
    }
}

async fn live(_api: Api, _request: Request) -> Result<Response, Problem> {
    respond::json(&Probe { status: "live" })
}

async fn ready(api: Api, _request: Request) -> Result<Response, Problem> {
    if api.context.model_requests.is_closed() {
        return Err(Problem::new(Code::NotReady, "this node is shutting down"));
    }
    let status = api.client().status();
    if status.waits_for_raise {
        return Err(consensus::Error::BelowFloor(status.level).into());
    }
    if !status.ready {
        return Err(Problem::new(Code::NotReady, "this node is still catching up, or knows no leader"));
    }
    if api.context.files.makes_first_copies() {
        let problem = Problem::new(Code::NotReady, "this node is a new voter, and still copies the stored files");
        return Err(problem.hint("Stop no other node until this one is ready. GET /health shows how much is left."));
    }
    respond::json(&Probe { status: "ready" })
}
