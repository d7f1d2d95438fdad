//! The session in every answer, and lease reads.

use std::time::Duration;

use ciro_api::is_older_session;
use serde_json::json;

use crate::node::{Answer, Node};

const SESSION: &str = "x-ciro-session";

fn job() -> serde_json::Value {
    json!({"type": "noop", "payload": "aGk="})
}

fn index(answer: &Answer) -> u64 {
    answer.header("x-ciro-applied-index").parse().unwrap()
}

#[tokio::test]
async fn a_session_never_goes_back() {
    let node = Node::start().await;
    let written = node.post("/jobs", &job()).await;
    let path = format!("/jobs/{}", written.body["id"].as_str().unwrap());
    let first = written.header(SESSION).to_owned();
    assert!(!first.is_empty() && first.len() <= 23, "{first:?}");
    for path in [path.as_str(), "/health", "/metrics", "/nowhere", "/jobs/0", "/", "/events?after=x"] {
        let answer = node.ask("GET", path).header(SESSION, &first).send().await;
        let next = answer.header(SESSION);
        assert!(!next.is_empty() && !is_older_session(next, &first), "{path}: {next} after {first}");
    }
    let other = node.post("/jobs", &job()).await.header(SESSION).to_owned();
    assert!(is_older_session(&first, &other), "a write did not advance the session");
    let again = node.ask("DELETE", &path).header(SESSION, &other).send().await;
    assert_eq!(again.status, 200, "{}", again.text);
}

#[tokio::test]
async fn the_index_in_the_header_is_not_above_the_one_of_the_body() {
    let node = Node::start().await;
    let writes = async {
        for _ in 0..300 {
            node.post("/jobs", &job()).await;
        }
    };
    // A long page takes time, so there are writes between reading the state and adding the headers.
    let reads = async {
        let mut indexes = vec![];
        // The first write may take the disk longer than all these reads.
        while indexes.len() < 100 || indexes.first() == indexes.last() {
            let answer = node.get("/jobs?limit=1000").await;
            let (named, shown) = (index(&answer), answer.body["applied_index"].as_u64().unwrap());
            assert!(named <= shown, "the header has index {named}, the body {shown}");
            indexes.push(shown);
        }
        indexes
    };
    let ((), indexes) = tokio::join!(writes, reads);
    assert!(indexes.first() < indexes.last(), "the index went back: {indexes:?}");
}

#[tokio::test]
async fn a_waiting_read_has_the_index_of_its_end() {
    let node = Node::start().await;
    let path = format!("/jobs/{}", node.post("/jobs", &job()).await.body["id"].as_str().unwrap());
    let waiting = format!("{path}?wait=terminal&timeout_secs=20");
    let (waited, later) = tokio::join!(node.get(&waiting), async {
        // By then the wait has begun. If it has not, the test passes without proving anything.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let later = node.post("/jobs", &job()).await.body["submitted_index"].as_u64().unwrap();
        assert_eq!(node.ask("DELETE", &path).send().await.status, 200);
        later
    });
    assert_eq!(waited.body["state"], "cancelled", "{}", waited.text);
    assert!(index(&waited) > later, "{} is from before the wait", index(&waited));
}

#[tokio::test]
async fn invalid_and_foreign_session_tokens_are_refused() {
    let (node, other) = (Node::start().await, Node::start().await);
    let (written, elsewhere) = (node.post("/jobs", &job()).await, other.post("/jobs", &job()).await);
    for (method, path) in [("GET", "/status"), ("GET", "/health"), ("GET", "/jobs"), ("DELETE", "/jobs/0")] {
        let refused = node.ask(method, path).header(SESSION, "latest").send().await;
        assert_eq!((refused.status, refused.code()), (400, "invalid_header"), "{method} {path}: {}", refused.text);
        assert_eq!(refused.body["field"], "X-Ciro-Session");
        assert!(!refused.header(SESSION).is_empty(), "the refusal has no new session");

        let refused = node.ask(method, path).header(SESSION, elsewhere.header(SESSION)).send().await;
        assert_eq!((refused.status, refused.code()), (400, "foreign_session"), "{method} {path}: {}", refused.text);
        assert_eq!(refused.body["field"], "X-Ciro-Session");
    }
    // A token of this cluster, with an index that does not exist yet.
    let known = written.header(SESSION);
    let ahead = format!("{}_____w", &known[..12]);
    let refused = node.ask("GET", "/status").header(SESSION, &ahead).send().await;
    assert_eq!((refused.status, refused.code()), (409, "index_ahead"), "{}", refused.text);
    assert_eq!(refused.body["field"], "X-Ciro-Session");
    assert_ne!(refused.header(SESSION), ahead, "the answer repeats an index that does not exist");
}

#[tokio::test]
async fn lease_reads_are_refused_unless_enabled() {
    let node = Node::start().await;
    let refused = node.get("/status?consistency=lease").await;
    assert_eq!((refused.status, refused.code()), (400, "lease_reads_off"), "{}", refused.text);
    assert_eq!(refused.body["field"], "consistency");
    assert!(refused.body["hint"].as_str().unwrap().contains("api.lease_reads = true"), "{}", refused.text);

    let node = Node::start_with(&[("CIRO__API__LEASE_READS", "true")]).await;
    let answer = node.get("/status?consistency=lease").await;
    assert_eq!(answer.status, 200, "{}", answer.text);
}
