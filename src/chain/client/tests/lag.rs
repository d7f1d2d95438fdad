//! Endpoints that have stopped following the chain, and endpoints that limit requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::testing::endpoint::{Answer, Endpoint, SEPOLIA, options};
use crate::{Error, Handle};

/// An endpoint whose newest block has this number, and the age in seconds that `age` has at that moment.
async fn at_block(tasks: &Tasks, number: u64, age: Arc<AtomicU64>) -> Endpoint {
    let answer = move |method: &str| match method {
        "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
        _ => {
            let timestamp = clock::now().0 / 1_000 - age.load(Ordering::Relaxed);
            Answer::Result(json!({"block_hash": "0x7", "block_number": number, "timestamp": timestamp}))
        }
    };
    Endpoint::start(tasks, answer).await
}

fn node(tasks: &Tasks, endpoints: &[&Endpoint]) -> Handle {
    let mut options = options(endpoints);
    options.timing.block_age = Some(Duration::from_secs(300));
    Handle::start(options, tasks).unwrap()
}

async fn until_lag_is(handle: &Handle, is_reported: bool) {
    let reported = async {
        while handle.view().lag.is_some() != is_reported {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reported).await.unwrap();
}

#[tokio::test]
async fn an_endpoint_with_an_old_block_is_reported_and_not_used_until_it_has_caught_up() {
    let (tasks, age) = (Tasks::new(), Arc::new(AtomicU64::new(3_600)));
    let stopped = at_block(&tasks, 5, Arc::clone(&age)).await;
    let healthy = at_block(&tasks, 900, Arc::default()).await;
    let alone = node(&tasks, &[&stopped]).head().await;
    assert!(matches!(&alone, Err(Error::Down(why)) if why.contains("max_block_age_secs")), "{alone:?}");

    let handle = node(&tasks, &[&stopped, &healthy]);
    assert_eq!(handle.head().await.unwrap().number, 900);
    until_lag_is(&handle, true).await;
    assert_eq!(stopped.count("starknet_blockHashAndNumber"), 0);
    age.store(0, Ordering::Relaxed);
    until_lag_is(&handle, false).await;
    tasks.cancel();
}

#[tokio::test]
async fn a_request_waits_for_a_short_pause_that_the_endpoint_asks_for() {
    let (tasks, asked) = (Tasks::new(), AtomicU64::new(0));
    let answer = move |method: &str| match method {
        "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
        _ if asked.fetch_add(1, Ordering::Relaxed) < 2 => Answer::Status(429, &[]),
        _ => Answer::Result(json!({"block_hash": "0x7", "block_number": 5})),
    };
    let endpoint = Endpoint::start(&tasks, answer).await;
    let handle = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    assert_eq!(handle.head().await.unwrap().number, 5);
    tasks.cancel();
}
