//! How the bids for a job were compared, as shown to clients.
//!
//! An award is shown with everything that is needed to repeat the comparison. `ciro-coordinator job verify-award` does
//! that from these fields.

use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::market::auction::{Evidence, ScoredBid};
use ciro_domain::market::bid_proof::Proof;
use ciro_domain::market::ranking::{RankedBid, Ranking, units};
use ciro_domain::market::score::{BidTerms, Weights};
use ciro_domain::{Job, Price, WorkerId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_format;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Weights)]
pub struct WeightsBody {
    pub price: u8,
    pub time: u8,
    pub reputation: u8,
    pub load: u8,
    pub distance: u8,
}

impl WeightsBody {
    pub fn of(weights: Weights) -> Self {
        let Weights { price, time, reputation, load, distance } = weights;
        Self { price, time, reputation, load, distance }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Award)]
pub struct AwardBody {
    pub attempt: u32,
    pub worker_id: String,
    pub price: String,
    /// The part of `price` that a completed job pays only for the time used. The worker's signature does not cover it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hourly_part: Option<String>,
    #[schema(format = DateTime)]
    pub assigned_at: String,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    #[schema(format = DateTime)]
    pub lease_until: String,
    /// How the bids were compared.
    pub evidence: Option<EvidenceBody>,
    /// The comparison by expected bills, which has decided if it is there. Receipts do not have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ranking: Option<RankingBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Evidence)]
pub struct EvidenceBody {
    /// Number of valid bids. Only the best of them are listed in `offers`.
    pub bids: u32,
    pub scale: ScaleBody,
    /// The compared bids: first the winner's, then the others by cost.
    pub offers: Vec<OfferBody>,
    pub proof: Option<ProofBody>,
}

/// The price and time that count as the worst: those of the worst bids. Before version 0.5.0, the price was any `max_price`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Scale)]
pub struct ScaleBody {
    pub price: String,
    pub expected_ms: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Ranking)]
pub struct RankingBody {
    /// The lowest scored bill above 0, in millionths of a unit.
    pub lowest_millionths: String,
    pub has_free_bid: bool,
    /// First the winner's bid, then the best four others.
    pub places: Vec<PlaceBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = RankedBid)]
pub struct PlaceBody {
    #[serde(flatten)]
    #[schema(inline)]
    pub terms: TermsBody,
    /// The bill that the leader expected from the bid.
    pub expected_bill: String,
    /// The bill that counted. It is lower if the leader hoped that the worker is faster than it has shown.
    pub scored_bill: String,
    /// The scored bill in millionths of a unit.
    pub scored_millionths: String,
    /// In millionths, lower is better.
    pub rank_cost: u32,
    /// As in an offer, but by the rank cost.
    #[schema(pattern = "^(won|lost|elsewhere|let_down|held_back)$")]
    pub fate: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BidTerms)]
pub struct TermsBody {
    pub worker_id: String,
    pub price: String,
    /// Expected run time in milliseconds; 0 if the worker did not estimate it.
    pub expected_ms: u32,
    /// Load of the worker in thousandths.
    pub load_permille: u32,
    pub reputation: u32,
    /// Round trip from the leader to the worker in microseconds; null if it was not measured.
    pub rtt_us: Option<u32>,
    /// Whether the worker is in a preferred region. Also true if the job prefers none.
    pub preferred: bool,
    /// Relation to the workers that already run the same job. The same payout account adds 300000 to the cost, the same
    /// region 200000, the same country 100000.
    #[schema(pattern = "^(apart|country|region|operator)$")]
    pub near: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Offer)]
pub struct OfferBody {
    #[serde(flatten)]
    #[schema(inline)]
    pub terms: TermsBody,
    /// From 0 to 1000, higher is better: 1000 minus a thousandth of the cost.
    pub score: f64,
    /// In millionths, lower is better.
    pub cost: u32,
    /// won; lost; elsewhere: the worker's free slots were used for other jobs; let_down: the worker failed this job
    /// before; held_back: the worker has never completed a job, and another bidder has.
    #[schema(pattern = "^(won|lost|elsewhere|let_down|held_back)$")]
    pub fate: String,
}

/// Proof that the winner signed its bid: the head of its signed answer, and the hashes from the bid to the root.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BidProof)]
pub struct ProofBody {
    pub term: u64,
    pub seq: u64,
    pub room: u32,
    pub load_permille: u32,
    pub nonce: String,
    pub count: u32,
    pub place: u32,
    pub path: Vec<String>,
    pub signature: String,
}

impl AwardBody {
    pub fn of(job: &Job, attempt: &Attempt) -> Self {
        let ranking = attempt.award.opened_evidence().and_then(|evidence| evidence.ranking);
        let hourly_part = job.hourly_part(attempt).map(|part| part.amount);
        Self { ranking: ranking.as_ref().map(RankingBody::of), ..Self::with_hourly_part(attempt, hourly_part) }
    }

    /// For receipts, which name an hourly part only if the bill depends on it.
    pub fn with_hourly_part(attempt: &Attempt, hourly_part: Option<Price>) -> Self {
        let award = &attempt.award;
        Self {
            attempt: attempt.number,
            worker_id: award.worker.to_string(),
            price: award.price.to_string(),
            hourly_part: hourly_part.map(|part| part.to_string()),
            assigned_at: json_format::time(award.assigned_at),
            started_at: award.started_at.map(json_format::time),
            lease_until: json_format::time(award.lease_until),
            evidence: award.opened_evidence().as_ref().map(EvidenceBody::of),
            ranking: None,
        }
    }
}

impl EvidenceBody {
    fn of(evidence: &Evidence) -> Self {
        Self {
            bids: evidence.bids,
            scale: ScaleBody { price: evidence.scale.price.to_string(), expected_ms: evidence.scale.expected_ms },
            offers: evidence.offers.iter().map(OfferBody::of).collect(),
            proof: evidence.proof.as_deref().map(ProofBody::of),
        }
    }
}

impl RankingBody {
    fn of(ranking: &Ranking) -> Self {
        let place = |bid: &RankedBid| PlaceBody {
            terms: TermsBody::of(bid.worker, &bid.terms),
            expected_bill: units(bid.bills.expected).to_string(),
            scored_bill: units(bid.bills.scored).to_string(),
            scored_millionths: bid.bills.scored.to_string(),
            rank_cost: bid.cost,
            fate: bid.fate.as_str().to_owned(),
        };
        Self {
            lowest_millionths: ranking.scale.lowest.to_string(),
            has_free_bid: ranking.scale.has_free_bid,
            places: ranking.bids.iter().map(place).collect(),
        }
    }
}

impl OfferBody {
    fn of(offer: &ScoredBid) -> Self {
        let terms = TermsBody::of(offer.worker, &offer.terms);
        Self { terms, score: score(offer.cost), cost: offer.cost, fate: offer.fate.as_str().to_owned() }
    }
}

impl TermsBody {
    fn of(worker: WorkerId, terms: &BidTerms) -> Self {
        Self {
            worker_id: worker.to_string(),
            price: terms.price.to_string(),
            expected_ms: terms.expected_ms,
            load_permille: terms.load_permille,
            reputation: terms.reputation,
            rtt_us: terms.rtt_us,
            preferred: terms.preferred,
            near: terms.near.as_str().to_owned(),
        }
    }
}

/// Converts a cost to the score that clients see: 1000 is the best.
pub fn score(cost: u32) -> f64 {
    f64::from(1_000_000_u32.saturating_sub(cost)) / 1_000.0
}

impl ProofBody {
    fn of(proof: &Proof) -> Self {
        let head = proof.head;
        Self {
            term: head.term,
            seq: head.seq,
            room: head.room,
            load_permille: head.load_permille,
            nonce: head.nonce.to_string(),
            count: head.count,
            place: proof.place,
            path: proof.path.iter().map(|hash| format!("0x{}", hex::encode(hash))).collect(),
            signature: json_format::base64(&proof.signature),
        }
    }
}
