//! Jobs on a node without workers: submitted, repeated, listed, explained and cancelled.

use std::time::Duration;

use ciro_base::clock;
use serde_json::{Value, json};

use crate::node::Node;

fn job(kind: &str) -> Value {
    json!({"type": kind, "payload": "aGVsbG8=", "tags": ["integration"], "priority": 7})
}

#[tokio::test]
async fn a_job_goes_from_submitted_to_cancelled() {
    let node = Node::start().await;
    let made = node.post("/jobs", &job("sha256")).await;
    assert_eq!(made.status, 201, "{}", made.text);
    let id = made.body["id"].as_str().unwrap().to_owned();
    assert_eq!(made.header("location"), format!("/jobs/{id}"));
    for (field, value) in [
        ("state", json!("pending")),
        ("priority", json!(7)),
        ("attempt", json!(0)),
        ("max_attempts", json!(3)),
        ("source", json!("api")),
        ("tags", json!(["integration"])),
        ("worker_id", Value::Null),
        ("price", Value::Null),
        ("error", Value::Null),
    ] {
        assert_eq!(made.body[field], value, "{field}");
    }
    assert_eq!(made.body["input"]["size"], 5);

    // A read after the own write.
    let index = made.body["submitted_index"].as_u64().unwrap();
    let read = node.get(&format!("/jobs/{id}?min_index={index}")).await;
    assert_eq!(read.body, made.body);
    let read = node.get(&format!("/jobs/{id}?consistency=linearizable&max_staleness_ms=60000")).await;
    assert_eq!(read.status, 200);

    let status = node.get(&format!("/jobs/{id}/status")).await;
    assert_eq!((&status.body["state"], &status.body["progress"]), (&json!("pending"), &json!(0.0)));
    let result = node.get(&format!("/jobs/{id}/result")).await;
    assert_eq!((result.status, result.code()), (404, "not_finished"));
    let why = node.get(&format!("/jobs/{id}/explain")).await;
    assert_eq!((&why.body["reason"], &why.body["queue_position"]), (&json!("no_workers"), &json!(0)), "{}", why.text);
    let events = node.get(&format!("/jobs/{id}/events")).await;
    assert_eq!(events.body["events"][0]["cause"], "submitted");
    assert_eq!(events.body["events"][0]["index"], index);

    let gone = node.ask("DELETE", &format!("/jobs/{id}?reason=enough")).send().await;
    assert_eq!((gone.status, &gone.body["state"]), (200, &json!("cancelled")));
    let again = node.ask("DELETE", &format!("/jobs/{id}")).send().await;
    assert_eq!(again.status, 200, "a repeated cancellation failed");
    let ended = node.get(&format!("/jobs/{id}?wait=terminal&timeout_secs=5")).await;
    assert_eq!(ended.body["error"]["detail"], "enough");
    assert!(ended.body["finished_at"].is_string());
    assert_eq!(node.get(&format!("/jobs/{id}/result")).await.code(), "no_result");
    assert_eq!(node.get(&format!("/jobs/{id}/explain")).await.body["reason"], "cancelled");
}

#[tokio::test]
async fn a_retry_with_the_same_key_is_the_same_job() {
    let node = Node::start().await;
    // Long enough for the submission, even on a busy machine.
    let soon = clock::now().after_ms(6_000);
    let mut body = job("sha256");
    let keyed = |body: Value| node.ask("POST", "/jobs").header("idempotency-key", "once").json(&body).send();
    body["deadline"] = json!(rfc3339(soon.0));
    let first = keyed(body.clone()).await;
    assert_eq!(first.status, 201, "{}", first.text);
    let second = keyed(body.clone()).await;
    assert_eq!((second.status, &second.body["id"]), (200, &first.body["id"]));
    assert_eq!(second.header("location"), first.header("location"));

    let mut other = body.clone();
    other["priority"] = json!(1);
    assert_eq!((keyed(other.clone()).await.code()), "idempotency_conflict");

    // After the deadline, a retry still gets the first outcome, and a new job is refused.
    let id = first.body["id"].as_str().unwrap();
    let ended = node.get(&format!("/jobs/{id}?wait=terminal&timeout_secs=30")).await;
    assert_eq!(ended.body["state"], "failed", "{}", ended.text);
    assert_eq!(keyed(body.clone()).await.status, 200);
    let fresh = node.post("/jobs", &body).await;
    assert_eq!((fresh.status, fresh.body["field"].as_str()), (422, Some("deadline")));
}

#[tokio::test]
async fn a_job_can_not_be_retried_after_its_deadline() {
    let node = Node::start().await;
    let id = |answer: &Value| answer["id"].as_str().unwrap().to_owned();
    let waiting = id(&node.post("/jobs", &job("sha256")).await.body);
    let retry = async |id: &str| node.ask("POST", &format!("/jobs/{id}/retry")).send().await;
    let same = retry(&waiting).await;
    assert_eq!((same.status, &same.body["state"]), (200, &json!("pending")), "{}", same.text);
    node.ask("DELETE", &format!("/jobs/{waiting}")).send().await;
    assert_eq!(retry(&waiting).await.code(), "already_finished");

    let mut late = job("sha256");
    late["deadline"] = json!(rfc3339(clock::now().after_ms(6_000).0));
    let late = id(&node.post("/jobs", &late).await.body);
    let ended = node.get(&format!("/jobs/{late}?wait=terminal&timeout_secs=30")).await;
    assert_eq!(ended.body["state"], "failed", "{}", ended.text);
    assert_eq!((retry(&late).await.status, retry(&late).await.code()), (409, "deadline_passed"));
    let dead = node.get("/jobs?state=failed&dead=true").await;
    assert_eq!((dead.status, &dead.body["jobs"]), (200, &json!([])), "{}", dead.text);
    assert_eq!(node.get("/jobs?state=failed&dead=false").await.body["jobs"].as_array().unwrap().len(), 1);
}

fn rfc3339(ms: u64) -> String {
    let moment = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).unwrap();
    moment.format(&time::format_description::well_known::Rfc3339).unwrap()
}

#[tokio::test]
async fn each_item_of_a_batch_has_its_own_answer() {
    let node = Node::start().await;
    let items = json!([job("a"), {"type": "a"}, job("b"), 7, job("c")]);
    let batch = node.ask("POST", "/jobs/batch").header("idempotency-key", "b1").json(&items).send().await;
    assert_eq!(batch.status, 200, "{}", batch.text);
    let statuses = |answer: &Value| -> Vec<u64> {
        answer["results"].as_array().unwrap().iter().map(|item| item["status"].as_u64().unwrap()).collect()
    };
    assert_eq!(statuses(&batch.body), [201, 422, 201, 422, 201]);
    assert_eq!((&batch.body["accepted"], &batch.body["refused"]), (&json!(3), &json!(2)));
    assert_eq!(batch.body["results"][1]["problem"]["field"], "payload");
    assert_eq!(batch.body["results"][2]["job"]["type"], "b");
    let again = node.ask("POST", "/jobs/batch").header("idempotency-key", "b1").json(&items).send().await;
    assert_eq!(statuses(&again.body), [200, 422, 200, 422, 200]);
    assert_eq!(again.body["results"][0]["job"]["id"], batch.body["results"][0]["job"]["id"]);

    let lines = format!("{}\n\nnonsense\n{}\n", job("d"), job("e"));
    let batch = node.ask("POST", "/jobs/batch").bytes("application/x-ndjson", lines).send().await;
    assert_eq!(statuses(&batch.body), [201, 400, 201], "{}", batch.text);

    let many: Vec<Value> = (0..500).map(|_| job("many")).collect();
    let batch = node.post("/jobs/batch", &json!(many)).await;
    assert_eq!(batch.body["accepted"], 500);
    assert_eq!(node.get("/status").await.body["jobs"]["pending"], 505);
}

#[tokio::test]
async fn a_client_above_its_share_of_the_backlog_is_refused() {
    let node = Node::start().await;
    let asks = |client: &str, ram: u32| {
        let requirements = json!({"min_ram_gb": ram});
        json!({"type": "a", "payload": "", "client_address": client, "requirements": requirements})
    };
    // The maximum number of different requirements of one client, and one more.
    let all: Vec<Value> = (1..=1_025).map(|ram| asks("0xa", ram)).collect();
    let batch = node.post("/jobs/batch", &json!(all)).await;
    assert_eq!((&batch.body["accepted"], &batch.body["refused"]), (&json!(1_024), &json!(1)));
    let refused = &batch.body["results"][1_024]["problem"];
    assert_eq!((&refused["status"], &refused["code"]), (&json!(429), &json!("client_backlog_full")), "{refused}");
    let alone = node.post("/jobs", &asks("0xa", 1_025)).await;
    assert_eq!((alone.status, alone.code()), (429, "client_backlog_full"));
    assert_eq!(alone.header("retry-after"), "1");
    assert_eq!(alone.body["detail"], "client 0xa has its share of the backlog");
    assert_eq!(
        node.post("/jobs", &asks("0xb", 1_025)).await.status,
        201,
        "the limit of one client affects another one"
    );
}

#[tokio::test]
async fn lists_are_filtered_and_paged() {
    let node = Node::start().await;
    let mut batch: Vec<Value> = (0..25).map(|_| job("even")).collect();
    batch.extend(
        (0..25).map(|n| json!({"type": "odd", "payload": "", "tags": [format!("t{n}")], "client_address": "0xAB"})),
    );
    assert_eq!(node.post("/jobs/batch", &json!(batch)).await.body["accepted"], 50);
    let (mut seen, mut path) = (std::collections::BTreeSet::new(), "/jobs?limit=7".to_owned());
    loop {
        let page = node.get(&path).await;
        for job in page.body["jobs"].as_array().unwrap() {
            assert!(seen.insert(job["id"].as_str().unwrap().to_owned()), "a job is on two pages");
        }
        match page.body["next_cursor"].as_str() {
            Some(cursor) => path = format!("/jobs?limit=7&cursor={cursor}"),
            None => break,
        }
    }
    assert_eq!(seen.len(), 50);

    let one = seen.first().unwrap();
    node.ask("DELETE", &format!("/jobs/{one}")).send().await;
    let count =
        async |query: &str| node.get(&format!("/jobs?limit=1000&{query}")).await.body["jobs"].as_array().unwrap().len();
    assert_eq!(count("state=active").await, 49);
    assert_eq!(count("state=all").await, 50);
    assert_eq!(count("state=cancelled").await, 1);
    assert_eq!(count("state=running").await, 0);
    assert_eq!(count("state=all&type=odd").await, 25);
    assert_eq!(count("state=all&client=0xab").await, 25);
    assert_eq!(count("state=all&client=0x00Ab").await, 25, "the notation of the address matters");
    assert_eq!(count("state=all&tag=t7").await, 1);
    assert_eq!(count("since=2999-01-01T00:00:00Z").await, 0);
    // In a query, a plus that is not encoded stands for a space.
    for offset in ["%2B02:00", "+02:00"] {
        assert_eq!(count(&format!("since=2020-01-01T00:00:00{offset}&state=all")).await, 50, "{offset}");
    }
    let nobody = ciro_domain::PeerId([7; 32]);
    assert_eq!(count(&format!("state=all&worker={nobody}")).await, 0);
}

#[tokio::test]
async fn the_newest_job_is_listed_first_even_if_it_has_ended() {
    let node = Node::start().await;
    let mut submitted = vec![];
    for number in 0..7 {
        // Ids that follow from a key do not grow with time.
        let ask = node.ask("POST", "/jobs").header("idempotency-key", &format!("key-{number}")).json(&job("sha256"));
        submitted.push(ask.send().await.body["id"].clone());
    }
    for id in submitted.iter().skip(5) {
        let ended = node.ask("DELETE", &format!("/jobs/{}", id.as_str().unwrap())).send().await;
        assert_eq!(ended.status, 200, "{}", ended.text);
    }
    let first = "/jobs?state=all&order=newest&limit=3";
    let (mut listed, mut path) = (vec![], first.to_owned());
    loop {
        let page = node.get(&path).await.body;
        listed.extend(page["jobs"].as_array().unwrap().iter().map(|job| job["id"].clone()));
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        path = format!("{first}&cursor={cursor}");
    }
    submitted.reverse();
    assert_eq!(listed, submitted);
}

#[tokio::test]
async fn waiting_for_a_job_has_a_time_limit() {
    let node = Node::start().await;
    let id = node.post("/jobs", &job("sha256")).await.body["id"].as_str().unwrap().to_owned();
    let start = clock::instant();
    let held = node.get(&format!("/jobs/{id}?wait=terminal&timeout_secs=1")).await;
    assert_eq!(held.body["state"], "pending");
    assert!(start.elapsed() >= Duration::from_millis(900), "the request did not wait");

    let path = format!("/jobs/{id}?wait=terminal&timeout_secs=20");
    let (held, cancelled) = tokio::join!(node.get(&path), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.ask("DELETE", &format!("/jobs/{id}")).send().await
    });
    assert_eq!(cancelled.status, 200);
    assert_eq!(held.body["state"], "cancelled");
    assert!(start.elapsed() < Duration::from_secs(15), "the wait did not end with the job");
}
