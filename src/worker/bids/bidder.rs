//! Bids for an announcement, given what this worker has to offer.
//!
//! Pure. The leader closes a round early once every worker that it waits for has answered. So a worker that was asked
//! and could bid answers even without bids; others send nothing ([`is_due`]).
//!
//! Invariants
//!
//! * A bid is made only for a job that this worker can run: job type, input, hardware, frameworks, free resources,
//!   and the image or module if the job names one.
//! * No bid is below the operator's price. Bids above a job's maximum price cannot win; a few of them follow the
//!   others, so that a client can learn at what price a waiting job would run.
//! * There may be more bids than free slots: the leader awards at most `room` jobs, and fills the waiting slots.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::soft_state::UnavailableType;
use ciro_base::wire;
use ciro_base::wire::proto::job::v1::Requirements;
use ciro_base::wire::proto::mesh::v1::{Announcement, Bid, Bids, OpenJob, Payment};
use ciro_domain::jobs::container::is_image_allowed;
use ciro_domain::jobs::resources::nominal_mb;
use ciro_domain::market::waiting_slots::BACKLOG_MS;
use ciro_domain::money::metering::TOKENS_FIRST;
use ciro_domain::workers::worker::Capabilities;
use ciro_domain::{Price, files};
use prost::Message;

use super::pricing::Rates;
use super::skip::Skip;
use super::unpaid::UnpaidClient;
use crate::files::disk_room::DiskRoom;
use crate::files::inputs::LOADED_MAX;
use crate::machine::resource_pool::{ResourcePool, Wanted};
use crate::programs::wasm::module_cache::ModuleCache;

/// Largest encoded answer; gossip allows 64 KiB including its envelope.
const MESSAGE_MAX: usize = 60 * 1024;

/// Bids per free slot. Other workers bid for the same jobs, so some bids lose. A round announces about two jobs per
/// free slot of the cluster, so a job gets four bids on average.
const BIDS_PER_ROOM: usize = 8;

/// Bids per waiting slot. A round announces one job for each.
const BIDS_PER_WAITING_SLOT: usize = 2;

/// Least number of bids of a worker with room.
const BIDS_MIN: usize = 16;

/// Bids above the maximum price, per announcement.
const EXPENSIVE_BIDS_MAX: usize = 8;

/// The operator's terms for one job type.
#[derive(Clone, Debug, Default)]
pub struct JobTypeTerms {
    /// The base price, to which [`Rates`] are added.
    pub price: Price,
    pub rates: Rates,
    pub max_input_bytes: u64,
    /// Whether the type needs a fetched input in memory, which limits it to [`LOADED_MAX`] bytes.
    pub loads_input: bool,
    /// Whether a server answers the jobs.
    pub is_served: bool,
    /// Longest timeout that the operator accepts.
    pub max_run_secs: u32,
    /// For types that run clients' modules: the cache of known modules.
    pub modules: Option<ModuleCache>,
    /// For types that run clients' images: the allowed ones.
    pub images: Vec<String>,
}

/// The terms on which jobs may wait for a slot: see [`ciro_domain::market::waiting_slots`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitingTerms<'a> {
    pub slots_max: u32,
    /// The longest short run, and the most waiting work for each short slot unless the leader has a backlog.
    pub short_ms: u32,
    /// The job types whose runs are reliably short.
    pub short_types: &'a [&'a str],
    /// Slots that are free or have a short run.
    pub short_slots: u32,
}

/// What this worker can offer now.
#[derive(Clone, Copy, Debug)]
pub struct WorkerCapacity<'a> {
    pub capabilities: &'a Capabilities,
    pub terms: &'a BTreeMap<String, JobTypeTerms>,
    /// Recent average run time of each job type, in milliseconds.
    pub expected_ms: &'a BTreeMap<String, u32>,
    /// Largest input that is fetched by reference, in bytes.
    pub fetched_max: u64,
    /// Most bytes of the stored files of one job.
    pub stored_max: u64,
    pub pool: &'a ResourcePool,
    /// The images and models that it cannot run now.
    pub unavailable: &'a [UnavailableType],
    pub room: u32,
    pub load_permille: u32,
    pub waiting: WaitingTerms<'a>,
    /// The time until the owner's hours end, if jobs must end by then.
    pub secs_left: Option<u64>,
    /// Whether jobs with checkpoints are handed back then, so that they need only the time for one interval.
    pub hands_back: bool,
    /// The largest checkpoint that a job may start from, in bytes.
    pub checkpoint_max: u64,
    /// Whether the cluster has shown that it would refuse this worker's checkpoints.
    pub is_cluster_too_old: bool,
    pub disk: &'a DiskRoom,
    /// The clients with too much [unpaid time](super::unpaid).
    pub unpaid_clients: &'a [UnpaidClient],
    /// Random for each answer: selects which of the later jobs get bids.
    pub turn: u64,
}

/// Whether the leader waits for an answer of this worker: it has free slots in the leader's view, and runs an
/// announced job type.
pub fn is_due(announcement: &Announcement, capacity: &WorkerCapacity<'_>) -> bool {
    capacity.room > 0 && announcement.jobs.iter().any(|job| capacity.terms.contains_key(&job.r#type))
}

/// The answer to `announcement`. If there are more jobs than bids, half of the bids go to the jobs announced first and
/// the others to later ones, so that many small workers do not all bid for the same few jobs.
pub fn answer(announcement: &Announcement, capacity: &WorkerCapacity<'_>) -> Bids {
    let mut bids = Bids {
        term: announcement.term,
        seq: announcement.seq,
        room: capacity.room,
        load_permille: capacity.load_permille,
        waiting_slots: waiting_slots(announcement, capacity),
        ..Bids::default()
    };
    let mut size = bids.encoded_len();
    let able = announcement.jobs.iter().filter_map(|job| bid_for(job, capacity, false)).collect();
    let expensive = announcement.jobs.iter().filter_map(|job| bid_for(job, capacity, true));
    let expensive = expensive.take(most_bids(capacity.room, 0).min(EXPENSIVE_BIDS_MAX));
    let chosen = choose(able, most_bids(capacity.room, bids.waiting_slots), capacity.turn);
    for bid in chosen.into_iter().chain(expensive).take(wire::ANNOUNCED_MAX) {
        // Tag and length prefix take at most 3 bytes at this size.
        size += bid.encoded_len() + 3;
        if size > MESSAGE_MAX {
            break;
        }
        bids.bids.push(bid);
    }
    bids
}

fn choose(mut able: Vec<Bid>, most: usize, turn: u64) -> Vec<Bid> {
    if able.len() > most {
        let mut behind = able.split_off(most / 2);
        let start = usize::try_from(turn % behind.len() as u64).unwrap_or(0);
        behind.rotate_left(start);
        able.extend(behind.into_iter().take(most - most / 2));
    }
    able
}

fn most_bids(room: u32, waiting_slots: u32) -> usize {
    match (room as usize).saturating_mul(BIDS_PER_ROOM).saturating_add(waiting_slots as usize * BIDS_PER_WAITING_SLOT) {
        0 => 0,
        bids => bids.clamp(BIDS_MIN, wire::ANNOUNCED_MAX),
    }
}

/// How many of the announced jobs may wait in all. The leader sees only mean run times. So there are none if a type is
/// short on average, but not reliably.
fn waiting_slots(announcement: &Announcement, capacity: &WorkerCapacity<'_>) -> u32 {
    let WaitingTerms { slots_max, short_ms, short_types, short_slots } = capacity.waiting;
    let kinds: BTreeSet<&str> = announcement.jobs.iter().map(|job| job.r#type.as_str()).collect();
    let mut slowest_ms = 0;
    for kind in kinds.into_iter().filter(|kind| capacity.terms.contains_key(*kind)) {
        match capacity.expected_ms.get(kind).filter(|ms| **ms <= short_ms) {
            Some(_) if !short_types.contains(&kind) => return 0,
            expected_ms => slowest_ms = slowest_ms.max(expected_ms.copied().unwrap_or(0)),
        }
    }
    let work_ms = short_ms.max(announcement.backlog_ms.min(BACKLOG_MS));
    short_slots.saturating_mul(work_ms).checked_div(slowest_ms).unwrap_or(0).min(slots_max)
}

/// With `expensive`, bids only if the price is above the job's maximum, else only if it is not.
fn bid_for(job: &OpenJob, capacity: &WorkerCapacity<'_>, expensive: bool) -> Option<Bid> {
    wire::job_id(&job.id)?;
    let price = appraise(job, capacity).ok()?;
    let hourly_part = capacity.terms.get(&job.r#type)?.rates.hourly_part(price, job, capacity.load_permille);
    (affordable(job, price)? != expensive).then(|| Bid {
        job: job.id.clone(),
        attempt: job.attempt,
        price: wire::price_to_bytes(price),
        hourly_part: wire::price_to_bytes(hourly_part),
        // Earlier runs say nothing about the length of this one, and a broken promise costs reputation.
        expected_ms: capacity.expected_ms.get(&job.r#type).copied().filter(|_| !job.is_run).unwrap_or(0),
    })
}

/// This worker's price for a job, whatever the job offers, or the reason for which it does not bid.
pub(crate) fn appraise(job: &OpenJob, capacity: &WorkerCapacity<'_>) -> Result<Price, Skip> {
    let Some(terms) = capacity.terms.get(&job.r#type) else {
        return Err(if capacity.capabilities.job_types.contains(&job.r#type) {
            Skip::Unavailable
        } else {
            Skip::WrongType
        });
    };
    check_runnable(job, terms, capacity)?;
    let expected_ms = capacity.expected_ms.get(&job.r#type).copied();
    let unknown = Default::default();
    let payment = job.payment.as_ref().unwrap_or(&unknown);
    require(takes_client(capacity.capabilities, &job.r#type, payment), Skip::UnknownClient)?;
    let price = match cost_of_tokens(job, payment, terms, capacity.capabilities)? {
        Some(cost) => terms.rates.price_of_tokens(cost, job, capacity.load_permille),
        None => terms.rates.price(terms.price, job, expected_ms, capacity.load_permille),
    };
    let price = price.ok_or(Skip::RefusedClient)?;
    let is_settled = payment.settled || (payment.from_credit && terms.rates.accept_credit);
    require(is_settled || !terms.rates.only_settled, Skip::NotSettled)?;
    require(!payment.metered || price.0 == 0 || terms.rates.rent(job).0 > 0, Skip::Metered)?;
    require(!capacity.unpaid_clients.iter().any(|client| client.excludes(payment, is_settled)), Skip::UnpaidClient)?;
    Ok(price)
}

/// The cluster has the same rule, but an owner need not rely on that.
pub(crate) fn takes_client(own: &Capabilities, kind: &String, payment: &Payment) -> bool {
    payment.known_client || !own.client_code_types().contains(kind)
}

/// The cost of the most tokens that a request may use. `None` if it is not paid by its tokens.
fn cost_of_tokens(
    job: &OpenJob,
    payment: &Payment,
    terms: &JobTypeTerms,
    own: &Capabilities,
) -> Result<Option<Price>, Skip> {
    let has_prices = own.model_details().is_some_and(|details| details.terms.iter().any(|it| it.prices.is_some()));
    if !has_prices || !terms.rates.is_of_server {
        return Ok(None);
    } else if payment.metered && !(payment.owners_price && own.has_feature(TOKENS_FIRST)) {
        return require(terms.rates.rent(job).0 > 0, Skip::Metered).map(|()| None);
    }
    let both = own.model_terms(&job.model).prices.zip(wire::token_limits(payment));
    both.map(|(prices, limits)| Some(prices.cost(limits))).ok_or(Skip::NoTokenPrices)
}

fn check_runnable(job: &OpenJob, terms: &JobTypeTerms, capacity: &WorkerCapacity<'_>) -> Result<(), Skip> {
    let stored_input = if job.input_scheme == files::SCHEME { job.input_size } else { 0 };
    require(job.attachments_size.saturating_add(stored_input) <= capacity.stored_max, Skip::Cache)?;
    require(takes_input(job, terms, capacity) && has_module(job, terms), Skip::Input)?;
    let has_schemes = job.shared_schemes.iter().all(|scheme| capacity.capabilities.input_schemes.contains(scheme));
    require(has_schemes && job.shared_download_size <= capacity.fetched_max, Skip::Input)?;
    require(
        job.image.is_empty() && terms.images.is_empty() || is_image_allowed(&terms.images, &job.image),
        Skip::Image,
    )?;
    let gpus = job.resources.as_ref().map_or(0, |asked| asked.gpus);
    require(!capacity.unavailable.iter().any(|it| it.covers_image(&job.image, gpus)), Skip::Unavailable)?;
    require(job.model.is_empty() || capacity.capabilities.models().names.contains(&job.model), Skip::Model)?;
    require(!capacity.unavailable.iter().any(|it| it.is_of_model(&job.model)), Skip::Unavailable)?;
    require(job.timeout_secs <= terms.max_run_secs, Skip::Timeout)?;
    let interval = Some(job.save_every_secs).filter(|secs| capacity.hands_back && *secs > 0);
    let needed_secs = job.timeout_secs.min(interval.unwrap_or(u32::MAX));
    require(capacity.secs_left.is_none_or(|left| u64::from(needed_secs) <= left), Skip::PastHours)?;
    require(job.checkpoint_size <= capacity.checkpoint_max, Skip::Checkpoints)?;
    require(job.save_every_secs == 0 || !capacity.is_cluster_too_old, Skip::ClusterTooOld)?;
    capacity.disk.check(job.disk.as_ref())?;
    require(job.requirements.as_ref().is_none_or(|wanted| meets(wanted, capacity)), Skip::Requirements)?;
    require(job.resources.as_ref().is_none_or(|asked| capacity.pool.could_hold(asked)), Skip::Requirements)?;
    let requires_gpu = job.requirements.as_ref().is_some_and(|wanted| wanted.min_gpu_memory_mb > 0);
    let needs_gpu = requires_gpu && !terms.is_served;
    require(capacity.pool.has_room(Wanted { resources: job.resources.as_ref(), needs_gpu }), Skip::Busy)
}

fn require(holds: bool, otherwise: Skip) -> Result<(), Skip> {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn takes_input(job: &OpenJob, terms: &JobTypeTerms, capacity: &WorkerCapacity<'_>) -> bool {
    let is_stored = job.input_scheme == files::SCHEME;
    if job.input_scheme.is_empty() {
        return job.input_size <= terms.max_input_bytes;
    }
    let most = if is_stored { capacity.stored_max } else { capacity.fetched_max };
    let most = if terms.loads_input { most.min(LOADED_MAX) } else { most };
    capacity.capabilities.input_schemes.contains(&job.input_scheme) && job.input_size <= most
}

/// Whether the module is available. A job may name one by digest that only other workers have.
fn has_module(job: &OpenJob, terms: &JobTypeTerms) -> bool {
    let Some(modules) = terms.modules.as_ref().filter(|_| !job.module.is_empty()) else { return true };
    wire::digest(&job.module).is_some_and(|digest| modules.has(&digest))
}

/// Whether the job pays `price`. `None` if the announced maximum is malformed.
fn affordable(job: &OpenJob, price: Price) -> Option<bool> {
    if job.any_price {
        return Some(true);
    }
    wire::price_from_bytes(&job.max_price).map(|max| price <= max)
}

/// Whether this worker meets a job's requirements. The leader checks those on reputation, latency and region.
fn meets(wanted: &Requirements, capacity: &WorkerCapacity<'_>) -> bool {
    let have = capacity.capabilities;
    let load_max = wanted.max_worker_load_permille;
    wanted.min_cpu_cores <= have.cpu_cores
        && nominal_mb(wanted.min_ram_mb) <= have.ram_mb
        && nominal_mb(wanted.min_gpu_memory_mb) <= have.gpu_memory_mb
        && (load_max == 0 || capacity.load_permille <= load_max)
        && wanted.required_frameworks.iter().all(|framework| have.frameworks.contains(framework))
}

#[cfg(test)]
mod tests;
