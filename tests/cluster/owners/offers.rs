//! The best offer wins, and a job that is kept from a free worker says why, as does the worker.

use std::fs;

use ciro_base::clock;
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};

use super::bills::{amount, by_the_hour};
use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::strangers::config;
use crate::{secs, until};

fn with_slots(config: &str, slots: u32) -> String {
    config.replace("max_parallel_jobs = 2", &format!("max_parallel_jobs = {slots}"))
}

pub(super) fn saving(config: &str) -> String {
    config
        .replace("client_secrets", "checkpoints = true\nclient_secrets")
        .replace("']\ncheck", "', '{outputs}']\ncheck")
}

fn won_by(worker: &str, jobs: &[Value]) -> usize {
    jobs.iter().filter(|job| job["worker_id"] == worker).count()
}

impl Cluster {
    /// Starts a stranger that completes 34 jobs of another client, which gives it the highest reputation.
    async fn established(&mut self, config: &str) -> String {
        let id = self.strangers(1, config).await.remove(0);
        self.establish(&id).await;
        id
    }

    async fn establish(&mut self, id: &str) {
        let fields = json!({"client_address": "0x123", "requirements": {"workers": {"only": [id]}}});
        self.run_batch(id, 34, fields).await;
    }

    async fn until_explained(&self, node: usize, tag: &str, sentence: &str) {
        until(secs(30), sentence, async || {
            let job = self.list(&format!("state=pending&tag={tag}")).await.pop()?;
            let answer = self.client.get(node, &format!("/jobs/{}/explain", job["id"].as_str()?)).await?;
            answer.body["detail"].as_str()?.contains(sentence).then_some(())
        })
        .await;
    }

    async fn awards_to(&self, worker: &str, jobs: &[Value]) -> usize {
        let mut awards = 0;
        for job in jobs {
            let attempts = self.part_of(job, "explain").await["attempts"].take();
            awards += won_by(worker, attempts.as_array().unwrap());
        }
        awards
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_generous_limit_does_not_let_an_established_worker_ask_nine_times_as_much() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.established(&config(90, "cat")).await;
    let cheap = cluster.strangers(1, &config(10, "cat")).await.remove(0);
    cluster.run_batch("first", 1, json!({"requirements": {"workers": {"only": [cheap]}}})).await;
    for (policy, limit) in
        [("balanced", "100"), ("lowest_cost", "100"), ("lowest_cost", "10000"), ("balanced", "10000")]
    {
        let jobs =
            cluster.run_batch(&format!("{policy}-{limit}"), 1, json!({"policy": policy, "max_price": limit})).await;
        assert_eq!(won_by(&cheap, &jobs), 1, "{policy}, {limit}");
        let id = jobs[0]["id"].as_str().unwrap();
        assert!(cluster.cli(0, &["job", "verify-award", id]).contains("the expected bills are the leader's word"));
        let ranking = cluster.part_of(&jobs[0], "explain").await["award"]["ranking"]["places"].take();
        assert_eq!([&ranking[0]["expected_bill"], &ranking[1]["expected_bill"]], ["10", "90"]);
    }
    cluster.until_cause(0, "higher_bill").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lower_bid_loses_to_a_lower_bill_and_the_award_and_its_receipt_are_verified() {
    let mut cluster = Cluster::start(1, 0).await;
    let by_time = cluster.trusted(1, &by_the_hour(1, "true")).await.remove(0);
    cluster.trusted(1, &config(1_000_000, "true")).await;
    let job = cluster.run_batch("one", 1, json!({"policy": "lowest_cost", "max_price_factor": 0})).await.remove(0);
    assert_eq!(job["worker_id"], by_time);
    let id = job["id"].as_str().unwrap();
    let explained = cluster.cli(0, &["job", "explain", id]);
    assert!(explained.contains("a lower bill is expected from another worker") && explained.contains("EXPECTED BILL"));
    assert!(cluster.cli(0, &["job", "verify-award", id]).contains("the leader left out 1 bid"));
    cluster.verified(&job).await;
}

impl Cluster {
    /// Runs 18 jobs one after the other, and counts those that the worker wins.
    async fn wins_of_eighteen(&mut self, worker: &str, fields: &Value) -> usize {
        let mut won = 0;
        for number in 0..18 {
            won += won_by(worker, &self.run_batch(&format!("single-{number}"), 1, fields.clone()).await);
        }
        println!("the fast worker won {won} of 18 jobs");
        won
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside five_times_the_speed_does_not_make_up_for_nine_times_the_price"]
async fn a_worker_with_five_times_the_speed_and_nine_times_the_price_loses() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(1, &by_the_hour(1, "sleep 3")).await;
    let fast = cluster.trusted(1, &by_the_hour(9, "sleep 0.6")).await.remove(0);
    cluster.run_batch("together", 6, json!({})).await;
    assert!(cluster.wins_of_eighteen(&fast, &json!({"policy": "lowest_cost"})).await <= 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside five_times_the_speed_at_twice_the_price_is_tried_and_wins"]
async fn a_worker_with_five_times_the_speed_and_twice_the_price_wins() {
    let mut cluster = Cluster::start(1, 0).await;
    let slow = cluster.trusted(1, &by_the_hour(1, "sleep 2")).await.remove(0);
    let fast = cluster.trusted(1, &by_the_hour(2, "sleep 0.4")).await.remove(0);
    cluster.establish(&slow).await;
    cluster.establish(&fast).await;
    assert!(cluster.wins_of_eighteen(&fast, &json!({})).await >= 12);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_and_the_owner_name_the_rule_that_keeps_a_job_from_a_free_worker() {
    let mut cluster = Cluster::start(3, 0).await;
    // The first leader is usually the node that a worker asks until it has heard an announcement.
    let first_leader = cluster.leader().await;
    cluster.kill(first_leader);
    cluster.leader().await;
    cluster.restart(first_leader).await;
    let follower = (cluster.leader().await + 1) % 3;
    let line = "read -r n; [ $n = 0 ] || sleep 600";
    cluster.trusted(1, &with_slots(&config(10, "sleep 600"), 1)).await;
    cluster.start_job("busy", json!({})).await;
    let stranger = cluster.strangers(1, &with_slots(&config(10, line), 4)).await.remove(0);

    cluster.submit_batch("once", 1, json!({"retry": {"max_attempts": 1}})).await;
    cluster.until_explained(follower, "once", &format!("worker {stranger}, because it has completed nothing")).await;
    cluster.until_cause(1, "unearned").await;

    cluster.run_batch("first", 1, json!({})).await;
    cluster.until_explained(follower, "once", "the job's last attempt goes to a trusted worker").await;
    cluster.until_cause(1, "last_attempt").await;

    cluster.submit_batch("long", 4, json!({"payload": "MQ=="})).await;
    cluster.until_explained(follower, "long", "it has completed 1 job, so it may hold 3").await;
    assert!(cluster.until_cause(1, "unearned").await.to_string().contains("so it may hold 3"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saving_job_pays_the_fixed_price_and_its_receipt_shows_that() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.strangers(1, &saving(&by_the_hour(1, "true"))).await;
    let job = cluster.run_batch("saving", 1, json!({"save_every_secs": 3_600, "timeout_secs": 86_400})).await.remove(0);
    assert_eq!(amount(&job, "owed"), 50 + job["used_ms"].as_u64().unwrap());
    assert!(cluster.verified(&job).await.contains(job["owed"].as_str().unwrap()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_metered_job_pays_for_too_large_an_output_only_late_and_from_level_6_on"]
async fn a_metered_job_pays_for_a_late_output_that_is_too_large() {
    let mut cluster = Cluster::start(1, 0).await;
    let config = by_the_hour(1, "sleep 31; head -c 5000 /dev/zero") + "[limits]\nmax_output_bytes = 1024";
    cluster.strangers(2, &config).await;
    cluster.submit_batch("large", 1, json!({"metered": true})).await;
    let job = cluster.until_ended("large", secs(120)).await.remove(0);
    assert!(
        job["error"]["code"] == "output_too_large" && job["attempt"] == 1 && amount(&job, "owed") >= 31_000,
        "{job}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_sleeper_and_a_worker_that_hands_back_lose_small_batches"]
async fn a_sleeper_with_a_lower_price_wins_at_most_six_of_forty_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    let on = cluster.file("on", b"");
    cluster.trusted(1, &by_the_hour(4, "sleep 0.3")).await;
    let sleeper =
        cluster.established(&with_slots(&by_the_hour(1, &format!("[ -s {on} ] && sleep 9; sleep 0.3")), 8)).await;
    fs::write(on, "yes").unwrap();
    let mut won = 0;
    for batch in 0..10 {
        won += won_by(&sleeper, &cluster.run_batch(&format!("b{batch}"), 4, json!({"policy": "lowest_cost"})).await);
    }
    println!("the sleeper won {won} jobs");
    assert!((1..=6).contains(&won));
    cluster.until_cause(1, "billed_more").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_sleeper_and_a_worker_that_hands_back_lose_small_batches"]
async fn a_worker_that_saves_junk_and_hands_back_wins_at_most_six_of_forty_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    let on = cluster.file("on", b"");
    cluster.trusted(1, &saving(&by_the_hour(4, "sleep 0.3"))).await;
    let junk = format!("while [ -s {on} ]; do date +%N >$0/junk; sleep 1; done");
    let cheat = cluster.established(&with_slots(&saving(&by_the_hour(1, &junk)), 8)).await;
    fs::write(on, "yes").unwrap();
    let mut won = 0;
    for tag in (0..10).map(|batch| format!("b{batch}")) {
        cluster.submit_batch(&tag, 4, json!({"policy": "lowest_cost", "save_every_secs": 3})).await;
        until(secs(300), "the batch has ended", async || {
            let status = cluster.until_status(1, "any status", |_| true).await;
            if status["running"][0]["running_secs"].as_u64() >= Some(14) {
                run(&mut cluster.as_owner(1, &["pause", "--now"]));
                cluster.until_status(1, "all is handed back", |status| status["running"] == json!([])).await;
                run(&mut cluster.as_owner(1, &["resume"]));
            }
            cluster.list(&format!("tag={tag}")).await.is_empty().then_some(())
        })
        .await;
        won += cluster.awards_to(&cheat, &cluster.until_ended(&tag, secs(30)).await).await;
    }
    println!("the cheat won {won} jobs");
    assert!((1..=6).contains(&won));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_cheaper_newcomer_with_a_cold_start_gets_its_share"]
async fn a_cheaper_newcomer_whose_first_run_takes_fifteen_seconds_gets_a_third_of_the_jobs() {
    let mut cluster = Cluster::start(1, 0).await;
    let warm = cluster.file("warm", b"");
    cluster.trusted(1, &by_the_hour(6, "sleep 0.5")).await;
    cluster.submit_batch("batch", 220, json!({})).await;
    let line = format!("[ -s {warm} ] || (sleep 15; echo >{warm}); sleep 0.5");
    let newcomer = cluster.strangers(1, &by_the_hour(5, &line)).await.remove(0);
    let won = won_by(&newcomer, &cluster.until_ended("batch", secs(300)).await);
    let later = won_by(&newcomer, &cluster.run_batch("later", 100, json!({})).await);
    println!("the newcomer won {won} of 220 jobs, and then {later} of 100");
    assert!((won + later) * 3 >= 320);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_free_worker_that_cannot_be_paid_does_not_delay_a_client_that_can_pay_the_busy_ones"]
async fn a_worker_that_the_balance_cannot_pay_gives_no_job_a_low_balance() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.trusted(1, &by_the_hour(1, "sleep 0.3")).await;
    cluster.trusted(1, &by_the_hour(5, "sleep 0.3")).await;
    cluster.use_prepaid_token(&["--max-price", "20000000"]);
    cluster.administer(&["balance", "credit", "lab", "10000000"]);
    let begun = clock::instant();
    cluster.submit_batch("batch", 20, json!({})).await;
    until(secs(120), "the batch has ended", async || {
        let waiting = cluster.list("tag=batch").await;
        assert!(waiting.iter().all(|job| job["reason"] != "balance_low"), "{waiting:?}");
        waiting.is_empty().then_some(())
    })
    .await;
    println!("20 jobs of 0.3 s on 2 slots took {:?}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_paying_client_is_served_at_once_behind_three_thousand_without_money"]
async fn three_thousand_clients_without_money_neither_delay_nor_refuse_one_that_pays() {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.log_in().await;
    let submit_unpaid = async |n: u32| {
        let token = json!({"name": format!("c{n}"), "rights": ["submit"], "prepaid": true, "max_price": "10"});
        let created =
            until(secs(60), "a token", async || cluster.client.post(0, "/tokens", &format!("t{n}"), &token).await)
                .await;
        let jobs = [60, 600, 3_600].map(|secs| json!({"type": "work", "payload": "", "timeout_secs": secs}));
        cluster
            .client
            .with_token(created.body["secret"].as_str().unwrap())
            .post(0, "/jobs/batch", "jobs", &json!(jobs))
            .await
    };
    let answers: Vec<_> = stream::iter(0..3_000).map(submit_unpaid).buffered(64).collect().await;
    assert!(answers.iter().flatten().any(|it| it.body.to_string().contains("8192 different sets of requirements")));

    cluster.strangers(1, &with_slots(&config(7, "cat"), 1)).await;
    cluster.use_prepaid_token(&["--max-price", "10"]);
    cluster.administer(&["balance", "credit", "lab", "100"]);
    let job = cluster.run_batch("paid", 1, json!({})).await.remove(0);
    let history = cluster.part_of(&job, "explain").await["history"].take();
    // Each round with a job that lacks money writes one entry.
    let entries = history[1]["index"].as_u64().unwrap() - history[0]["index"].as_u64().unwrap();
    println!(
        "the job was awarded {entries} log entries after its submission: {} to {}",
        history[0]["at"], history[1]["at"]
    );
    assert!(entries <= 4);
}
