//! The cost of a bid for a job.
//!
//! Five things count: price, expected duration, the worker's reputation, its load, and its distance. Each is scaled
//! to thousandths, from 0 (best) to 1000 (worst), and weighted by the job's policy. The result is a cost in
//! millionths; the lowest wins. It follows from what an award records, so anybody can verify it.
//!
//! Price and duration are relative to a [`Scale`]: the worst bids for the job, whatever its `max_price`. Unknown
//! values count as average. With redundancy a sixth thing counts: [`Nearness`] to the other workers of the job.
//!
//! Every node checks this cost when it applies an award, so it never changes. Where the leader expects bills, the
//! [ranking](super::ranking) decides.

use serde::{Deserialize, Serialize};

use crate::basics::ids::Price;
use crate::jobs::job::JobSpec;

/// The worst value, in thousandths.
const WORST: u64 = 1_000;

/// The value of what is unknown.
const MIDDLING: u64 = 500;

/// Round trip that counts as the worst, in microseconds: half-way around the Earth.
const FAR_US: u64 = 200_000;

/// Weights relative to their sum. Each is 0 to [`WEIGHT_MAX`], and not all are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    pub price: u8,
    pub time: u8,
    pub reputation: u8,
    pub load: u8,
    pub distance: u8,
}

pub const WEIGHT_MAX: u8 = 100;

impl Weights {
    const fn of(price: u8, time: u8, reputation: u8, load: u8, distance: u8) -> Self {
        Self { price, time, reputation, load, distance }
    }

    pub fn sum(&self) -> u64 {
        [self.price, self.time, self.reputation, self.load, self.distance].into_iter().map(u64::from).sum()
    }

    pub fn are_sane(&self) -> bool {
        let all = [self.price, self.time, self.reputation, self.load, self.distance];
        self.sum() > 0 && all.into_iter().all(|weight| weight <= WEIGHT_MAX)
    }
}

named_enum! {
    /// Named weights. They are part of the format: all nodes must have the same.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Policy {
        #[default]
        Balanced = "balanced",
        BestMatch = "best_match",
        LowestCost = "lowest_cost",
        FastestResponse = "fastest_response",
        HighestReputation = "highest_reputation",
    }
}

impl Policy {
    pub fn weights(self) -> Weights {
        match self {
            Self::Balanced => Weights::of(35, 20, 20, 15, 10),
            Self::BestMatch => Weights::of(20, 25, 25, 15, 15),
            Self::LowestCost => Weights::of(80, 5, 5, 5, 5),
            Self::FastestResponse => Weights::of(10, 45, 10, 10, 25),
            Self::HighestReputation => Weights::of(15, 10, 60, 10, 5),
        }
    }
}

named_enum! {
    /// How close a worker is to others that run the same job, by what they declare. Workers at one place may fail
    /// together, and workers of one operator may collude, so a job with redundancy prefers distant ones.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Nearness {
        /// No other worker runs the job, or all are in other countries.
        #[default]
        Apart = "apart",
        Country = "country",
        Region = "region",
        /// Both are paid to the same account.
        Operator = "operator",
    }
}

impl Nearness {
    /// Additional cost, in millionths.
    fn penalty(self) -> u32 {
        match self {
            Self::Apart => 0,
            Self::Country => 100_000,
            Self::Region => 200_000,
            Self::Operator => 300_000,
        }
    }
}

/// The properties of a bid that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BidTerms {
    pub price: Price,
    /// The worker's estimate of the duration; 0: none.
    pub expected_ms: u32,
    pub load_permille: u32,
    /// 0 to 1000, at the time of the award.
    pub reputation: u32,
    /// Round trip to the leader, as measured by the leader.
    pub rtt_us: Option<u32>,
    /// Whether the worker is in a preferred region of the job, or the job has none.
    pub preferred: bool,
    /// Nearness to workers that already run the job; only with redundancy.
    pub near: Nearness,
}

/// The values that count as the worst price and duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scale {
    pub price: Price,
    pub expected_ms: u32,
}

impl Scale {
    /// The worst values among the bids.
    pub fn of<'a>(offers: impl Iterator<Item = &'a BidTerms> + Clone) -> Self {
        let highest_price = offers.clone().map(|terms| terms.price).max().unwrap_or_default();
        let slowest = offers.map(|terms| terms.expected_ms).max().unwrap_or_default();
        Self { price: highest_price, expected_ms: slowest }
    }
}

/// The weights for a job's bids.
pub fn weights(spec: &JobSpec) -> Weights {
    spec.weights.filter(Weights::are_sane).unwrap_or_else(|| spec.policy.weights())
}

/// The cost of a bid, in millionths; lower is better.
pub fn cost(weights: &Weights, scale: &Scale, terms: &BidTerms) -> u32 {
    weighed(weights, share(terms.price.0, scale.price.0), scale.expected_ms, terms)
}

/// The cost of a bid with this part for its price, in thousandths.
pub(crate) fn weighed(weights: &Weights, price_part: u64, slowest_ms: u32, terms: &BidTerms) -> u32 {
    let parts = [
        (weights.price, price_part),
        (weights.time, time(terms.expected_ms, slowest_ms)),
        (weights.reputation, WORST.saturating_sub(terms.reputation.into())),
        (weights.load, WORST.min(terms.load_permille.into())),
        (weights.distance, distance(terms)),
    ];
    let weighed: u64 = parts.into_iter().map(|(weight, part)| u64::from(weight) * part).sum();
    let weighed = u32::try_from(weighed * 1_000 / weights.sum().max(1)).unwrap_or(u32::MAX);
    weighed.saturating_add(terms.near.penalty())
}

/// The cost of one more job on a worker with `room` free slots: filling all of them costs as much as full load.
pub fn step(room: u32) -> u32 {
    let weights = Policy::default().weights();
    let full = u64::from(weights.load) * WORST * 1_000 / weights.sum();
    u32::try_from(full / u64::from(room.max(1))).unwrap_or(u32::MAX)
}

/// `part` of `whole` in thousandths.
fn share(part: u128, whole: u128) -> u64 {
    let part = part.min(whole);
    // If the product would overflow, `whole` is so large that its last digits do not matter.
    let thousandths = part.checked_mul(WORST.into()).map_or_else(|| part / (whole / 1_000), |p| p / whole.max(1));
    u64::try_from(thousandths).unwrap_or(WORST).min(WORST)
}

fn time(expected_ms: u32, slowest_ms: u32) -> u64 {
    match (expected_ms, slowest_ms) {
        (0, _) | (_, 0) => MIDDLING,
        (expected, slowest) => WORST * u64::from(expected) / u64::from(slowest),
    }
}

fn distance(terms: &BidTerms) -> u64 {
    if !terms.preferred {
        return WORST;
    }
    terms.rtt_us.map_or(MIDDLING, |rtt| WORST.min(u64::from(rtt) * WORST / FAR_US))
}
