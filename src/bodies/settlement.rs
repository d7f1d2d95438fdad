//! How a job is settled on chain, as its clients see it: in the job, in its receipt, and in full.
//!
//! Everything here is replicated, so all nodes give the same answer at the same index. A stage counts as reached when
//! its transaction has the confirmation that the job requires.

use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Block, Confirmation, Settlement, SettlementTerms, Stage, StageTransaction};
use ciro_domain::{Job, State};
use ciro_submission::settlement::{confirmation_name, policy_name};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Settlement)]
pub struct SettlementBody {
    /// none if the job is not settled on chain; then all other fields are missing.
    #[schema(pattern = "^(none|settle_later|register_before_distribution)$")]
    pub policy: String,
    /// The confirmation that a transaction needs before its stage counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, pattern = "^(preconfirmed|accepted_l2|accepted_l1)$")]
    pub confirmation: Option<String>,
    /// The current stage: waiting, registered, assigned, settled (result and payment) or refunded. parked: settlement
    /// waits for an operator's decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, pattern = "^(waiting|registered|assigned|settled|refunded|parked)$")]
    pub state: Option<String>,
    /// The job's id in the contract.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub chain_job: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub registered: Option<LinkBody>,
    /// In chronological order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub assigned: Vec<LinkBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub settled: Option<LinkBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub refunded: Option<LinkBody>,
    /// Ids of the job's entries in /blockchain/dead-letter-queue.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parked: Vec<String>,
    /// The amount paid so far according to the contract's events, in the smallest unit of the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub paid: Option<String>,
}

/// The transaction of a stage.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SettlementLink)]
pub struct LinkBody {
    pub transaction_hash: String,
    pub nonce: u64,
    /// Number of the transaction's block; null until the block is closed.
    pub block: Option<u64>,
    pub block_hash: Option<String>,
    /// The confirmation that the transaction has reached; null if it is not known to be in a block.
    #[schema(pattern = "^(preconfirmed|accepted_l2|accepted_l1)$")]
    pub confirmation: Option<String>,
    /// Index of the log entry that prepared the transaction.
    pub log_index: u64,
}

impl LinkBody {
    pub fn of(link: &StageTransaction) -> Self {
        let Block { number, hash } = link.block.unwrap_or(Block { number: 0, hash: Default::default() });
        Self {
            transaction_hash: link.hash.to_string(),
            nonce: link.nonce,
            block: link.block.map(|_| number),
            block_hash: link.block.map(|_| hash.to_string()),
            confirmation: link.confirmation.map(confirmation_name).map(str::to_owned),
            log_index: link.index,
        }
    }
}

impl SettlementBody {
    pub fn of(state: &State, job: &Job) -> Self {
        let Some(terms) = job.spec.settlement else { return Self::empty(None) };
        let mut body = Self::empty(Some(terms));
        let nothing = Settlement::default();
        let settlement = state.chain().settlement(job.id).map_or(&nothing, |settlement| settlement);
        let links = |stage| settlement.links.iter().filter(move |link| link.stage == stage).map(LinkBody::of);
        body.state = Some(stage_of(settlement, terms).to_owned());
        body.chain_job = settlement.chain_job.map(|id| id.to_string());
        body.registered = links(Stage::Register).next_back();
        body.assigned = links(Stage::Assign).collect();
        body.settled = links(Stage::Settle).next_back();
        body.refunded = links(Stage::Refund).next_back();
        body.parked = settlement.parked.iter().map(u64::to_string).collect();
        body.paid = Some(settlement.paid().to_string());
        body
    }

    fn empty(terms: Option<SettlementTerms>) -> Self {
        Self {
            policy: policy_name(terms).to_owned(),
            confirmation: terms.map(|terms| confirmation_name(terms.confirmation)).map(str::to_owned),
            state: None,
            chain_job: None,
            registered: None,
            assigned: vec![],
            settled: None,
            refunded: None,
            parked: vec![],
            paid: None,
        }
    }
}

/// The current stage of a job's settlement.
pub fn stage_of(settlement: &Settlement, terms: SettlementTerms) -> &'static str {
    if !settlement.parked.is_empty() {
        return "parked";
    }
    let reached = |stage: Stage| {
        let enough = |reached: Confirmation| reached >= terms.confirmation;
        settlement.links.iter().any(|link| link.stage == stage && link.confirmation.is_some_and(enough))
    };
    let stages = [(Stage::Refund, "refunded"), (Stage::Settle, "settled"), (Stage::Assign, "assigned")];
    if let Some((_, name)) = stages.into_iter().find(|(stage, _)| reached(*stage)) {
        return name;
    }
    if reached(Stage::Register) { "registered" } else { "waiting" }
}

/// The settlement in a receipt.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ReceiptSettlement)]
pub struct ReceiptSettlement {
    pub policy: String,
    pub confirmation: String,
    pub state: String,
    /// The chain and the contract; null until a leader of this cluster has connected to one.
    pub chain_id: Option<String>,
    pub contract_address: Option<String>,
    /// The job's id in the contract.
    pub chain_job: Option<String>,
    /// In the order of the log.
    pub transactions: Vec<StageBody>,
    /// The amount paid so far according to the contract's events, in the smallest unit of the token.
    pub paid: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SettlementStage)]
pub struct StageBody {
    #[schema(pattern = "^(register|assign|settle|refund)$")]
    pub stage: String,
    #[serde(flatten)]
    pub link: LinkBody,
}

impl StageBody {
    pub fn of(link: &StageTransaction) -> Self {
        Self { stage: link.stage.as_str().to_owned(), link: LinkBody::of(link) }
    }
}

impl ReceiptSettlement {
    /// `None` if the job is not settled on chain.
    pub fn of(state: &State, job: &Job) -> Option<Self> {
        let terms = job.spec.settlement?;
        let nothing = Settlement::default();
        let chain = state.chain();
        let settlement = chain.settlement(job.id).map_or(&nothing, |settlement| settlement);
        Some(Self {
            policy: policy_name(Some(terms)).to_owned(),
            confirmation: confirmation_name(terms.confirmation).to_owned(),
            state: stage_of(settlement, terms).to_owned(),
            chain_id: chain.target().map(|target| chain_name(target.chain_id)),
            contract_address: chain.target().map(|target| target.contract.to_string()),
            chain_job: settlement.chain_job.map(|id| id.to_string()),
            transactions: settlement.links.iter().map(StageBody::of).collect(),
            paid: settlement.paid().to_string(),
        })
    }
}

/// The chain's id as text, such as `SN_SEPOLIA`; in hex if it is no text.
pub fn chain_name(id: Felt) -> String {
    match std::str::from_utf8(id.text()) {
        Ok(text) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) => text.to_owned(),
        _ => id.to_string(),
    }
}
