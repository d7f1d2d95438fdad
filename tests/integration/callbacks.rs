//! Callback URLs: which are accepted, and what a job shows about its callback.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::test_http::{Listener, Request, response};
use serde_json::{Value, json};

use crate::node::Node;

const LIMIT: Duration = Duration::from_secs(60);

fn job(url: &str) -> Value {
    json!({"type": "sha256", "payload": "aGVsbG8=", "callback_url": url})
}

#[tokio::test]
async fn a_job_shows_the_state_of_its_callback_but_not_the_url() {
    let node = Node::start().await;
    let listener = Listener::bind().await;
    let url = format!("http://{}/hook?token=hunter2", listener.address());
    let made = node.post("/jobs", &job(&url)).await;
    assert_eq!((made.status, &made.body["callback"]["state"]), (201, &json!("not_due")), "{}", made.text);
    assert!(!made.text.contains("hunter2"), "the answer contains the URL's secret: {}", made.text);
    let id = made.body["id"].as_str().unwrap().to_owned();

    let ended = node.ask("DELETE", &format!("/jobs/{id}")).send().await;
    assert_eq!(ended.body["callback"]["state"], "waiting", "{}", ended.text);
    let request = answer_one(&listener, 200, "server: test").await;
    assert_eq!((request.method.as_str(), request.path.as_str()), ("POST", "/hook?token=hunter2"));
    assert_eq!((request.header("x-ciro-event"), request.header("x-ciro-signature")), (Some("job.cancelled"), None));
    let callback_body = request.json();
    assert_eq!((&callback_body["job"]["id"], &callback_body["job"]["state"]), (&json!(id), &json!("cancelled")));

    let begun = clock::instant();
    let delivered = loop {
        assert!(begun.elapsed() < LIMIT, "the delivery is not recorded");
        let now = node.get(&format!("/jobs/{id}")).await.body["callback"].clone();
        if now["state"] != "waiting" {
            break now;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!((&delivered["state"], &delivered["tries"]), (&json!("delivered"), &json!(1)));
    assert!(
        callback_body["event_id"].as_str().unwrap().ends_with(&format!("-{}", delivered["event"])),
        "{callback_body} {delivered}"
    );
    let plain = node.post("/jobs", &json!({"type": "sha256", "payload": ""})).await;
    assert_eq!(plain.body["callback"], Value::Null);
}

/// Accepts one request, and answers it with `status` and the header line `header`.
async fn answer_one(listener: &Listener, status: u16, header: &str) -> Request {
    let mut connection = tokio::time::timeout(LIMIT, listener.accept()).await.unwrap();
    let request = connection.request().await.unwrap();
    connection.send(response(status, &[header, "connection: close"], "")).await.unwrap();
    request
}

/// The job's callback, as soon as `found` holds for it.
async fn callback_when(node: &Node, id: &str, found: impl Fn(&Value) -> bool) -> Value {
    let begun = clock::instant();
    loop {
        let callback = node.get(&format!("/jobs/{id}")).await.body["callback"].clone();
        if found(&callback) {
            return callback;
        }
        assert!(begun.elapsed() < LIMIT, "{callback}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_waiting_callback_shows_its_tries_and_that_it_was_redirected() {
    // The second request waits for its answer until the job has been read.
    let node = Node::start_with(&[("CIRO__CALLBACKS__TIMEOUT_SECS", "30")]).await;
    let listener = Listener::bind().await;
    let made = node.post("/jobs", &job(&format!("http://{}/old", listener.address()))).await;
    let id = made.body["id"].as_str().unwrap();
    assert_eq!(made.body["callback"]["tries"], Value::Null, "{}", made.text);
    node.ask("DELETE", &format!("/jobs/{id}")).send().await;

    assert_eq!(answer_one(&listener, 308, "location: /new").await.path, "/old");
    let waiting = callback_when(&node, id, |callback| callback["error"] != Value::Null).await;
    assert_eq!(
        (&waiting["state"], &waiting["tries"], &waiting["error"]),
        (&json!("waiting"), &json!(1), &json!("http_308"))
    );
    assert_eq!(answer_one(&listener, 200, "server: test").await.path, "/old", "redirects are not followed");
    let delivered = callback_when(&node, id, |callback| callback["state"] != "waiting").await;
    assert_eq!(
        (&delivered["state"], &delivered["tries"], &delivered["error"]),
        (&json!("delivered"), &json!(2), &Value::Null)
    );
}

#[tokio::test]
async fn a_node_without_callbacks_refuses_them_and_documents_that() {
    let node = Node::start_with(&[("CIRO__CALLBACKS__ENABLED", "false")]).await;
    let refused = node.post("/jobs", &job("https://example.org/hook")).await;
    assert_eq!((refused.status, refused.code()), (422, "not_available"), "{}", refused.text);
    assert_eq!(refused.body["field"], "callback_url");
    let submission = &node.get("/openapi.json").await.body["components"]["schemas"]["Submission"]["properties"];
    assert_eq!(submission["callback_url"]["type"], "null");
}
