//! A preemptible training gives its GPU to another client's job, and continues later.

use serde_json::Value;

use crate::gpus::{add_worker, listing};
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::programs::run;
use crate::{secs, until};

/// A millisecond of the GPU costs 1. The type `train` writes each step to a list outside the job, and its count to its
/// checkpoint. At SIGTERM it ends its step, but only once `$LOCKS/may-stop` exists. It completes at `$LOCKS/may-end`.
const WORKER: &str = r#"
[worker]
max_parallel_jobs = 2
[price]
per_gpu_hour = '3600000'
charge_time_used = true
[jobs.short]
pass_env = ["LOCKS"]
command = ["sh", "-c", "until [ -e $LOCKS/may-yield ]; do sleep 0.05; done"]
[jobs.train]
checkpoints = true
pass_env = ["LOCKS"]
command = ["sh", "-c", '''
  trap 'stops=1' TERM; step=$(cat $0/step 2>/dev/null || echo 0)
  until [ -n "$stops" ] || [ -e $LOCKS/may-end ]; do
    step=$((step + 1)); echo $step >>$LOCKS/steps; echo $step >$0/step; sleep 0.05
  done
  [ -z "$stops" ] || { touch $LOCKS/stopping; until [ -e $LOCKS/may-stop ]; do sleep 0.05; done; exit 143; }''',
  "{outputs}"]
"#;

fn submit(cluster: &Cluster, token: &str, options: &str) -> String {
    let line = format!("job submit --payload 1 --gpus 1 --metered {options}");
    run(cluster.remote(0, &Vec::from_iter(line.split(' '))).env("CIRO_TOKEN", token)).trim().to_owned()
}

fn steps(file: &str) -> Vec<u64> {
    std::fs::read_to_string(file).unwrap().lines().map(|line| line.parse().unwrap()).collect()
}

/// The time from each award of a job to the end of that attempt.
fn held_ms(history: &Value) -> Vec<u64> {
    let at = |line: &Value| ciro_submission::json_format::parse_time(line["at"].as_str().unwrap()).unwrap();
    let lines = history.as_array().unwrap().iter().skip(1).filter(|line| line["cause"] != "started");
    Vec::from_iter(lines).chunks(2).map(|attempt| at(attempt[1]).since(at(attempt[0]))).collect()
}

async fn preempt_a_training(nodes: usize) {
    let mut cluster = Cluster::start_with(nodes, 0, &[WITH_TOKENS, ("CIRO__SCHEDULER__PREEMPT_AFTER_SECS", "1")]).await;
    let list = cluster.file("steps", b"");
    add_worker(&mut cluster, &listing(&["GPU-a"]), WORKER);
    cluster.workers_online(1).await;
    let [alice, bob] = ["alice", "bob"].map(|name| cluster.create_token(0, name, "submit"));
    cluster.cli(0, &["share", "set", "alice", "--gpus", "0"]);
    let sweep = "--type train --preemptible --save-every 1h --save-grace 1m --max-attempts 1";
    let training = submit(&cluster, &alice, sweep);
    until(secs(60), "some steps", async || (steps(&list).len() > 3).then_some(())).await;
    let queued = submit(&cluster, &alice, sweep);
    let thesis = submit(&cluster, &bob, "--type short");

    let stopping = list.replace("/steps", "/stopping");
    until(secs(60), "the training is saved and told to stop", async || std::fs::metadata(&stopping).ok()).await;
    let before = steps(&list).len();
    if nodes > 1 {
        let leader = cluster.leader().await;
        cluster.kill(leader);
        cluster.restart(leader).await;
    }
    cluster.file("may-stop", b"");
    cluster.client.in_state(0, &thesis, "running", secs(60)).await;
    assert_eq!(cluster.client.cancel(0, &queued).await.body["attempt"], 0, "the room was kept for the thesis");
    cluster.file("may-yield", b"");
    until(secs(60), "further steps", async || (steps(&list).len() > before + 3).then_some(())).await;
    cluster.file("may-end", b"");

    let job = cluster.client.ended(0, &training, secs(60)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&"completed".into(), &2.into()), "{job}");
    let steps = steps(&list);
    assert!(steps.iter().copied().eq(1..=steps.len() as u64), "a step was lost or repeated: {steps:?}");
    let held = held_ms(&cluster.read(&format!("/jobs/{training}/explain")).await["history"]);
    let paid_ms: u64 = job["owed"].as_str().unwrap().parse().unwrap();
    let computed_ms = (steps.len() as u64 - 1) * 50;
    assert!((computed_ms..=held.iter().sum()).contains(&paid_ms), "{paid_ms} ms for {held:?} and {computed_ms} ms");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preempted_training_loses_no_step_and_pays_each_second_once() {
    preempt_a_training(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_preempted_training_loses_no_step_and_pays_each_second_once"]
async fn a_preemption_ends_well_although_its_leader_is_killed() {
    preempt_a_training(3).await;
}
