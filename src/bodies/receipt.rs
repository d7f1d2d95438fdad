//! Receipts: a proof of a completed job, or of the bill of a metered one, that its client keeps.
//!
//! A receipt contains everything that is needed to check a result without any node: what was requested, each result
//! with its worker's signature over job, attempt and output digest, each award with the winner's signed bid, and what
//! is owed. The issuing node signs the whole receipt. For everything that no worker signed, the node's signature is the
//! only evidence. `ciro-coordinator verify` checks all signatures.
//!
//! Deliberately absent: a proof that the log contains the job. Only a node can confirm that.

use std::collections::BTreeMap;

use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::job::Outcome;
use ciro_domain::money::bill::{Basis, Bill, Line};
use ciro_domain::{Job, State};
use ciro_submission::escalation::EscalationBody;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::bill::TokensBody;
use super::checks::CheckBody;
use super::inputs::{self, AttachmentBody};
use crate::award::{AwardBody, WeightsBody};
use crate::json_format;
use crate::settlement::ReceiptSettlement;

/// The newest format. A receipt has the oldest one that can express it, so that older programs verify it: 3, or 4 with
/// `files`, `env` or `container`, or 5 if the job was checked or metered, or trusted workers overruled the majority,
/// or one of the following.
pub const FORMAT: u32 = SAVED_HOURLY_FORMAT;

/// The format of a receipt whose bill depends on the hourly part of a bid, or on tokens.
pub const HOURLY_FORMAT: u32 = 6;

/// The format of a receipt whose job has checkpoints, and pays the fixed part of its last bid.
const SAVED_HOURLY_FORMAT: u32 = 7;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SignedReceipt)]
pub struct SignedReceipt {
    pub receipt: Receipt,
    pub issuer: Issuer,
}

/// The node that issued the receipt.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ReceiptIssuer)]
pub struct Issuer {
    /// The node's peer id, which is also its ed25519 key.
    pub node_id: String,
    /// ed25519 signature in base64 of `ciro-receipt-v1`, a zero byte, and the receipt in JSON with sorted keys, without
    /// spaces, and with a comma after every field and item.
    #[schema(content_encoding = "base64")]
    pub signature: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Receipt {
    pub format: u32,
    #[schema(format = "uuid")]
    pub job_id: String,
    pub r#type: String,
    pub input_sha256: String,
    /// In bytes.
    pub input_size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub files: Option<Vec<AttachmentBody>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub shared: Option<Vec<AttachmentBody>>,
    /// The digest of the checkpoint from which the job started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub resume_from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub env: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub container: Option<inputs::ContainerBody>,
    /// The job's demands. Only the worker's word says that it met them, unless it is trusted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub resources: Option<inputs::ResourcesBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check: Option<CheckBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub metered: Option<Metered>,
    /// Present if a stranger has made a checkpoint of the job or a parent's output, although its own worker is trusted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub rests_on_strangers: Option<bool>,
    /// Only if a run has `used_ms`: the time that its whole bid would pay for.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub timeout_secs: Option<u32>,
    pub redundancy: u8,
    /// The highest accepted price of each worker's bid.
    pub max_price: Option<String>,
    /// How the offered price rose to `max_price` while the job waited.
    pub price_escalation: Option<EscalationBody>,
    #[schema(pattern = "^(balanced|best_match|lowest_cost|fastest_response|highest_reputation)$")]
    pub policy: String,
    pub weights: Option<WeightsBody>,
    #[schema(format = DateTime)]
    pub submitted_at: String,
    /// Since when the offered price rises.
    #[schema(format = DateTime)]
    pub queued_at: String,
    #[schema(format = DateTime)]
    pub finished_at: Option<String>,
    /// All zeros if a metered job ended without a result.
    pub output_sha256: String,
    /// In bytes.
    pub output_size: u64,
    /// Number of awards, including failed ones.
    pub attempts: u32,
    /// The runs that returned a result, at most `redundancy`. After a split vote, outvoted ones are left out.
    pub runs: Vec<ReceiptRun>,
    /// The total amount owed.
    pub price: String,
    /// The settlement on chain at the time of the receipt; null if the job is not settled. Anyone can check the
    /// transactions there.
    pub settlement: Option<ReceiptSettlement>,
}

/// The job owes bid × `used_ms` ÷ timeout, rounded up. If the award has an `hourly_part`, only that is charged by time,
/// and the rest of the bid in full.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ReceiptMetered)]
pub struct Metered {
    pub used_ms: u64,
    pub timeout_secs: u32,
    /// completed, or the code of the job's error.
    pub end: String,
    /// Only if the job has no result, and `runs` is therefore empty.
    pub award: Option<AwardBody>,
    /// The delivered tokens of a closed stream, or those of a metered request that have prices. With prices, they decide
    /// the bill, and not the time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub tokens: Option<TokensBody>,
    /// With checkpoints: each attempt that is paid. The job owes their sum.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub attempts: Option<Vec<PaidAttempt>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PaidAttempt {
    pub attempt: u32,
    pub worker_id: String,
    /// The worker's bid.
    pub price: String,
    pub used_ms: u64,
    pub owed: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReceiptRun {
    pub attempt: u32,
    pub worker_id: String,
    /// Whether the worker was trusted during the run.
    pub trusted: bool,
    /// The worker's ed25519 key in base64.
    #[schema(content_encoding = "base64")]
    pub worker_public_key: String,
    pub output_sha256: String,
    /// In bytes.
    pub output_size: u64,
    pub exit_code: i32,
    pub duration_ms: u64,
    /// The worker's ed25519 signature of `ciro-result-v1`, a zero byte, the job's id, the attempt and the output's
    /// digest.
    #[schema(content_encoding = "base64")]
    pub signature: String,
    /// Whether the output of this run is the job's output.
    pub counts: bool,
    /// The time for which the award's `hourly_part` is paid, unless `metered` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub used_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub tokens: Option<TokensBody>,
    /// The price of the bid, less the part for unused time or tokens, if the run counts; otherwise 0.
    pub owed: String,
    pub award: AwardBody,
}

impl Receipt {
    /// `None` if the job is not billed.
    pub fn of(state: &State, job: &Job) -> Option<Self> {
        let outcome = job.outcome.as_ref();
        let bill = job.bill()?;
        Some(Self {
            format: format_of(job, &bill),
            job_id: job.id.to_string(),
            r#type: job.spec.kind.clone(),
            input_sha256: job.spec.input.sha256.to_string(),
            input_size: job.spec.input.size,
            files: inputs::attachments(&job.spec),
            shared: inputs::shared(&job.spec),
            resume_from: job.spec.resume_from().map(|file| file.sha256.to_string()),
            env: job.spec.env().cloned(),
            container: inputs::container(&job.spec),
            resources: inputs::resources(&job.spec),
            check: CheckBody::of(state, job),
            metered: Metered::of(job, &bill),
            rests_on_strangers: (job.has_trusted_worker() && job.rests_on_strangers()).then_some(true),
            timeout_secs: has_times_in_attempts(job, &bill).then_some(job.spec.timeout_secs),
            redundancy: job.spec.redundancy,
            max_price: job.spec.max_price.map(|price| price.to_string()),
            price_escalation: job.spec.price_escalation.map(EscalationBody::of),
            policy: job.spec.policy.as_str().to_owned(),
            weights: job.spec.weights.map(WeightsBody::of),
            submitted_at: json_format::time(job.submitted_at),
            queued_at: json_format::time(job.queued_at),
            finished_at: job.finished_at.map(json_format::time),
            output_sha256: outcome.map(|outcome| outcome.output_sha256).unwrap_or_default().to_string(),
            output_size: outcome.map_or(0, |outcome| outcome.output_size),
            attempts: job.attempt,
            runs: ReceiptRun::all(job, &bill),
            price: bill.total().to_string(),
            settlement: ReceiptSettlement::of(state, job),
        })
    }
}

fn format_of(job: &Job, bill: &Bill<'_>) -> u32 {
    if bill.basis == Basis::SavedTime && bill.lines.iter().any(|line| line.hourly_part.is_some()) {
        return SAVED_HOURLY_FORMAT;
    }
    if bill.lines.iter().any(|line| line.hourly_part.is_some() || job.token_prices(line.attempt.number).is_some()) {
        return HOURLY_FORMAT;
    }
    let pays_for_time = bill.basis != Basis::WholeBid;
    let is_overruled = job.attempts.iter().filter(|it| job.counts(it)).count() < job.quorum();
    if is_overruled || job.spec.checking().is_some() || pays_for_time || !job.spec.shared().is_empty() {
        5
    } else if job.spec.has_files() || job.spec.env().is_some() || job.spec.container().is_some() {
        4
    } else {
        3
    }
}

/// Whether the times that are paid for stand in the runs. Otherwise they are in [`Metered`], if there are any.
fn has_times_in_attempts(job: &Job, bill: &Bill<'_>) -> bool {
    bill.basis == Basis::HourlyParts && !job.spec.is_metered()
}

fn line_of<'a>(bill: &Bill<'a>, attempt: &Attempt) -> Option<Line<'a>> {
    bill.lines.iter().find(|line| line.attempt.number == attempt.number).copied()
}

fn billed_award(bill: &Bill<'_>, attempt: &Attempt) -> AwardBody {
    AwardBody::with_hourly_part(attempt, line_of(bill, attempt).and_then(|line| line.hourly_part))
}

impl Metered {
    fn of(job: &Job, bill: &Bill<'_>) -> Option<Self> {
        if has_times_in_attempts(job, bill) {
            return None;
        }
        let attempts = bill.lines.iter().map(|line| PaidAttempt {
            attempt: line.attempt.number,
            worker_id: line.attempt.award.worker.to_string(),
            price: line.attempt.award.price.to_string(),
            used_ms: line.used_ms.unwrap_or(0),
            owed: line.amount.to_string(),
        });
        Some(Self {
            used_ms: bill.used_ms()?,
            timeout_secs: job.spec.timeout_secs,
            end: job.error.as_ref().map_or(job.state.as_str(), |error| &error.code).to_owned(),
            award: bill.main_attempt.filter(|_| job.outcome.is_none()).map(|it| billed_award(bill, it)),
            tokens: TokensBody::of_job(job).filter(|it| job.outcome.is_none() || it.has_prices()),
            attempts: (bill.basis == Basis::SavedTime).then(|| attempts.collect()),
        })
    }
}

impl ReceiptRun {
    fn all(job: &Job, bill: &Bill<'_>) -> Vec<Self> {
        let mut runs: Vec<Self> = job.attempts.iter().filter_map(|it| Self::of(job, bill, it)).collect();
        runs.sort_by_key(|it| (!it.counts, !it.trusted));
        runs.truncate(job.redundancy());
        runs.sort_by_key(|it| it.attempt);
        runs
    }

    fn of(job: &Job, bill: &Bill<'_>, attempt: &Attempt) -> Option<Self> {
        let sole = job.outcome.as_ref().filter(|outcome| outcome.attempt == attempt.number);
        let result: &Outcome = attempt.output().or(sole)?;
        let owed = job.owed(attempt).unwrap_or_default();
        let accepted = job.outcome.as_ref().map(|outcome| outcome.output_sha256);
        Some(Self {
            attempt: attempt.number,
            worker_id: attempt.award.worker.to_string(),
            trusted: job.was_trusted(attempt.number),
            worker_public_key: json_format::base64(&attempt.award.worker.0),
            output_sha256: result.output_sha256.to_string(),
            output_size: result.output_size,
            exit_code: result.exit_code,
            duration_ms: result.duration_ms,
            signature: json_format::base64(&result.signature),
            counts: accepted == Some(result.output_sha256),
            used_ms: line_of(bill, attempt).filter(|_| has_times_in_attempts(job, bill)).and_then(|line| line.used_ms),
            tokens: TokensBody::of(job, attempt),
            owed: owed.to_string(),
            award: billed_award(bill, attempt),
        })
    }
}

/// The bytes that an issuer signs: the receipt in JSON without spaces, with the keys of every object in byte order, and
/// a comma after every field and item.
pub fn statement(receipt: &Value) -> Vec<u8> {
    let mut bytes = b"ciro-receipt-v1\0".to_vec();
    canonical(receipt, &mut bytes);
    bytes
}

/// The recursion is bounded, because the JSON parser limits the nesting.
fn canonical(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Object(fields) => {
            let mut keys: Vec<&String> = fields.keys().collect();
            keys.sort_unstable();
            out.push(b'{');
            for key in keys {
                out.extend(Value::from(key.as_str()).to_string().into_bytes());
                out.push(b':');
                canonical(&fields[key], out);
                out.push(b',');
            }
            out.push(b'}');
        }
        Value::Array(items) => {
            out.push(b'[');
            for item in items {
                canonical(item, out);
                out.push(b',');
            }
            out.push(b']');
        }
        leaf => out.extend(leaf.to_string().into_bytes()),
    }
}
