//! Compares the calldata of every function with the contract's interface, felt by felt.

use ciro_domain::PeerId;
use ciro_domain::basics::time::Timestamp;
use ciro_domain::jobs::job::JobState;

use super::*;
use crate::testing::sample_job;

const CONTRACT: u64 = 0xc0;

fn worker() -> WorkerId {
    PeerId([7; 32])
}

/// SHA-256 of 32 bytes with the value 7, without its last byte.
const WORKER: &str = "0x4bb06f8e4e3a7715d201d573d0aa423762e55dabd61a2c02278fa56cc6d294";

fn id() -> JobId {
    "018f0000-0000-7000-8000-0000000000ff".parse().unwrap()
}

const ID: &str = "0x18f00000000700080000000000000ff";

fn job() -> Job {
    sample_job(id())
}

fn felts(call: &Call) -> Vec<String> {
    call.calldata.iter().map(Felt::to_string).collect()
}

fn outcome() -> Outcome {
    Outcome { worker: worker(), output: Digest([0xcd; 32]), seconds: 17 }
}

/// A digest of 32 equal bytes, without its last byte.
fn cut_of(byte: &str) -> String {
    format!("0x{}", byte.repeat(31))
}

/// Larger than 128 bits, and with different halves.
const LARGE: U256 = U256 { high: 0x55, low: u128::MAX };

#[test]
fn a_registration_has_every_field_of_the_interface() {
    let call = submit_ai_job(Felt::from(CONTRACT), &job(), u128::MAX, Felt::from(0xc1u64));
    assert_eq!(call.to, Felt::from(CONTRACT));
    assert_eq!(call.selector.to_string(), "0x2cbd772095875373d28ce0c61f837f3113e1606e2b1641e21f3fe1048f9296c");
    let max = "0xffffffffffffffffffffffffffffffff";
    let expected = [
        "0x0",         // job_type: AIInference
        "0x0",         // model_id, low
        "0x0",         // model_id, high
        &cut_of("ab"), // input_data_hash
        "0x0",         // expected_output_format
        "0x0",         // verification_method: None
        max,           // max_reward, low
        "0x0",         // max_reward, high
        "0xf4ade401",  // sla_deadline, rounded up, and 30 days
        "0x0",         // compute_requirements
        "0x3",         // metadata
        "0x6369726f2e6a6f622e7631",
        ID,
        "0x61695f696e666572656e6365", // 'ai_inference'
        max,                          // payment, low
        "0x0",                        // payment, high
        "0xc1",                       // client
    ];
    assert_eq!(felts(&call), expected);
}

#[test]
fn job_types_map_to_those_of_the_contract() {
    let cases = [
        ("ai_inference", 0),
        ("ai_training", 1),
        ("proof_generation", 2),
        ("proof_verification", 3),
        ("sha256", 0),
        ("wasm", 0),
    ];
    for (kind, index) in cases {
        assert_eq!(job_type(kind), index, "{kind}");
        let mut job = job();
        job.spec.kind = kind.to_owned();
        let call = submit_ai_job(Felt::ZERO, &job, 1, Felt::ZERO);
        assert_eq!(call.calldata[0], Felt::from(index), "{kind}");
        assert_eq!(call.calldata[13].text(), kind.as_bytes(), "{kind}");
    }
}

#[test]
fn a_long_job_type_takes_several_felts_and_redundancy_is_consensus() {
    let mut job = job();
    job.spec.kind = "k".repeat(40);
    job.spec.redundancy = 3;
    let call = submit_ai_job(Felt::ZERO, &job, 1, Felt::ZERO);
    assert_eq!(call.calldata[5], Felt::from(3u64), "ConsensusValidation");
    assert_eq!(call.calldata[10], Felt::from(4u64));
    assert_eq!((call.calldata[13].text().len(), call.calldata[14].text().len()), (31, 9));
}

#[test]
fn a_deadline_is_30_days_after_that_of_the_job_and_never_zero() {
    let mut job = job();
    for (deadline, expected) in [(1, 2_592_001), (1_000, 2_592_001), (1_001, 2_592_002), (0, 2_592_000)] {
        job.spec.deadline = Some(Timestamp(deadline));
        assert_eq!(sla_deadline(&job), expected, "{deadline} ms");
    }
    job.spec.deadline = None;
    job.submitted_at = Timestamp(5_999);
    assert_eq!(sla_deadline(&job), 5 + 30 * 86_400 + 60);
}

#[test]
fn changes_of_a_job_do_not_change_its_registration() {
    let (before, mut after) = (job(), job());
    after.state = JobState::Completed;
    after.attempt = 3;
    after.finished_at = Some(Timestamp(9));
    let call = |job: &Job| submit_ai_job(Felt::ZERO, job, 1, Felt::ZERO);
    assert_eq!(call(&before), call(&after));
}

#[test]
fn a_u256_is_split_at_128_bits_low_half_first() {
    let call = assign_job_to_worker(Felt::from(CONTRACT), LARGE, worker());
    assert_eq!(call.selector.to_string(), "0xe4d579583a2c267d382323fdc497e3acee5911168ca23db131aed36e6507bd");
    assert_eq!(felts(&call), ["0xffffffffffffffffffffffffffffffff", "0x55", WORKER]);
    let reserved = reserve_job(Felt::from(CONTRACT), LARGE);
    assert_eq!((reserved.to, reserved.selector), (call.to, call.selector), "a reservation is an assignment");
    // To 'ciro.reserved'.
    assert_eq!(felts(&reserved), ["0xffffffffffffffffffffffffffffffff", "0x55", "0x6369726f2e7265736572766564"]);
    let of_a_job = [
        (distribute_rewards(Felt::ZERO, LARGE), "0x1b37c0a568cfe59cedfee8bb1d7f4551fb88992f8fb07d966eb134ca53d9b1c"),
        (cancel_job(Felt::ZERO, LARGE), "0x331e51f97a4a4421dde889cfffd3687b3e41c4cd61098a7a13b68c748efc286"),
        (expire_job(Felt::ZERO, LARGE), "0xef806d6454cd077ae460151158aecb2bc7db841349526ddf9d58c68767b5a3"),
    ];
    for (call, selector) in of_a_job {
        assert_eq!(call.selector.to_string(), selector);
        assert_eq!(felts(&call), ["0xffffffffffffffffffffffffffffffff", "0x55"]);
    }
}

#[test]
fn a_result_contains_the_job_id_twice() {
    let call = submit_job_result(Felt::ZERO, U256::of(id()), &outcome());
    assert_eq!(call.selector.to_string(), "0x2dc67b1273ebb9ce0cd823e504250f528b7c8de3d7da9a401e8a2488248fb7f");
    let expected = [
        ID,
        "0x0", // outside
        ID,
        "0x0", // inside
        WORKER,
        &cut_of("cd"), // output_data_hash
        "0x0",         // computation_proof
        "0x0",
        "0x0",  // gas_used
        "0x11", // execution_time
    ];
    assert_eq!(felts(&call), expected);
}

#[test]
fn a_settlement_contains_the_result_and_the_shares() {
    let shares = [Share { worker: worker(), amount: 5 }, Share { worker: worker(), amount: u128::MAX }];
    let call = settle_job(Felt::ZERO, U256::of(id()), &outcome(), &shares);
    assert_eq!(call.selector.to_string(), "0x2a78a7f0ff8715325f54a6790c8b3e455ed69cc0bf20e3c9604633909ac83e2");
    let result = felts(&submit_job_result(Felt::ZERO, U256::of(id()), &outcome()));
    assert_eq!(felts(&call)[..10], result);
    let max = "0xffffffffffffffffffffffffffffffff";
    assert_eq!(felts(&call)[10..], ["0x2", WORKER, "0x5", "0x0", WORKER, max, "0x0"]);
}

#[test]
fn epoch_worker_transfer_and_pause_calls() {
    let contract = Felt::from(CONTRACT);
    let call = assert_epoch(contract, 7);
    assert_eq!(call.selector.to_string(), "0x29728dab43cbece6f1fb22024b59bcbfda9377d08219caf760bba124bbe7c4c");
    assert_eq!(felts(&call), ["0x7"]);
    let call = register_worker(contract, worker(), Felt::from(9u64));
    assert_eq!(call.selector.to_string(), "0x270f2ba4710f211cb3c427ce5e315be4ef616e0b8bb2be6dae68f40aaf56c5f");
    assert_eq!(felts(&call), [WORKER, "0x9"]);
    let call = approve(Felt::from(1u64), contract, LARGE);
    assert_eq!(
        (call.to, felts(&call)),
        (Felt::from(1u64), vec!["0xc0".into(), "0xffffffffffffffffffffffffffffffff".into(), "0x55".into()])
    );
    assert_eq!(pause(contract, true).selector, selectors::PAUSE.felt());
    assert!(pause(contract, false).calldata.is_empty());
}

#[test]
fn consecutive_steps_are_combined_into_one_call() {
    let (contract, other) = (Felt::from(CONTRACT), Felt::from(1u64));
    let epoch = assert_epoch(contract, 7);
    let (assigned, known) =
        (assign_job_to_worker(contract, LARGE, worker()), register_worker(contract, worker(), other));
    let (cancelled, approved) = (cancel_job(contract, LARGE), approve(other, contract, LARGE));
    let expired = expire_job(contract, LARGE);

    let sent = combined([&epoch, &assigned, &known, &approved, &cancelled, &expired].into_iter());
    let steps = ["0x2", "0x1", "0xffffffffffffffffffffffffffffffff", "0x55", WORKER, "0x3", WORKER, "0x1"];
    assert_eq!((sent[1].to, felts(&sent[1])), (contract, steps.map(str::to_owned).to_vec()));
    assert_eq!(felts(&sent[3]), ["0x1", "0x4", "0xffffffffffffffffffffffffffffffff", "0x55"]);
    for perform in [&sent[1], &sent[3]] {
        assert_eq!(perform.selector.to_string(), "0x32e035689a4563ce13e3cf4d58b2f340c1222a44942731ffd040d6b8bc35ec0");
    }
    assert_eq!([&sent[0], &sent[2], &sent[4]], [&epoch, &approved, &expired], "these calls are not combined");

    let plain = combined([&assigned, &known].into_iter());
    assert_eq!(plain, [assigned, known], "without a leading epoch call nothing is combined");
}

#[test]
fn a_worker_id_depends_only_on_its_key() {
    assert_eq!(worker_felt(worker()).to_string(), WORKER);
    assert_ne!(worker_felt(worker()), worker_felt(PeerId([8; 32])));
    // Also the greatest digest fits a felt.
    assert_eq!(cut(Digest([0xff; 32])).to_string(), cut_of("ff"));
}
