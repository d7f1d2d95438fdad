//! Checks that a healthy cluster read everything from Kafka and delivered everything to it:
//!
//! * On every node the replicated offsets are at the end of the job topic.
//! * Every valid job is on every node once, and completed. There are no others.
//! * Every invalid record is once in the dead-letter queue, and once on the dead-letter topic.
//! * A reader of committed records gets each result once. With at-least-once delivery, this holds after repetitions
//!   with the same id are removed (`ce_id`; for dead letters `dlq.id`).

use std::collections::{BTreeMap, BTreeSet};

use ciro_kafka::{Delivery, Record};
use serde_json::Value;

use crate::harness::client::Client;
use crate::kafka::fixture::{Fixture, header};
use crate::{secs, until};

/// What a test produced, by name. A repeated record keeps its name.
#[derive(Default)]
pub struct Produced {
    pub good: BTreeSet<String>,
    /// Valid jobs whose results a lost cluster delivered, and which its restored successor does not know. Their results
    /// may be sent again.
    pub forgotten: BTreeSet<String>,
    /// Invalid records, by key.
    pub poison: BTreeSet<String>,
}

/// The number of records that came again with the same id.
#[derive(Debug, PartialEq, Eq)]
pub struct Repeats {
    pub results: usize,
    pub letters: usize,
}

pub async fn check_all(client: &Client, fixture: &Fixture, produced: &Produced) -> Repeats {
    offsets_reach_the_end(client, fixture).await;
    all_ended(client, produced).await;
    all_delivered(client).await;
    let mut ids = BTreeSet::new();
    for node in 0..client.nodes() {
        let jobs = jobs_on(client, node).await;
        let names: BTreeSet<String> = jobs.values().cloned().collect();
        assert_eq!(names.len(), jobs.len(), "node {node} has two jobs of one name");
        assert_eq!(names, produced.good, "node {node}");
        ids.extend(jobs.into_iter().filter(|(_, name)| !produced.forgotten.contains(name)).map(|(id, _)| id));
    }
    let results = results_once(fixture, &ids).await;
    let letters = letters_once(client, fixture, produced).await;
    let repeats = Repeats { results, letters };
    println!("kafka checks: {} jobs, {} dead letters, {repeats:?}", produced.good.len(), produced.poison.len());
    if fixture.delivery == Delivery::ExactlyOnce {
        assert_eq!(repeats, Repeats { results: 0, letters: 0 }, "exactly once");
    }
    repeats
}

/// Waits until every node has read all records.
pub async fn offsets_reach_the_end(client: &Client, fixture: &Fixture) {
    let ends = fixture.ends().await;
    for node in 0..client.nodes() {
        until(secs(240), &format!("node {node}: the offsets reach {ends:?}"), async || {
            let intake = intake_of(client, node, &fixture.topics.jobs).await?;
            ends.iter().all(|(number, end)| *end == 0 || intake.get(number) == Some(end)).then_some(())
        })
        .await;
    }
}

/// The replicated next offset of each partition of `topic`, according to `node`.
pub async fn intake_of(client: &Client, node: usize, topic: &str) -> Option<BTreeMap<u32, u64>> {
    let status = client.get(node, "/kafka/status").await?.body;
    let partition = |of: &Value| Some((u32::try_from(of["partition"].as_u64()?).ok()?, of["next_offset"].as_u64()?));
    Some(status["intake"].as_array()?.iter().filter(|of| of["topic"] == *topic).filter_map(partition).collect())
}

async fn all_ended(client: &Client, produced: &Produced) {
    until(secs(240), "every job ends", async || {
        let jobs = client.get(0, "/status").await?.body["jobs"].clone();
        let count = |state: &str| jobs[state].as_u64().unwrap_or(0);
        let open = count("pending") + count("assigned") + count("running");
        (open == 0 && count("completed") >= produced.good.len() as u64).then_some(())
    })
    .await;
}

/// Waits until every node shows all events as delivered.
pub async fn all_delivered(client: &Client) {
    for node in 0..client.nodes() {
        until(secs(120), &format!("node {node}: all is delivered"), async || {
            let status = client.get(node, "/kafka/status").await?.body;
            (status["undelivered"] == 0).then_some(())
        })
        .await;
    }
}

/// The names of completed jobs of type `noop` on `node`, by id.
async fn jobs_on(client: &Client, node: usize) -> BTreeMap<String, String> {
    let mut jobs = BTreeMap::new();
    let mut cursor = String::new();
    loop {
        let page = format!("/jobs?state=all&limit=1000{cursor}");
        let answer = client.get(node, &page).await.expect("a healed node lists");
        assert_eq!(answer.status, 200, "{answer:?}");
        let noops = answer.body["jobs"].as_array().expect("a list of jobs").iter().filter(|job| job["type"] == "noop");
        for job in noops {
            assert_eq!(job["state"], "completed", "{job}");
            let text = |field: &Value| field.as_str().expect("text").to_owned();
            assert!(jobs.insert(text(&job["id"]), text(&job["tags"][0])).is_none(), "{job} is listed twice");
        }
        match answer.body["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return jobs,
        }
    }
}

/// Returns the number of repeated results.
async fn results_once(fixture: &Fixture, jobs: &BTreeSet<String>) -> usize {
    let records = fixture.all(&fixture.topics.results).await;
    let first = by_id(&records, "ce_id");
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for record in first.values() {
        let key = String::from_utf8(record.key.clone().expect("a result has a key")).unwrap();
        *counts.entry(key).or_default() += 1;
    }
    for id in jobs {
        assert_eq!(counts.get(id), Some(&1), "results of job {id}");
    }
    records.len() - first.len()
}

/// Returns the number of repeated dead letters.
async fn letters_once(client: &Client, fixture: &Fixture, produced: &Produced) -> usize {
    let sent = fixture.all(&fixture.topics.jobs).await;
    let is_poison = |record: &Record| record.key.as_deref().is_some_and(|key| is_among(&produced.poison, key));
    let places = |record: &Record| (record.partition.number, record.offset);
    let poison: BTreeSet<(u32, u64)> = sent.iter().filter(|record| is_poison(record)).map(places).collect();
    assert_eq!(poison.len(), produced.poison.len(), "an invalid record was produced twice");
    let records = fixture.all(&fixture.topics.dead_letters()).await;
    let first = by_id(&records, "dlq.id");
    let found: Vec<(u32, u64)> = first.values().map(|record| original(record)).collect();
    let once: BTreeSet<(u32, u64)> = found.iter().copied().collect();
    assert_eq!(found.len(), once.len(), "a dead letter came again under another id");
    assert_eq!(once, poison, "dead letters on their topic");
    for record in first.values() {
        let source = sent.iter().find(|sent| places(sent) == original(record)).unwrap();
        assert_eq!((&record.key, &record.value), (&source.key, &source.value), "a dead letter differs from its record");
    }
    for node in 0..client.nodes() {
        let queue = client.get(node, "/kafka/dead-letter-queue?limit=1000").await.expect("the node answers").body;
        assert_eq!(queue["size"], poison.len(), "node {node}");
        let entries = queue["entries"].as_array().expect("entries");
        let number = |entry: &Value, field: &str| entry[field].as_u64().expect("a number");
        let queued: BTreeSet<(u32, u64)> = entries
            .iter()
            .map(|entry| (u32::try_from(number(entry, "partition")).unwrap(), number(entry, "offset")))
            .collect();
        assert_eq!(queued, poison, "the queue of node {node}");
    }
    records.len() - first.len()
}

fn is_among(names: &BTreeSet<String>, key: &[u8]) -> bool {
    std::str::from_utf8(key).is_ok_and(|key| names.contains(key))
}

/// The partition and offset that a dead letter was read from.
fn original(record: &Record) -> (u32, u64) {
    let number = |name: &str| header(record, name).unwrap_or_else(|| panic!("{record:?} has no {name}"));
    (number("dlq.original.partition").parse().unwrap(), number("dlq.original.offset").parse().unwrap())
}

/// The first record for each value of the header `name`. Repetitions must be identical.
fn by_id<'a>(records: &'a [Record], name: &str) -> BTreeMap<String, &'a Record> {
    let mut first: BTreeMap<String, &Record> = BTreeMap::new();
    for record in records {
        let id = header(record, name).unwrap_or_else(|| panic!("{record:?} has no {name}"));
        let known = first.entry(id).or_insert(record);
        assert_eq!((&known.key, &known.value), (&record.key, &record.value), "a repeat differs");
    }
    first
}
