//! The server is cut off from its workers while its process runs, and jobs end meanwhile.

use std::fs;

use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::links::Party::{Node, Worker};
use crate::{secs, until};

/// Each run adds a line to the file `runs`, and ends when the file `gate` exists. A millisecond of a CPU costs 1.
fn config(cluster: &Cluster) -> String {
    let [runs, gate] = ["runs", "gate"].map(|name| cluster.config().with_file_name(name).display().to_string());
    let begin = format!("echo >>{runs}; until [ -e {gate} ]; do sleep 0.1; done");
    format!(
        "[worker]\nmax_parallel_jobs = 2\n[price]\nper_cpu_hour = '3600000'\n\
         [jobs.small]\ncommand = ['sh', '-c', '{begin}; echo ok']\n\
         [jobs.large]\ncommand = ['sh', '-c', '{begin}; head -c 2000000 /dev/zero']\n\
         [jobs.saving]\ncommand = ['sh', '-c', '{begin}; echo ok >$0/model; touch $0/.ciro-save', '{{outputs}}']\n\
         checkpoints = true\n"
    )
}

/// Starts a job for each of the four slots, with a prepaid balance.
async fn start_jobs(cluster: &Cluster) -> Vec<String> {
    cluster.use_prepaid_token(&["--max-price", "1000000"]);
    cluster.administer(&["balance", "credit", "lab", "10000000"]);
    let bodies = [
        json!({"type": "small"}),
        json!({"type": "small", "retry": {"max_attempts": 1}}),
        json!({"type": "large"}),
        json!({"type": "saving", "save_every_secs": 600}),
    ];
    let mut ids = Vec::new();
    for (number, mut body) in bodies.into_iter().enumerate() {
        (body["payload"], body["timeout_secs"], body["metered"]) = (json!(""), json!(50), json!(true));
        body["resources"] = json!({"cpus": 0.1});
        let id = cluster.client.accepted(0, &number.to_string(), &body).await.body["id"].as_str().unwrap().to_owned();
        cluster.client.in_state(0, &id, "running", secs(30)).await;
        ids.push(id);
    }
    ids
}

async fn until_explained(cluster: &Cluster, ids: &[String], words: &str) {
    until(secs(60), &format!("a job's explanation says: {words}"), async || {
        for id in ids {
            let why = cluster.read(&format!("/jobs/{id}/explain")).await;
            if why["reason"] == "worker_silent" && why["detail"].as_str()?.contains(words) {
                assert_eq!(why["queue_position"], Value::Null, "{why}");
                return Some(());
            }
        }
        None
    })
    .await;
}

/// The workers return one after the other, so the first has free slots while the second is still silent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: the outage outlasts every lease, timeout and retry"]
async fn jobs_that_end_in_an_outage_of_two_minutes_run_once_and_are_paid_once() {
    let mut cluster = Cluster::start_with_links(1, 0).await;
    let workers = cluster.trusted(2, &config(&cluster)).await;
    let ids = start_jobs(&cluster).await;

    (0..2).for_each(|worker| cluster.cut(Worker(worker), Node(0)));
    until_explained(&cluster, &ids, "no other worker that could run the job is online").await;
    fs::write(cluster.config().with_file_name("gate"), "").unwrap();
    tokio::time::sleep(secs(120)).await;
    cluster.mend_link(Worker(0), Node(0));
    until_explained(&cluster, &ids, "the attempt continues if the worker is back by").await;
    cluster.mend();

    let mut owed = 0;
    for id in &ids {
        let job = cluster.client.ended(0, id, secs(60)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
        assert_eq!(job["saved"].is_object(), job["type"] == "saving", "{job}");
        let duration_ms = cluster.part_of(&job, "result").await["duration_ms"].as_u64().unwrap();
        println!("the job of type {} took {duration_ms} ms, and owes {}", job["type"], job["owed"]);
        assert!(duration_ms < 50_000, "the outage is billed: {job}");
        owed += job["owed"].as_str().unwrap().parse::<u64>().unwrap();
    }
    assert_eq!(fs::read_to_string(cluster.config().with_file_name("runs")).unwrap().lines().count(), ids.len());
    assert_eq!(cluster.client.output(0, &ids[2], None).await.unwrap().1.len(), 2_000_000);
    assert!(owed > 0);
    assert_eq!(cluster.amounts(), [10_000_000 - owed, 0, owed]);
    for worker in workers {
        let worker = cluster.read(&format!("/workers/{worker}")).await;
        assert!(worker["reputation"].as_f64() > Some(0.5), "{worker}");
    }
}
