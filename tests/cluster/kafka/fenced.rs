//! A leader that is paused while it sends a transaction, and continues when another node leads.

use ciro_base::tasks::Tasks;
use ciro_kafka::Delivery;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Produced};
use crate::kafka::fixture::Fixture;
use crate::{secs, until};

const ROUNDS: usize = 3;
const JOBS: usize = 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_delivery_is_exactly_once_when_the_leader_dies"]
async fn kafka_transactions_of_a_deposed_leader_are_fenced() {
    let apache = Apache::shared().await;
    let tasks = Tasks::new();
    let fixture = Fixture::new(&apache.bootstrap, "fenced", Delivery::ExactlyOnce, &tasks);
    let mut cluster = Cluster::start_as(3, 0, &fixture.network, fixture.settings()).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    fixture.topic(&fixture.topics.results).await;
    let mut produced = Produced::default();
    for round in 0..ROUNDS {
        let (old, follower) = (cluster.leader().await, cluster.follower().await);
        // While the broker is paused, the leader can not end its transaction.
        let _resume = apache.resume_on_drop();
        apache.pause();
        for number in 0..JOBS {
            let name = format!("job-{round}-{number:03}");
            let body = json!({"type": "noop", "payload": "", "tags": [name]});
            cluster.client.accepted(follower, &name, &body).await;
            produced.good.insert(name);
        }
        until(secs(20), "the jobs end", async || {
            let status = cluster.client.get(old, "/status").await?.body;
            (status["jobs"]["completed"].as_u64()? >= produced.good.len() as u64).then_some(())
        })
        .await;
        cluster.pause(old);
        apache.resume();
        let new = cluster.leader().await;
        assert_ne!(new, old);
        until(secs(60), "the new leader delivers", async || {
            let status = cluster.client.get(new, "/kafka/status").await?.body;
            (status["undelivered"] == 0).then_some(())
        })
        .await;
        tokio::time::sleep(secs(2)).await;
        println!("round {round}: node {old} wakes, node {new} leads");
        cluster.resume(old);
    }
    checks::check_all(&cluster.client, &fixture, &produced).await;
    cluster.finish().await;
    tasks.cancel();
}
