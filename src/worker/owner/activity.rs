//! Counts the jobs that a worker has seen, skipped, bid for and won since its start, and lists those that it runs.
//!
//! The leader announces a waiting job again and again, so recent attempts are remembered and count once, with their
//! last outcome. A bid stays a bid.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ciro_base::soft_state::UnavailableType;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{Bid, OpenJob, Pause, Payment};
use ciro_domain::Price;
use ciro_domain::money::metering::charge;
use tokio_util::sync::CancellationToken;

use crate::attempts::running_attempts::Key;
use crate::bids::held_results::HeldResults;
use crate::bids::skip::Skip;
use crate::executor::{Attempt, Entrance, RequestedSave};
use crate::files::job_logs::AttemptLog;

/// Between this many attempts and twice as many are remembered.
const REMEMBERED: usize = 3_500;

#[derive(Default)]
pub(crate) struct Activity {
    pub skipped: BTreeMap<Skip, u64>,
    pub bids: BTreeMap<String, BidsOfType>,
    pub running: BTreeMap<Key, Running>,
    pub connections: Vec<Arc<Connection>>,
    pub unavailable: Vec<UnavailableType>,
    /// Why GPUs are not offered.
    pub gpu_problems: Vec<String>,
    /// Why directories of `worker.offer_dirs` are not offered.
    pub directory_problems: Vec<String>,
    /// Why the machine may suspend although the owner does not want that.
    pub awake_problem: Option<String>,
    /// For each job type, the leader's last pause of this worker for one client, and when it ends.
    pub pauses: BTreeMap<String, (Pause, Instant)>,
    pub held: HeldResults,
    pub last_win: Option<Instant>,
    pub last_skips: BTreeMap<Skip, Instant>,
    /// This worker's price and the job's offer, for the last job that offered too little.
    pub last_too_expensive: (Price, Price),
    /// `None` stands for a bid.
    newer: HashMap<Key, Option<Skip>>,
    older: HashMap<Key, Option<Skip>>,
}

#[derive(Default)]
pub(crate) struct BidsOfType {
    pub made: u64,
    pub won: u64,
    pub last: Ask,
    pub last_at: Option<Instant>,
}

/// A bid, and how it is charged.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ask {
    price: Price,
    by_time: Price,
    timeout_secs: u32,
}

impl Ask {
    fn of(job: &OpenJob, bid: &Bid) -> Option<Self> {
        let (price, hourly_part) = (wire::price_from_bytes(&bid.price)?, wire::price_from_bytes(&bid.hourly_part)?);
        let is_all_by_time = hourly_part.0 == 0 && job.payment.as_ref().is_some_and(|payment| payment.metered);
        Some(Self { price, by_time: if is_all_by_time { price } else { hourly_part }, timeout_secs: job.timeout_secs })
    }

    /// What a run of this length would be owed. The bid, if the length is not known.
    pub fn bill(self, run_ms: Option<u64>) -> Price {
        let for_time = charge(self.by_time, run_ms.unwrap_or(u64::MAX), self.timeout_secs);
        Price(self.price.0.saturating_sub(self.by_time.0) + for_time.0)
    }
}

pub(crate) struct Running {
    pub kind: String,
    pub name: Option<String>,
    pub price: Price,
    pub payment: Payment,
    /// Set for a job with checkpoints.
    pub preemptible: Option<Arc<Preemptible>>,
    pub log: Arc<AttemptLog>,
    pub is_run: bool,
    pub asks_model: bool,
    pub since: Instant,
    pub timeout: Duration,
    pub gpus: usize,
    pub permits_ssh: bool,
    /// Set if the owner also allowed that when the job began.
    pub entrance: Option<Arc<Entrance>>,
}

impl Running {
    pub fn new(work: &Attempt, price: Price, payment: Payment, permits_ssh: bool, since: Instant) -> Self {
        let Attempt { kind, extras, .. } = work;
        let entrance = extras.entrance.clone();
        let save = extras.requested_save.clone();
        let preemptible = save.map(|save| Arc::new(Preemptible { save, must_stop: AtomicBool::new(false) }));
        Self {
            kind: kind.clone(),
            name: extras.name.clone(),
            price,
            payment,
            preemptible,
            log: Arc::clone(&work.log),
            is_run: extras.is_run,
            asks_model: extras.model.is_some(),
            since,
            timeout: work.timeout,
            gpus: extras.grant.reserved_cards().len(),
            permits_ssh,
            entrance,
        }
    }
}

/// The two steps by which an attempt with checkpoints is preempted.
pub(crate) struct Preemptible {
    pub save: Arc<RequestedSave>,
    pub must_stop: AtomicBool,
}

/// An open pipe for SSH.
pub(crate) struct Connection {
    pub key: Key,
    /// Empty in a cluster without tokens.
    pub client: String,
    pub since: Instant,
    pub end: CancellationToken,
}

impl Activity {
    /// Counts a round. `prices` has this worker's price for each job. A job that would pay it, and yet has none of the
    /// `sent` bids, was skipped for the reason `otherwise`.
    pub fn note_round(
        &mut self,
        jobs: &[OpenJob],
        prices: &[Result<Price, Skip>],
        sent: &[Bid],
        otherwise: Skip,
        now: Instant,
    ) {
        let sent: HashMap<&[u8], &Bid> = sent.iter().map(|bid| (&*bid.job, bid)).collect();
        for (job, price) in jobs.iter().zip(prices) {
            let bid = sent.get(&*job.id).and_then(|bid| Ask::of(job, bid));
            let offer = wire::price_from_bytes(&job.max_price).filter(|_| !job.any_price);
            let outcome = match (bid.map_or(*price, |bid| Ok(bid.price)), offer) {
                (Ok(asked), Some(offer)) if asked > offer => {
                    self.last_too_expensive = (asked, offer);
                    Err(Skip::TooExpensive)
                }
                (price, _) => price.and(bid.ok_or(otherwise)),
            };
            self.note(job, outcome, now);
        }
    }

    pub fn note_win(&mut self, key: Key, running: Running) {
        if let Some(bids) = self.bids.get_mut(&running.kind) {
            bids.won += 1;
        }
        self.last_win = Some(running.since);
        self.running.insert(key, running);
    }

    fn note(&mut self, job: &OpenJob, outcome: Result<Ask, Skip>, now: Instant) {
        let Some(key) = wire::job_id(&job.id).map(|id| (id, job.attempt)) else { return };
        match self.newer.get(&key).or_else(|| self.older.get(&key)) {
            Some(None) => return,
            Some(Some(earlier)) => *self.skipped.entry(*earlier).or_insert(1) -= 1,
            None => {}
        }
        if self.newer.len() >= REMEMBERED {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, outcome.err());
        match outcome {
            Ok(last) => {
                let bids = self.bids.entry(job.r#type.clone()).or_default();
                *bids = BidsOfType { made: bids.made + 1, won: bids.won, last, last_at: Some(now) };
            }
            Err(skip) => {
                *self.skipped.entry(skip).or_default() += 1;
                self.last_skips.insert(skip, now);
            }
        }
    }
}
