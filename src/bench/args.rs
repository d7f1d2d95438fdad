//! Command line arguments of each bench.

use std::path::PathBuf;

use clap::ValueEnum;

/// The jobs have the type "bench", which no worker runs, so they stay pending.
#[derive(Clone, Debug, clap::Args)]
pub struct SubmitArgs {
    /// Number of clients that submit at the same time
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub clients: u32,

    /// How long to measure, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub duration_secs: u64,

    /// How long to run before measuring, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 500, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    pub warmup_ms: u64,

    /// Use POST /jobs/batch with this number of jobs per request
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: Option<u32>,

    /// Submit through followers only
    #[arg(long)]
    pub follower: bool,

    /// Payload of each job, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = clap::value_parser!(u32).range(0..=262_144))]
    pub payload_bytes: u32,
}

#[derive(Clone, Debug, clap::Args)]
pub struct EndToEndArgs {
    /// Number of clients that submit at the same time
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub clients: u32,

    /// Total number of jobs
    #[arg(long, value_name = "JOBS", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub jobs: u32,

    /// Number of jobs per request
    #[arg(long, value_name = "JOBS", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,

    /// Job type; at least one worker must run it
    #[arg(long = "type", value_name = "TYPE", default_value = "noop")]
    pub kind: String,

    /// Each client waits for the end of its jobs before it submits more
    #[arg(long)]
    pub one_by_one: bool,

    /// Payload of each job
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub payload: String,

    /// CPUs that each job reserves
    #[arg(long, value_name = "N")]
    pub cpus: Option<f64>,

    /// Number of slots of all workers together; reports the share of time in which they ran jobs
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub slots: Option<u32>,

    /// Fail if the jobs have not ended after this time, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=36_000))]
    pub timeout_secs: u64,
}

impl EndToEndArgs {
    /// The load with which other benches fill a cluster.
    pub(super) fn of(jobs: u32, kind: &str, timeout_secs: u64) -> Self {
        let (kind, payload) = (kind.to_owned(), String::new());
        Self { clients: 4, jobs, batch: 500, kind, one_by_one: false, payload, cpus: None, slots: None, timeout_secs }
    }
}

/// Reads the processor time of the processes of a development network.
#[derive(Clone, Debug, clap::Args)]
pub struct IdleArgs {
    /// How long to measure, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub duration_secs: u64,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub struct RatioArgs {
    /// File with a line for each round: a figure, and the figure to compare it with
    #[arg(value_name = "FILE")]
    pub samples: PathBuf,
}

#[derive(Clone, Debug, clap::Args)]
pub struct GrowthArgs {
    /// File with a line for each sample: the jobs so far, then the memory and the disk of each node in KiB
    #[arg(value_name = "FILE")]
    pub samples: PathBuf,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ReadsArgs {
    /// Number of clients that read at the same time
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub clients: u32,

    /// How long to measure, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub duration_secs: u64,

    /// How long to run before measuring, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 500, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    pub warmup_ms: u64,

    /// Consistency of the reads
    #[arg(long, value_enum, default_value_t = Consistency::Stale)]
    pub consistency: Consistency,

    /// Read from the leader for half of the time and from a follower for the other half, and compare them
    #[arg(long)]
    pub compare: bool,
}

/// Hands leadership over through the API.
#[derive(Clone, Debug, clap::Args)]
pub struct HandoverArgs {
    /// Number of hand-overs
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rounds: u32,

    /// Number of clients that write during the measurement
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub clients: u32,
}

/// The submitted jobs stay pending, so use a separate cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// Number of backups; the nodes take turns
    #[arg(long, value_name = "N", default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,

    /// Number of clients that write during the measurement
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub clients: u32,

    /// Number of jobs of 1 KiB to submit before the backups
    #[arg(long, value_name = "JOBS", default_value_t = 60_000, value_parser = clap::value_parser!(u32).range(1..=150_000))]
    pub jobs: u32,
}

/// Stops nodes of a development network and has them started again.
#[derive(Clone, Debug, clap::Args)]
pub struct RollingArgs {
    /// Number of restarts of each node
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub turns: u32,

    /// Number of clients that write during the measurement
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub clients: u32,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

/// Starts two nodes that join a development network, and removes them again.
#[derive(Clone, Debug, clap::Args)]
pub struct MembersArgs {
    /// Number of repetitions
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub turns: u32,

    /// Number of clients that write during the measurement
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub clients: u32,

    /// Name of the network (network.name)
    #[arg(long, value_name = "NAME", default_value = "ciro-devnet")]
    pub network: String,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    /// The node's current state
    Stale,
    /// Includes every write that was committed before the read
    Linearizable,
    /// Like linearizable, but relies on the leader's lease and on clocks
    Lease,
}

impl Consistency {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Stale => "stale",
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct MarketArgs {
    /// Number of workers that must be online before the measurement
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub workers: u64,

    /// Number of jobs to submit per second
    #[arg(long, value_name = "JOBS", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub jobs_per_sec: u32,

    /// How long to measure, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub duration_secs: u64,

    /// How long to run before measuring, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 3_000, value_parser = clap::value_parser!(u64).range(0..=60_000))]
    pub warmup_ms: u64,

    /// How long to wait for the workers, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 300)]
    pub join_secs: u64,

    /// Number of waiting jobs while the latency of `job explain` is measured; they fail after ten minutes. 0 skips that
    #[arg(long, value_name = "JOBS", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(0..=190_000))]
    pub waiting: u32,

    /// Job type; the workers must run it
    #[arg(long = "type", value_name = "TYPE", default_value = "noop")]
    pub kind: String,
}

/// Fills the nodes of a development network, then kills and restarts one after the other.
#[derive(Clone, Debug, clap::Args)]
pub struct MillionArgs {
    /// Number of clients that submit at the same time
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub clients: u32,

    /// Total number of jobs; jobs.retention_* of the nodes must allow as many
    #[arg(long, value_name = "JOBS", default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub jobs: u32,

    /// Number of jobs per request
    #[arg(long, value_name = "JOBS", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,

    /// Job type; at least one worker must run it
    #[arg(long = "type", value_name = "TYPE", default_value = "noop")]
    pub kind: String,

    /// Fail if the jobs have not ended after this time, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 1_800, value_parser = clap::value_parser!(u64).range(1..=36_000))]
    pub timeout_secs: u64,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

/// Kills workers and the leader of a development network. Only the leader is restarted.
#[derive(Clone, Debug, clap::Args)]
pub struct NoticeArgs {
    /// Number of workers that must be online before the measurement
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub workers: u64,

    /// Number of workers to kill; each must run in its own process
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub kills: u32,

    /// Number of these workers to kill together with the leader
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub with_leader: u32,

    /// Number of workers to kill at the same time
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub together: u32,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub struct HostileArgs {
    /// Number of honest workers that must be online before the measurement
    #[arg(long, value_name = "N", default_value_t = 80)]
    pub honest: u64,

    /// Command that runs dishonest workers; it is started for the second half and then stopped. Repeat the option for
    /// several
    #[arg(long, value_name = "COMMAND", required = true)]
    pub start: Vec<String>,

    /// Number of jobs to submit per second
    #[arg(long, value_name = "JOBS", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub jobs_per_sec: u32,

    /// Duration of each half, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub duration_secs: u64,

    /// How long to wait for the dishonest workers before measuring, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(0..=600))]
    pub settle_secs: u64,

    /// How long to wait for the honest workers, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 300)]
    pub join_secs: u64,

    /// Job type; the workers must run it
    #[arg(long = "type", value_name = "TYPE", default_value = "noop")]
    pub kind: String,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ClearingArgs {
    /// Number of random rounds of each size
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rounds: u32,

    /// Seed of the random numbers
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    pub seed: u64,
}

#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    /// Number of completed jobs in the backup
    #[arg(long, value_name = "JOBS", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub jobs: u32,
}

/// Pauses the Starknet node of a development network for some of the measurements.
#[derive(Clone, Debug, clap::Args)]
pub struct ChainArgs {
    /// Number of jobs in each load. The nodes need blockchain.default_max_price, the workers a payout_address
    #[arg(long, value_name = "JOBS", default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub jobs: u32,

    /// Number of repetitions of each load
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,

    /// Number of jobs of each kind that are submitted one by one to measure latency
    #[arg(long, value_name = "JOBS", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub latency_jobs: u32,

    /// Job type; at least one worker must run it
    #[arg(long = "type", value_name = "TYPE", default_value = "noop")]
    pub kind: String,

    /// Time limit for each part, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub timeout_secs: u64,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

impl ChainArgs {
    pub(super) fn limit(&self) -> std::time::Duration {
        std::time::Duration::from_secs(self.timeout_secs)
    }
}

/// Pauses the nodes of a development network while records are produced, and its broker while jobs are cancelled.
#[cfg(feature = "kafka")]
#[derive(Clone, Debug, clap::Args)]
pub struct KafkaArgs {
    /// Number of jobs to send through Kafka; kafka.max_in_flight_jobs of the nodes must be higher
    #[arg(long, value_name = "JOBS", default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..=90_000))]
    pub jobs: u32,

    /// Payload of each job, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = clap::value_parser!(u32).range(0..=262_144))]
    pub payload_bytes: u32,

    /// Time limit for each half, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub timeout_secs: u64,

    #[command(flatten)]
    pub devnet: DevnetArgs,
}

#[cfg(feature = "kafka")]
impl KafkaArgs {
    pub(super) fn limit(&self) -> std::time::Duration {
        std::time::Duration::from_secs(self.timeout_secs)
    }
}

/// Kills and restarts nodes of a development network.
#[derive(Clone, Debug, clap::Args)]
pub struct FailoverArgs {
    /// Number of leaders to kill, one after the other
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,

    /// Number of clients that write during the measurement; 0 for none
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_024))]
    pub load: u32,

    #[command(flatten)]
    pub devnet: DevnetArgs,

    /// Type of the jobs that run during the measurement and must not be restarted; its payload is a number of seconds
    #[arg(long, value_name = "TYPE", default_value = "sleep")]
    pub hold_type: String,

    /// Number of these jobs; 0 for none
    #[arg(long, value_name = "JOBS", default_value_t = 6, value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub hold_jobs: u32,

    /// Run time of each of these jobs, in seconds; must be longer than all rounds together
    #[arg(long, value_name = "SECS", default_value_t = 1800, value_parser = clap::value_parser!(u32).range(1..=86_000))]
    pub hold_secs: u32,
}

/// How to find the processes of a development network.
#[derive(Clone, Debug, clap::Args)]
pub struct DevnetArgs {
    /// Command that prints the status of the network as JSON
    #[arg(long, value_name = "COMMAND", default_value = "scripts/devnet.sh status --json")]
    pub status_command: String,

    /// File with the same JSON, in place of the command; it is read each time
    #[arg(long, value_name = "FILE")]
    pub devnet_status: Option<PathBuf>,

    /// Command that restarts a killed node; {index} is the node's number
    #[arg(long, value_name = "COMMAND", default_value = "scripts/devnet.sh start {index}")]
    pub restart_command: String,
}
