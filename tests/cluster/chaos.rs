//! Random faults while clients record every request; afterwards the history is checked.
//!
//! [`load`] has the clients, [`schedule`] decides which faults come when, [`nemesis`] causes them, and [`recorder`]
//! records requests for [`crate::harness::history`]. After the last fault everything is repaired and every job is read once more
//! with a linearizable read. Then the final [`crate::harness::checks`] run on all nodes, and the history is checked.
//!
//! An even seed enables lease reads, which are checked like linearizable ones. They depend on monotonic clocks that run at
//! the same speed. No fault here changes that: only wall clocks jump, and monotonic time continues while a process is
//! stopped. An odd seed has the default settings, whose fail-over does not wait for a lease.
//!
//! `scripts/chaos.sh` runs this, and `scripts/test.sh` runs that script. `CIRO_PROOF_FILE` names a file for the counts
//! of a run, written when it finished or found a violation.

mod load;
mod nemesis;
mod recorder;
mod schedule;
mod stored_files;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use ciro_base::clock;
use futures::future::join_all;
use serde_json::json;

use load::{Load, Sort};
use nemesis::{FOUNDERS, Nemesis};
use recorder::{Recorder, Session};
use schedule::Schedule;

use crate::harness::cluster::Cluster;
use crate::harness::history::model::Call;
use crate::harness::history::{Consistency, History, Request, Verdict, check_all};
use crate::secs;

/// Up to half of them may wait for a node that is paused or disconnected.
const CLIENTS: usize = 24;

/// Every run has this many rounds with two faults, however fast requests are served. A round takes about seven seconds,
/// the first one longer because it restarts all nodes.
const MIXED: usize = 4;

/// The fewest requests per second. A run on a slower machine is given up.
const SLOWEST: usize = 150;

/// When a run ends: after all of these are reached, every fault came alone once, and there were [`MIXED`] rounds of
/// two.
struct Length {
    /// Served requests. Requests that were refused because of a fault do not count.
    requests: usize,
    /// Operations on single jobs whose outcome is known. Each job on a list counts as one.
    operations: usize,
    /// The minimum duration.
    time: Duration,
    /// The run is given up after this time.
    limit: Duration,
}

/// `CIRO_CHAOS_MINUTES`, `CIRO_CHAOS_REQUESTS` and `CIRO_CHAOS_OPERATIONS` set the length: the run continues until all
/// are reached.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs for minutes: scripts/chaos.sh"]
async fn chaos_history_is_linearizable() {
    let time = Duration::from_secs_f64(number::<f64>("CIRO_CHAOS_MINUTES").unwrap_or(10.0) * 60.0);
    let requests = number::<usize>("CIRO_CHAOS_REQUESTS").unwrap_or(0);
    let operations = number::<usize>("CIRO_CHAOS_OPERATIONS").unwrap_or(0);
    // A list shows many jobs, so most operations come from lists.
    let slowest = (requests / SLOWEST).max(operations / (5 * SLOWEST));
    let limit = time.max(secs(slowest as u64)) + secs(600);
    run(Length { requests, operations, time, limit }).await;
}

fn number<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

async fn run(length: Length) {
    let seed: u64 = number("CIRO_TEST_SEED").expect("scripts/chaos.sh sets CIRO_TEST_SEED");
    let lease_reads = seed.is_multiple_of(2);
    let settings = [
        // Few entries, so that nodes that were away need a snapshot.
        ("CIRO__CLUSTER__SNAPSHOT_EVERY_ENTRIES", "2000"),
        ("CIRO__CLUSTER__KEEP_ENTRIES", "200"),
        ("CIRO__API__LEASE_READS", if lease_reads { "true" } else { "false" }),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let mut cluster = Cluster::start_with_links_and_spares(FOUNDERS, 1, 2, settings).await;
    cluster.add_worker_with(WORKER);
    cluster.workers_online(3).await;
    let recorder = Recorder::new(&cluster.client, &cluster.observer);
    let load = Load::new(recorder, format!("chaos-{seed}"), FOUNDERS, lease_reads);
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| cluster.tasks.spawn("client", load.clone().client(number, seed ^ (number as u64 + 1))))
        .collect();
    let marks = cluster.tasks.spawn("marks", marks(cluster.client.clone(), load.clone()));
    let stop = tokio_util::sync::CancellationToken::new();
    let files =
        cluster.tasks.spawn("files", stored_files::client(cluster.client.clone(), FOUNDERS, seed, stop.clone()));
    let (nemesis, whole) = cause_faults(&mut cluster, &load, &length, seed).await;
    load.stop();
    stop.cancel();
    for client in clients {
        client.await.unwrap();
    }
    cluster.heal().await;
    marks.await.unwrap();
    stored_files::check(&cluster, &files.await.unwrap()).await;
    read_final_states(&load).await;
    let verdict = verdict(&load, &nemesis);
    println!("verdict: {verdict}");
    if !verdict.violations.is_empty() {
        write_counts(&verdict);
        panic!("seed {seed}: the history has violations, see above");
    }
    assert!(verdict.served >= length.requests, "only {} requests were served", verdict.served);
    assert!(verdict.known >= length.operations, "only {} operations could be checked", verdict.known);
    assert!(verdict.unknown > 0 && verdict.refused > 0, "the faults affected no request");
    assert!(verdict.leased > 0 || !lease_reads, "no lease read was served");
    assert!(whole, "the time limit came before every fault and {MIXED} rounds of two");
    cluster.finish().await;
    // Written last, because the checks in `finish` may find something that no client saw.
    write_counts(&verdict);
}

/// Job types of the clients. The final checks ignore them.
const WORKER: &str = r#"
[worker]
max_parallel_jobs = 256

[jobs.noop]
builtin = "noop"

[jobs.flop]
command = ["/bin/false"]

[jobs.nap]
command = ["/bin/sh", "-c", "read time; /bin/sleep $time"]
"#;

/// Causes rounds of faults until every limit in `length` is reached. Returns whether each fault came alone and enough
/// came in pairs.
async fn cause_faults(cluster: &mut Cluster, load: &Load, length: &Length, seed: u64) -> (Nemesis, bool) {
    let start = clock::instant();
    let mut nemesis = Nemesis::new();
    let mut schedule = Schedule::new(seed);
    while let Some(round) = schedule.next() {
        nemesis.round(cluster, &round).await;
        let (requests, operations) = {
            let history = load.recorder.lock();
            (history.count(Request::served), history.known())
        };
        let rate = requests as f64 / start.elapsed().as_secs_f64();
        println!("          {requests} requests served, {rate:.0}/s; {operations} operations to check");
        let counted = requests >= length.requests && operations >= length.operations;
        let enough = counted && schedule.mixed() >= MIXED && start.elapsed() >= length.time;
        if enough || start.elapsed() >= length.limit {
            break;
        }
    }
    (nemesis, schedule.mixed() >= MIXED)
}

/// Submits a job every 0.4 seconds whose executions are counted by the final checks.
async fn marks(client: crate::harness::client::Client, load: Load) {
    let mut turn = 0;
    while !load.stopped() {
        client.submit(turn % FOUNDERS, &client.mark(0.05)).await;
        turn += 1;
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
}

/// Reads every job once more with a linearizable read, after it has ended. Jobs that no worker runs are cancelled.
async fn read_final_states(load: &Load) {
    let keys = load.keys();
    let chunk = keys.len().div_ceil(8).max(1);
    let ends = keys.chunks(chunk).enumerate().map(|(part, keys)| async move {
        let mut session = Session::new(CLIENTS + part);
        for (turn, key) in keys.iter().enumerate() {
            let node = (part + turn) % FOUNDERS;
            // `until` can not be used here, because these futures run concurrently.
            let start = clock::instant();
            loop {
                if key.sort == Sort::Orphan {
                    load.change(&mut session, node, key, Call::Cancel).await;
                }
                let reply = load.look(&mut session, node, key, "/status", Consistency::Linearizable).await;
                let state = reply.as_ref().and_then(|reply| reply.body["state"].as_str());
                let gone = reply.as_ref().is_some_and(|reply| reply.code() == "unknown_job");
                if gone || state.is_some_and(|state| ["completed", "failed", "cancelled"].contains(&state)) {
                    break;
                }
                assert!(start.elapsed() < secs(60), "{} does not end: {reply:?}", key.id);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    });
    join_all(ends).await;
}

fn verdict(load: &Load, nemesis: &Nemesis) -> Verdict {
    let history = load.recorder.lock();
    let start = clock::instant();
    let verdict = check_all(&history);
    println!(
        "judged in {:?}; {} of {} answers were over 100 ms staler than reported",
        start.elapsed(),
        verdict.late.behind,
        verdict.late.reported
    );
    for violation in verdict.violations.iter().take(20) {
        println!("VIOLATION {violation}");
    }
    if !verdict.violations.is_empty() {
        write_history(&history, nemesis, &verdict);
    }
    verdict
}

/// Writes the counts to `CIRO_PROOF_FILE`, if it is set.
fn write_counts(verdict: &Verdict) {
    let Some(path) = std::env::var_os("CIRO_PROOF_FILE") else { return };
    let (requests, operations) = (verdict.served, verdict.known);
    let reported = json!({"requests": requests, "operations": operations, "violations": verdict.violations.len()});
    std::fs::write(path, reported.to_string()).unwrap();
}

/// Writes the history, the faults and the violations to `CIRO_CHAOS_DIR`, if it is set.
fn write_history(history: &History, nemesis: &Nemesis, verdict: &Verdict) {
    let Some(dir) = std::env::var_os("CIRO_CHAOS_DIR").map(PathBuf::from) else { return };
    std::fs::create_dir_all(&dir).unwrap();
    let mut file = std::io::BufWriter::new(std::fs::File::create(dir.join("history")).unwrap());
    history.dump(&mut file).unwrap();
    std::fs::write(dir.join("faults"), nemesis.fault_log.join("\n")).unwrap();
    let broken: Vec<String> = verdict.violations.iter().map(ToString::to_string).collect();
    std::fs::write(dir.join("violations"), broken.join("\n")).unwrap();
    println!("the history, the faults and the violations are in {}", dir.display());
}
