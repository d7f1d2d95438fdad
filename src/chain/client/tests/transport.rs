//! Several endpoints, some of which misbehave.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Bounds, Transaction};
use serde_json::json;

use crate::client::deploy::{Class, declare};
use crate::testing::endpoint::{Answer, Endpoint, SEPOLIA, options};
use crate::{Error, Handle, Options, RejectionKind, Secret, SendError, Signer, State, calls, keys};

/// A healthy endpoint at block `number`.
fn well(number: u64) -> impl Fn(&str) -> Answer {
    move |method| match method {
        "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
        "starknet_blockHashAndNumber" => Answer::Result(json!({ "block_hash": "0x7", "block_number": number })),
        other => panic!("{other} was not expected"),
    }
}

/// An endpoint of the right chain that answers everything else with `answer`.
fn ill(answer: Answer) -> impl Fn(&str) -> Answer {
    move |method| match method {
        "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
        _ => answer.clone(),
    }
}

fn transaction(handle: &Handle) -> Transaction {
    let lead = vec![calls::assert_epoch(Felt::from(1u64), 1)];
    handle.transaction(0, 1, lead, vec![], Bounds::default()).unwrap()
}

#[tokio::test]
async fn a_read_request_goes_to_the_next_endpoint_after_any_error() {
    let answers = [
        Answer::Drop,
        Answer::Hang,
        Answer::Status(503, &[]),
        Answer::Status(404, &[]),
        Answer::Status(302, &["location: http://127.0.0.1:1/"]),
        Answer::Flood(64 << 20),
    ];
    for answer in answers {
        let tasks = Tasks::new();
        let first = Endpoint::start(&tasks, ill(answer.clone())).await;
        let second = Endpoint::start(&tasks, well(5)).await;
        let handle = Handle::for_one_use(options(&[&first, &second]), &tasks).unwrap();
        let asked = || first.count("starknet_blockHashAndNumber");
        assert_eq!(handle.head().await.unwrap().number, 5, "{answer:?}");
        assert_eq!(asked(), 1, "{answer:?}");
        // The first endpoint is not asked during its pause. A slow machine may need longer than the pause, but it
        // doubles.
        let mut before = 0;
        while asked() > before {
            before = asked();
            assert!(before < 6, "{answer:?}: the endpoint is asked every time");
            assert_eq!(handle.head().await.unwrap().number, 5);
        }
        tasks.cancel();
    }
}

#[tokio::test]
async fn without_endpoints_the_chain_is_down_and_no_credentials_are_shown() {
    let tasks = Tasks::new();
    let gone = Endpoint::start(&tasks, well(1)).await;
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut options = options(&[&gone]);
    options.rpc[0].url = Secret::new(format!("http://user:hunter2@{closed}/0123456789abcdef"));
    assert!(!format!("{options:?}").contains("hunter"));
    let handle = Handle::for_one_use(options, &tasks).unwrap();
    let error = handle.head().await.unwrap_err();
    assert!(matches!(error, Error::Down(_)), "{error:?}");
    for shown in [error.to_string(), format!("{error:?}"), format!("{handle:?}"), format!("{:?}", handle.view())] {
        assert!(!shown.contains("hunter") && !shown.contains("0123456789abcdef"), "{shown}");
    }
    match handle.send(&transaction(&handle)).await {
        Err(SendError::NotSent(Error::Down(_))) => {}
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn an_endpoint_is_not_used_for_the_pause_that_it_requests() {
    let tasks = Tasks::new();
    let busy = Endpoint::start(&tasks, ill(Answer::Status(429, &["retry-after: 100"]))).await;
    let handle = Handle::for_one_use(options(&[&busy]), &tasks).unwrap();
    for _ in 0..5 {
        match handle.head().await {
            Err(Error::Busy { retry_in_ms }) => assert!((70_000..=100_000).contains(&retry_in_ms), "{retry_in_ms}"),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(busy.count("starknet_blockHashAndNumber"), 1);

    // Meanwhile another endpoint is asked, also to send a transaction, because the busy one did not accept it.
    let second = Endpoint::start(&tasks, well(6)).await;
    let handle = Handle::for_one_use(options(&[&busy, &second]), &tasks).unwrap();
    assert_eq!(handle.head().await.unwrap().number, 6);
}

#[tokio::test]
async fn a_transaction_that_may_have_been_accepted_is_not_sent_to_another_endpoint() {
    for answer in [Answer::Drop, Answer::Hang, Answer::Status(502, &[]), Answer::Text("{}"), Answer::Text("<html>")] {
        let tasks = Tasks::new();
        let first = Endpoint::start(&tasks, ill(answer.clone())).await;
        let second = Endpoint::start(&tasks, ill(Answer::Drop)).await;
        let handle = Handle::for_one_use(options(&[&first, &second]), &tasks).unwrap();
        match handle.send(&transaction(&handle)).await {
            Err(SendError::Unknown(_)) => {}
            other => panic!("{answer:?} gave {other:?}"),
        }
        assert_eq!(first.count("starknet_addInvokeTransaction"), 1, "{answer:?}");
        assert_eq!(second.asked(), Vec::<String>::new(), "{answer:?}");
        tasks.cancel();
    }
}

#[tokio::test]
async fn only_errors_of_the_node_itself_are_refusals() {
    let cases = [
        (r#"{"jsonrpc":"2.0","id":1,"error":{"code":59,"message":"x"}}"#, RejectionKind::Duplicate),
        (
            r#"{"jsonrpc":"2.0","id":1,"error":{"code":52,"message":"x","data":"Account nonce: 2; got: 0."}}"#,
            RejectionKind::NonceUsed,
        ),
        (r#"{"jsonrpc":"2.0","id":1,"error":{"code":54,"message":"x"}}"#, RejectionKind::InsufficientBalance),
        (r#"{"jsonrpc":"2.0","id":1,"error":{"code":64,"message":"x"}}"#, RejectionKind::Underpriced),
        (
            r#"{"jsonrpc":"2.0","id":1,"error":{"code":55,"message":"x","data":"Invalid transaction nonce of contract"}}"#,
            RejectionKind::NonceUsed,
        ),
        (
            r#"{"jsonrpc":"2.0","id":1,"error":{"code":55,"message":"x","data":"invalid signature"}}"#,
            RejectionKind::BadSignature,
        ),
    ];
    for (text, kind) in cases {
        let tasks = Tasks::new();
        let endpoint = Endpoint::start(&tasks, ill(Answer::Text(text))).await;
        let handle = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
        match handle.send(&transaction(&handle)).await {
            Err(SendError::Refused(refused)) => assert_eq!(refused.kind, kind, "{text}"),
            other => panic!("{text} gave {other:?}"),
        }
        tasks.cancel();
    }
    // A code that is not Starknet's says nothing about the transaction.
    let tasks = Tasks::new();
    let odd = Answer::Text(r#"{"jsonrpc":"2.0","id":1,"error":{"code":-32603,"message":"internal"}}"#);
    let endpoint = Endpoint::start(&tasks, ill(odd)).await;
    let handle = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    assert!(matches!(handle.send(&transaction(&handle)).await, Err(SendError::Unknown(_))));
}

#[tokio::test]
async fn an_endpoint_of_another_chain_is_not_used() {
    let tasks = Tasks::new();
    let other = Endpoint::start(&tasks, |method: &str| match method {
        "starknet_chainId" => Answer::Result(json!("0x534e5f4d41494e")),
        _ => panic!("{method} was not expected"),
    })
    .await;
    let ours = Endpoint::start(&tasks, well(8)).await;
    let both = Handle::for_one_use(options(&[&other, &ours]), &tasks).unwrap();
    assert_eq!(both.head().await.unwrap().number, 8);
    let alone = Handle::for_one_use(options(&[&other]), &tasks).unwrap();
    let error = alone.head().await.unwrap_err();
    assert_eq!(error.to_string(), "the endpoint is on chain SN_MAIN, not SN_SEPOLIA");
    assert!(matches!(alone.send(&transaction(&alone)).await, Err(SendError::NotSent(_))));

    // Without a configured chain id, that of the first endpoint that answers is used from then on.
    let free = Options { chain_id: None, ..options(&[&ours, &other]) };
    let handle = Handle::for_one_use(free, &tasks).unwrap();
    assert_eq!((handle.chain_id(), handle.target()), (None, None));
    handle.head().await.unwrap();
    assert_eq!(handle.chain_id().unwrap().to_string(), SEPOLIA);
}

#[tokio::test]
async fn the_chain_of_an_endpoint_is_checked_again_after_a_failure() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    let (tasks, moved) = (Tasks::new(), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&moved);
    let endpoint = Endpoint::start(&tasks, move |method: &str| match (method, flag.load(Ordering::Relaxed)) {
        ("starknet_chainId", true) => Answer::Result(json!("0x1")),
        (_, true) => Answer::Drop,
        (method, false) => well(1)(method),
    })
    .await;
    let handle = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    handle.head().await.unwrap();
    handle.head().await.unwrap();
    assert_eq!(endpoint.count("starknet_chainId"), 1, "a healthy endpoint is checked once");
    moved.store(true, Ordering::Relaxed);
    assert!(matches!(handle.head().await, Err(Error::Down(_))));
    assert!(matches!(handle.head().await, Err(Error::OtherChain { .. })));
}

#[tokio::test]
async fn an_unusable_endpoint_is_reported_with_the_reason() {
    let (old, nothing) = ("0.7.1", |_: &str, _: &serde_json::Value| Answer::Status(503, &[]));
    let ethereum = r#"{"jsonrpc":"2.0","id":1,"error":{"code":-32601,"message":"the method does not exist"}}"#;
    let cases = [
        (old, Answer::Result(json!(SEPOLIA)), "has version 0.7.1 of Starknet's JSON-RPC, but 0.9 or newer is required"),
        ("0.8.0-rc2", Answer::Result(json!(SEPOLIA)), "has version 0.8.0-rc2"),
        ("0.9.0", Answer::Status(401, &[]), "HTTP status 401: the endpoint requires a key, or refuses it"),
        ("0.9.0", Answer::Status(403, &[]), "requires a key, or refuses it"),
        ("0.9.0", Answer::Status(404, &[]), "HTTP status 404: the path does not exist"),
        ("0.9.0", Answer::Text("<html>"), "the answer is not JSON"),
        ("0.9.0", Answer::Text(ethereum), "it does not report its chain id"),
        ("0.10.2", Answer::Result(json!("0x534e5f4d41494e")), "the endpoint is on chain SN_MAIN, not SN_SEPOLIA"),
    ];
    for (version, chain, told) in cases {
        let tasks = Tasks::new();
        let endpoint =
            Endpoint::speaking(version, &tasks, move |method: &str, params: &serde_json::Value| match method {
                "starknet_chainId" => chain.clone(),
                method => nothing(method, params),
            })
            .await;
        // As shown by `blockchain status` and in the log.
        let handle = Handle::start(options(&[&endpoint]), &tasks).unwrap();
        let deadline = clock::instant() + Duration::from_secs(20);
        while handle.view().state != State::Down {
            assert!(clock::instant() < deadline, "{:?}", handle.view());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let error = handle.view().last_error.unwrap();
        assert!(error.contains(told), "{error}");
        tasks.cancel();
    }
}

#[tokio::test]
async fn the_number_of_pages_is_bounded() {
    let tasks = Tasks::new();
    let page = json!({ "events": [], "continuation_token": "more" });
    let endpoint = Endpoint::start(&tasks, ill(Answer::Result(page))).await;
    let handle = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    assert!(matches!(handle.events(1, 2).await, Err(Error::TooMany { .. })));
}

#[tokio::test]
async fn the_probe_reports_that_the_chain_is_down_and_back() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    let (tasks, up) = (Tasks::new(), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&up);
    let endpoint = Endpoint::start(&tasks, move |method: &str| match (method, flag.load(Ordering::Relaxed)) {
        (_, false) => Answer::Status(500, &[]),
        ("starknet_chainId" | "starknet_blockHashAndNumber", true) => well(3)(method),
        ("starknet_getBlockWithTxHashes", true) => {
            Answer::Text(r#"{"jsonrpc":"2.0","id":1,"error":{"code":24,"message":"no block"}}"#)
        }
        (_, true) => Answer::Text(r#"{"jsonrpc":"2.0","id":1,"error":{"code":20,"message":"no contract"}}"#),
    })
    .await;
    let handle = Handle::start(options(&[&endpoint]), &tasks).unwrap();
    assert_eq!(handle.view().state, State::Connecting);
    let deadline = clock::instant() + Duration::from_secs(20);
    let wait = async |wanted: State| {
        while handle.view().state != wanted {
            assert!(clock::instant() < deadline, "{:?}", handle.view());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        handle.view()
    };
    assert_eq!(wait(State::Down).await.last_error.as_deref(), Some("cannot reach the chain: HTTP status 500"));
    up.store(true, Ordering::Relaxed);
    assert_eq!(wait(State::Paused).await.last_error.as_deref(), Some("there is no contract at 0x1"));
    tasks.cancel();
    assert!(tasks.join(Duration::from_secs(5)).await, "the probe ends with the node");
}

#[tokio::test]
async fn the_hash_of_a_transaction_is_deterministic_and_needs_a_key_and_a_chain_id() {
    let tasks = Tasks::new();
    let endpoint = Endpoint::start(&tasks, well(1)).await;
    let handle = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    assert_eq!(transaction(&handle), transaction(&handle));
    assert_eq!(endpoint.asked(), Vec::<String>::new(), "the hash is computed without a request");
    let keyless = Handle::for_one_use(Options { signer: Signer::None, ..options(&[&endpoint]) }, &tasks).unwrap();
    assert!(matches!(keyless.transaction(0, 1, vec![], vec![], Bounds::default()), Err(Error::Key(_))));
    let unknown = Handle::for_one_use(Options { chain_id: None, ..options(&[&endpoint]) }, &tasks).unwrap();
    assert!(unknown.transaction(0, 1, vec![], vec![], Bounds::default()).unwrap_err().is_retryable());
    let class: Felt = keys::ACCOUNT_CLASS.parse().unwrap();
    assert_ne!(keys::account_address(Felt::from(1u64), class, Felt::ZERO), Felt::ZERO);
}

#[tokio::test]
async fn a_declaration_outlasts_the_time_limit_of_other_requests() {
    let limit = Duration::from_secs(2);
    let late = move |result| Answer::Late(limit + limit / 4, result);
    let estimate = json!([{
        "l1_gas_consumed": "0x1", "l1_gas_price": "0x1", "l2_gas_consumed": "0x1", "l2_gas_price": "0x1",
        "l1_data_gas_consumed": "0x1", "l1_data_gas_price": "0x1", "overall_fee": "0x3", "unit": "FRI",
    }]);
    let compiling = move |method: &str| match method {
        "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
        "starknet_getClass" => Answer::Error(28, json!(null)),
        "starknet_getNonce" => Answer::Result(json!("0x0")),
        "starknet_estimateFee" => late(estimate.clone()),
        "starknet_addDeclareTransaction" => late(json!({"transaction_hash": "0x7", "class_hash": "0x8"})),
        "starknet_getTransactionStatus" => {
            Answer::Result(json!({"finality_status": "ACCEPTED_ON_L2", "execution_status": "SUCCEEDED"}))
        }
        "starknet_blockHashAndNumber" => late(json!({"block_hash": "0x7", "block_number": 1})),
        other => panic!("{other} was not expected"),
    };
    let tasks = Tasks::new();
    let endpoint = Endpoint::start(&tasks, compiling).await;
    let mut options = options(&[&endpoint]);
    options.timing.request = limit;
    let handle = Handle::for_one_use(options, &tasks).unwrap();
    let class = Class::of("token", include_str!("../../../../contracts/artifacts/token.sierra.json")).unwrap();

    assert_eq!(declare(&handle, &class).await.unwrap().transaction, Some(Felt::from(7u64)));
    assert!(matches!(handle.head().await, Err(Error::Down(_))));
    tasks.cancel();
}
