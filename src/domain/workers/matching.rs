//! Whether a worker meets the requirements of a job.
//!
//! One function, [`walk`], has all conditions. [`misfits`] lists each unmet one with the wanted and the offered value.
//! [`fits`] stops at the first and formats no text, which is faster for many jobs and workers.
//!
//! To win a job, a worker must also accept the way in which the job pays, be able to give its image a GPU, and have
//! room beside its [reserve](super::gpus) ([`obstacles`], [`may_win`]). Only the auction checks this, so nodes of earlier releases accept the same awards.
//!
//! Capabilities are declared at registration. The current load ([`CurrentLoad`]) comes from a bid or a measurement;
//! without it only the capabilities are checked.
//!
//! Absent: `preferred_regions` is not a requirement. It counts in the score of an offer.

use std::ops::ControlFlow::{self, Break, Continue};

use super::reputation::FLOOR;
use super::worker::Worker;
use crate::basics::encoding::encode;
use crate::basics::felt::Felt;
use crate::jobs::container::NO_IMAGE_GPUS;
use crate::jobs::job::JobSpec;
use crate::jobs::models::ModelPath;
use crate::jobs::resources::{Resources, nominal_mb};
use crate::money::metering;
use crate::trust::check::NO_CHECKED_JOBS;

/// The feature of workers that take only jobs which are settled on chain.
pub const ONLY_SETTLED: &str = "only_settled";

/// The feature of such workers that also take jobs which credit pays for.
pub const ACCEPTS_CREDIT: &str = "accepts_credit";

named_enum! {
    /// Named as in the REST API. `Type` is the job type, and `Input` the URI scheme of the input.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Requirement {
        Type = "type",
        Input = "input",
        Workers = "workers",
        Files = "files",
        Image = "image",
        Shared = "shared",
        SaveEverySecs = "save_every_secs",
        Model = "model",
        Env = "env",
        Secrets = "secrets",
        Resources = "resources",
        GpuModel = "gpu_model",
        MinCuda = "min_cuda",
        MinComputeCapability = "min_compute_capability",
        MinCpuCores = "min_cpu_cores",
        MinRamGb = "min_ram_gb",
        MinGpuMemoryGb = "min_gpu_memory_gb",
        MinReputation = "min_reputation",
        RequiredFrameworks = "required_frameworks",
        MaxWorkerLoad = "max_worker_load",
        MaxNetworkLatencyMs = "max_network_latency_ms",
        PayoutAddress = "payout_address",
        Settlement = "settlement",
        Metered = "metered",
        Check = "check",
        Ssh = "ssh",
        Preemptible = "preemptible",
        Sandbox = "sandbox",
    }
}

/// A requirement that a worker does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmetRequirement {
    pub requirement: Requirement,
    pub wanted: String,
    pub offered: String,
}

impl std::fmt::Display for UnmetRequirement {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}: wanted {}, offered {}", self.requirement.as_str(), self.wanted, self.offered)
    }
}

/// Load and latency of a worker at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentLoad {
    pub load_permille: u32,
    /// Round trip from the node that asks; `None`: not measured, which fails any limit.
    pub rtt_us: Option<u32>,
}

/// Formats the wanted and the offered value.
type Texts<'a> = &'a dyn Fn() -> (String, String);

/// Passes each unmet requirement to `visit`, until that breaks.
fn walk(
    spec: &JobSpec,
    worker: &Worker,
    live: Option<CurrentLoad>,
    mut visit: impl FnMut(Requirement, Texts<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let (needs, has) = (&spec.requirements, &worker.capabilities);
    if !has.job_types.contains(&spec.kind) {
        visit(Requirement::Type, &|| (spec.kind.clone(), has.job_types.join(", ")))?;
    }
    let mut schemes = spec.input.scheme().into_iter().chain(spec.shared_schemes());
    if let Some(scheme) = schemes.find(|scheme| !has.input_schemes.iter().any(|known| known == scheme)) {
        visit(Requirement::Input, &|| (format!("fetches {scheme} references"), has.input_schemes.join(", ")))?;
    }
    if let Some((wanted, offered)) = spec.objection_to(worker) {
        visit(Requirement::Workers, &|| (wanted.to_owned(), offered.to_owned()))?;
    }
    let refused = has.refused_inputs(spec, worker.standing);
    for (requirement, wanted, offered) in refused.into_iter().chain(has.lacking_resources(spec)) {
        visit(requirement, &|| (wanted.clone(), offered.clone()))?;
    }
    if spec.requires_ssh() && !has.allows_ssh(&spec.kind) {
        visit(Requirement::Ssh, &|| ("a job type with ssh = true".to_owned(), String::new()))?;
    }
    if let Some(lacking) = spec.lacking_view(worker) {
        visit(Requirement::Sandbox, &|| lacking.clone())?;
    }
    for (requirement, wanted, offered, unit) in amounts(spec, worker) {
        if offered < wanted {
            visit(requirement, &|| (format!("at least {wanted}{unit}"), format!("{offered}{unit}")))?;
        }
    }
    let missing = needs.required_frameworks.iter().filter(|name| !has.frameworks.contains(name)).map(String::as_str);
    if missing.clone().next().is_some() {
        let wanted = || Vec::from_iter(missing.clone()).join(", ");
        visit(Requirement::RequiredFrameworks, &|| (wanted(), has.frameworks.join(", ")))?;
    }
    let Some(CurrentLoad { load_permille, rtt_us }) = live else { return Continue(()) };
    if (1..load_permille).contains(&needs.max_worker_load_permille) {
        visit(Requirement::MaxWorkerLoad, &|| (permille(needs.max_worker_load_permille), permille(load_permille)))?;
    }
    let most_ms = needs.max_network_latency_ms;
    if most_ms > 0 && rtt_us.is_none_or(|us| us.div_ceil(1_000) > most_ms) {
        let measured = || rtt_us.map_or_else(|| "not measured".to_owned(), |us| format!("{} ms", us.div_ceil(1_000)));
        visit(Requirement::MaxNetworkLatencyMs, &|| (format!("at most {most_ms} ms"), measured()))?;
    }
    Continue(())
}

/// The requirements of `spec` that `worker` does not meet.
pub fn misfits(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> Vec<UnmetRequirement> {
    let mut unmet = Vec::new();
    let _ = walk(spec, worker, live, |requirement, texts| {
        let (wanted, offered) = texts();
        let offered = if offered.is_empty() { "none".to_owned() } else { offered };
        unmet.push(UnmetRequirement { requirement, wanted, offered });
        Continue(())
    });
    unmet
}

/// Whether [`misfits`] is empty, without building the list.
pub fn fits(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> bool {
    walk(spec, worker, live, |_, _| Break(())).is_continue()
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
    let mut count = usize::from(auction_obstacle(spec, worker).is_some());
    let _ = walk(spec, worker, live, |_, _| {
        count += 1;
        Continue(())
    });
    count
}

/// Whether [`obstacles`] is empty, without building the list.
pub fn may_win(spec: &JobSpec, worker: &Worker, live: Option<CurrentLoad>) -> bool {
    auction_obstacle(spec, worker).is_none() && fits(spec, worker, live)
}

/// The requirement, and its wanted and offered values.
fn auction_obstacle(spec: &JobSpec, worker: &Worker) -> Option<(Requirement, &'static str, &'static str)> {
    let has = &worker.capabilities;
    // An escrow can wait for a proper address, and a payout from the vault cannot.
    let is_usable = if spec.is_backed() { Felt::is_payable } else { Felt::is_address };
    let is_accepted_credit = || spec.is_paid_from_credit() && has.has_feature(ACCEPTS_CREDIT);
    if spec.is_settled() && !has.payout_address.as_ref().is_some_and(is_usable) {
        Some((Requirement::PayoutAddress, "an account on chain to be paid to", "none"))
    } else if !spec.is_settled() && has.has_feature(ONLY_SETTLED) && !is_accepted_credit() {
        Some((Requirement::Settlement, "a worker that takes unsettled jobs", "price.only_settled"))
    } else if spec.is_always_metered() && !has.has_feature(metering::FEATURE) {
        Some((Requirement::Metered, "prices by the hour", "none"))
    } else if spec.check().is_some() && !worker.standing.is_trusted && has.has_feature(NO_CHECKED_JOBS) {
        Some((Requirement::Check, "a worker that takes checked jobs", "limits.refuse_checked"))
    } else if spec.container().and(spec.resources()).is_some_and(|it| it.gpus > 0) && has.has_feature(NO_IMAGE_GPUS) {
        Some((Requirement::Resources, "GPUs in a container", "an engine that cannot use them"))
    } else if spec.exceeds_room_beside_reserve(has) {
        Some((
            Requirement::Resources,
            "its CPUs and memory without a GPU",
            "less, since it keeps a reserve for its GPUs",
        ))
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
        spec.is_settled().into(),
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
    bytes.extend(spec.is_always_metered().then_some(b'm'));
    bytes.extend(spec.is_from_known_client().then_some(b'n'));
    bytes.extend(spec.needs_trees().then_some(b't'));
    bytes.extend(spec.saves().then_some(b'c'));
    bytes.extend(spec.has_split_checkpoint().then_some(b'p'));
    bytes.extend(spec.save_grace_secs().map(|_| b'g'));
    bytes.extend(spec.is_run().then_some(b'R'));
    bytes.extend(spec.requires_ssh().then_some(b'S'));
    bytes.extend(spec.is_preemptible().then_some(b'P'));
    bytes.extend(spec.idle_timeout_secs().map(|_| b'I'));
    bytes.extend(spec.shared().first().map(|_| b's'));
    bytes.extend(spec.shared_schemes().into_iter().flat_map(|scheme| scheme.bytes().chain(*b":")));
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
    if let Some(needs) = spec.sandbox() {
        let _ = encode((b'v', &needs.directories), &mut bytes);
    }
    if let Some(needs) = spec.cuda_needs() {
        let _ = encode((b'u', needs), &mut bytes);
    }
    if let Some(request) = spec.model() {
        bytes.extend(format!("\n{}\n", request.name).bytes());
        bytes.extend((request.path == ModelPath::Responses).then_some(b'r'));
    }
    // The batch is included because it decides which strangers get a lot. Writing to memory does not fail.
    let batch = spec.checking().map(|checking| (checking.batch, checking.needs_trusted));
    if batch.is_some() || spec.workers().is_some() {
        let _ = encode((u8::MAX, spec.workers(), batch), &mut bytes);
    }
    // Jobs that one balance pays for, at about the same price, wait for money together.
    if let Some(client) = spec.reserves_from() {
        let sizes = (spec.timeout_secs.checked_ilog2(), spec.max_price.and_then(|most| most.0.checked_ilog2()));
        let _ = encode((client, sizes, spec.redundancy), &mut bytes);
        let tokens = spec.model_limits().map(|it| it.tokens.input.saturating_add(it.tokens.output));
        bytes.extend(tokens.and_then(u32::checked_ilog2).into_iter().flat_map(u32::to_be_bytes));
    }
    // The classes of the other jobs that credit pays for have their clients.
    bytes.extend((spec.is_paid_from_credit() && spec.reserves_from().is_none()).then_some(b'k'));
    let digest: [u8; 32] = blake3::hash(&bytes).into();
    digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The requirements that are minimums, each with the wanted and the offered amount and its unit.
fn amounts(spec: &JobSpec, worker: &Worker) -> [(Requirement, u64, u64, &'static str); 4] {
    let (needs, has) = (&spec.requirements, &worker.capabilities);
    let size = |mb| if mb > 0 && has.reserves() { nominal_mb(mb) } else { mb };
    [
        (Requirement::MinCpuCores, needs.min_cpu_cores.into(), has.cpu_cores.into(), ""),
        (Requirement::MinRamGb, size(needs.min_ram_mb), has.ram_mb, " MB"),
        (Requirement::MinGpuMemoryGb, size(needs.min_gpu_memory_mb), has.gpu_memory_mb, " MB"),
        (Requirement::MinReputation, needs.min_reputation.max(FLOOR).into(), worker.reputation.into(), ""),
    ]
}

fn permille(value: u32) -> String {
    format!("{}.{:03}", value / 1_000, value % 1_000)
}
