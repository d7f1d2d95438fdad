//! Requests every operation of `/openapi.json` from a node with a worker, a job that has ended and one that waits.
//!
//! The list comes from the document, so no documented operation can be forgotten. All of them must succeed, except
//! those in [`REFUSED`], and those that need a token although the node requires none.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::node::Node;
use crate::results::Worker;

/// Operations that a single node without Kafka, a chain and a database must refuse, with the error codes.
const REFUSED: [(&str, &str); 30] = [
    ("DELETE /blockchain/dead-letter-queue/{id}", "unknown_dead_letter"),
    ("DELETE /cluster/members/{node_id}", "last_voter"),
    ("DELETE /jobs/{id}/files", "unknown_file"),
    ("POST /jobs/{id}/fetched", "unknown_file"),
    ("DELETE /kafka/dead-letter-queue", "invalid_parameter"),
    ("DELETE /kafka/dead-letter-queue/{id}", "unknown_dead_letter"),
    ("GET /balance", "unknown_client"),
    ("GET /balance/statement", "unknown_client"),
    ("GET /blockchain/dead-letter-queue/{id}", "unknown_dead_letter"),
    ("GET /blockchain/events", "operation_not_available"),
    ("GET /history/check", "no_history"),
    ("GET /history/stats", "no_history"),
    ("GET /jobs/{id}/kept", "unknown_file"),
    ("GET /jobs/{id}/ssh", "ssh_not_permitted"),
    ("GET /kafka/dead-letter-queue/{id}", "unknown_dead_letter"),
    ("POST /access/login", "unknown_invitation"),
    ("POST /blockchain/dead-letter-queue/{id}/retry", "unknown_dead_letter"),
    ("POST /blockchain/pay-now", "conflict"),
    ("POST /blockchain/reset", "operation_not_available"),
    ("POST /blockchain/write-off", "conflict"),
    ("POST /cluster/transfer-leadership", "conflict"),
    ("POST /history/rewind", "no_history"),
    ("POST /kafka/dead-letter-queue/{id}/replay", "unknown_dead_letter"),
    ("POST /kafka/intake/reset", "conflict"),
    ("POST /kafka/intake/seek", "conflict"),
    // The tour has no model. The Python package's tests ask these with one.
    ("POST /v1/chat/completions", "unsupported_media_type"),
    ("POST /v1/completions", "unsupported_media_type"),
    ("POST /v1/embeddings", "unsupported_media_type"),
    ("POST /v1/responses", "unsupported_media_type"),
    ("GET /v1/models/{model}", "model_not_found"),
];

/// In the order of the tour: the upload comes before the reads, and deletions come last.
const METHODS: [&str; 4] = ["put", "get", "post", "delete"];

/// A stream without an end, tested in [`crate::streams`].
const ENDLESS: &str = "GET /events";

/// Values for the parameters of paths.
struct Things {
    ended: String,
    waiting: String,
    worker: String,
    node: String,
    invitation: String,
}

impl Things {
    async fn on(node: &Node) -> Self {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let ended = text(&node.post("/jobs", &json!({"type": "sha256", "payload": ""})).await.body["id"]);
        let job = node.get(&format!("/jobs/{ended}?wait=terminal&timeout_secs=25")).await;
        assert_eq!(job.body["state"], "completed", "{}", job.text);
        let waiting = text(&node.post("/jobs", &json!({"type": "nobody", "payload": ""})).await.body["id"]);
        Self {
            ended,
            waiting,
            worker: text(&job.body["worker_id"]),
            node: text(&node.get("/status").await.body["node_id"]),
            invitation: text(&node.post("/cluster/invitations", &json!({})).await.body["id"]),
        }
    }

    fn path(&self, method: &str, pattern: &str) -> String {
        let id = match pattern.split('/').nth(1) {
            // Other changes than a rerun need a job that has not ended.
            Some("jobs") if method == "get" || pattern.ends_with("/rerun") => &self.ended,
            Some("jobs") => &self.waiting,
            Some("workers") => &self.worker,
            Some("cluster") => &self.invitation,
            Some("blockchain") if pattern.starts_with("/blockchain/jobs/") => &self.ended,
            _ => "1",
        };
        let empty_file = ciro_domain::Digest::of(b"").to_string();
        let path = pattern.replace("{id}", id).replace("{node_id}", &self.node).replace("{sha256}", &empty_file);
        let path = path
            .replace("{file}", "app.js")
            .replace("{model}", "tiny")
            .replace("{name}", "ben")
            .replace("/upload", "/upload?size=0");
        match pattern {
            "/jobs/cancel" | "/jobs/retry" => path + "?tag=none",
            "/batches" | "/batches/open" | "/batches/members" => path + "?tag=none",
            "/jobs/keyed" => path + "?key=none",
            "/jobs/results" => format!("{path}?ids={id}"),
            _ => path,
        }
    }

    fn body(&self, pattern: &str) -> Option<Value> {
        let capabilities = json!({"cpu_cores": 1, "job_types": []});
        Some(match pattern {
            "/jobs" => json!({"type": "nobody", "payload": ""}),
            "/jobs/batch" => json!([{"type": "nobody", "payload": ""}]),
            "/workers" => json!({"id": ciro_domain::PeerId([7; 32]).to_string(), "capabilities": capabilities}),
            "/cluster/members" => json!({"node_id": self.node}),
            "/batches/open" => json!({"members": 0, "name_bytes": 0}),
            "/batches/members" => json!({"members": []}),
            "/jobs/replace" => json!({"ids": []}),
            // An address is not looked up, and nothing is sent to it.
            "/callbacks/check" => json!({"callback_url": "https://1.1.1.1/"}),
            "/jobs/{id}/compare" => json!({"type": "sha256", "payload": ""}),
            "/jobs/{id}/fetched" => json!({"sha256": []}),
            "/access/login" => json!({"secret": "0".repeat(64), "key": "0".repeat(64)}),
            "/history/rewind" => json!({}),
            "/kafka/intake/seek" => json!({"topic": "ciro.jobs", "partition": 0, "offset": 0}),
            "/kafka/intake/reset" => json!({"cluster_id": "another"}),
            "/blockchain/write-off" => json!({"payee": "0x1"}),
            "/blockchain/reset" => {
                json!({"chain_id": "SN_SEPOLIA", "job_manager_address": "0x1", "account_address": "0x2"})
            }
            _ => return None,
        })
    }
}

#[tokio::test]
async fn every_documented_operation_works() {
    let node = Node::start().await;
    let _worker = Worker::with(&node, &[], &[]);
    let things = Things::on(&node).await;
    let document = node.get("/openapi.json").await.body;
    let paths = document["paths"].as_object().unwrap();
    let mut refused = BTreeMap::new();
    for method in METHODS {
        for pattern in paths.iter().filter(|(_, item)| item.get(method).is_some()).map(|(pattern, _)| pattern) {
            let operation = format!("{} {pattern}", method.to_uppercase());
            if operation == ENDLESS {
                continue;
            }
            let ask = node.ask(&method.to_uppercase(), &things.path(method, pattern));
            let body = things.body(pattern).filter(|_| method == "post");
            let answer = if let Some(body) = body { ask.json(&body) } else { ask }.send().await;
            let needs_token = paths[pattern][method]["security"] == json!([{"token": []}]);
            assert_eq!(answer.status == 401, needs_token, "{operation}: {}", answer.text);
            if answer.status >= 300 && !needs_token {
                refused.insert(operation, answer.code().to_owned());
            }
        }
    }
    let methods = paths.values().flat_map(|item| item.as_object().unwrap().keys());
    assert!(methods.into_iter().all(|method| METHODS.contains(&method.as_str())));
    let expected = REFUSED.map(|(operation, code)| (operation.to_owned(), code.to_owned()));
    assert_eq!(refused, BTreeMap::from(expected));
}
