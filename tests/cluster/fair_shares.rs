//! A lab whose GPUs are all in use: what a waiting person sees, and what an administrator can limit.

use std::process::Output;

use serde_json::{Value, json};

use crate::gpus::{add_worker, listing};
use crate::harness::client::Client;
use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::programs::run;
use crate::{secs, until};

/// A job writes as many bytes as its payload says, and then runs until it is stopped.
const JOB_TYPE: &str = "[jobs.train]\ncheckpoints = true\n\
                        command = ['sh', '-c', 'trap \"\" TERM; head -c $(cat) /dev/urandom >$0/model; sleep 600', \
                        '{outputs}']\n";

/// A client whose token may only submit.
struct Person {
    token: String,
    api: Client,
}

/// Each worker has two GPUs.
async fn lab(workers: &[&str]) -> (Cluster, [Person; 2]) {
    let settings = [WITH_TOKENS, ("CIRO__FILES__STORE_MB", "2"), ("CIRO__SCHEDULER__PREEMPT_AFTER_SECS", "1")];
    let mut cluster = Cluster::start_with(1, 0, &settings).await;
    for name in workers {
        let config = format!("[worker]\nname = '{name}'\nmax_parallel_jobs = 4\nshutdown_grace_secs = 0\n{JOB_TYPE}");
        add_worker(&mut cluster, &listing(&["GPU-a", "GPU-b"]), &config);
    }
    cluster.workers_online(workers.len()).await;
    let people = ["alice", "bob"].map(|name| {
        let token = cluster.create_token(0, name, "submit");
        Person { api: cluster.client.with_token(&token), token }
    });
    (cluster, people)
}

impl Person {
    fn try_cli(&self, cluster: &Cluster, args: &[&str]) -> Output {
        cluster.remote(0, args).env("CIRO_TOKEN", &self.token).output().unwrap()
    }

    fn cli(&self, cluster: &Cluster, args: &[&str]) -> String {
        let printed = run(cluster.remote(0, args).env("CIRO_TOKEN", &self.token));
        println!("$ {}\n{printed}", args.join(" "));
        printed
    }

    fn submit(&self, cluster: &Cluster, name: &str, options: &str) -> String {
        let payload = if options.contains("--payload") { "" } else { "--payload 1" };
        let line = format!("job submit --type train --name {name} {payload} {options}");
        self.cli(cluster, &Vec::from_iter(line.split_whitespace())).trim().to_owned()
    }

    async fn start(&self, cluster: &Cluster, name: &str, options: &str) -> String {
        let id = self.submit(cluster, name, options);
        self.api.in_state(0, &id, "running", secs(60)).await;
        id
    }

    async fn get(&self, path: &str) -> Value {
        self.api.get(0, path).await.unwrap().body
    }

    /// Waits for the sentence, and checks that the list of jobs has the same reason.
    async fn until_told(&self, id: &str, reason: &str, words: &str) -> Value {
        let told = until(secs(60), words, async || {
            let why = self.get(&format!("/jobs/{id}/explain")).await;
            why["detail"].as_str().unwrap().contains(words).then_some(why)
        })
        .await;
        assert_eq!(told["reason"], reason, "{told}");
        assert!(self.get(&format!("/jobs?reason={reason}")).await.to_string().contains(id));
        told
    }
}

fn has_row(table: &str, cells: &str) -> bool {
    table.lines().any(|line| Vec::from_iter(line.split_whitespace()).join(" ").contains(cells))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_person_sees_the_gpus_and_her_turn_but_no_job_of_others() {
    let (cluster, [alice, bob]) = lab(&["attic", "cellar"]).await;
    let running =
        [alice.start(&cluster, "sweep-1", "--gpus 2").await, alice.start(&cluster, "sweep-2", "--gpus 2").await];
    let queued = alice.submit(&cluster, "sweep-3", "--gpus 2");
    bob.submit(&cluster, "too-large", "--gpus 8");
    let first = bob.submit(&cluster, "thesis", "--gpus 1");

    let why = bob.until_told(&first, "waiting_for_resources", "all 4 GPUs are in use, and this job is next").await;
    assert_eq!(why["workers"][0]["lacks_now"], "1 free GPU");
    assert!(!why["detail"].as_str().unwrap().contains("12D3KooW"), "{why}");
    alice.until_told(&queued, "waiting_for_resources", "all 4 GPUs are in use, and 1 job is ahead of this one").await;
    let explained = bob.cli(&cluster, &["job", "explain", &first]);
    assert!(has_row(&explained, "2 0 1 free GPU attic") && explained.contains("4 GPUs: 4 held, 0 free"));
    assert!(!explained.contains("served before it"), "a job that no worker could run is ahead of nobody");

    let shares = bob.get("/shares").await;
    assert_eq!((&shares["queue"][0]["job_id"], &shares["queue"][0]["ahead"]), (&json!(first), &json!(0)));
    assert_eq!((shares["queue"].as_array().unwrap().len(), &shares["waiting"]), (1, &json!(2)));
    assert!(!format!("{shares}{why}{explained}").contains("alice"));
    assert!(has_row(&cluster.cli(0, &["share", "list"]), &format!("1 {queued} sweep-3 alice 2")));

    cluster.cli(0, &["share", "public"]);
    let listed = bob.cli(&cluster, &["share", "list"]);
    assert!(has_row(&listed, "alice 4 0 - none") && has_row(&listed, "cellar online 2 2 0"));
    let shares = bob.get("/shares").await.to_string();
    assert!(!shares.contains("sweep") && !shares.contains(&queued) && running.iter().all(|id| !shares.contains(id)));
    cluster.cli(0, &["share", "private"]);
    assert_eq!(bob.get("/shares").await["clients"], json!([]));

    // The GPUs of a paused worker are not free, although no job holds them.
    let job = alice.get(&format!("/jobs/{}", running[0])).await;
    let (worker, name) = (job["worker_id"].as_str().unwrap(), job["worker_name"].as_str().unwrap());
    run(&mut cluster.as_owner(cluster.worker_by_id(worker), &["pause"]));
    cluster.until_shows("/shares", |shares| shares["workers"].to_string().contains("paused")).await;
    alice.api.cancel(0, &running[0]).await;
    bob.until_told(&first, "in_auction", "both GPUs that could run this job now are in use, and this job is next")
        .await;
    assert!(has_row(&bob.cli(&cluster, &["share", "list"]), &format!("{name} paused 2 0 0")));
    let paused = cluster.read(&format!("/workers/{worker}")).await;
    assert_eq!((&paused["free"]["gpus"], &paused["free_gpus"]), (&json!(2), &json!(0)));
    assert_eq!(cluster.cli(0, &["worker", "list"]).matches("0/2 GPUs").count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_says_how_its_limit_keeps_it_waiting() {
    let (cluster, [alice, _]) = lab(&["attic", "cellar"]).await;
    cluster.cli(0, &["share", "set", "alice", "--gpus", "2"]);
    let data = cluster.file("data", &vec![7; 900_000]);
    let refused = alice.try_cli(&cluster, &["job", "submit", "--type", "train", "--gpus", "3", "--attach", &data]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("needs 3 GPUs, and its client has a limit of 2 GPUs (above_limit)"), "{said}");
    assert_eq!((refused.status.code(), &alice.get("/files").await["files"]), (Some(4), &json!([])));
    let too_large = json!({"type": "train", "payload": "", "resources": {"gpus": 3}});
    assert_eq!(alice.api.post(0, "/jobs", "large", &too_large).await.unwrap().code(), "above_limit");

    alice.start(&cluster, "first", "--gpus 1").await;
    let large = alice.submit(&cluster, "large", "--gpus 2");
    let small = alice.submit(&cluster, "small", "--gpus 1");
    let why = alice.until_told(&large, "waiting_for_limit", "running jobs hold 1 GPU of a limit of 2 GPUs").await;
    assert!(why["queue_position"].is_null());
    alice.until_told(&small, "waiting_for_limit", &format!("earlier job large ({large})")).await;
    assert!(alice.cli(&cluster, &["job", "explain", &small]).contains("You hold 1 GPU, and your limit is 2 GPUs."));
    cluster.cli(0, &["share", "set", "alice", "--gpus", "1"]);
    alice.until_told(&large, "waiting_for_limit", "needs 2 GPUs, and its client's limit is now 1 GPU").await;

    // This job passes the limit, but its checkpoint is too large to be stored.
    let unsaved = alice.start(&cluster, "unsaved", "--gpus 1 --preemptible --save-every 1s --payload 3000000").await;
    let failed = cluster.until_shows(&format!("/jobs/{unsaved}"), |job| !job["save_failure"].is_null()).await;
    assert_eq!(failed["preemptible"], true);
    let later = alice.submit(&cluster, "later", "--gpus 1 --preemptible --save-every 1h");
    alice.until_told(&later, "waiting_for_limit", "another preemptible job of that client fails to save").await;
    assert!(has_row(&cluster.cli(0, &["share", "list"]), "alice 2 0 1 GPU 1 GPU"));
    alice.api.cancel(0, &unsaved).await;
    alice.api.in_state(0, &later, "running", secs(60)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_says_on_which_worker_room_is_being_made() {
    let (cluster, [alice, bob]) = lab(&["attic"]).await;
    cluster.cli(0, &["share", "set", "--default", "--gpus", "1"]);
    // The sweep ignores SIGTERM, so it gives way only after its grace.
    alice.start(&cluster, "sweep", "--gpus 2 --preemptible --save-every 1h --save-grace 1m").await;
    let id = bob.submit(&cluster, "thesis", "--gpus 1");
    bob.until_told(&id, "waiting_for_resources", "preemptible jobs on worker attic are saving their work").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_administrator_changes_limits_and_each_part_by_itself() {
    let (cluster, [alice, bob]) = lab(&[]).await;
    for (line, said) in [
        ("set --default --gpus 4", "The default limit is 4 GPUs."),
        ("set alice --cpus 8", "alice has a limit of 4 GPUs and 8 CPUs."),
        ("set alice --gpus unlimited", "alice has a limit of 8 CPUs."),
        ("set bob --gpus 0", "bob has a limit of 0 GPUs."),
        ("unset bob", "bob has a limit of 4 GPUs."),
        ("unset --default", "There is no default limit."),
    ] {
        assert_eq!(cluster.cli(0, &Vec::from_iter(["share"].into_iter().chain(line.split(' ')))).trim(), said);
    }
    for (line, said) in [
        ("set alise --gpus 1", "no token or invitation belongs to the client"),
        ("set --gpus 1", "required"),
        ("set alice", "required"),
        ("set alice --default --gpus 1", "cannot be used with"),
        ("set alice --gpus 1.5", "a whole number, or unlimited"),
        ("set alice --gpus 4294967295", "--gpus must be a whole number from 0 to 1000000"),
    ] {
        let refused = cluster.cli_fails(0, &Vec::from_iter(["share"].into_iter().chain(line.split(' '))));
        assert!(refused.contains(said), "{line}: {refused}");
    }
    for body in [json!({"gpus": 1}), json!({"client": "bob"}), json!({"client": "bob", "gpus": -1})] {
        assert_eq!(cluster.client.post(0, "/shares/set", "bad", &body).await.unwrap().status, 422, "{body}");
    }
    assert!(cluster.cli(0, &["audit"]).contains("share_set"));

    let operator = cluster.client.with_token(&cluster.create_token(0, "operator", "operate,submit"));
    for (path, body) in [
        ("/shares/set", json!({"client": "alice", "cpus": 99})),
        ("/shares/unset", json!({"client": "alice"})),
        ("/shares/visibility", json!({"public": true})),
    ] {
        for caller in [&alice.api, &operator] {
            assert_eq!(caller.post(0, path, "own", &body).await.unwrap().status, 403, "{path}");
        }
    }
    let scraper = cluster.client.with_token(&cluster.create_token(0, "scraper", "metrics"));
    assert_eq!(scraper.get(0, "/shares").await.unwrap().status, 403);
    assert_eq!(alice.get("/shares").await["own"]["limit"], json!({"gpus": null, "cpus": 8}));
    assert!(!bob.get("/shares").await.to_string().contains("alice"));
}
