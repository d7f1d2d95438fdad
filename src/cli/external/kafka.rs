//! `kafka …`: commands that ask the nodes about Kafka, and two that send and read records through Kafka itself.

mod args;
#[cfg(feature = "kafka")]
mod connection;
#[cfg(feature = "kafka")]
mod produce;
#[cfg(feature = "kafka")]
mod records;
#[cfg(feature = "kafka")]
mod tail;

use serde_json::{Value, json};

use super::{each, show, status, with_query};
use crate::connection::client::{Call, Client, fresh, segment};
use crate::connection::pages::pages;
use crate::error::Failure;
use crate::terminal::output;
use crate::{Remote, idle};

const LETTERS: &[(&str, &str)] = &[
    ("id", "id"),
    ("topic", "topic"),
    ("partition", "partition"),
    ("offset", "offset"),
    ("code", "code"),
    ("message", "message"),
    ("failed", "failed_at"),
    ("attempts", "attempts"),
    ("replaying", "replaying"),
    ("bytes", "value_size"),
];

const TOPICS: &[(&str, &str)] = &[
    ("topic", "topic"),
    ("in", "messages_in"),
    ("out", "messages_out"),
    ("lag", "lag"),
    ("in/s", "in_per_second"),
    ("out/s", "out_per_second"),
];

const INTAKE: &[(&str, &str)] = &[
    ("topic", "topic"),
    ("partition", "partition"),
    ("next", "next_offset"),
    ("high", "high_watermark"),
    ("lag", "lag"),
    ("jobs", "jobs"),
    ("repeats", "repeats"),
    ("dead letters", "dead_letters"),
];

const NODES: &[(&str, &str)] =
    &[("url", "url"), ("state", "state"), ("cluster", "cluster_id"), ("brokers", "brokers"), ("error", "last_error")];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Connection, reading of jobs and delivery of events; with several --node, the connection of each node
    Status,
    /// Messages, lag and rates of each topic
    Stats,
    /// Dead letters: Kafka records that could not become jobs
    #[command(subcommand)]
    Dlq(Letters),
    /// Continue reading a partition at another offset, earlier or later
    Seek {
        /// The topic
        topic: String,
        /// Number of the partition
        partition: u32,
        /// Offset of the next record to read
        offset: u64,
    },
    /// Accept another Kafka cluster and discard the stored offsets
    Reset {
        /// Id of the new Kafka cluster, as shown by `kafka status`
        cluster_id: String,
    },
    /// Stop keeping events for Kafka and drop undelivered ones; refused while Kafka is enabled
    Forget,
    /// Write records directly to Kafka: jobs, or the content of files
    #[command(args(idle(&["node"])))]
    Produce(Box<args::Produce>),
    /// Read records of a topic directly from Kafka
    #[command(args(idle(&["node"])))]
    Tail(args::Tail),
}

#[derive(Debug, clap::Subcommand)]
pub enum Letters {
    /// List the dead letters in the queue, oldest first
    List {
        #[command(flatten)]
        filter: Filter,
        /// Maximum number of dead letters to show
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// Show a dead letter with its key, value and headers
    #[command(name = "get")]
    Show {
        /// The dead letter's id
        id: String,
    },
    /// Send dead letters back to their topic
    Replay {
        /// Ids of the dead letters
        #[arg(required = true)]
        ids: Vec<String>,
    },
    /// Drop dead letters from the queue, by id or by filter; copies on the dead-letter topic remain
    Drop {
        /// Ids of the dead letters
        #[arg(required_unless_present_any = ["code", "topic", "all"], conflicts_with_all = ["code", "topic", "all"])]
        ids: Vec<String>,
        #[command(flatten)]
        filter: Filter,
        /// Drop all dead letters
        #[arg(long, conflicts_with_all = ["code", "topic"])]
        all: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct Filter {
    /// Only dead letters with this error code, such as `undecodable`
    #[arg(long)]
    code: Option<String>,
    /// Only dead letters whose record is from this topic
    #[arg(long)]
    topic: Option<String>,
}

impl Filter {
    fn apply(&self, call: Call) -> Call {
        with_query(call, &[("code", &self.code), ("topic", &self.topic)])
    }
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    match command {
        Command::Status => status(&remote.client()?, "/kafka/status", NODES, &[("intake", INTAKE)], remote).await,
        Command::Stats => stats(&remote.client()?, remote).await,
        Command::Dlq(letters) => dlq(letters, &remote.client()?, remote).await,
        Command::Seek { topic, partition, offset } => {
            let body = json!({ "topic": topic, "partition": partition, "offset": offset });
            show(&remote.client()?, &Call::post("/kafka/intake/seek").body(body), remote).await
        }
        Command::Reset { cluster_id } => {
            let call = Call::post("/kafka/intake/reset").body(json!({ "cluster_id": cluster_id }));
            show(&remote.client()?, &call.idempotent(), remote).await
        }
        Command::Forget => show(&remote.client()?, &Call::delete("/kafka/cursor"), remote).await,
        #[cfg(feature = "kafka")]
        Command::Produce(args) => produce::run(*args, remote).await,
        #[cfg(feature = "kafka")]
        Command::Tail(args) => tail::run(args, remote).await,
        #[cfg(not(feature = "kafka"))]
        Command::Produce(_) | Command::Tail(_) => Err(absent()),
    }
}

async fn stats(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let stats = client.call(&Call::get("/kafka/stats")).await?.body;
    if remote.json {
        return output::json(&stats);
    }
    let topics: Vec<Value> =
        stats["topics"].as_array().map(Vec::as_slice).unwrap_or_default().iter().map(rounded).collect();
    output::list(&topics, TOPICS)
}

/// The topic with its rates rounded to one decimal place.
fn rounded(topic: &Value) -> Value {
    let mut topic = topic.clone();
    for rate in ["in_per_second", "out_per_second"] {
        if let Some(value) = topic[rate].as_f64() {
            topic[rate] = json!(format!("{value:.1}"));
        }
    }
    topic
}

async fn dlq(command: Letters, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let path = |id: &str, verb: &str| format!("/kafka/dead-letter-queue/{}{verb}", segment(id));
    match command {
        Letters::List { filter, limit } => {
            let call = filter.apply(fresh("/kafka/dead-letter-queue"));
            let entries = pages(client, &call, "entries", limit).await?;
            entries.show("entries", LETTERS, remote)
        }
        Letters::Show { id } => show(client, &fresh(&path(&id, "")), remote).await,
        Letters::Replay { ids } => {
            let call = |id: &str| Call::post(path(id, "/replay")).idempotent();
            each(&ids, call, "replaying", client, remote).await
        }
        Letters::Drop { ids, filter, all } if ids.is_empty() => {
            let call = filter.apply(Call::delete("/kafka/dead-letter-queue"));
            let call = if all { call.query("all", "true") } else { call };
            show(client, &call, remote).await
        }
        Letters::Drop { ids, .. } => each(&ids, |id| Call::delete(path(id, "")), "dropped", client, remote).await,
    }
}

#[cfg(not(feature = "kafka"))]
fn absent() -> Failure {
    Failure::usage("this build has no Kafka support").hint("build with the feature kafka, which is on by default")
}
