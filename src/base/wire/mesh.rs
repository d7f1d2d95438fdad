//! Messages between workers and coordinators: signed content and replies.

use std::collections::BTreeSet;

use bytes::Bytes;
use ciro_domain::jobs::attempt_end::EARLY_MS;
use ciro_domain::jobs::job::Source;
use ciro_domain::market::bid_proof;
use ciro_domain::money::currency::Currency;
use ciro_domain::money::model_tokens::Tokens;
use ciro_domain::workers::worker::Capabilities;
use ciro_domain::{Digest, Job, JobId, PeerId, State};
use prost::Message;

use super::convert::token_prices_to_proto;
use super::proto::mesh::v1 as proto;

pub fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

/// `None` if the message is malformed.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Option<M> {
    M::decode(bytes).ok()
}

pub fn attempt_ref(job: JobId, attempt: u32) -> proto::AttemptRef {
    proto::AttemptRef { job: Bytes::copy_from_slice(&job.0), attempt }
}

pub fn parse_attempt(from: Option<&proto::AttemptRef>) -> Option<(JobId, u32)> {
    let from = from?;
    Some((super::job_id(&from.job)?, from.attempt))
}

/// How a job pays, as the workers are told that may bid for it.
pub fn payment(state: &State, job: &Job) -> proto::Payment {
    payment_if(job.spec.is_always_metered(), state, job)
}

/// How a job pays for its newest run.
pub fn payment_of_attempt(state: &State, job: &Job) -> proto::Payment {
    payment_if(job.spec.is_metered(), state, job)
}

fn payment_if(is_metered: bool, state: &State, job: &Job) -> proto::Payment {
    let client = if let Source::Client(client) = job.source { state.access().client_name(client) } else { None };
    let may_be_repeated = is_metered && job.may_repeat_early_failure();
    let limits = job.spec.model().map(|_| job.spec.token_limits());
    proto::Payment {
        token_limits: limits.map(|it| proto::TokenLimits { input: it.input, output: it.output }),
        settled: job.spec.is_settled(),
        from_credit: job.spec.is_paid_from_credit(),
        known_client: job.spec.is_from_known_client() && state.access().is_closed(),
        metered: is_metered,
        owners_price: is_metered && job.spec.keeps_owners_price(),
        checked: job.spec.check().is_some(),
        free_failure_ms: if may_be_repeated { EARLY_MS } else { 0 },
        client: client.unwrap_or_default().to_owned(),
    }
}

/// The terms on which an attempt will be paid. Token prices are fixed by the award.
pub fn pay_terms(state: &State, job: &Job, attempt: u32) -> Option<proto::PayTerms> {
    let declared = &state.worker(job.held_attempt(attempt)?.award.worker)?.capabilities;
    let prices = job.token_prices(attempt).or_else(|| declared.model_terms(&job.spec.model()?.name).prices);
    let payout_address = declared.payout_address.map(|address| address.to_string()).unwrap_or_default();
    Some(proto::PayTerms { payout_address, token_prices: prices.map(token_prices_to_proto) })
}

/// Whether an assignment pays as the worker declares now. One that declares no address keeps its last one.
pub fn pays_as_declared(assignment: &proto::Assignment, declared: &Capabilities) -> bool {
    assignment.pay_terms.as_ref().is_none_or(|terms| {
        declared.payout_address.is_none_or(|address| address.to_string() == terms.payout_address)
            && declared.model_terms(&assignment.model).prices.map(token_prices_to_proto) == terms.token_prices
    })
}

pub fn token_limits(payment: &proto::Payment) -> Option<Tokens> {
    payment.token_limits.map(|it| Tokens { input: it.input, output: it.output })
}

pub fn unit_to_proto(unit: &Currency) -> proto::Unit {
    proto::Unit { symbol: unit.symbol().to_owned(), decimals: unit.decimals() }
}

pub fn unit_from_proto(unit: &proto::Unit) -> Option<Currency> {
    Currency::new(&unit.symbol, unit.decimals)
}

/// The part of an answer that applies to all of its bids.
pub fn bids_head(bids: &proto::Bids) -> bid_proof::Head {
    bid_proof::Head {
        term: bids.term,
        seq: bids.seq,
        room: bids.room,
        load_permille: bids.load_permille,
        nonce: bids.nonce,
        count: u32::try_from(bids.bids.len()).unwrap_or(u32::MAX),
    }
}

/// The Merkle tree over the bids. `None` if one is malformed.
pub fn bids_tree(bids: &proto::Bids) -> Option<bid_proof::Tree> {
    let leaf = |bid: &proto::Bid| {
        let (job, price) = (super::job_id(&bid.job)?, super::price_from_bytes(&bid.price)?);
        Some(bid_proof::Leaf { job, attempt: bid.attempt, price, expected_ms: bid.expected_ms }.hash())
    };
    bids.bids.iter().map(leaf).collect::<Option<_>>().map(bid_proof::Tree::over)
}

/// The bytes that a worker signs for its bids, see [`bid_proof`]. `None` if a bid is malformed.
pub fn signed_bids(bids: &proto::Bids) -> Option<Vec<u8>> {
    Some(bids_head(bids).statement(&bids_tree(bids)?.root()))
}

/// An id for a set of coordinators, independent of their order. Never 0.
pub fn reach(coordinators: &BTreeSet<PeerId>) -> u64 {
    let ids: Vec<u8> = coordinators.iter().flat_map(|id| id.0).collect();
    first_u64(&Digest::of(&ids)).max(1)
}

fn first_u64(digest: &Digest) -> u64 {
    digest.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// A ping: an empty lease renewal, which every worker answers.
pub fn ping() -> Bytes {
    let body = proto::coordinator_request::Body::Renew(proto::Renew::default());
    encode(&proto::CoordinatorRequest { body: Some(body) })
}

/// A reply that refuses an item, with a stable error code.
pub fn refused(code: &str) -> proto::ItemReply {
    proto::ItemReply { accepted: false, code: code.to_owned(), has_quick_process: false }
}

/// The bytes that a worker signs for a result: a domain separator, the job's UUID (16 bytes), the attempt (u32 big
/// endian) and the SHA-256 of the output.
pub fn signed_result(job: JobId, attempt: u32, output_sha256: &Digest) -> Vec<u8> {
    let mut message = b"ciro-result-v1\0".to_vec();
    message.extend_from_slice(&job.0);
    message.extend_from_slice(&attempt.to_be_bytes());
    message.extend_from_slice(&output_sha256.0);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reach_names_a_set() {
        let (one, other) = (PeerId([1; 32]), PeerId([2; 32]));
        assert_eq!(reach(&[one, other].into()), reach(&[other, one].into()));
        assert_ne!(reach(&[one].into()), reach(&[one, other].into()));
        assert_ne!(reach(&BTreeSet::new()), 0);
    }

    #[test]
    fn what_is_signed_names_job_attempt_and_output() {
        let (job, output) = (JobId([7; 16]), Digest([9; 32]));
        let message = signed_result(job, 3, &output);
        assert_eq!(message.len(), 15 + 16 + 4 + 32);
        assert_ne!(message, signed_result(job, 4, &output));
        assert_ne!(message, signed_result(JobId([8; 16]), 3, &output));
        assert_ne!(message, signed_result(job, 3, &Digest([1; 32])));
    }

    #[test]
    fn garbage_does_not_decode() {
        assert!(decode::<proto::Heartbeat>(Bytes::from_static(&[0xff; 9])).is_none());
    }
}
