//! Containers and service managers: a full log, no DNS, a changed address, little memory, a worker as process 1, signals to all processes,
//! and copied data directories.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator};
use crate::{secs, until};

/// Appends the command line of `command` to another command.
fn wrap(above: &[&str], command: &Command) -> Command {
    let mut all = Command::new(above[0]);
    all.args(&above[1..]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => all.env(name, value),
            None => all.env_remove(name),
        };
    }
    all
}

fn mounts_disabled() -> bool {
    std::env::var_os("CIRO_TEST_NO_MOUNT").is_some()
}

async fn completes(cluster: &Cluster, body: &Value) {
    let job = cluster.client.accepted(0, &body.to_string(), body).await;
    let job = cluster.client.ended(0, job.body["id"].as_str().unwrap(), secs(40)).await;
    assert_eq!(job["state"], "completed", "{job}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_and_a_worker_run_with_a_full_log_and_the_node_without_dns() {
    let mut cluster = Cluster::start(1, 0).await;
    let worker = fs::read_to_string(cluster.config().with_file_name("worker.toml")).unwrap();
    cluster.add_worker_through(&["sh", "-c", "exec \"$0\" \"$@\" 2>/dev/full"], &worker);
    cluster.workers_online(1).await;
    cluster.stop(0).await;
    let mut node = clean(coordinator());
    node.args(["start", "--config"]).arg(cluster.config()).env("CIRO__CLUSTER__INITIAL_MEMBERS", &cluster.members);
    let (full, without_dns) = ("exec \"$0\" \"$@\" 2>/dev/full", "mount --bind /dev/null /etc/resolv.conf && ");
    let node = match mounts_disabled() {
        true => wrap(&["sh", "-c", full], &node),
        false => wrap(&["unshare", "--mount", "sh", "-c", &format!("{without_dns}{full}")], &node),
    };
    cluster.launch_with(0, node);
    cluster.ready(0).await;
    let ticket = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
    assert_eq!(cluster.client.ended(0, &ticket.id, secs(20)).await["state"], "completed");
    let metrics = reqwest::get(format!("{}/metrics", cluster.api(0))).await.unwrap().text().await.unwrap();
    let lost = metrics.lines().find_map(|line| line.strip_prefix("ciro_log_lines_lost_total "));
    assert!(lost.is_some_and(|lost| lost != "0" && lost != "0.0"), "{lost:?}");
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_finds_its_node_when_the_hosts_file_is_corrected() {
    if mounts_disabled() {
        return;
    }
    let mut cluster = Cluster::start(1, 0).await;
    let hosts = cluster.config().with_file_name("hosts");
    fs::write(&hosts, "127.0.0.2 node.test\n").unwrap();
    cluster.members = cluster.members.replace("/ip4/127.0.0.1/", "/dns/node.test/");
    let script = "mount --bind \"$0\" /etc/hosts && mount --bind /dev/null /etc/resolv.conf && exec \"$@\"";
    let launcher = ["unshare", "--mount", "env", "RUST_LOG=info,ciro_mesh=debug", "sh", "-c", script];
    let worker = fs::read_to_string(cluster.config().with_file_name("worker.toml")).unwrap();
    cluster.add_worker_through(&[&launcher[..], &[hosts.to_str().unwrap()]].concat(), &worker);
    cluster.until_worker_logged(0, "dial failed").await;
    fs::write(&hosts, "127.0.0.1 node.test\n").unwrap();
    cluster.workers_online(1).await;
    cluster.finish().await;
}

/// Runs a job that may be tried once: it takes 50 seconds the first time, and no time later. Its worker is started by
/// the command `launcher`. Returns the job's id and the worker's configuration.
async fn runs_for_long_once(cluster: &mut Cluster, launcher: &[&str]) -> (String, String) {
    let begun = cluster.config().with_file_name("begun");
    let script = format!("[ -e {0} ] || {{ touch {0}; sleep 50; }}; echo done", begun.display());
    let text = format!("[jobs.once]\ncommand = [\"sh\", \"-c\", \"{script}\"]\n");
    cluster.add_worker_through(launcher, &text);
    let body = json!({"type": "once", "payload": "YQ==", "retry": {"max_attempts": 1}});
    let job = cluster.client.accepted(0, "told", &body).await.body["id"].as_str().unwrap().to_owned();
    cluster.client.in_state(0, &job, "running", secs(10)).await;
    until(secs(10), "the job's command runs", async || begun.exists().then_some(())).await;
    (job, text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_worker_uses_up_no_attempt_of_its_job() {
    let mut cluster = Cluster::start(1, 0).await;
    let (job, _) = runs_for_long_once(&mut cluster, &[]).await;
    let worker = cluster.client.get(0, "/workers").await.unwrap().body["workers"][0]["id"].as_str().unwrap().to_owned();
    let removed = reqwest::Client::new().delete(format!("{}/workers/{worker}", cluster.api(0))).send().await.unwrap();
    assert!(removed.status().is_success(), "{removed:?}");
    let ended = cluster.client.ended(0, &job, secs(40)).await;
    assert_eq!(ended["state"], "completed", "{ended}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_a_worker_and_its_processes_uses_up_no_attempt() {
    let mut cluster = Cluster::start(1, 0).await;
    let (job, text) = runs_for_long_once(&mut cluster, &[]).await;
    let mut worker = cluster.workers[0].process.take().unwrap();
    worker.signal_all(Signal::SIGTERM);
    cluster.add_worker_with(&text);
    let ended = cluster.client.ended(0, &job, secs(40)).await;
    assert_eq!(ended["state"], "completed", "{ended}");
    worker.wait(secs(30)).await;
    cluster.launch_worker(0);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_uses_up_no_attempt() {
    let mut cluster = Cluster::start(1, 0).await;
    let (job, text) = runs_for_long_once(&mut cluster, &["sh", "-c", "exec \"$0\" \"$@\" --leave"]).await;
    let mut worker = cluster.workers[0].process.take().unwrap();
    worker.signal(Signal::SIGTERM);
    let status = worker.wait(secs(30)).await;
    assert!(status.success(), "{status}");
    let workers = cluster.client.get(0, "/workers").await.unwrap().body;
    assert_eq!(workers["workers"], json!([]), "it unregistered");
    cluster.add_worker_with(&text);
    let ended = cluster.client.ended(0, &job, secs(40)).await;
    assert_eq!((&ended["state"], &ended["attempt"]), (&json!("completed"), &json!(2)), "{ended}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_as_process_1_reaps_zombies_of_its_jobs() {
    if mounts_disabled() {
        return;
    }
    let mut cluster = Cluster::start(1, 0).await;
    let text = "[jobs.spawn]\ncommand = [\"sh\", \"-c\", \"setsid sleep 0.1 & echo done\"]\n";
    cluster.add_worker_through(&["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"], text);
    for payload in ["YQ==", "Yg==", "Yw==", "ZA=="] {
        completes(&cluster, &json!({"type": "spawn", "payload": payload})).await;
    }
    let unshare = cluster.workers[0].process.as_ref().unwrap().pid();
    until(secs(10), "all zombie processes are reaped", async || {
        let descendants = crate::harness::process::descendants(unshare);
        let dead = |id: &u32| fs::read_to_string(format!("/proc/{id}/stat")).is_ok_and(|stat| stat.contains(") Z "));
        (descendants.len() >= 2 && !descendants.iter().any(dead)).then_some(())
    })
    .await;
    cluster.kill_worker(0);
    cluster.finish().await;
}

/// A control group with a memory limit and without swap. It is removed on drop, when its processes have ended.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    /// `None` if none can be made here.
    fn new(mebibytes: u64) -> Option<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/test/places.sh");
        let make = ". \"$0\" && group=$(memory_group)/ciro-test-$$ && mkdir \"$group\" && printf %s \"$group\"";
        let made = Command::new("bash").args(["-c", make]).arg(script).output().unwrap();
        let group = made.status.success().then(|| Self(String::from_utf8(made.stdout).unwrap().into()))?;
        let first_version = group.0.join("memory.limit_in_bytes").exists();
        let [limit, swap] = match first_version {
            true => ["memory.limit_in_bytes", "memory.swappiness"],
            false => ["memory.max", "memory.swap.max"],
        };
        fs::write(group.0.join(limit), (mebibytes << 20).to_string()).unwrap();
        // Fails on a kernel without swap.
        let _ = fs::write(group.0.join(swap), "0");
        Some(group)
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_uses_up_the_memory_of_its_container_is_reported() {
    let Some(group) = MemoryGroup::new(256) else {
        println!("skipped: no control group can be made here");
        return;
    };
    let mut cluster = Cluster::start(1, 0).await;
    let enter = "echo $$ >\"$0/cgroup.procs\" && exec \"$@\"";
    // `tail` keeps all that it may have to print.
    let text = "[jobs.greedy]\ncommand = [\"sh\", \"-c\", \"head -c 600M /dev/zero | tail -c 500M\"]\n\n\
                [jobs.modest]\ncommand = [\"cat\"]\n";
    cluster.add_worker_through(&["sh", "-c", enter, group.0.to_str().unwrap()], text);
    cluster.workers_online(1).await;
    let workers = cluster.client.get(0, "/workers").await.unwrap().body;
    assert_eq!(workers["workers"][0]["capabilities"]["ram_gb"], 0.25, "{workers}");

    let body = json!({"type": "greedy", "payload": "", "retry": {"max_attempts": 1}});
    let job = cluster.client.accepted(0, "greedy", &body).await.body["id"].as_str().unwrap().to_owned();
    let failed = cluster.client.ended(0, &job, secs(40)).await;
    assert_eq!((&failed["state"], &failed["error"]["code"]), (&json!("failed"), &json!("out_of_memory")), "{failed}");
    completes(&cluster, &json!({"type": "modest", "payload": "YQ=="})).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_node_whose_data_was_wiped_is_refused_under_its_old_key"]
async fn a_copy_of_a_running_node_is_reported_and_changes_no_job() {
    const COPY: usize = 3;
    let mut cluster = Cluster::start_with_spares(3, 1, 1).await;
    let works = async |cluster: &Cluster| {
        let ticket = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
        assert_eq!(cluster.client.ended(0, &ticket.id, secs(40)).await["state"], "completed");
    };
    works(&cluster).await;
    let original = cluster.follower().await;
    cluster.stop(original).await;
    cluster.copy_data(original, COPY);
    cluster.restart(original).await;

    cluster.launch(COPY);
    until(secs(60), "another node reports the copy", async || {
        let reports = |node: usize| cluster.log(node).contains("two processes use this peer's key");
        (0..3).any(|node| node != original && reports(node)).then_some(())
    })
    .await;
    until(secs(20), "the health of another node names the copy", async || {
        for node in (0..3).filter(|node| *node != original) {
            let health = cluster.client.get(node, "/health").await?.body;
            if health["components"]["mesh"]["detail"].as_str()?.contains("two processes use its key") {
                return Some(());
            }
        }
        None
    })
    .await;
    for _ in 0..5 {
        works(&cluster).await;
    }
    cluster.retire(COPY).await;
    works(&cluster).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_worker_with_the_same_key_exits() {
    let mut cluster = Cluster::start(3, 1).await;
    let works = async |cluster: &Cluster| {
        let ticket = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
        assert_eq!(cluster.client.ended(0, &ticket.id, secs(40)).await["state"], "completed");
    };
    works(&cluster).await;
    let copy = cluster.add_copy_of(0);
    let copied = cluster.workers[copy].process.take().unwrap();
    assert_eq!(copied.wait(secs(60)).await.code(), Some(1));
    cluster.until_worker_logged(copy, "another worker that started earlier uses the same key").await;
    cluster.until_worker_logged(0, "another process uses this worker's key").await;
    for _ in 0..3 {
        works(&cluster).await;
    }
    // Otherwise it would be started again for the final checks.
    cluster.workers.truncate(copy);
    cluster.finish().await;
}
