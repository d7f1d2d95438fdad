// What the Job Manager stores of a job and of a worker, and how it fits a slot.
//
// Every storage slot written costs its caller, so what changes together lies
// together: a job's phase is one slot, a worker's record is one slot. All zero
// is what nobody has written: a job that never was (created_at is 0).

use array::{ArrayTrait, SpanTrait};
use option::OptionTrait;
use poseidon::{hades_permutation, poseidon_hash_span};
use starknet::{ContractAddress, StorePacking};
use traits::{DivRem, Into, TryInto};
use ciro_contracts::interfaces::job_manager::{
    JobResult, JobSpec, JobState, JobType, Share, VerificationMethod
};

const TWO_8: u128 = 0x100;
const TWO_16: u128 = 0x10000;
const TWO_32: u128 = 0x100000000;
const TWO_48: u128 = 0x1000000000000;
const TWO_64: u128 = 0x10000000000000000;
const TWO_80: u128 = 0x100000000000000000000;
const TWO_128: felt252 = 0x100000000000000000000000000000000;
const TIME_END: u64 = 0x1000000000000;

// Where a job stands. Times are block times, 48 bits each: a chain whose clock
// counts milliseconds fits for another 6,900 years.
#[derive(Copy, Drop)]
struct Phase {
    state: JobState,
    job_type: JobType,
    fee_bps: u16, // as at the submission
    created_at: u64,
    assigned_at: u64,
    completed_at: u64,
    deadline: u64, // 0: none
}

// What was agreed when the job came, never changed afterwards.
#[derive(Copy, Drop, starknet::Store)]
struct Terms {
    deal: Deal,
    fingerprint: felt252,
}

#[derive(Copy, Drop, starknet::Store)]
struct Deal {
    payer: ContractAddress,
    payment: u256,
}

// The result's hash, and the fingerprint of all that was said of it.
#[derive(Copy, Drop, starknet::Store)]
struct Made {
    result_hash: felt252,
    fingerprint: felt252,
}

// `shares` is their fingerprint, 0 until they are paid.
#[derive(Copy, Drop, starknet::Store)]
struct Payout {
    shares: felt252,
    paid: u256,
}

#[derive(Copy, Drop)]
struct WorkerRecord {
    completed: u64,
    expired: u64,
    seconds: u64,
}

// Packing multiplies field elements, which costs a step each; integers cost fifty.
impl PhasePacking of StorePacking<Phase, felt252> {
    // high: deadline 64 | created 48; low: assigned 48 | completed 48 | fee 16 | type 8 | state 8
    fn pack(value: Phase) -> felt252 {
        let high = value.deadline.into() * TWO_48.into() + time(value.created_at);
        let low = time(value.assigned_at) * TWO_80.into()
            + time(value.completed_at) * TWO_32.into()
            + value.fee_bps.into() * TWO_16.into()
            + job_type_index(value.job_type) * TWO_8.into()
            + state_index(value.state);
        high * TWO_128 + low
    }

    fn unpack(value: felt252) -> Phase {
        let halves: u256 = value.into();
        let (deadline, created_at) = split(halves.high, TWO_48);
        let (assigned_at, rest) = split(halves.low, TWO_80);
        let (completed_at, rest) = split(rest, TWO_32);
        let (fee_bps, kinds) = split(rest, TWO_16);
        let fee_bps: felt252 = fee_bps.into();
        let (job_type, state) = split(kinds, TWO_8);
        Phase {
            state: state_at(state),
            job_type: job_type_at(job_type),
            fee_bps: fee_bps.try_into().unwrap(),
            created_at: narrow(created_at),
            assigned_at: narrow(assigned_at),
            completed_at: narrow(completed_at),
            deadline: narrow(deadline),
        }
    }
}

impl WorkerRecordPacking of StorePacking<WorkerRecord, felt252> {
    // high: completed 64; low: expired 64 | seconds 64
    fn pack(value: WorkerRecord) -> felt252 {
        let low = value.expired.into() * TWO_64.into() + value.seconds.into();
        value.completed.into() * TWO_128 + low
    }

    fn unpack(value: felt252) -> WorkerRecord {
        let halves: u256 = value.into();
        let (expired, seconds) = split(halves.low, TWO_64);
        WorkerRecord {
            completed: narrow(halves.high), expired: narrow(expired), seconds: narrow(seconds),
        }
    }
}

#[generate_trait]
impl PhaseImpl of PhaseTrait {
    fn known(self: @Phase) -> bool {
        *self.created_at != 0
    }

    // Queued or Processing.
    fn open(self: @Phase) -> bool {
        *self.state == JobState::Queued || *self.state == JobState::Processing
    }

    // Failed or Cancelled: its payment went back.
    fn refunded(self: @Phase) -> bool {
        *self.state == JobState::Failed || *self.state == JobState::Cancelled
    }
}

// --------------------------------------------------------------- fingerprints

// Poseidon, two felts at a time: without an array that holds them all.
#[derive(Copy, Drop)]
struct Sponge {
    s0: felt252,
    s1: felt252,
    s2: felt252,
}

fn empty() -> Sponge {
    Sponge { s0: 0, s1: 0, s2: 0 }
}

#[inline(always)]
fn absorb(sponge: Sponge, first: felt252, second: felt252) -> Sponge {
    let Sponge{s0, s1, s2 } = sponge;
    let (s0, s1, s2) = hades_permutation(s0 + first, s1 + second, s2);
    Sponge { s0, s1, s2 }
}

#[inline(always)]
fn absorb_amount(sponge: Sponge, amount: u256) -> Sponge {
    absorb(sponge, amount.low.into(), amount.high.into())
}

fn digest(felts: Span<felt252>) -> felt252 {
    if felts.is_empty() {
        return 0;
    }
    poseidon_hash_span(felts)
}

// Two submissions are the same if this is the same.
fn submission_fingerprint(spec: @JobSpec, payment: u256, client: ContractAddress) -> felt252 {
    let (kind, method) = (*spec.job_type, *spec.verification_method);
    let kinds = job_type_index(kind) * TWO_8.into() + method_index(method);
    let sponge = absorb(empty(), (*spec.sla_deadline).into() * TWO_32.into() + kinds, client.into());
    let sponge = absorb(sponge, *spec.input_data_hash, *spec.expected_output_format);
    let sponge = absorb_amount(absorb_amount(sponge, *spec.model_id.value), *spec.max_reward);
    let sponge = absorb_amount(sponge, payment);
    absorb(sponge, digest(spec.compute_requirements.span()), digest(spec.metadata.span())).s0
}

fn result_fingerprint(result: @JobResult) -> felt252 {
    let sponge = absorb_amount(empty(), *result.job_id.value);
    let sponge = absorb(sponge, *result.worker_id.value, *result.output_data_hash);
    let sponge = absorb_amount(sponge, *result.gas_used);
    let proof = digest(result.computation_proof.span());
    absorb(sponge, (*result.execution_time).into(), proof).s0
}

// Never 0.
fn shares_fingerprint(mut shares: Span<Share>) -> felt252 {
    let mut sponge = Sponge { s0: 'shares', s1: 0, s2: 0 };
    loop {
        match shares.pop_front() {
            Option::Some(share) => {
                let Share{worker, amount } = *share;
                sponge = absorb(sponge, worker.value, amount.low.into());
                sponge = absorb(sponge, amount.high.into(), 0);
            },
            Option::None => {
                break sponge.s0;
            },
        };
    }
}

// ------------------------------------------------------------------- the bits

// What is above a power of two, and what is below it.
#[inline(always)]
fn split(value: u128, at: u128) -> (u128, u128) {
    DivRem::div_rem(value, at.try_into().unwrap())
}

fn narrow(value: u128) -> u64 {
    let felt: felt252 = value.into();
    felt.try_into().unwrap()
}

fn time(value: u64) -> felt252 {
    assert(value < TIME_END, 'TIME_RANGE');
    value.into()
}

fn state_index(state: JobState) -> felt252 {
    match state {
        JobState::Queued => 0,
        JobState::Processing => 1,
        JobState::Completed => 2,
        JobState::Failed => 3,
        JobState::Cancelled => 4,
    }
}

fn state_at(index: u128) -> JobState {
    if index == 0 {
        JobState::Queued
    } else if index == 1 {
        JobState::Processing
    } else if index == 2 {
        JobState::Completed
    } else if index == 3 {
        JobState::Failed
    } else {
        JobState::Cancelled
    }
}

fn job_type_index(job_type: JobType) -> felt252 {
    match job_type {
        JobType::AIInference => 0,
        JobType::AITraining => 1,
        JobType::ProofGeneration => 2,
        JobType::ProofVerification => 3,
    }
}

fn method_index(method: VerificationMethod) -> felt252 {
    match method {
        VerificationMethod::None => 0,
        VerificationMethod::StatisticalSampling => 1,
        VerificationMethod::ZeroKnowledgeProof => 2,
        VerificationMethod::ConsensusValidation => 3,
    }
}

fn job_type_at(index: u128) -> JobType {
    if index == 0 {
        JobType::AIInference
    } else if index == 1 {
        JobType::AITraining
    } else if index == 2 {
        JobType::ProofGeneration
    } else {
        JobType::ProofVerification
    }
}
