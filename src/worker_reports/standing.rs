//! Answers a worker's inquiry about itself: its state, its earnings, and why waiting jobs do not suit it.
//!
//! Invariants
//!
//! * An answer names no job, client or other worker. It has only types and medians of the jobs that any worker may
//!   hear of, and a worker that is not admitted does not get those either.
//! * Keys are free, so the full answers of all workers together take a bounded share of the node's time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::soft_state::{Refused, UnplacedRounds};
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_consensus as consensus;
use ciro_domain::money::metering::HourlyPrices;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::workers::matching::obstacles;
use ciro_domain::workers::worker::Liveness;
use ciro_domain::{Job, Price, State, Worker, WorkerId};
use tokio::sync::Mutex;

/// Queues of waiting jobs, and recently ended jobs, that one answer examines.
const QUEUES_MAX: usize = 64;
const RECENT_JOBS: usize = 512;
/// Most digests of outputs in an answer.
const NEEDED_MAX: usize = 1_000;

/// After a full answer, the next one waits this many times as long as it took.
const REST_FACTOR: u32 = 20;

/// An inquiry that cannot have its turn in this time gets the short answer. Workers ask a second node after a second.
const TURN_WAIT: Duration = Duration::from_millis(500);

/// A node that has not heard a leader for this long reports that there is none.
const LEADERLESS_MS: u64 = 5_000;

pub struct Inquiries {
    /// The time at which the next full answer may begin.
    next_full: Mutex<Option<Instant>>,
    lost_bids: UnplacedRounds,
}

impl Inquiries {
    pub fn new(lost_bids: UnplacedRounds) -> Self {
        Self { next_full: Mutex::default(), lost_bids }
    }

    pub(super) async fn answer(
        &self,
        client: &consensus::Handle,
        worker: WorkerId,
        inquiry: &proto::Inquiry,
    ) -> proto::Standing {
        let mut answer = client.read(|state| standing(state, worker));
        let now = client.log_now();
        answer.invitation = client.read(|state| super::admission::invitation_state(state, &inquiry.invitation, now));
        let summary = client.summary();
        answer.has_leader = summary.staleness_ms.is_some_and(|ms| ms < LEADERLESS_MS);
        let refused = self.lost_bids.refusals().of_worker(worker, now);
        if let Some(refused) = refused.filter(|_| summary.leader == Some(summary.node)) {
            answer.refused = client.read(|state| refused_job(state, refused));
        }
        if inquiry.full
            && let Ok(mut next) = tokio::time::timeout(TURN_WAIT, self.next_full.lock()).await
        {
            tokio::time::sleep_until(next.unwrap_or_else(clock::instant).into()).await;
            let begun = clock::instant();
            add_details(&mut answer, &client.view(), worker);
            *next = Some(begun + begun.elapsed() * REST_FACTOR);
        }
        answer
    }
}

fn standing(state: &State, id: WorkerId) -> proto::Standing {
    let worker = state.worker(id).filter(|_| state.access().admits(id));
    let name = match worker {
        None if state.access().admits(id) => "unregistered",
        None => "not_admitted",
        Some(worker) if worker.standing.is_blocked => "blocked",
        Some(worker) => state.worker_state(worker).as_str(),
    };
    proto::Standing {
        state: name.to_owned(),
        trusted: worker.is_some_and(|worker| worker.standing.is_trusted),
        reputation: worker.map(|worker| worker.reputation),
        banned_for_ms: worker.and_then(|worker| worker.banned_until).map_or(0, |until| until.since(state.now())),
        settles: state.chain().target().is_some(),
        symbol: state.currency().map(|currency| currency.symbol().to_owned()).unwrap_or_default(),
        decimals: state.currency().map_or(0, |currency| currency.decimals()),
        unit: state.books().unit().map(wire::unit_to_proto),
        payout_address: state.payout_address(id).map(|address| address.to_string()).unwrap_or_default(),
        unsuitable: worker.map(|worker| unsuitable(state, worker)).unwrap_or_default(),
        ..Default::default()
    }
}

/// A rule that compares offers holds for the next job too. The others matter only while their job waits.
fn refused_job(state: &State, Refused { job, worker, why, .. }: Refused) -> Option<proto::RefusedJob> {
    let job = state.job(job).filter(|job| job.needs_attempt() || why.compares_offers())?;
    let reason = why.describe(state.worker(worker).map(AsRef::as_ref));
    Some(proto::RefusedJob { r#type: job.spec.kind.clone(), code: why.as_str().to_owned(), reason })
}

fn add_details(answer: &mut proto::Standing, state: &State, worker: WorkerId) {
    answer.earnings = Some(earnings(state, worker));
    answer.needed_outputs = needed_outputs(state, worker).filter(|_| answer.has_leader);
    for change in state.worker(worker).iter().flat_map(|worker| &worker.changes) {
        let fact = change.fact.as_str().to_owned();
        answer.reputation_changes.push(proto::ReputationChange { fact, times: change.times, value: change.value });
    }
    // An invited owner chooses prices before the worker is admitted.
    let is_invited = answer.invitation.as_ref().is_some_and(|invitation| invitation.refusal.is_empty());
    if is_invited || state.access().admits(worker) {
        answer.going_prices = going_prices(state);
        answer.others_ask = Some(wire::hourly_to_proto(others_ask(state, worker)));
    }
}

fn needed_outputs(state: &State, worker: WorkerId) -> Option<proto::NeededOutputs> {
    let unstored = state.files().unstored_after(None).filter(|(_, output)| output.worker == worker);
    let produced = state.files().produced().filter(|result| result.worker == worker).map(|it| it.output_sha256);
    let needed = unstored.map(|(key, _)| key.sha256).chain(produced).take(NEEDED_MAX + 1);
    let sha256: Vec<_> = needed.map(|digest| digest.0.to_vec().into()).collect();
    (sha256.len() <= NEEDED_MAX).then_some(proto::NeededOutputs { sha256 })
}

fn earnings(state: &State, worker: WorkerId) -> proto::Earnings {
    let account = state.account(worker);
    proto::Earnings {
        held: wire::price_to_bytes(state.held_amount(worker)),
        owed: wire::price_to_bytes(account.owed),
        parked: wire::price_to_bytes(state.parked_amount(worker)),
        paid: wire::price_to_bytes(account.paid),
        unsettled: wire::price_to_bytes(account.unsettled),
        by_hand: state
            .owed_and_paid_by_hand(worker)
            .map(|(owed, paid)| proto::ByHand { owed: wire::price_to_bytes(owed), paid: wire::price_to_bytes(paid) }),
        last_payment: account.last_payment.map(|hash| hash.to_string()).unwrap_or_default(),
        next_payout: state.next_payout(worker).map(|next| proto::NextPayout {
            owed: wire::price_to_bytes(next.owed),
            min_payout: wire::price_to_bytes(next.min_payout),
            in_secs: next.at.map(|at| at.since(clock::now()).div_ceil(1_000)),
        }),
    }
}

fn is_public(job: &Job) -> bool {
    job.spec.workers().is_none() && job.spec.secrets_file().is_none()
}

/// The leader announces such jobs only if they suit another worker, so this one may never hear of them.
fn unsuitable(state: &State, worker: &Worker) -> Vec<proto::UnsuitableJobs> {
    let queues = state.queues().take(QUEUES_MAX).filter(|(job, _)| is_public(job));
    let places = state.places();
    let found = queues.filter_map(|(job, _)| {
        let first =
            obstacles(&job.spec, worker, None).into_iter().next().or_else(|| places.obstacle(&job.spec, worker));
        let requirement = first?.requirement.as_str().to_owned();
        let model = job.spec.model().map(|request| request.name.clone()).unwrap_or_default();
        Some(proto::UnsuitableJobs { requirement, r#type: job.spec.kind.clone(), model })
    });
    found.collect()
}

fn going_prices(state: &State) -> Vec<proto::GoingPrice> {
    let recent = state.ended_in_memory(EndKey::default()..EndKey::MAX, Order::NewestFirst).take(RECENT_JOBS);
    let mut runs: BTreeMap<String, (Vec<Price>, Vec<u64>)> = BTreeMap::new();
    for job in recent.map(|ended| ended.job).filter(|job| is_public(job)) {
        let Some((bill, outcome)) = job.bill().zip(job.outcome.as_ref()) else { continue };
        let (amounts, times) = runs.entry(job.spec.kind.clone()).or_default();
        // With redundancy, each line is a whole attempt of the job.
        amounts.extend(if job.redundancy() > 1 {
            bill.lines.first().map(|line| line.amount)
        } else {
            Some(bill.total())
        });
        times.push(bill.used_ms().unwrap_or(outcome.duration_ms).max(1));
    }
    let going = |(r#type, (amounts, times))| proto::GoingPrice {
        r#type,
        price: wire::price_to_bytes(median(amounts)),
        run_ms: median(times),
    };
    runs.into_iter().map(going).collect()
}

/// For each resource, the median among the other online workers that have a price for it.
fn others_ask(state: &State, asker: WorkerId) -> HourlyPrices {
    let others = state.workers().filter(|worker| worker.id != asker && worker.verdict == Liveness::Online);
    let all: Vec<HourlyPrices> = others.filter_map(|worker| worker.capabilities.hourly_prices()).collect();
    let of = |price: fn(&HourlyPrices) -> Price| median(all.iter().map(price).filter(|price| price.0 > 0).collect());
    HourlyPrices {
        per_gpu: of(|it| it.per_gpu),
        per_cpu: of(|it| it.per_cpu),
        per_memory_gb: of(|it| it.per_memory_gb),
    }
}

fn median<T: Ord + Copy + Default>(mut values: Vec<T>) -> T {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}
