//! Callbacks while their receivers fail or hang and leaders die: every end of a job is reported, always under the same
//! id.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::tasks::Tasks;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::{Value, json};
use sha2::Sha256;

use crate::harness::cluster::{Cluster, NETWORK};
use crate::harness::receiver::{Callback, Receiver};
use crate::{secs, until};

const SECRET: &str = "shared secret of the test";

/// Jobs of type `noop` that a test submitted itself: the path of the callback by job id.
type Expected = BTreeMap<String, String>;

async fn submit(cluster: &Cluster, expected: &mut Expected, receiver: &Receiver, path: &str) -> String {
    let number = expected.len();
    let path = format!("{path}/{number}");
    let body = json!({"type": "noop", "payload": "", "tags": [path], "callback_url": receiver.url(&path)});
    let key = format!("callback-{path}");
    let id = until(secs(20), "a job is accepted", async || {
        let node = cluster.running()[number % cluster.running().len()];
        let answer = cluster.client.post_within(node, "/jobs", &key, &body, secs(3)).await?;
        assert!(matches!(answer.status, 200 | 201 | 429 | 503), "{answer:?}");
        answer.body["id"].as_str().filter(|_| answer.status < 300).map(str::to_owned)
    })
    .await;
    expected.insert(id.clone(), path);
    id
}

async fn callback(cluster: &Cluster, id: &str) -> Option<Value> {
    let node = cluster.running()[0];
    Some(cluster.client.get(node, &format!("/jobs/{id}")).await?.body["callback"].clone())
}

/// Every job's end was accepted at its own path, each time with the same id, the same body and a valid signature.
fn all_delivered_once(expected: &Expected, received: &[Callback]) {
    let mut events = BTreeSet::new();
    for (job, path) in expected {
        let mine: Vec<&Callback> = received.iter().filter(|received| received.path == *path).collect();
        assert!(mine.iter().any(|received| received.status == 200), "no callback for {job} at {path}");
        let bodies: BTreeSet<&str> = mine.iter().map(|received| received.text.as_str()).collect();
        assert_eq!(bodies.len(), 1, "a repeated callback has another body: {bodies:?}");
        let first = mine[0];
        assert_eq!(
            (first.body["job"]["id"].as_str(), &first.body["job"]["tags"]),
            (Some(job.as_str()), &json!([path]))
        );
        let event = first.body["event_id"].as_str().unwrap();
        assert!(event.starts_with(&format!("{NETWORK}-")), "{event}");
        assert!(events.insert(event.to_owned()), "{event} names two ends");
        assert!(mine.iter().all(|received| received.header("idempotency-key") == event));
        mine.iter().for_each(|received| signed(received));
    }
}

fn signed(received: &Callback) {
    let mut mac = Hmac::<Sha256>::new_from_slice(SECRET.as_bytes()).unwrap();
    mac.update(format!("{}.{}", received.header("x-ciro-timestamp"), received.text).as_bytes());
    assert_eq!(received.header("x-ciro-signature"), format!("sha256={}", hex::encode(mac.finalize().into_bytes())));
    assert_eq!(received.header("content-type"), "application/json");
    assert!(received.header("user-agent").starts_with("ciro-coordinator/"), "{received:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callbacks_arrive_although_receivers_fail_or_hang_and_the_leader_dies() {
    let tasks = Tasks::new();
    let (receiver, hanging) = (Receiver::start(u32::MAX, &tasks).await, Receiver::start(0, &tasks).await);
    let mut cluster = Cluster::start_with(3, 0, &[("CIRO__CALLBACKS__SECRET", SECRET)]).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;

    // One receiver never answers. It gets callbacks before and after those of the others.
    let (mut expected, mut hung) = (Expected::new(), Expected::new());
    for _ in 0..40 {
        submit(&cluster, &mut hung, &hanging, "/hang").await;
    }
    let mut flaky = vec![];
    for _ in 0..20 {
        flaky.push(submit(&cluster, &mut expected, &receiver, "/flaky").await);
        submit(&cluster, &mut expected, &receiver, "/fine").await;
    }
    let fine = |receiver: &Receiver| receiver.taken().keys().filter(|path| path.starts_with("/fine")).count();
    until(secs(20), "the working receiver has all callbacks although others fail or hang", async || {
        (fine(&receiver) == 20).then_some(())
    })
    .await;
    until(secs(20), "the failing and the hanging receiver were tried", async || {
        let tried =
            |path: &str, all: &[Callback]| all.iter().filter(|received| received.path.starts_with(path)).count();
        (tried("/flaky", &receiver.received()) >= 20 && tried("/hang", &hanging.received()) >= 1).then_some(())
    })
    .await;
    until(secs(20), "a refused callback waits for its next try", async || {
        (callback(&cluster, &flaky[0]).await?["state"] == "waiting").then_some(())
    })
    .await;

    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);
    for _ in 0..5 {
        submit(&cluster, &mut expected, &receiver, "/fine").await;
    }
    receiver.recover();
    until(secs(40), "the next leader delivers all callbacks", async || {
        (receiver.taken().len() == expected.len()).then_some(())
    })
    .await;
    all_delivered_once(&expected, &receiver.received());
    for id in expected.keys() {
        until(secs(20), "the delivery is recorded", async || {
            (callback(&cluster, id).await?["state"] == "delivered").then_some(())
        })
        .await;
    }
    let states: BTreeSet<String> = states_of(&cluster, hung.keys()).await;
    assert_eq!(states, BTreeSet::from(["waiting".to_owned()]), "callbacks to the hanging receiver still wait");
    let repeats = receiver.received().iter().filter(|received| received.status == 200).count() - expected.len();
    println!(
        "{} callbacks delivered, {repeats} of them repeatedly; {} tries in all",
        expected.len(),
        receiver.received().len()
    );
    cluster.finish().await;
    tasks.cancel();
}

async fn states_of(cluster: &Cluster, ids: impl Iterator<Item = &String>) -> BTreeSet<String> {
    let mut states = BTreeSet::new();
    for id in ids {
        states.insert(callback(cluster, id).await.unwrap()["state"].as_str().unwrap().to_owned());
    }
    states
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside callbacks_arrive_although_receivers_fail_or_hang_and_the_leader_dies"]
async fn no_callback_is_lost_when_leaders_die_while_sending() {
    let tasks = Tasks::new();
    let receiver = Receiver::start(1, &tasks).await;
    let mut cluster = Cluster::start_with(3, 0, &[("CIRO__CALLBACKS__SECRET", SECRET)]).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    let mut expected = Expected::new();
    for _ in 0..4 {
        for turn in 0..30 {
            submit(&cluster, &mut expected, &receiver, if turn % 3 == 0 { "/flaky" } else { "/fine" }).await;
        }
        let leader = cluster.leader().await;
        cluster.kill(leader);
        cluster.leader().await;
        cluster.restart(leader).await;
    }
    until(secs(60), "all callbacks are delivered", async || (receiver.taken().len() == expected.len()).then_some(()))
        .await;
    all_delivered_once(&expected, &receiver.received());
    let twice = receiver.taken().values().filter(|received| received.len() > 1).count();
    println!("{} callbacks, {} tries, {twice} delivered more than once", expected.len(), receiver.received().len());
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_shows_the_tries_of_a_waiting_callback_unless_there_is_no_leader() {
    let tasks = Tasks::new();
    let receiver = Receiver::start(u32::MAX, &tasks).await;
    let mut cluster = Cluster::start(3, 0).await;
    let id = submit(&cluster, &mut Expected::new(), &receiver, "/flaky").await;
    let alone = cluster.follower().await;
    cluster.client.cancel(alone, &id).await;
    for node in 0..3 {
        let path = format!("/jobs/{id}");
        let shown = until(secs(20), &format!("node {node} shows an error of the callback"), async || {
            let callback = cluster.client.get(node, &path).await?.body["callback"].clone();
            (callback["error"] != Value::Null).then_some(callback)
        })
        .await;
        assert_eq!((&shown["state"], &shown["error"]), (&json!("waiting"), &json!("http_503")), "{shown}");
        assert!(shown["tries"].as_u64().is_some_and(|tries| tries > 0), "{shown}");
    }
    let others: Vec<usize> = (0..3).filter(|node| *node != alone).collect();
    others.iter().for_each(|node| cluster.kill(*node));
    let shown = callback(&cluster, &id).await.unwrap();
    assert_eq!((&shown["state"], &shown["tries"], &shown["error"]), (&json!("waiting"), &Value::Null, &Value::Null));
    for node in others {
        cluster.restart(node).await;
    }
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callbacks_to_private_addresses_are_refused_also_by_host_name() {
    let tasks = Tasks::new();
    let receiver = Receiver::start(0, &tasks).await;
    let cluster = Cluster::start_with(1, 0, &[("CIRO__CALLBACKS__ALLOW_PRIVATE", "false")]).await;
    let port = receiver.address.rsplit_once(':').unwrap().1;
    let body = |url: String| json!({"type": "noop", "payload": "", "callback_url": url});
    let refused = cluster.client.post(0, "/jobs", "a", &body(receiver.url("/fine"))).await.unwrap();
    assert_eq!(
        (refused.status, refused.code(), &refused.body["field"]),
        (422, "invalid_field", &json!("callback_url"))
    );
    assert!(refused.body["hint"].as_str().unwrap().contains("callbacks.allow_private"), "{refused:?}");

    let named = body(format!("http://localhost:{port}/fine"));
    let id = cluster.client.post(0, "/jobs", "b", &named).await.unwrap().body["id"].as_str().unwrap().to_owned();
    assert_eq!(callback(&cluster, &id).await.unwrap()["state"], "not_due");
    cluster.client.delete(0, &format!("/jobs/{id}")).await.unwrap();
    let given_up = until(secs(10), "the callback is given up", async || {
        callback(&cluster, &id).await.filter(|callback| callback["state"] == "given_up")
    })
    .await;
    assert_eq!((&given_up["error"], &given_up["tries"]), (&json!("forbidden_address"), &json!(1)));
    assert!(receiver.received().is_empty(), "{:?}", receiver.received());
    cluster.finish().await;
    tasks.cancel();
}
