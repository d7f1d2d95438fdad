//! The end of a worker, and its successor.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::net::TcpListener;

use super::coordinator::{Coordinator, Heard, attempt, failure_code};
use super::{SCRIPT, Settings, Story, Worker, settings};
use crate::executor::{Action, Server};

/// Like `ffmpeg`, which ends with 255 when it gets SIGTERM.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_handles_the_signal_to_stop_did_not_fail() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let settings = Settings { shutdown_grace: Duration::from_secs(20), ..settings(&story.directory, &[&leader]) };
    let worker = Worker::start_with(settings, &story.tasks);
    leader.await_connection(worker.id).await;
    let gate = story.directory.path().join("gate");
    let script = format!("until [ -e {} ]; do sleep 0.1; done; exit 255", gate.display());
    assert!(leader.assign(worker.id, SCRIPT, attempt(1, 1), &script, 60_000).await[0].accepted);
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.running.len() == 1)).await;
    worker.stop.cancel();
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.stopping)).await;
    std::fs::write(gate, "").unwrap();
    assert_eq!(failure_code(&leader.hear_report(attempt(1, 1)).await), ("worker_stopping", true));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_http_server_stops_with_the_worker_did_not_fail() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", server.local_addr().unwrap());
    let mut settings = Settings { shutdown_grace: Duration::from_secs(20), ..settings(&story.directory, &[&leader]) };
    let action = Action::Http(Server::new(&url, "text/plain", &BTreeMap::new()).unwrap());
    settings.job_type_configs.get_mut(SCRIPT).unwrap().action = action;
    let worker = Worker::start_with(settings, &story.tasks);
    leader.await_connection(worker.id).await;
    assert!(leader.assign(worker.id, SCRIPT, attempt(1, 1), "a question", 60_000).await[0].accepted);
    let (connection, _) = server.accept().await.unwrap();
    worker.stop.cancel();
    leader.hear(|heard| matches!(heard, Heard::Beat(beat) if beat.stopping)).await;
    drop((server, connection));
    assert_eq!(failure_code(&leader.hear_report(attempt(1, 1)).await), ("worker_stopping", true));
    worker.stop().await;
}

#[tokio::test]
async fn a_new_worker_process_waits_for_the_lock_of_the_old_one() {
    let directory = tempfile::tempdir().unwrap();
    let held = crate::start::lock(directory.path()).await.unwrap();
    let leaving = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(held);
    };
    let ((), next) = tokio::join!(leaving, crate::start::lock(directory.path()));
    next.unwrap();
}
