//! A broker that requires a login: nodes authenticate with name and password, and report when these are wrong.

use ciro_base::tasks::Tasks;
use ciro_kafka::Delivery;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::kafka::broker::Apache;
use crate::kafka::checks::{self, Produced};
use crate::kafka::fixture::{Fixture, with_headers};
use crate::kafka::records::job;
use crate::{secs, until};

const USER: &str = "ciro";
const PASSWORD: &str = "a word that brokers know";
const CLIENT: &str = "0xc11e47";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside kafka_tls_needs_a_trusted_certificate"]
async fn kafka_broker_with_a_login_needs_the_right_password() {
    let tasks = Tasks::new();
    let apache = Apache::start_with_login(USER, PASSWORD);
    let fixture = Fixture::new(&apache.bootstrap, "sasl", Delivery::ExactlyOnce, &tasks);
    let settings = settings(&fixture, &apache, "sasl_plaintext", "PLAIN", "some other word");
    let mut cluster = Cluster::start_as(3, 0, &fixture.network, settings).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;

    for node in 0..3 {
        let why = until(secs(60), &format!("node {node} reports a failed login"), async || {
            let status = cluster.client.get(node, "/kafka/status").await?.body;
            let why = status["last_error"].as_str()?.to_owned();
            (status["state"] == "down" && why.to_lowercase().contains("authentication")).then_some(why)
        })
        .await;
        println!("node {node}: {why}");
        assert!(!why.contains("other word"), "{why}");
        let health = cluster.client.get(node, "/health").await.expect("the node answers");
        assert_eq!((health.status, &health.body["components"]["kafka"]["status"]), (200, &json!("degraded")));
    }

    cluster.set("CIRO__KAFKA__SASL_PASSWORD", PASSWORD);
    for node in 0..3 {
        cluster.kill(node);
        cluster.restart(node).await;
    }
    fixture.topic(&fixture.topics.results).await;
    let mut produced = Produced::default();
    let names: Vec<String> = (0..40).map(|number| format!("job-{number:05}")).collect();
    let messages = names.iter().enumerate().map(|(number, name)| job(&fixture, name, number));
    fixture.produce(messages.collect()).await;
    produced.good.extend(names);
    produced.good.insert("job-of-a-client".to_owned());
    fixture.produce(vec![of_a_client(&fixture)]).await;
    checks::check_all(&cluster.client, &fixture, &produced).await;

    let list = cluster.client.get(1, "/jobs?state=all&limit=1000").await.expect("the node answers").body;
    let ours = list["jobs"].as_array().unwrap().iter().find(|job| job["tags"] == json!(["job-of-a-client"])).unwrap();
    assert_eq!((&ours["client_address"], &ours["source"]), (&json!(CLIENT), &json!("kafka")), "{ours}");
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "kafka-tls"), ignore = "needs the feature kafka-tls, as scripts/test.sh has it")]
async fn kafka_tls_needs_a_trusted_certificate() {
    let tasks = Tasks::new();
    let apache = Apache::start_with_login_by_tls(USER, PASSWORD);
    let fixture = Fixture::new(&apache.bootstrap, "tls", Delivery::ExactlyOnce, &tasks);
    let settings = settings(&fixture, &apache, "sasl_ssl", "SCRAM-SHA-512", PASSWORD);
    let mut cluster = Cluster::start_as(1, 0, &fixture.network, settings).await;
    cluster.add_noop_worker();
    cluster.workers_online(1).await;
    let why = until(secs(60), "the node says that it does not trust the broker", async || {
        let status = cluster.client.get(0, "/kafka/status").await?.body;
        let why = status["last_error"].as_str()?.to_owned();
        (status["state"] == "down" && why.contains("certificate")).then_some(why)
    })
    .await;
    println!("{why}");

    cluster.set("CIRO__KAFKA__SSL_CA_FILE", apache.certificate().to_str().unwrap());
    cluster.kill(0);
    cluster.restart(0).await;
    fixture.topic(&fixture.topics.results).await;
    let mut produced = Produced::default();
    produced.good.extend((0..40).map(|number| format!("job-{number:05}")));
    let messages = produced.good.iter().enumerate().map(|(number, name)| job(&fixture, name, number));
    fixture.produce(messages.collect()).await;
    checks::check_all(&cluster.client, &fixture, &produced).await;
    cluster.finish().await;
    tasks.cancel();
}

/// Settings for nodes that log in.
fn settings(
    fixture: &Fixture,
    apache: &Apache,
    protocol: &str,
    mechanism: &str,
    password: &str,
) -> Vec<(String, String)> {
    let mut settings = fixture.settings();
    settings.retain(|(name, _)| name != "CIRO__KAFKA__BOOTSTRAP_SERVERS");
    let address = apache.with_login();
    let login = [
        ("BOOTSTRAP_SERVERS", address.as_str()),
        ("SECURITY_PROTOCOL", protocol),
        ("SASL_MECHANISM", mechanism),
        ("SASL_USERNAME", USER),
        ("SASL_PASSWORD", password),
    ];
    settings.extend(login.map(|(name, value)| (format!("CIRO__KAFKA__{name}"), value.to_owned())));
    settings
}

/// A job with a client address.
fn of_a_client(fixture: &Fixture) -> ciro_kafka::Message {
    let body = json!({"type": "noop", "payload": "", "tags": ["job-of-a-client"], "client_address": CLIENT});
    let plain = job(fixture, "job-of-a-client", 2);
    let value = Some(body.to_string().into_bytes());
    with_headers(ciro_kafka::Message { value, ..plain }, &[("content-type", "application/json")])
}
