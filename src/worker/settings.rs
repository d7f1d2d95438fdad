//! The checked configuration of a worker.

mod client_inputs;
mod commands;
mod containers;
mod gpus;
mod limits;
mod owner;
mod proxy;
mod reload;
mod sandbox;
mod servers;
mod ssh;
mod terms;
#[cfg(test)]
mod tests;
pub mod transfer_settings;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::text_input::{bare, spellings};
use ciro_base::{operator_files, wire};
use ciro_domain::PeerId;
use ciro_domain::access::WorkerInvitation;
use ciro_domain::basics::felt::Felt;
use ciro_domain::files;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::job::TIMEOUT_MAX_SECS;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_mesh::Host;

use self::client_inputs::{client_code, extensions};
pub use self::commands::PATH as COMMAND_PATH;
use self::transfer_settings::{TransferSettings, USUAL_MAX};
use super::config::{self, Builtin, Layered, LogFormat, range};
use super::executor::{Action, JobTypeConfig, Sandboxes, WasmLimits};
use super::machine;
use crate::bids::bid_hook::Rule;
use crate::bids::bidder::JobTypeTerms;
use crate::bids::price_list::PriceList;
use crate::bids::pricing::Rates;
use crate::machine::gpu;
use crate::machine::gpu::Gpus;
use crate::programs::wasm;
use crate::programs::wasm::module_cache::ModuleCache;

/// Interval of checking leases and heartbeats.
const TICK: Duration = Duration::from_millis(50);

/// Inputs are sent with an assignment, in one message of at most 1 MiB: this leaves room for the rest of it.
const INPUT_MAX: u64 = 1_000 * 1024;

/// Longest text that coordinators accept from a worker, in bytes.
const TEXT_MAX: usize = 256;

/// Everything a worker needs to start.
#[derive(Clone, Debug)]
pub struct Settings {
    pub data_dir: PathBuf,
    /// Name of the network. Empty: that of the first coordinator that answers.
    pub network: String,
    /// Multiaddrs with their peer ids.
    pub coordinators: Vec<(PeerId, String)>,
    /// Coordinators that are given by host name.
    pub hosts: Vec<Host>,
    pub capabilities: Capabilities,
    pub gpus: Gpus,
    pub location: Location,
    pub terms: BTreeMap<String, JobTypeTerms>,
    /// By the keys of `server.prices`.
    pub token_prices: BTreeMap<String, ciro_domain::money::model_tokens::TokenPrices>,
    pub price_list: PriceList,
    pub owner: owner::OwnerSettings,
    pub job_type_configs: BTreeMap<String, JobTypeConfig>,
    /// The directories that jobs with their own view see, and the files that they must not see.
    pub offered_directories: Vec<String>,
    pub own_files: Vec<PathBuf>,
    /// The operator's command that filters bids.
    pub bid_rule: Option<Rule>,
    pub transfers: TransferSettings,
    pub heartbeat: Duration,
    /// Interval of checking leases and heartbeats.
    pub tick: Duration,
    pub shutdown_grace: Duration,
    /// Unregister when stopping.
    pub leave: bool,
    /// Admits this worker to a closed cluster, once.
    pub invitation: Option<WorkerInvitation>,
    pub log_format: LogFormat,
    /// Valid settings that are probably a mistake.
    pub warnings: Vec<String>,
    /// The settings that ask for more than this machine has now. The worker offers what there is.
    pub shortfalls: Vec<String>,
    /// The source of these settings, and the command line with which it can be read again.
    pub file: std::sync::Arc<config::File>,
    pub args: Option<Box<crate::config::args::Args>>,
}

impl Settings {
    /// Checks a configuration against its own rules and this machine.
    ///
    /// # Errors
    ///
    /// The first invalid key, and what is expected.
    pub fn check(layered: &Layered) -> Result<Self, config::Error> {
        let file = &layered.file;
        range(layered, "worker.heartbeat_ms", file.worker.heartbeat_ms, 100..=2_000)?;
        range(layered, "worker.shutdown_grace_secs", file.worker.shutdown_grace_secs, 0..=3_600)?;
        let slots_max = u64::try_from(wire::RUNNING_MAX).unwrap_or(u64::MAX);
        range(layered, "worker.max_parallel_jobs", file.worker.max_parallel_jobs.into(), 0..=slots_max)?;
        range(layered, "worker.waiting_slots", file.worker.waiting_slots.into(), 0..=slots_max)?;
        operator_files::check_path(&file.worker.data_dir.to_string_lossy())
            .map_err(|problem| layered.refuse("worker.data_dir", format!("{:?} {problem}", file.worker.data_dir)))?;
        let (terms, job_type_configs) = jobs(layered)?;
        let transfers = TransferSettings::check(layered)?;
        let mut capabilities = capabilities(layered)?;
        let mut gpus = gpus::find(file, std::env::var(gpu::VISIBLE_DEVICES).ok(), gpu::detect);
        gpus.cuda = gpus.found.first().and_then(|_| gpu::cuda_version());
        let shortfalls = [machine_shortfalls(file, &capabilities), gpus::shortfalls(file, &gpus)].concat();
        gpus.declare(&mut capabilities);
        let bid_rule = terms::bid_rule(layered)?;
        // A bid hook is told only of free slots.
        let waiting = waiting_slots(&capabilities, if bid_rule.is_some() { 0 } else { file.worker.waiting_slots });
        let unpayable = withhold_unpayable(&mut capabilities);
        let warnings =
            commands::warnings(file).into_iter().chain(gpus::warnings(file, &gpus)).chain(unpayable).collect();
        let price_list = PriceList::of(file);
        let refusal = file.limits.refuse_checked.then_some(ciro_domain::trust::check::NO_CHECKED_JOBS);
        let keeps_reserve = file.capabilities.gpu_reserve && file.capabilities.use_gpus;
        let reserve = keeps_reserve.then_some(ciro_domain::workers::gpus::RESERVE_FEATURE);
        let chosen = price_list.features().chain(refusal).chain(reserve);
        let declared = [extensions(&job_type_configs, chosen), capabilities.extensions.clone()].concat();
        let mut settings = Self {
            data_dir: file.worker.data_dir.clone(),
            network: network(layered)?,
            coordinators: coordinators(layered)?,
            hosts: file.network.coordinators.iter().filter_map(|address| bare(address).parse().ok()).collect(),
            capabilities: Capabilities {
                input_schemes: transfers.inputs.schemes.iter().cloned().chain([files::SCHEME.to_owned()]).collect(),
                extensions: declared
                    .into_iter()
                    .chain(waiting)
                    .chain(owner::name(layered)?)
                    .chain(client_code(file))
                    .collect(),
                ..capabilities
            },
            gpus,
            location: location(layered)?,
            terms,
            token_prices: BTreeMap::new(),
            price_list,
            owner: owner::check(layered)?,
            job_type_configs,
            offered_directories: sandbox::offered_directories(layered)?,
            own_files: sandbox::own_files(layered),
            bid_rule,
            transfers,
            heartbeat: Duration::from_millis(file.worker.heartbeat_ms),
            tick: TICK,
            shutdown_grace: Duration::from_secs(file.worker.shutdown_grace_secs),
            leave: false,
            invitation: invitation(layered)?,
            log_format: file.log.format,
            warnings,
            shortfalls,
            file: file.clone().into(),
            args: None,
        };
        settings.declare_ssh(file);
        settings.set_prices(None);
        Ok(settings)
    }
}

/// Applies the coordinators' rule for `network.name`; empty means the coordinators' name.
fn network(layered: &Layered) -> Result<String, config::Error> {
    let name = &layered.file.network.name;
    let plain = |name: &String| name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    spellings(name).into_iter().find(|name| plain(name) && name.len() <= 32).ok_or_else(|| {
        let detail = format!("{name:?} is not valid: expected 1 to 32 lower-case letters, digits and hyphens");
        layered.refuse("network.name", detail)
    })
}

fn invitation(layered: &Layered) -> Result<Option<WorkerInvitation>, config::Error> {
    let network = &layered.file.network;
    match bare(&network.invitation) {
        "" => operator_files::read_worker_secret(&network.secret_file)
            .map_err(|error| layered.refuse("network.secret_file", error.to_string())),
        text => text.parse().map(Some).map_err(|problem: &str| layered.refuse("network.invitation", problem)),
    }
}

/// Applies the coordinators' rule for job types: jobs of other types cannot be submitted.
fn check_type(layered: &Layered, kind: &str) -> Result<(), config::Error> {
    let plain = kind.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    if plain && kind.starts_with(|first: char| first.is_ascii_lowercase()) && kind.len() <= 64 {
        return Ok(());
    }
    let detail = format!("{kind:?} is not a job type: expected a lower-case letter, then at most 63 of a-z, 0-9 and _");
    Err(layered.refuse(format!("jobs.{kind}"), detail))
}

fn check_text(layered: &Layered, key: &str, text: &str) -> Result<(), config::Error> {
    if text.len() <= TEXT_MAX {
        return Ok(());
    }
    Err(layered.refuse(key, format!("the text has {} bytes: expected at most {TEXT_MAX}", text.len())))
}

fn coordinators(layered: &Layered) -> Result<Vec<(PeerId, String)>, config::Error> {
    let addresses = &layered.file.network.coordinators;
    if addresses.is_empty() {
        let detail = "the list is empty: set at least one address, such as \"node-1.example\", or use --coordinator";
        return Err(layered.refuse("network.coordinators", detail));
    }
    if addresses.iter().any(|address| ciro_domain::access::Invitation::is_in(address)) {
        return Err(layered.refuse("network.coordinators", "this is an invitation: use it with `ciro-worker join`"));
    }
    let parse = |address: &String| {
        let address = bare(address);
        let peer = parse_peer(address).ok_or_else(|| {
            let detail = format!(
                "{address:?} is not a coordinator's address: expected HOST[:PORT], or /ip4/…/tcp/…/p2p/12D3KooW…"
            );
            layered.refuse("network.coordinators", detail)
        })?;
        Ok((peer, address.to_owned()))
    };
    addresses.iter().filter(|address| bare(address).parse::<Host>().is_err()).map(parse).collect()
}

/// The peer id at the end of a multiaddr.
pub fn parse_peer(address: &str) -> Option<PeerId> {
    let (transport, peer) = address.rsplit_once("/p2p/")?;
    if !transport.starts_with('/') { None } else { peer.parse().ok() }
}

/// All but the graphics cards.
fn capabilities(layered: &Layered) -> Result<Capabilities, config::Error> {
    let wanted = &layered.file.capabilities;
    let (cores, ram_mb) = (machine::cores(), machine::memory_mb());
    for (key, list) in [("frameworks", &wanted.frameworks), ("accelerators", &wanted.accelerators)] {
        if list.len() > 64 || list.iter().any(|text| text.trim().is_empty() || text.len() > TEXT_MAX) {
            return Err(layered.refuse(format!("capabilities.{key}"), "expected at most 64 names of 1 to 256 bytes"));
        }
    }
    check_text(layered, "capabilities.gpu_model", &wanted.gpu_model)?;
    check_text(layered, "capabilities.cuda_compute_capability", &wanted.cuda_compute_capability)?;
    let storage_gb = machine::free_gb(&layered.file.worker.data_dir);
    let or = |given: u64, found: u64| if given == 0 { found } else { given.min(found) };
    let cpu_cores = if wanted.cpu_cores == 0 { cores } else { wanted.cpu_cores.min(cores) };

    Ok(Capabilities {
        cpu_cores,
        ram_mb: or(wanted.ram_mb, ram_mb),
        storage_gb: or(wanted.storage_gb, storage_gb),
        network_bandwidth_mbps: wanted.network_bandwidth_mbps,
        job_types: layered.file.jobs.keys().cloned().collect(),
        frameworks: names(&wanted.frameworks),
        accelerators: names(&wanted.accelerators),
        max_parallel_jobs: servers::slots(&layered.file).unwrap_or(cpu_cores),
        tee: wanted.tee,
        payout_address: payout_address(layered)?,
        ..Capabilities::default()
    })
}

fn machine_shortfalls(file: &config::File, offered: &Capabilities) -> Vec<String> {
    let wanted = &file.capabilities;
    let all = [
        shortfall("cpu_cores", wanted.cpu_cores.into(), offered.cpu_cores.into()),
        shortfall("ram_mb", wanted.ram_mb, offered.ram_mb),
        shortfall("storage_gb", wanted.storage_gb, offered.storage_gb),
    ];
    all.into_iter().flatten().collect()
}

fn shortfall(key: &str, wanted: u64, found: u64) -> Option<String> {
    (wanted > found).then(|| format!("capabilities.{key} is {wanted}, but this machine has only {found}"))
}

/// As many of the `wanted` waiting slots as a heartbeat can name beside the running jobs.
fn waiting_slots(capabilities: &Capabilities, wanted: u32) -> Option<WorkerExtension> {
    let most = u32::try_from(wire::RUNNING_MAX).unwrap_or(u32::MAX).saturating_sub(capabilities.max_parallel_jobs);
    Some(wanted.min(most)).filter(|slots| *slots > 0).map(WorkerExtension::WaitingSlots)
}

/// Names without spaces around them, as the coordinators compare them with those that jobs require.
fn names(names: &[String]) -> Vec<String> {
    names.iter().map(|name| name.trim().to_owned()).collect()
}

fn payout_address(layered: &Layered) -> Result<Option<Felt>, config::Error> {
    let refuse = |problem: &str| layered.refuse("worker.payout_address", problem);
    match bare(&layered.file.worker.payout_address) {
        "" => Ok(None),
        text => match text.parse() {
            Ok(Felt::ZERO) => Err(refuse("payments to account 0x0 would be lost")),
            Ok(address) if address.is_address() => Ok(Some(address)),
            _ => Err(refuse("expected an account on Starknet: 0x and 1 to 64 hex digits")),
        },
    }
}

/// Removes a payout address at which all pay would be lost, and returns a warning. The worker still runs other jobs.
fn withhold_unpayable(capabilities: &mut Capabilities) -> Option<String> {
    let address = capabilities.payout_address.take_if(|address| !address.is_payable())?;
    Some(format!(
        "worker.payout_address {address} is too short for an account on Starknet, and is not used: pay would be lost \
         there. Is it an address on Ethereum?"
    ))
}

fn location(layered: &Layered) -> Result<Location, config::Error> {
    let from = &layered.file.location;
    check_text(layered, "location.region", &from.region)?;
    check_text(layered, "location.country", &from.country)?;
    let micro = |key: &str, degrees: Option<f64>, most: f64| match degrees {
        None => Ok(None),
        #[expect(clippy::cast_possible_truncation, reason = "at most 180 million")]
        Some(degrees) if degrees.abs() <= most => Ok(Some((degrees * 1e6).round() as i32)),
        Some(degrees) => Err(layered.refuse(key, format!("{degrees} is not between -{most} and {most} degrees"))),
    };
    Ok(Location {
        region: from.region.trim().to_owned(),
        country: from.country.trim().to_owned(),
        latitude_e6: micro("location.latitude", from.latitude, 90.0)?,
        longitude_e6: micro("location.longitude", from.longitude, 180.0)?,
    })
}

type Jobs = (BTreeMap<String, JobTypeTerms>, BTreeMap<String, JobTypeConfig>);

fn jobs(layered: &Layered) -> Result<Jobs, config::Error> {
    let file = &layered.file;
    if file.jobs.is_empty() || file.jobs.len() > 64 {
        return Err(layered.refuse("jobs", "expected 1 to 64 job types, each a section like [jobs.sha256]"));
    }
    if let Some(kind) = file.price.by_type.keys().find(|kind| !file.jobs.contains_key(*kind)) {
        return Err(layered.refuse(format!("price.by_type.{kind}"), "there is no section [jobs.TYPE] for this type"));
    }
    // Checked even if no type runs modules, so that errors show at the start. All types share it.
    let wasm = wasm_limits(layered)?;
    let engine = containers::engine(layered)?;
    let sandboxes = Arc::new(Sandboxes::new(sandbox::own_files(layered)));
    let refused_clients = terms::refused_clients(layered)?;
    let mut terms = BTreeMap::new();
    let mut job_type_configs = BTreeMap::new();
    for (kind, job) in &file.jobs {
        check_type(layered, kind)?;
        let job_type_config = job_type_config(layered, kind, job, &wasm, &sandboxes, engine.as_ref())?;
        let max_run_secs = job.max_run_secs.unwrap_or(file.limits.max_run_secs);
        range(layered, &format!("jobs.{kind}.max_run_secs"), max_run_secs.into(), 1..=TIMEOUT_MAX_SECS.into())?;
        let rates = Rates { is_of_server: job.server.is_some(), ..terms::rates(layered, &refused_clients)? };
        let (max_input_bytes, loads_input) = (job_type_config.max_input_bytes, job_type_config.action.loads_input());
        let modules = matches!(job_type_config.action, Action::Wasm(_)).then(|| wasm.modules.clone());
        let images = job_type_config.action.images().to_vec();
        let is_served = matches!(job_type_config.action, Action::Http(_));
        let of_type = JobTypeTerms {
            price: Default::default(),
            rates,
            max_input_bytes,
            loads_input,
            is_served,
            max_run_secs,
            modules,
            images,
        };
        terms.insert(kind.clone(), of_type);
        job_type_configs.insert(kind.clone(), job_type_config);
    }
    Ok((terms, job_type_configs))
}

fn job_type_config(
    layered: &Layered,
    kind: &str,
    job: &config::Job,
    wasm: &WasmLimits,
    sandboxes: &Arc<Sandboxes>,
    engine: Option<&containers::SharedEngine>,
) -> Result<JobTypeConfig, config::Error> {
    let limits = &layered.file.limits;
    let max_input_bytes = job.max_input_bytes.unwrap_or(limits.max_input_bytes);
    let set = job.max_output_bytes.or(limits.max_output_bytes);
    let (max_output_bytes, max_stored_output_bytes) =
        (set.unwrap_or(USUAL_MAX), set.unwrap_or(layered.file.outputs.store_bytes));
    range(layered, &format!("jobs.{kind}.max_input_bytes"), max_input_bytes, 0..=INPUT_MAX)?;
    range(layered, &format!("jobs.{kind}.max_output_bytes"), max_output_bytes, 0..=layered.file.outputs.store_bytes)?;
    client_inputs::check(layered, kind, job)?;
    ssh::check(layered, kind, job)?;
    let server = servers::of(layered, kind, job)?;
    let action = match (job.builtin, server, job.command.split_first(), engine.filter(|_| !job.images.is_empty())) {
        (Some(Builtin::Noop), None, None, None) => Action::Noop,
        (Some(Builtin::Digest), None, None, None) => Action::Digest,
        (Some(Builtin::Wasm), None, None, None) => Action::Wasm(wasm.clone()),
        (None, Some(server), None, None) => Action::Http(server),
        (None, None, Some((name, arguments)), None) => {
            Action::Command(commands::program(layered, kind, job, name, arguments, sandboxes)?)
        }
        (None, None, None, Some(engine)) => Action::Container(containers::job_type(layered, kind, job, engine)?),
        _ => {
            let detail = "expected either command = [\"program\", …], http = { url = \"…\" }, images = […] or builtin";
            return Err(layered.refuse(format!("jobs.{kind}"), detail));
        }
    };
    Ok(JobTypeConfig { action, max_input_bytes, max_output_bytes, max_stored_output_bytes })
}

fn wasm_limits(layered: &Layered) -> Result<WasmLimits, config::Error> {
    let file = &layered.file;
    range(layered, "wasm.max_memory_mb", file.wasm.max_memory_mb, 1..=4_096)?;
    range(layered, "wasm.max_fuel", file.wasm.max_fuel, 1..=i64::MAX.unsigned_abs())?;
    range(layered, "wasm.cache_mb", file.wasm.cache_mb, 0..=1_048_576)?;
    Ok(WasmLimits {
        runner: wasm::runner().to_owned(),
        memory_bytes: file.wasm.max_memory_mb << 20,
        fuel: file.wasm.max_fuel,
        modules: ModuleCache::new(
            file.worker.data_dir.join("modules"),
            file.limits.within_disk(file.wasm.cache_mb << 20, 10),
        ),
    })
}
