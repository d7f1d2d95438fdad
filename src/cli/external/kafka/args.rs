//! The arguments of `kafka produce` and `kafka tail`.

use std::path::PathBuf;

use ciro_config::Environment;

use crate::node::node_config::assignment;
use crate::terminal::suggested::environment;

/// Which brokers, and how: the keys of the configuration, as a node has them.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Broker {
    /// Brokers, comma separated; the same as --set kafka.bootstrap_servers=…
    #[arg(help_heading = "Reaching Kafka", long, value_name = "HOST:PORT", env = "CIRO_KAFKA")]
    pub bootstrap: Option<String>,
    /// A node's configuration file; its kafka section has brokers, topics and credentials
    #[arg(help_heading = "Reaching Kafka", long, short, value_name = "PATH", env = "CIRO_CONFIG")]
    pub config: Option<PathBuf>,
    /// The environment; wins over the file
    #[arg(help_heading = "Reaching Kafka", long, short, value_name = "NAME", value_parser = environment())]
    pub environment: Option<Environment>,
    /// Set a key, e.g. --set kafka.security_protocol=sasl_ssl
    #[arg(help_heading = "Reaching Kafka", long, value_name = "SECTION.KEY=VALUE", value_parser = assignment)]
    pub set: Vec<(String, String)>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    export CIRO_KAFKA=localhost:9092\n  \
    ciro-coordinator kafka produce --type sha256 --payload-dir src/\n  \
    ciro-coordinator kafka produce --lines jobs.ndjson\n\n\
    Each record gets its own idempotency key, unless --key or --idempotency-key sets one. Records with the same key \
    create only one job.")]
pub struct Produce {
    #[command(flatten)]
    pub broker: Broker,
    /// Files to send unchanged, one record per file; - is standard input
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Send each line of the files as a record, in the format of POST /jobs
    #[arg(long, conflicts_with = "kind")]
    pub lines: bool,
    /// The topic to write to; by default kafka.job_topic
    #[arg(long, value_name = "TOPIC")]
    pub topic: Option<String>,
    /// The record's key, which selects the partition and is the job's idempotency key (one record only)
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub key: Option<String>,
    /// The job's idempotency key, in place of a generated one (one record only)
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub idempotency_key: Option<String>,
    /// A header for each record; repeat the option for several
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub headers: Vec<(String, String)>,
    /// Create jobs of this type from the --payload options
    #[arg(long = "type", short = 't', value_name = "TYPE")]
    pub kind: Option<String>,
    /// A file with a job's input; repeat the option for several jobs
    #[arg(long, value_name = "PATH", requires = "kind")]
    pub payload_file: Vec<PathBuf>,
    /// Create a job for each file in this directory
    #[arg(long, value_name = "PATH", requires = "kind")]
    pub payload_dir: Vec<PathBuf>,
    /// A job's input as text
    #[arg(long, value_name = "TEXT", requires = "kind", allow_hyphen_values = true)]
    pub payload: Option<String>,
    /// From 1 (lowest) to 10 (highest)
    #[arg(long, requires = "kind")]
    pub priority: Option<u32>,
    /// A tag for the jobs; repeat the option for several
    #[arg(long = "tag", value_name = "TAG", requires = "kind", allow_negative_numbers = true)]
    pub tags: Vec<String>,
    /// Encoding of jobs created with --type
    #[arg(long, value_enum, default_value_t = Format::Protobuf)]
    pub format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Protobuf,
    Json,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  ciro-coordinator kafka tail --bootstrap localhost:9092 --from beginning")]
pub struct Tail {
    #[command(flatten)]
    pub broker: Broker,
    /// The topic to read; by default kafka.result_topic
    #[arg(long, value_name = "TOPIC")]
    pub topic: Option<String>,
    /// Where to start in each partition
    #[arg(long, value_enum, default_value_t = From::End)]
    pub from: From,
    /// Stop after this number of records
    #[arg(long)]
    pub count: Option<u64>,
    /// Stop after this number of seconds; exit code 6 if --count was not reached
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    pub timeout: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum From {
    Beginning,
    End,
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}
