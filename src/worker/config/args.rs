//! The worker's command line.

use std::path::PathBuf;

use ciro_base::layers::{Origin, Setting};
use ciro_base::operator_files;
use ciro_domain::access::WorkerInvitation;
use clap::{Parser, Subcommand};
use toml::Value;

use super::LogFormat;
use crate::programs::{rlimits, wasm};

/// Number of bytes that are read of an invitation. One has about 60.
const TEXT_MAX: u64 = 4_096;

/// A worker: bids for jobs, runs them with the configured commands, signs the results and delivers them to a
/// coordinator.
#[derive(Clone, Debug, Parser)]
#[command(name = "ciro-worker", version, long_version = env!("CIRO_LONG_VERSION"), max_term_width = 100, after_help = AFTER_HELP)]
pub struct Args {
    /// Configuration file; by default the built-in example is used (see generate-config)
    #[arg(long, short, value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,

    /// Address of a coordinator: HOST, HOST:PORT, or a multiaddr that proves its identity, such as
    /// /ip4/192.0.2.1/tcp/4001/p2p/12D3KooW…; repeat the option for several, in case one is down. Replaces the
    /// addresses of the file. The worker learns the other coordinators from the leader
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub coordinator: Vec<String>,

    /// Directory for the key, undelivered results and working directories
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,

    /// Name of the network, the same as the coordinators'; by default the worker takes the name of the first one that
    /// answers
    #[arg(long, value_name = "NAME")]
    pub network: Option<String>,

    /// Number of jobs to run at the same time; 0 is the number of cores
    #[arg(long, value_name = "N")]
    pub max_parallel_jobs: Option<u32>,

    /// Region of this worker, such as eu-central. Jobs can prefer eu-central, or all of eu
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,

    /// Price of a job, for types without one in the file: such as 0.5STRK, or a whole number in the smallest unit
    #[arg(long, value_name = "AMOUNT")]
    pub price: Option<String>,
    /// The Starknet account that this worker is paid to
    #[arg(long, value_name = "ADDRESS")]
    pub payout_address: Option<String>,

    /// Format of the log
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,

    /// Also run the built-in type "noop", which does nothing, for benchmarks
    #[arg(long)]
    pub noop: bool,

    #[command(flatten)]
    pub simulate: Simulate,

    /// The invitation printed by `ciro-coordinator worker invite`, for a closed cluster; use the variable or
    /// --invitation-file to keep it out of the process list
    #[arg(long, value_name = "INVITATION", env = "CIRO_WORKER_INVITATION", hide_env_values = true, global = true)]
    pub invitation: Option<String>,

    /// The invitation in a file
    #[arg(long, value_name = "FILE", global = true)]
    pub invitation_file: Option<PathBuf>,

    /// Unregister from the cluster when the worker stops
    #[arg(long)]
    pub leave: bool,

    /// Print the effective configuration, without the values of `env` and `headers`, and exit
    #[arg(long)]
    pub print_config: bool,

    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Options for simulating many workers in one process, to measure how a cluster of that size behaves.
#[derive(Clone, Debug, clap::Args)]
pub struct Simulate {
    /// Simulate N workers in this process, for benchmarks. Each has its own key, connections, bids and heartbeats.
    ///
    /// They run only the built-in type "noop", keep undelivered results in memory, and need coordinators given by IP
    /// address. To kill single workers, start them as separate processes instead.
    #[arg(help_heading = "Simulation", id = "simulate", long = "simulate", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=5_000))]
    pub workers: Option<u32>,

    /// Derive the workers' keys from this number instead of DATA_DIR/worker.key
    #[arg(
        help_heading = "Simulation",
        id = "simulate_seed",
        long = "simulate-seed",
        value_name = "NUMBER",
        requires = "simulate"
    )]
    pub seed: Option<u64>,

    /// Raise each worker's price by a different amount, at most this one
    #[arg(
        help_heading = "Simulation",
        id = "simulate_price_spread",
        long = "simulate-price-spread",
        value_name = "AMOUNT",
        requires = "simulate",
        default_value_t = 0
    )]
    pub price_spread: u64,

    /// How the workers misbehave. Only for `ciro-coordinator bench hostile`, which measures that jobs of honest workers
    /// are not affected. A hostile worker could do all of this without the option
    #[arg(
        help_heading = "Simulation",
        id = "simulate_dishonest",
        long = "simulate-dishonest",
        value_name = "KIND",
        value_enum,
        requires = "simulate",
        hide = true
    )]
    pub dishonest: Option<Dishonest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Dishonest {
    /// Bids for everything at no price, accepts, and never runs it
    Vanish,
    /// Delivers wrong results: signed by another key, or with another output than the signed one
    WrongResult,
    /// Sends bids with the signature of another worker or with none, and repeats old bids
    Forge,
    /// A thousand messages a second, half of them garbage
    Flood,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Offer this machine to the cluster that has invited you: set up a worker, start it, and try its job types
    Join(Box<Join>),
    /// Ask a few questions, test this machine, and write a configuration that earns
    Setup(Box<Setup>),
    /// Turn this worker to a cluster that has moved or was restored. `ciro-coordinator move` also does that
    Move {
        /// What `ciro-coordinator cluster address` shows the administrator. Only the multiaddrs count
        #[arg(value_name = "ADDRESS", required = true)]
        addresses: Vec<String>,
    },
    /// Show the connection, jobs and earnings of a running worker, and why it gets no jobs
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Take no new jobs until `resume`, also after a restart. Running jobs continue
    Pause {
        /// Also save the jobs that have checkpoints, hand them back, and wait until that is done
        #[arg(long)]
        now: bool,
        /// As --now, but also hand back the jobs without checkpoints. Their work so far is lost and unpaid
        #[arg(long)]
        all: bool,
    },
    /// Take jobs again after `pause` or `stop --when-idle`
    Resume,
    /// Take new prices, hours and `ssh` from the configuration, without ending a job
    Reload,
    /// Remove cached files, pulled images, and outputs that the cluster has. Running jobs keep what they need
    ClearCache,
    /// Delete the last save of a run that the cluster has not taken. It first says what is lost
    RemoveSave {
        /// The job's id, as `status` shows it
        job: String,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Stop a running worker as SIGTERM does, and wait until it has ended
    Stop {
        /// Take no new jobs, and stop when the running ones have ended, however long they take. A worker that is started
        /// again, also after a crash, takes jobs again: use `pause` too if it must not
        #[arg(long)]
        when_idle: bool,
    },
    /// Write a complete, commented configuration file
    #[command(visible_alias = "init")]
    GenerateConfig {
        /// File to write; an existing file is not overwritten
        path: PathBuf,
    },
    /// Write shell completions to standard output
    Completions {
        /// The shell to write them for
        shell: clap_complete::Shell,
    },
    /// Write manual pages for this program and its commands
    Man {
        /// The directory to write them to
        directory: PathBuf,
    },
    /// Runs one module; the agent starts it
    #[command(name = wasm::SUBCOMMAND, hide = true)]
    RunWasm(wasm::Args),
    /// Runs one command within limits; the agent starts it
    #[command(name = rlimits::SUBCOMMAND, hide = true)]
    RunLimited(rlimits::Args),
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "As root with the package, this sets up the service, as --service does. Otherwise the worker runs in \
                        the background, as this account."
)]
pub struct Join {
    /// The line that `ciro-coordinator invite` printed; - reads it from standard input. Or use --invitation-file
    #[arg(value_name = "LINE")]
    pub line: Option<String>,
    #[command(flatten)]
    pub setup: Setup,
}

/// Each option answers one question.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "By default it writes ~/.config/ciro/worker.toml, and keeps the data in ~/.local/share/ciro/worker. \
                  With --service, these are /etc/ciro-coordinator/worker.toml and /var/lib/ciro-worker."
)]
pub struct Setup {
    /// Address of a coordinator; repeat the option for several
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub coordinator: Vec<String>,
    /// A label that the cluster shows; by default the host name
    #[arg(long)]
    pub name: Option<String>,
    /// The Starknet account that this worker is paid to
    #[arg(long, value_name = "ADDRESS")]
    pub payout_address: Option<String>,
    /// Price of a GPU for an hour, such as 2STRK; by default what other workers ask
    #[arg(long, value_name = "AMOUNT")]
    pub per_gpu_hour: Option<String>,
    /// Price of a CPU for an hour
    #[arg(long, value_name = "AMOUNT")]
    pub per_cpu_hour: Option<String>,
    /// Price of a GB of memory for an hour
    #[arg(long, value_name = "AMOUNT")]
    pub per_memory_gb_hour: Option<String>,
    /// Price that is added to each job
    #[arg(long, value_name = "AMOUNT")]
    pub price: Option<String>,
    /// Take only jobs that are paid on chain; by default yes, if the worker can be paid there
    #[arg(long, value_name = "YES|NO", num_args = 0..=1, default_missing_value = "yes")]
    pub only_settled: Option<String>,
    /// CPUs to offer; by default half
    #[arg(long, value_name = "N")]
    pub cpus: Option<String>,
    /// Memory to offer, such as 8g; by default half
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// GPUs to offer; by default all
    #[arg(long, value_name = "N")]
    pub gpus: Option<String>,
    /// When to take jobs, such as "mon-fri 18:00-08:00, sat-sun"; by default always
    #[arg(long)]
    pub hours: Option<String>,
    /// Job types to run, with commas between them: container, model (the Ollama of this machine), wasm, and those of
    /// the built-in example
    #[arg(long, value_name = "TYPES")]
    pub run: Option<String>,
    /// Also offer a shell and this machine's Python, in a sandbox, to the clients of a closed cluster
    #[arg(long)]
    pub run_here: bool,
    /// Let the jobs of those clients read this directory, such as a data set on a NAS; can be repeated
    #[arg(long, value_name = "PATH")]
    pub offer_dir: Vec<PathBuf>,
    /// Images that the type container allows, with commas between them; by default docker.io/library/, and with a GPU also
    /// those of PyTorch, TensorFlow and NVIDIA
    #[arg(long)]
    pub images: Option<String>,
    /// The container engine; by default the first one that works
    #[arg(long, value_parser = ["podman", "docker"])]
    pub engine: Option<String>,
    /// For the type model: the price of a million tokens in
    #[arg(long, value_name = "AMOUNT")]
    pub per_million_in: Option<String>,
    /// The price of a million tokens out; by default that of tokens in
    #[arg(long, value_name = "AMOUNT")]
    pub per_million_out: Option<String>,
    /// The requests that Ollama answers at once, as in its OLLAMA_NUM_PARALLEL; by default 1
    #[arg(long, value_name = "N")]
    pub parallel: Option<String>,
    /// Disk space for all that the worker stores, such as 50g; by default half of what is free
    #[arg(long, value_name = "SIZE")]
    pub disk: Option<String>,
    /// yes: download the files of jobs from public https addresses that clients name; by default no
    #[arg(long, value_name = "yes|no")]
    pub downloads: Option<String>,
    /// yes: let clients open a shell in their own jobs, for the types that run their code anyway; by default no
    #[arg(long, value_name = "yes|no")]
    pub ssh: Option<String>,
    /// The longest run to accept, such as 12h; by default 7d with join, and 1d with setup
    #[arg(long, value_name = "DURATION")]
    pub longest_run: Option<String>,
    /// As root: configure and start the package's service, which has its own account, and try each job type
    #[arg(long)]
    pub service: bool,
    /// Ask nothing, and take the default for each missing option
    #[arg(long, short)]
    pub yes: bool,
    /// Replace an existing configuration. The worker keeps its data directory, and so its key. With --yes, it also keeps its limits, hours and prices
    #[arg(long)]
    pub overwrite: bool,
}

const AFTER_HELP: &str = "\
Every key of the file can be set by a variable CIRO_WORKER__SECTION__KEY, such as \
CIRO_WORKER__LOCATION__REGION=eu-central. Flags win over variables, variables over the file.

The worker's identity is the key in DATA_DIR/worker.key, which is created at the first start. Keep it. \
DATA_DIR/worker.json is written when a coordinator has registered the worker.

After SIGTERM, SIGINT or SIGHUP the worker takes no new jobs. Running jobs have worker.shutdown_grace_secs to \
finish; the rest is returned to the cluster. A second signal exits at once. RUST_LOG sets the log level.

Exit codes: 0 stopped by a signal or by `stop`, 1 failed, 2 wrong usage or configuration, 130 second signal.

Examples:
  sudo ciro-worker join ciro_j_…
  sudo ciro-worker setup --service
  ciro-worker setup
  ciro-worker --coordinator 127.0.0.1
  ciro-worker generate-config worker.toml
  ciro-worker --config worker.toml";

impl Args {
    /// The flags that stand for configuration keys.
    pub fn flags(&self) -> Vec<Setting> {
        let text = |value: &Option<String>| value.clone().map(Value::String);
        let coordinators = (!self.coordinator.is_empty())
            .then(|| Value::Array(self.coordinator.iter().cloned().map(Value::String).collect()));
        let data_dir = self.data_dir.as_ref().map(|path| Value::String(path.to_string_lossy().into_owned()));
        let format = self.log_format.and_then(|format| Value::try_from(format).ok());
        let all = [
            ("--coordinator", "network.coordinators", coordinators),
            ("--data-dir", "worker.data_dir", data_dir),
            ("--network", "network.name", text(&self.network)),
            (
                "--max-parallel-jobs",
                "worker.max_parallel_jobs",
                self.max_parallel_jobs.map(|n| Value::Integer(n.into())),
            ),
            ("--region", "location.region", text(&self.region)),
            ("--price", "price.default", text(&self.price)),
            ("--payout-address", "worker.payout_address", text(&self.payout_address)),
            ("--log-format", "log.format", format),
            (
                "--noop",
                "jobs.noop.builtin",
                (self.noop || self.simulate.workers.is_some()).then(|| Value::String("noop".to_owned())),
            ),
        ];
        all.into_iter()
            .filter_map(|(name, key, value)| Some(Setting::new(key, value?, Origin::Flag(name.into()))))
            .collect()
    }

    /// The invitation, from the flag, the variable or the file. An empty text is none.
    ///
    /// # Errors
    ///
    /// The file can not be read, or the text is not an invitation. The error does not contain the text.
    pub fn read_invitation(&self) -> Result<Option<WorkerInvitation>, String> {
        let given = self.invitation.as_deref().filter(|text| !text.trim().is_empty());
        let (text, origin) = match (given, &self.invitation_file) {
            (Some(text), _) => (text.to_owned(), "--invitation".to_owned()),
            (None, Some(path)) => {
                let origin = format!("--invitation-file {}", operator_files::shown_path(path).display());
                let text =
                    operator_files::read(path).and_then(|bytes| operator_files::read_text(bytes.as_slice(), TEXT_MAX));
                (text.map_err(|error| format!("{origin}: {error}"))?, origin)
            }
            (None, None) => return Ok(None),
        };
        if text.trim().starts_with(ciro_domain::access::INVITATION_PREFIX) {
            return Err(format!("{origin}: this is a person's invitation: use it with `ciro-worker join`"));
        }
        text.parse::<WorkerInvitation>().map(Some).map_err(|problem| format!("{origin}: {problem}"))
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn flags_become_keys() {
        let args =
            Args::parse_from(["ciro-worker", "--coordinator", "a", "--coordinator", "b", "--noop", "--price", "5"]);
        let keys: Vec<String> = args.flags().iter().map(Setting::key).collect();
        assert_eq!(keys, ["network.coordinators", "price.default", "jobs.noop.builtin"]);
    }

    #[test]
    fn an_invitation_comes_from_the_flag_or_a_file_and_is_in_no_error() {
        let read = |flags: [&str; 2]| Args::parse_from([&["ciro-worker"][..], &flags].concat()).read_invitation();
        let (invitation, file) = (WorkerInvitation([7; 32]), tempfile::NamedTempFile::new().unwrap());
        let (text, path) = (invitation.to_string(), file.path().to_str().unwrap());
        assert_eq!(read(["--invitation", &text]), Ok(Some(invitation)));
        assert_eq!(read(["--invitation", ""]), Ok(None));
        std::fs::write(path, format!("{text}\n")).unwrap();
        assert_eq!(read(["--invitation-file", path]), Ok(Some(invitation)));
        assert!(read(["--invitation-file", "/nonexistent/file"]).unwrap_err().contains("/nonexistent/file"));
        let cut = &text[..text.len() - 3];
        let error = read(["--invitation", cut]).unwrap_err();
        assert!(error.contains("worker invite") && !error.contains(cut), "{error}");
    }
}
