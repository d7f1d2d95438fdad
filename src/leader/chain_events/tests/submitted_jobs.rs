//! Jobs submitted on chain are validated by the same rules as all submissions.

use ciro_domain::Digest;

use super::*;

const NOW: Timestamp = Timestamp(1_764_000_000_000);

fn told() -> JobEvent {
    JobEvent {
        id: U256 { high: 0, low: 7 },
        transaction: Felt::from(0x7au64),
        client: Felt::from(0xc1u64),
        payment: U256 { high: 0, low: 900 },
    }
}

fn short(text: &[u8]) -> Felt {
    Felt::short(text).unwrap()
}

fn spec_with(kind: &[u8], uri: &[u8], sla_deadline: u64) -> Spec {
    let mut metadata = vec![short(b"ciro.ref.v1"), short(kind), Felt::from(1u128), Felt::from(2u128)];
    metadata.push(Felt::from(uri.len().div_ceil(31) as u64));
    metadata.extend(uri.chunks(31).map(short));
    Spec {
        job_type: 0,
        model_id: U256::default(),
        input_data_hash: Felt::ZERO,
        expected_output_format: Felt::ZERO,
        verification_method: 0,
        max_reward: U256 { high: 0, low: 900 },
        sla_deadline,
        compute_requirements: vec![],
        metadata,
    }
}

fn made_of(kind: &[u8], uri: &[u8], sla_deadline: u64) -> Result<Submit, String> {
    to_submit(Felt::from(0xc0u64), &told(), &spec_with(kind, uri, sla_deadline), NOW)
}

#[test]
fn an_event_with_an_input_reference_becomes_a_job() {
    let submit = made_of(b"sha256", b"https://files.example/some/input/that-is-long.bin", 1_764_000_180).unwrap();
    assert_eq!(submit.id, JobId::from_key("chain", "0xc0:0x7:0x7a"));
    assert_eq!(submit.source, Source::Chain);
    let mut digest = [0; 32];
    (digest[15], digest[31]) = (1, 2);
    assert_eq!(submit.spec.input.sha256, Digest(digest));
    assert_eq!(submit.spec.input.uri.as_deref(), Some("https://files.example/some/input/that-is-long.bin"));
    assert_eq!(submit.spec.max_price, Some(Price(900)));
    assert_eq!(submit.spec.deadline, Some(Timestamp(1_764_000_060_000)));
    assert_eq!(submit.spec.client_address.as_deref(), Some("0xc1"));
    assert_eq!(submit.payload, None);
}

#[test]
fn the_same_job_on_chain_gets_the_same_id() {
    let job = || made_of(b"sha256", b"https://files.example/x", 0).unwrap();
    assert_eq!(job(), job());
    assert_eq!(job().spec.deadline, None);
    let spec = spec_with(b"sha256", b"https://files.example/x", 0);
    let other = JobEvent { id: U256 { high: 0, low: 8 }, ..told() };
    assert_ne!(job().id, to_submit(Felt::from(0xc0u64), &other, &spec, NOW).unwrap().id);
    let again = JobEvent { transaction: Felt::from(0x7bu64), ..told() };
    assert_ne!(
        job().id,
        to_submit(Felt::from(0xc0u64), &again, &spec, NOW).unwrap().id,
        "the id was assigned again after a reorganisation"
    );
    assert_ne!(job().id, to_submit(Felt::from(0xc2u64), &told(), &spec, NOW).unwrap().id, "another contract");
}

/// The old cluster reserved jobs after the backup, and then was lost.
#[test]
fn a_restored_cluster_takes_jobs_that_its_predecessor_reserved() {
    use JobStatus::{Cancelled, Completed, Failed, Processing, Queued};
    let open = |ours| [Queued, Processing, Completed, Failed, Cancelled].map(|status| is_open(status, ours));
    assert_eq!(open(false), [true, false, false, false, false], "another cluster may run the reserved job");
    assert_eq!(open(true), [true, true, false, false, false]);
}

#[test]
fn a_job_that_can_not_run_is_refused_with_a_reason() {
    for (kind, uri, deadline, why) in [
        (&b"Sha256"[..], &b"https://x.example/"[..], 0, "type"),
        (b"sha256", b"gopher://x.example/", 0, "input.uri"),
        (b"sha256", b"https://user:secret@x.example/", 0, "password"),
        (b"sha256", b"https://x.example/", 1_764_000_120, "deadline"),
        (b"", b"https://x.example/", 0, "type"),
    ] {
        let said = made_of(kind, uri, deadline).unwrap_err();
        assert!(said.contains(why), "{said}");
    }
    let mut spec = spec_with(b"sha256", b"https://x.example/", 0);
    spec.metadata = vec![short(b"ciro.job.v1")];
    assert!(to_submit(Felt::ZERO, &told(), &spec, NOW).unwrap_err().contains("metadata"));
}

#[test]
fn numbers_out_of_range_are_clamped() {
    let told = JobEvent { payment: U256 { high: 1, low: 0 }, ..told() };
    let submit = to_submit(Felt::ZERO, &told, &spec_with(b"sha256", b"https://x.example/", u64::MAX), NOW).unwrap();
    assert_eq!((submit.spec.max_price, submit.spec.deadline), (Some(Price(u128::MAX)), None));
}

#[test]
fn the_operator_can_demand_a_least_payment_or_accept_no_job() {
    let usual = ciro_chain::testing::endpoint::options(&[]);
    let accepts = |accept_contract_jobs, min_contract_job_payment| {
        is_accepted(&chain::Options { accept_contract_jobs, min_contract_job_payment, ..usual.clone() }, told().payment)
    };
    assert!(accepts(true, None) && accepts(true, Some(900)));
    assert!(!accepts(true, Some(901)) && !accepts(false, None));
}
