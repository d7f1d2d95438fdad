//! The answer of `ciro-worker status`. Its JSON is an interface: fields are only added.

use std::collections::BTreeMap;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{self as proto, Standing};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::currency::Currency;
use ciro_domain::money::metering::HourlyPrices;
use ciro_domain::{JobId, Price, WorkerId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub worker_id: Option<WorkerId>,
    pub name: Option<String>,
    pub uptime_secs: u64,
    pub connected: bool,
    pub takes_jobs: bool,
    /// Why the worker gets no jobs, or not all that it could.
    pub causes: Vec<Cause>,
    pub warnings: Vec<String>,
    pub slots: u32,
    pub running: Vec<RunningJob>,
    /// The open SSH connections into those jobs.
    pub ssh: Vec<SshConnection>,
    /// The idle processes that wait for the next job.
    pub kept: Vec<KeptProcess>,
    pub unsaved: Unsaved,
    /// The last saves of runs that only this worker has.
    pub kept_saves: Vec<KeptSave>,
    /// The outputs that only this worker has. `None` if no coordinator reports them now.
    pub unstored_outputs: Option<usize>,
    pub trusted: bool,
    pub reputation: Option<u32>,
    /// Oldest first.
    pub reputation_changes: Vec<ReputationChange>,
    pub prices: String,
    /// The week as it is understood, with its time zone.
    pub hours: String,
    pub disk: Option<DiskUsage>,
    /// Only in the answer to an order that has an outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    pub payout_address: Option<Felt>,
    /// `None` if no coordinator reports them now.
    pub earnings: Option<Earnings>,
    #[serde(default)]
    pub rejected: crate::bids::held_results::Rejected,
    pub jobs: JobCounts,
    pub market: Market,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The changed keys that need a restart, or why the configuration was refused.
    Reloaded(Result<Vec<String>, String>),
    /// For each job type, why it does not work.
    Tried(BTreeMap<String, Option<String>>),
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct DiskUsage {
    pub cache_bytes: u64,
    /// Of the clients' caches that no job has now.
    #[serde(default)]
    pub client_caches_bytes: u64,
    /// The directories, checkpoints and caches of running jobs.
    pub jobs_bytes: u64,
    #[serde(default)]
    pub last_saves_bytes: u64,
    pub outputs_bytes: u64,
    pub images_bytes: u64,
    /// Logs, modules and undelivered results.
    pub other_bytes: u64,
    pub limit_bytes: Option<u64>,
    /// What the cache and the running jobs may take together.
    pub for_jobs_bytes: u64,
}

impl DiskUsage {
    pub fn total(&self) -> u64 {
        self.of_caches_and_jobs() + self.kept_bytes()
    }

    pub(crate) fn of_caches_and_jobs(&self) -> u64 {
        self.cache_bytes + self.client_caches_bytes + self.jobs_bytes
    }

    /// What neither running jobs nor the cache have.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.last_saves_bytes + self.outputs_bytes + self.images_bytes + self.other_bytes
    }

    pub(crate) fn excess(&self) -> u64 {
        self.limit_bytes.map_or(0, |limit| self.total().saturating_sub(limit))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    pub code: String,
    pub detail: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunningJob {
    pub id: JobId,
    pub r#type: String,
    /// The label that its client has chosen.
    #[serde(default)]
    pub name: Option<String>,
    pub running_secs: u64,
    /// The longest time that it may run.
    #[serde(default)]
    pub timeout_secs: Option<u64>,
    /// The number of GPUs that it has reserved.
    #[serde(default)]
    pub gpus: usize,
    pub price: Price,
    pub settled: bool,
    pub metered: bool,
    /// Whether it has checkpoints, and so can be handed back.
    #[serde(default)]
    pub saves: bool,
    /// Whether it is a project's run, which continues from its checkpoint only if it is resumable.
    #[serde(default)]
    pub run: bool,
    /// Whether its client has a part of its answer, so that it cannot start again.
    #[serde(default)]
    pub streamed: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SshConnection {
    pub job: JobId,
    pub client: Option<String>,
    pub open_secs: u64,
}

/// The attempts since the worker's start whose last checkpoint was not stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Unsaved {
    pub attempts: u64,
    pub last_cause: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeptSave {
    pub job: JobId,
    pub attempt: u32,
    /// The label that its client has chosen.
    pub name: Option<String>,
    pub client: Option<String>,
    pub bytes: u64,
    pub directory: std::path::PathBuf,
    /// Why the cluster has not stored it. Empty while it is on its way.
    pub cause: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeptProcess {
    pub r#type: String,
    pub client: Option<String>,
    /// The jobs that it has run.
    pub jobs: u64,
    pub idle_secs: u64,
    /// What its jobs reserve, or else what it uses.
    pub memory_mb: u64,
    pub has_gpu: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReputationChange {
    pub fact: String,
    pub times: u32,
    /// The reputation afterwards.
    pub value: u32,
}

/// See [`proto::Earnings`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Earnings {
    pub held: Price,
    pub owed: Price,
    pub parked: Price,
    pub paid: Price,
    pub unsettled: Price,
    pub by_hand: Option<ByHand>,
    pub last_payment: Option<Felt>,
    pub next_payout: Option<NextPayout>,
}

/// See [`proto::ByHand`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ByHand {
    pub owed: Price,
    pub paid: Price,
}

/// See [`proto::NextPayout`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct NextPayout {
    pub owed: Price,
    pub min_payout: Price,
    pub in_secs: Option<u64>,
}

/// Counts since the worker's start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JobCounts {
    pub seen: u64,
    pub skipped: BTreeMap<String, u64>,
    pub bid: u64,
    pub won: u64,
    /// `higher_price` for the types whose last bid was above the going price, else `other`.
    pub lost: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Market {
    /// Whether the cluster pays on chain.
    pub settles: bool,
    pub currency: Option<Currency>,
    /// Whether `currency` is a unit that the operator has named, and no token on a chain.
    #[serde(default)]
    pub is_unit: bool,
    /// By job type, the median of what recent completed jobs owed.
    pub going_prices: BTreeMap<String, Price>,
    /// The median run time of those jobs.
    #[serde(skip)]
    pub run_ms: BTreeMap<String, u64>,
    /// The medians of other workers; 0 where none has a price.
    pub hourly_prices: HourlyPrices,
}

impl Cause {
    pub(crate) fn new(code: &str, detail: impl Into<String>) -> Self {
        Self { code: code.to_owned(), detail: detail.into() }
    }
}

impl Earnings {
    pub(crate) fn of(told: &proto::Earnings) -> Self {
        let [held, owed, parked, paid, unsettled] =
            [&told.held, &told.owed, &told.parked, &told.paid, &told.unsettled].map(|bytes| amount(bytes));
        let next_payout = told.next_payout.as_ref().map(|next| NextPayout {
            owed: amount(&next.owed),
            min_payout: amount(&next.min_payout),
            in_secs: next.in_secs,
        });
        let by_hand = told.by_hand.as_ref().map(|it| ByHand { owed: amount(&it.owed), paid: amount(&it.paid) });
        Self { held, owed, parked, paid, unsettled, by_hand, last_payment: told.last_payment.parse().ok(), next_payout }
    }
}

impl Market {
    pub(crate) fn of(standing: &Standing) -> Self {
        let token = Currency::new(&standing.symbol, standing.decimals);
        let unit = standing.unit.as_ref().and_then(wire::unit_from_proto);
        Self {
            settles: standing.settles,
            is_unit: token.is_none() && unit.is_some(),
            currency: token.or(unit),
            going_prices: standing.going_prices.iter().map(|it| (it.r#type.clone(), amount(&it.price))).collect(),
            run_ms: standing
                .going_prices
                .iter()
                .filter(|it| it.run_ms > 0)
                .map(|it| (it.r#type.clone(), it.run_ms))
                .collect(),
            hourly_prices: standing.others_ask.as_ref().and_then(wire::hourly_from_proto).unwrap_or_default(),
        }
    }

    /// Whether the cluster pays on chain, or counts in a currency.
    pub fn has_money(&self) -> bool {
        self.settles || self.currency.is_some()
    }

    /// An amount for people.
    pub fn show(&self, amount: Price) -> String {
        ciro_domain::money::currency::show(amount, self.currency.as_ref())
    }
}

fn amount(bytes: &[u8]) -> Price {
    wire::price_from_bytes(bytes).unwrap_or_default()
}
