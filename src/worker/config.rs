//! The worker's configuration file: its sections, and the layers that override it.
//!
//! Order: defaults < file < `CIRO_WORKER__SECTION__KEY` < flags. Without a file, the shipped example is used. Every
//! layer is a table of the same shape, so unknown keys are refused in each of them, and errors name the layer that set
//! the key.

pub mod args;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use ciro_base::layers::{self, Layers, Origin, Setting};
use ciro_base::{operator_files, text_input};

use ciro_domain::workers::worker::Tee;
pub use containers::Containers;
pub use limits::{Inputs, Limits};
pub use prices::{Amount, Prices};
use values::{from_variable, in_words, model, optional_word, typed, word};

mod containers;
mod limits;
mod prices;
mod servers;
mod values;

/// The commented example. Also used if there is no configuration file.
pub const EXAMPLE: &str = include_str!("../../config/worker.toml");

const ENV_PREFIX: &str = "CIRO_WORKER__";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: cannot be read", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{origin}: {detail}")]
    Syntax { origin: String, detail: String },
    /// A key is unknown, or its value is invalid.
    #[error("{origin}: {key}: {detail}")]
    Key { origin: String, key: String, detail: String },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct File {
    pub worker: Worker,
    pub network: Network,
    pub capabilities: Capabilities,
    pub location: Location,
    pub price: Prices,
    pub bidding: Bidding,
    pub limits: Limits,
    pub wasm: Wasm,
    pub containers: Containers,
    pub inputs: Inputs,
    pub outputs: Outputs,
    pub job_logs: JobLogs,
    pub log: Log,
    pub jobs: BTreeMap<String, Job>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Worker {
    pub name: String,
    pub data_dir: PathBuf,
    /// 0: the number of cores.
    pub max_parallel_jobs: u32,
    pub waiting_slots: u32,
    /// Empty: the worker is not paid on chain, and wins no jobs that are settled there.
    pub payout_address: String,
    /// Empty: always.
    pub hours: Vec<String>,
    pub run_past_hours: bool,
    pub hand_back_after_hours: bool,
    pub heartbeat_ms: u64,
    pub shutdown_grace_secs: u64,
    pub max_save_grace_secs: u64,
    pub max_stop_secs: u64,
    pub keep_awake: bool,
    /// 0: no process is kept.
    pub max_keep_warm_secs: u64,
    pub keep_warm_gpus: bool,
    pub offer_dirs: Vec<String>,
}

impl Default for Worker {
    fn default() -> Self {
        Self {
            name: String::new(),
            data_dir: "./data/worker".into(),
            max_parallel_jobs: 0,
            waiting_slots: 256,
            payout_address: String::new(),
            hours: vec![],
            run_past_hours: false,
            hand_back_after_hours: false,
            heartbeat_ms: 1_000,
            shutdown_grace_secs: 10,
            max_save_grace_secs: 60,
            max_stop_secs: 1_800,
            keep_awake: false,
            max_keep_warm_secs: 0,
            keep_warm_gpus: false,
            offer_dirs: vec![],
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Network {
    /// Empty: the name that the coordinators use.
    pub name: String,
    pub coordinators: Vec<String>,
    /// Empty: none.
    pub invitation: String,
    /// Empty: none.
    pub secret_file: PathBuf,
}

/// For 0 and missing values, the machine's properties are detected.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Capabilities {
    pub cpu_cores: u32,
    pub ram_mb: u64,
    /// False: the worker does not offer its GPUs.
    pub use_gpus: bool,
    /// See [`File::yields_gpus`].
    pub yield_gpus: Option<bool>,
    pub gpu_reserve: bool,
    pub gpu_count: u32,
    pub gpu_model: String,
    pub gpu_memory_mb: u64,
    pub storage_gb: u64,
    pub network_bandwidth_mbps: u64,
    pub frameworks: Vec<String>,
    pub accelerators: Vec<String>,
    pub cuda_compute_capability: String,
    #[serde(deserialize_with = "word")]
    pub tee: Tee,
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            cpu_cores: 0,
            ram_mb: 0,
            use_gpus: true,
            yield_gpus: None,
            gpu_reserve: true,
            gpu_count: 0,
            gpu_model: String::new(),
            gpu_memory_mb: 0,
            storage_gb: 0,
            network_bandwidth_mbps: 0,
            frameworks: vec![],
            accelerators: vec![],
            cuda_compute_capability: String::new(),
            tee: Tee::None,
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Location {
    pub region: String,
    pub country: String,
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
}

/// A command that decides about bids before they are sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bidding {
    /// Empty: no command.
    pub command: Vec<String>,
    pub timeout_ms: u64,
    pub parallel: u32,
}

impl Default for Bidding {
    fn default() -> Self {
        Self { command: vec![], timeout_ms: 100, parallel: 2 }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Outputs {
    pub inline_bytes: u64,
    pub store_bytes: u64,
    pub keep_hours: u64,
}

impl Default for Outputs {
    fn default() -> Self {
        Self { inline_bytes: 256 * 1024, store_bytes: 10 << 30, keep_hours: 168 }
    }
}

/// Limits for the logs of ended attempts.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JobLogs {
    pub store_bytes: u64,
    pub keep_hours: u64,
}

impl Default for JobLogs {
    fn default() -> Self {
        Self { store_bytes: 1 << 30, keep_hours: 24 }
    }
}

/// Limits for jobs with `builtin = "wasm"`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Wasm {
    pub max_memory_mb: u64,
    pub max_fuel: u64,
    pub cache_mb: u64,
}

impl Default for Wasm {
    fn default() -> Self {
        Self { max_memory_mb: 256, max_fuel: 100_000_000_000, cache_mb: 256 }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    #[serde(deserialize_with = "word")]
    pub format: LogFormat,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// An HTTP server that runs the jobs of one type.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Http {
    pub url: String,
    /// Answers 2xx while the server is ready. `None`: the server is ready while it accepts connections.
    pub ready_url: Option<String>,
    /// The media type of the payload.
    #[serde(default = "any_content")]
    pub content_type: String,
    /// Sent with every request. The values may be secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

fn any_content() -> String {
    "application/octet-stream".to_owned()
}

impl File {
    /// Whether a GPU is not offered while its owner uses it. By default that is so, unless kept processes may have GPUs.
    pub fn yields_gpus(&self) -> bool {
        self.capabilities.yield_gpus.unwrap_or(!self.worker.keep_warm_gpus)
    }

    pub fn runs_client_code(&self) -> bool {
        self.jobs.values().any(|job| job.runs_client_code)
    }
}

/// How jobs of one type are run: with `command`, `http`, `images` or `builtin`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Job {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    #[serde(deserialize_with = "optional_word")]
    pub builtin: Option<Builtin>,
    pub http: Option<Http>,
    pub server: Option<servers::ModelServer>,
    /// The images that clients may run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub network: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pass_env: Vec<String>,
    /// Variables that a client may set, with their defaults.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub client_env: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_secrets: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checkpoints: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_warm: bool,
    /// The command runs what clients send. So it gets a sandbox, and takes only jobs of known clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub runs_client_code: bool,
    /// Clients may enter their running jobs of this type.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ssh: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub permanent_exit_codes: Vec<i32>,
    pub max_input_bytes: Option<u64>,
    pub max_output_bytes: Option<u64>,
    pub max_run_secs: Option<u32>,
    /// Time between SIGTERM and SIGKILL for the processes of the command.
    pub stop_grace_secs: Option<u64>,
    /// Limits for each process of the command.
    pub max_memory_mb: Option<u64>,
    pub max_cpu_secs: Option<u64>,
    pub max_file_mb: Option<u64>,
    pub price_per_second: Option<Amount>,
    pub price_per_gb: Option<Amount>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Builtin {
    Noop,
    Digest,
    /// Runs a WebAssembly module that the payload contains.
    Wasm,
}

/// The merged layers, and which layer set each key.
#[derive(Debug)]
pub struct Layered {
    pub file: File,
    /// Of the file, if there is one.
    pub path: Option<PathBuf>,
    origins: BTreeMap<String, Origin>,
    base: String,
}

impl Layered {
    /// Merges the file or the example, the environment and the flags.
    ///
    /// # Errors
    ///
    /// Names the layer, the key, and what is expected.
    pub fn read(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: Vec<Setting>,
    ) -> Result<Self, Error> {
        let (base, bytes) = match path {
            None => ("built-in example".to_owned(), EXAMPLE.as_bytes().to_vec()),
            Some(path) => {
                let bytes = operator_files::read(path);
                let bytes = bytes.map_err(|source| Error::Read { path: path.to_owned(), source })?;
                (path.display().to_string(), bytes)
            }
        };
        let (_, table) = text_input::parse_toml(&bytes)
            .map_err(|error| Error::Syntax { origin: format!("{base}:{}", error.line), detail: error.detail })?;
        Ok(Self { path: path.map(Path::to_owned), ..Self::merge(base, table, environment, flags)? })
    }

    /// As [`Self::read`], with the content of a file that errors call `base`.
    ///
    /// # Errors
    ///
    /// Names the layer, the key, and what is expected.
    pub fn merge(
        base: String,
        table: Table,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: Vec<Setting>,
    ) -> Result<Self, Error> {
        let model = model();
        let mut settings = layers::variables(ENV_PREFIX, environment);
        for Setting { path, value, .. } in &mut settings {
            *value = from_variable(&model, path, value.as_str().unwrap_or_default());
        }
        settings.extend(flags);

        let mut layers = Layers { table, ..Layers::default() };
        for setting in &settings {
            let detail = if setting.path.len() < 2 {
                "expected SECTION__KEY, like CIRO_WORKER__LOCATION__REGION"
            } else if !layers.set(setting) {
                "its parent is not a section"
            } else {
                continue;
            };
            return Err(Error::Key { origin: name_of(&setting.origin), key: setting.key(), detail: detail.to_owned() });
        }
        let Layers { table, origins } = layers;
        let parsed: Result<File, _> = serde_path_to_error::deserialize(typed(&model, "", Value::Table(table)));
        match parsed {
            Ok(file) => Ok(Self { file, path: None, origins, base }),
            Err(error) => {
                let (key, detail) = (error.path().to_string(), in_words(error.inner().message()));
                let origin = origin_of(&origins, &base, &key, &detail);
                Err(Error::Key { origin, key, detail })
            }
        }
    }

    /// The error for a key with an invalid value.
    pub fn refuse(&self, key: impl Into<String>, detail: impl Into<String>) -> Error {
        let (key, detail) = (key.into(), detail.into());
        Error::Key { origin: origin_of(&self.origins, &self.base, &key, &detail), key, detail }
    }
}

/// Refuses the value of a key that is outside of `wanted`.
pub(super) fn range(
    layered: &Layered,
    key: &str,
    value: u64,
    wanted: std::ops::RangeInclusive<u64>,
) -> Result<(), Error> {
    if wanted.contains(&value) {
        return Ok(());
    }
    Err(layered.refuse(key, format!("{value} is not between {} and {}", wanted.start(), wanted.end())))
}

/// The layer that set `key`. For an unknown key, the path ends at its section, and only the error message names the
/// key.
fn origin_of(origins: &BTreeMap<String, Origin>, base: &str, key: &str, detail: &str) -> String {
    let without_index = key.split_once('[').map_or(key, |(list, _)| list);
    let unknown = detail.split('`').nth(1).map(|field| format!("{key}.{field}"));
    let origin = origins.get(without_index).or_else(|| origins.get(&unknown?));
    origin.map_or_else(|| base.to_owned(), name_of)
}

/// The worker's messages name a variable or flag without saying which of the two it is.
fn name_of(origin: &Origin) -> String {
    match origin {
        Origin::Variable(name) | Origin::Flag(name) => name.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests;
