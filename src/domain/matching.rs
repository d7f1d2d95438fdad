//! Whether a worker meets the requirements of a job.
//!
//! [`misfits`] lists each unmet requirement with the wanted and the offered value. [`fits`] only says whether there
//! are any, which is faster for many jobs and workers.
//!
//! To win a job, a worker must also accept the way in which the job pays, and be able to give its image a GPU
//! ([`obstacles`], [`may_win`]). Only the auction checks this, so nodes of earlier releases accept the same awards.
//!
//! Capabilities are declared at registration. The current load ([`CurrentLoad`]) comes from a bid or a measurement;
//! without it only the capabilities are checked.
//!
//! Absent: `preferred_regions` is not a requirement. It counts in the score of an offer.

use super::container::NO_IMAGE_GPUS;
use super::encoding::encode;
use super::job::JobSpec;
use super::metering;
use super::reputation::FLOOR;
use super::resources::{Resources, nominal_mb};
use super::worker::Worker;

/// The feature of workers that take only jobs which are settled on chain.
pub const ONLY_SETTLED: &str = "only_settled";

/// A requirement that a worker does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmetRequirement {
    pub requirement: &'static str,
    pub wanted: String,
    pub offered: String,
}

/// Load and latency of a worker at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentLoad {
    pub load_permille: u32,
    /// Round trip from the node that asks; `None`: not measured, which fails any limit.
    pub rtt_us: Option<u32>,
}

/// The requirements of `spec` that `worker` does not meet.
///
/// They are named as in the REST API; `type` is the job type, `input` the URI scheme of the input.
pub fn misfits(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> Vec<UnmetRequirement> {
    let has = &worker.capabilities;
    let misfit = |requirement, wanted, offered: String| {
        let offered = if offered.is_empty() { "none".to_owned() } else { offered };
        UnmetRequirement { requirement, wanted, offered }
    };
    let mut lacking = Vec::new();
    if !has.job_types.contains(&spec.kind) {
        lacking.push(misfit("type", spec.kind.clone(), has.job_types.join(", ")));
    }
    if let Some(scheme) = unfetchable(spec, worker) {
        let wanted = format!("fetches {scheme} references");
        lacking.push(misfit("input", wanted, has.input_schemes.join(", ")));
    }
    if let Some((wanted, offered)) = spec.objection_to(worker) {
        lacking.push(misfit("workers", wanted.to_owned(), offered.to_owned()));
    }
    let refused = has.refused_inputs(spec).into_iter().chain(has.lacking_resources(spec));
    lacking.extend(refused.map(|(field, wanted, offered)| misfit(field, wanted, offered)));
    for Shortage { requirement, wanted, offered, unit } in shortages(spec, worker) {
        lacking.push(misfit(requirement, format!("at least {wanted}{unit}"), format!("{offered}{unit}")));
    }
    let missing: Vec<&str> = missing_frameworks(spec, worker).collect();
    if !missing.is_empty() {
        lacking.push(misfit("required_frameworks", missing.join(", "), has.frameworks.join(", ")));
    }
    if let Some(load) = live.filter(|live| overloaded(spec, live)).map(|live| live.load_permille) {
        let most = spec.requirements.max_worker_load_permille;
        lacking.push(misfit("max_worker_load", permille(most), permille(load)));
    }
    if let Some(rtt) = live.filter(|live| too_far(spec, live)).map(|live| live.rtt_us) {
        let most = spec.requirements.max_network_latency_ms;
        let measured = rtt.map_or_else(|| "not measured".to_owned(), |us| format!("{} ms", us.div_ceil(1_000)));
        lacking.push(misfit("max_network_latency_ms", format!("at most {most} ms"), measured));
    }
    lacking
}

/// Whether [`misfits`] is empty, without building the list.
pub fn fits(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> bool {
    worker.capabilities.job_types.contains(&spec.kind)
        && spec.objection_to(worker).is_none()
        && unfetchable(spec, worker).is_none()
        && worker.capabilities.refused_inputs(spec).is_empty()
        && worker.capabilities.lacking_resources(spec).is_none()
        && shortages(spec, worker).next().is_none()
        && missing_frameworks(spec, worker).next().is_none()
        && live.is_none_or(|live| !overloaded(spec, &live) && !too_far(spec, &live))
}

/// Everything that prevents `worker` from winning a job: unmet requirements, and the way in which the job pays.
pub fn obstacles(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> Vec<UnmetRequirement> {
    let mut found = misfits(spec, worker, live);
    if let Some((requirement, wanted, offered)) = auction_obstacle(spec, worker) {
        found.push(UnmetRequirement { requirement, wanted: wanted.to_owned(), offered: offered.to_owned() });
    }
    found
}

/// Number of [`obstacles`], in a fraction of the time.
pub fn count_obstacles(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> usize {
    let one = [
        !worker.capabilities.job_types.contains(&spec.kind),
        unfetchable(spec, worker).is_some(),
        spec.objection_to(worker).is_some(),
        worker.capabilities.lacking_resources(spec).is_some(),
        missing_frameworks(spec, worker).next().is_some(),
        live.is_some_and(|live| overloaded(spec, &live)),
        live.is_some_and(|live| too_far(spec, &live)),
        auction_obstacle(spec, worker).is_some(),
    ];
    let refused_inputs = worker.capabilities.refused_inputs(spec).len();
    shortages(spec, worker).count() + refused_inputs + one.into_iter().filter(|lacks| *lacks).count()
}

/// Whether [`obstacles`] is empty, without building the list.
pub fn may_win(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> bool {
    auction_obstacle(spec, worker).is_none() && fits(spec, worker, live)
}

/// The requirement, and its wanted and offered values.
fn auction_obstacle(spec: &JobSpec, worker: &Worker) -> Option<(&'static str, &'static str, &'static str)> {
    let has = &worker.capabilities;
    if spec.settlement.is_some() && !has.payout_address.is_some_and(|address| address.is_address()) {
        Some(("payout_address", "an account on chain to be paid to", "none"))
    } else if spec.settlement.is_none() && has.has_feature(ONLY_SETTLED) {
        Some(("settlement", "a worker that takes unsettled jobs", "price.only_settled"))
    } else if spec.is_metered() && !has.has_feature(metering::FEATURE) {
        Some(("metered", "prices by the hour", "none"))
    } else if spec.container().and(spec.resources()).is_some_and(|it| it.gpus > 0) && has.has_feature(NO_IMAGE_GPUS) {
        Some(("resources", "GPUs in a container", "an engine that cannot use them"))
    } else {
        None
    }
}

/// Digest of everything that [`may_win`] reads of a job: jobs of one class suit the same workers.
pub type Class = u64;

/// The [`Class`] of a job. Whatever [`may_win`] reads of a job must be included here.
pub fn class(spec: &JobSpec) -> Class {
    let needs = &spec.requirements;
    let numbers = [
        needs.min_cpu_cores.into(),
        needs.min_ram_mb,
        needs.min_gpu_memory_mb,
        needs.max_network_latency_ms.into(),
        needs.max_worker_load_permille.into(),
        needs.min_reputation.into(),
        spec.settlement.is_some().into(),
    ];
    // Hashed in one piece, which is faster: this runs for every submission.
    let mut bytes = Vec::with_capacity(128);
    for number in numbers {
        bytes.extend(u64::to_be_bytes(number));
    }
    let kind = [spec.kind.as_str(), spec.input.scheme().unwrap_or_default()];
    for text in kind.into_iter().chain(needs.required_frameworks.iter().map(String::as_str)) {
        bytes.extend((text.len() as u64).to_be_bytes());
        bytes.extend_from_slice(text.as_bytes());
    }
    // A job without these adds nothing, so it keeps the class that earlier feature levels gave it.
    bytes.extend(spec.has_files().then_some(b'f'));
    bytes.extend(spec.is_metered().then_some(b'm'));

    bytes.extend(spec.needs_trees().then_some(b't'));
    bytes.extend(spec.saves().then_some(b'c'));
    bytes.extend(spec.shared().first().map(|_| b's'));
    bytes.extend(spec.image_options().map(|_| b'i'));
    let env = spec.env().into_iter().flat_map(|env| env.keys()).map(|name| (b'=', name));
    for (mark, name) in env.chain(spec.secret_names().iter().map(|name| (b'!', name))) {
        bytes.push(mark);
        bytes.extend_from_slice(name.as_bytes());
    }
    if let Some(Resources { millicpus, ram_mb, gpus }) = spec.resources() {
        let image = spec.container().map_or("", |container| &container.image);
        bytes.extend(format!("#{millicpus} {ram_mb} {gpus} {image} {}", spec.gpu_model().unwrap_or_default()).bytes());
    }
    if let Some(request) = spec.model() {
        bytes.extend(format!("\n{}\n", request.name).bytes());
    }
    // The batch is included because it decides which strangers get a lot. Writing to memory does not fail.
    let batch = spec.checking().map(|checking| (checking.batch, checking.needs_trusted));
    if batch.is_some() || spec.workers().is_some() {
        let _ = encode((u8::MAX, spec.workers(), batch), &mut bytes);
    }
    let digest: [u8; 32] = blake3::hash(&bytes).into();
    digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The URI scheme of the job's input, if the worker cannot download it.
fn unfetchable<'a>(spec: &'a JobSpec, worker: &Worker) -> Option<&'a str> {
    spec.input.scheme().filter(|scheme| !worker.capabilities.input_schemes.iter().any(|known| known == scheme))
}

struct Shortage {
    requirement: &'static str,
    wanted: u64,
    offered: u64,
    unit: &'static str,
}

fn shortages(spec: &JobSpec, worker: &Worker) -> impl Iterator<Item = Shortage> {
    let (needs, has) = (&spec.requirements, &worker.capabilities);
    let size = |mb| if mb > 0 && has.reserves() { nominal_mb(mb) } else { mb };
    let amounts = [
        ("min_cpu_cores", needs.min_cpu_cores.into(), has.cpu_cores.into(), ""),
        ("min_ram_gb", size(needs.min_ram_mb), has.ram_mb, " MB"),
        ("min_gpu_memory_gb", size(needs.min_gpu_memory_mb), has.gpu_memory_mb, " MB"),
        ("min_reputation", needs.min_reputation.max(FLOOR).into(), worker.reputation.into(), ""),
    ];
    let short = amounts.into_iter().filter(|(_, wanted, offered, _)| offered < wanted);
    short.map(|(requirement, wanted, offered, unit)| Shortage { requirement, wanted, offered, unit })
}

fn missing_frameworks<'a>(spec: &'a JobSpec, worker: &'a Worker) -> impl Iterator<Item = &'a str> {
    let missing = |name: &&String| !worker.capabilities.frameworks.contains(*name);
    spec.requirements.required_frameworks.iter().filter(missing).map(String::as_str)
}

fn overloaded(spec: &JobSpec, live: &CurrentLoad) -> bool {
    let most = spec.requirements.max_worker_load_permille;
    most > 0 && live.load_permille > most
}

fn too_far(spec: &JobSpec, live: &CurrentLoad) -> bool {
    let most = spec.requirements.max_network_latency_ms;
    most > 0 && live.rtt_us.is_none_or(|us| u64::from(us) > u64::from(most) * 1_000)
}

fn permille(value: u32) -> String {
    format!("{}.{:03}", value / 1_000, value % 1_000)
}
