//! What a node reports about itself, its cluster, its mesh and disabled components.

use serde_json::{Value, json};

use crate::node::Node;

#[tokio::test]
async fn status_and_health_describe_the_node() {
    let node = Node::start().await;
    let status = node.get("/status").await;
    for (field, value) in [
        ("role", json!("leader")),
        ("environment", json!("test")),
        ("version", json!(env!("CARGO_PKG_VERSION"))),
        ("ready", json!(true)),
    ] {
        assert_eq!(status.body[field], value, "{field}");
    }
    assert_eq!(status.body["leader_id"], status.body["node_id"]);
    assert_eq!(status.body["members"].as_array().unwrap().len(), 1);
    assert_eq!(status.body["state_hash"].as_str().unwrap().len(), 66);
    assert!(status.body["applied_index"].as_u64() <= status.body["committed_index"].as_u64());
    assert_eq!(status.body["jobs"].as_object().unwrap().len(), 6);
    assert_eq!(status.body["workers"].as_object().unwrap().len(), 6);
    assert_eq!(status.body["journal_cursors"], json!({}), "there is nothing to deliver events to");
    assert_eq!(status.header("x-ciro-node"), status.body["node_id"].as_str().unwrap());
    assert_eq!((status.header("x-ciro-role"), status.header("x-ciro-staleness-ms")), ("leader", "0"));

    let health = node.get("/health").await;
    assert_eq!((health.status, &health.body["status"]), (200, &json!("degraded")), "{}", health.text);
    let states: Vec<_> = ["raft", "storage", "mesh", "workers", "kafka", "blockchain", "database"]
        .iter()
        .map(|part| health.body["components"][part]["status"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(states, ["healthy", "healthy", "healthy", "degraded", "disabled", "disabled", "disabled"]);
    assert_eq!(node.get("/health/live").await.status, 200);
    assert_eq!(node.get("/health/ready").await.body["status"], "ready");
}

#[tokio::test]
async fn a_node_serves_without_a_history_and_with_one_that_can_not_be_used() {
    let without = Node::start().await;
    assert_eq!(without.get("/history/status").await.body["state"], "disabled");
    let unusable = Node::start_with(&[("CIRO__DATABASE_URL", "postgresql:///ciro")]).await;
    for (node, code) in [(&without, "no_history"), (&unusable, "history_unavailable")] {
        assert_eq!(node.get("/history/stats?by=type").await.code(), code);
        assert_eq!(node.get("/history/check").await.code(), code);
        assert_eq!(node.post("/history/rewind", &json!({})).await.code(), code);
        let id = node.post("/jobs", &json!({"type": "nobody", "payload": ""})).await.body["id"].take();
        node.ask("DELETE", &format!("/jobs/{}", id.as_str().unwrap())).send().await;
        let list = node.get("/jobs?order=ended").await.body;
        assert_eq!((&list["jobs"][0]["id"], &list["next_cursor"]), (&id, &Value::Null));
        assert_eq!(node.get("/jobs/018f0000-0000-7000-8000-000000000000").await.code(), "unknown_job");
        assert_eq!(node.get(&format!("/jobs?order=ended&cursor={}", "0".repeat(32))).await.code(), "invalid_field");
    }
    assert_eq!(unusable.get("/history/status").await.body["alarms"][0]["code"], "misconfigured");
    assert_eq!(unusable.get("/health").await.body["components"]["database"]["status"], "degraded");
}

#[tokio::test]
async fn metrics_come_in_two_forms() {
    let node = Node::start_with(&[("CIRO__METRICS__ENABLED", "true")]).await;
    let text = node.get("/metrics").await;
    assert!(text.header("content-type").starts_with("application/openmetrics-text"));
    assert!(text.text.ends_with("# EOF\n") && text.text.contains("ciro_jobs"), "{}", text.text);
    assert!(text.text.contains("route=\"/openapi.json\""), "{}", text.text);
    for ask in
        [node.ask("GET", "/metrics?format=json"), node.ask("GET", "/metrics").header("accept", "application/json")]
    {
        let answer = ask.send().await;
        assert_eq!(answer.header("content-type"), "application/json");
        assert!(answer.body["metrics"].is_object());
    }
    let history = node.get("/metrics/history?name=jobs_pending&from=2020-01-01T00:00:00Z&step=10").await;
    assert!(history.body["series"]["jobs_pending"].is_array(), "{}", history.text);
}

#[tokio::test]
async fn the_mesh_and_the_cluster_are_shown() {
    let node = Node::start().await;
    let stats = node.get("/network/stats").await;
    assert!(!stats.body["listening"].as_array().unwrap().is_empty());
    assert!(!stats.body["topics"].as_array().unwrap().is_empty(), "{}", stats.text);
    assert_eq!(node.get("/network/peers?limit=5").await.body["peers"], json!([]));
    let health = node.get("/network/health").await;
    assert_eq!((&health.body["status"], &health.body["members"]), (&json!("healthy"), &json!(0)));

    let cluster = node.get("/cluster?consistency=linearizable").await;
    let member = &cluster.body["members"][0];
    assert_eq!((&member["voter"], &member["lag"]), (&json!(true), &json!(0)), "{}", cluster.text);
    assert_eq!(cluster.body["voters"], json!([cluster.body["node_id"]]));
    assert_eq!(cluster.body["learners"], json!([]));
    assert!(cluster.body["storage"]["free_bytes"].as_u64() > Some(0));

    assert_eq!(member["newest_level"], 9);
    let named = node.post("/jobs", &json!({"type": "a", "payload": "", "name": "a.txt"})).await;
    assert_eq!((named.status, &named.body["name"]), (201, &json!("a.txt")), "a new cluster has the newest level");
    let raised = node.ask("POST", "/cluster/feature-level").send().await;
    assert_eq!((raised.status, &raised.body), (200, &json!({"feature_level": 9, "raised": false})), "{}", raised.text);

    let stranger = ciro_domain::PeerId([7; 32]).to_string();
    let refused = node.post("/cluster/transfer-leadership", &json!({"to": stranger})).await;
    assert_eq!((refused.status, refused.code()), (409, "conflict"), "{}", refused.text);
    let refused = node.post("/cluster/transfer-leadership", &json!({"to": "me"})).await;
    assert_eq!((refused.status, refused.code()), (422, "invalid_field"));
}

#[tokio::test]
async fn the_command_line_accepts_a_downloaded_backup() {
    let node = Node::start().await;
    node.post("/jobs", &json!({"type": "sha256", "payload": ""})).await;
    let response = node.http.get(format!("{}/cluster/backup", node.api)).send().await.unwrap();
    assert_eq!(response.status(), 200);
    let headers = response.headers().clone();
    assert_eq!(headers["content-type"], "application/vnd.ciro.backup");
    let file = node.dir().join("a.ciro-backup");
    std::fs::write(&file, response.bytes().await.unwrap()).unwrap();
    let mut inspect = std::process::Command::new(env!("CARGO_BIN_EXE_ciro-coordinator"));
    let output = inspect.args(["cluster", "inspect", "--json"]).arg(&file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let inspected: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(inspected["index"].to_string(), headers["x-ciro-backup-index"].to_str().unwrap(), "{inspected}");
    assert_eq!(inspected["state_hash"], headers["x-ciro-backup-state-hash"].to_str().unwrap(), "{inspected}");
}

#[tokio::test]
async fn kafka_and_the_chain_are_reported_as_disabled() {
    let node = Node::start().await;
    let shapes: [(&str, &[&str]); 4] = [
        (
            "/kafka/status",
            &[
                "bootstrap_servers",
                "mode",
                "delivery",
                "cluster_id",
                "brokers",
                "intake",
                "journal_cursor",
                "dead_letters",
                "last_error",
            ],
        ),
        (
            "/blockchain/status",
            &[
                "rpc_url",
                "chain_id",
                "block_number",
                "job_manager_address",
                "contract",
                "account_address",
                "balance",
                "nonce",
                "pending_transactions",
                "journal_cursor",
                "last_error",
            ],
        ),
        ("/kafka/stats", &["topics"]),
        ("/blockchain/metrics", &["transactions_sent", "fees_total"]),
    ];
    for (path, fields) in shapes {
        let answer = node.get(path).await;
        assert_eq!(answer.body["state"], "disabled", "{path}");
        let body = answer.body.as_object().unwrap();
        assert!(fields.iter().all(|field| body.contains_key(*field)), "{path}: {}", answer.text);
    }
    assert_eq!(node.get("/kafka/dead-letter-queue").await.body["entries"], json!([]));
    assert_eq!(node.get("/blockchain/transactions").await.body["transactions"], json!([]));
}

#[tokio::test]
async fn pages_are_complete_and_load_nothing_from_other_servers() {
    let node = Node::start().await;
    for path in ["/", "/docs"] {
        let page = node.get(path).await;
        assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
        assert!(page.header("content-security-policy").starts_with("default-src 'none'"));
        assert!(!page.text.contains("src=\"http") && !page.text.contains("href=\"http"), "{path}");
        for absolute in ["href=\"/", "href=/", "src=\"/", "src=/", "fetch(\"/", "get(\"/", "ask(\"/", "call(\"/"] {
            assert!(!page.text.contains(absolute), "{path} does not work below a proxy's path: {absolute}");
        }
    }
    assert!(node.get("/docs").await.text.contains("id=\"invalid_field\""), "links of problem types lead to this page");
    let document = node.get("/openapi.json").await.body;
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document["paths"].as_object().map(serde_json::Map::len), Some(134));
}

#[tokio::test]
async fn head_and_options_are_answered_without_a_body() {
    let node = Node::start().await;
    for path in ["/health", "/jobs", "/", "/openapi.json"] {
        let (head, get) = (node.ask("HEAD", path).send().await, node.get(path).await);
        assert_eq!((head.status, head.text.as_str()), (get.status, ""), "{path}");
        assert_eq!(head.header("content-type"), get.header("content-type"), "{path}");
        assert!(head.header("content-length").parse::<u64>().unwrap() > 0, "{path}");
    }
    let options = node.ask("OPTIONS", "/jobs/batch").send().await;
    assert_eq!((options.status, options.header("allow"), &options.body), (204, "POST, OPTIONS", &Value::Null));
}
