//! `cluster …`, `network …`, `status`, `health`: commands about the nodes.

pub(crate) mod backup;
pub(crate) mod backup_file;
pub(crate) mod members;
pub(crate) mod restore;
pub(crate) mod restore_files;
pub(crate) mod series;
pub(crate) mod share;
pub(crate) mod status;
pub(crate) mod worker;

use ciro_bodies::cluster::ClusterBody;
use serde_json::{Value, json};

use super::error::{Failure, Kind};
use super::{Remote, idle};
use crate::connection::client::{Call, Client};
use crate::connection::pages::pages;
use crate::connection::typed::Typed;
use crate::terminal::output;

const PEERS: &[(&str, &str)] = &[
    ("id", "id"),
    ("connected", "connected"),
    ("roles", "roles"),
    ("transport", "transport"),
    ("rtt_us", "rtt_us"),
    ("score", "gossip_score"),
    ("agent", "agent"),
    ("addresses", "addresses"),
];

const ELECTIONS: &[(&str, &str)] =
    &[("time", "at"), ("term", "term"), ("leader", "leader_id"), ("leaderless ms", "leaderless_ms")];

const LEVELS: &[(&str, &str)] = &[("member", "id"), ("newest level", "newest_level")];

const NODES: &[(&str, &str)] = &[
    ("url", "url"),
    ("node", "node_id"),
    ("role", "role"),
    ("term", "term"),
    ("applied", "applied_index"),
    ("state hash", "state_hash"),
    ("error", "error"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// The members and their logs; with several --node, the view of each node
    Status,
    /// Print the command that turns logins and workers to this node, after a restore or a change of address
    Address,
    /// The changes of leader that the node has seen since it started
    Elections,
    /// The cluster's feature level, and the levels that each member's build supports
    FeatureLevel {
        /// Raise the level by one, and at least to 8. Afterwards, builds that do not support the new level cannot be used any more
        #[arg(long)]
        raise: bool,
    },
    #[command(flatten)]
    Members(members::Command),
    /// Write a backup of the whole state to a file
    Backup(backup::TakeArgs),
    /// Check a backup and show its summary, without any node; exit code 7 if it is damaged
    #[command(args(idle(&["node", "patience"])))]
    Inspect(backup::InspectArgs),
    /// Start a new cluster from a backup: run this on each of its nodes before any of them is started
    #[command(args(idle(&["node", "patience"])))]
    Restore(Box<restore::RestoreArgs>),
    /// After the loss of a majority: make a stopped node the only voter
    #[command(args(idle(&["node", "patience"])))]
    Recover(restore::RecoverArgs),
    /// Hand leadership over to a member, by default the one with the newest log
    TransferLeadership {
        /// Peer id of the member
        #[arg(long, value_name = "ID")]
        to: Option<String>,
    },
}

#[derive(Debug, clap::Subcommand)]
pub enum NetworkCommand {
    /// Peers that the node knows
    Peers {
        /// Maximum number of peers to show
        #[arg(long, default_value_t = 1_000)]
        limit: usize,
    },
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    match command {
        Command::Status => views(&client, remote).await,
        Command::Address => crate::connection::moving::show_address(&client, remote).await,
        Command::Elections => {
            let answer = client.call(&Call::get("/cluster/elections")).await?.body;
            let elections = answer["elections"].as_array().map_or(&[][..], Vec::as_slice);
            if remote.json { output::json(&answer) } else { output::list(elections, ELECTIONS) }
        }
        Command::FeatureLevel { raise: true } => {
            show(&client.call(&Call::post("/cluster/feature-level")).await?.body, remote)
        }
        Command::FeatureLevel { raise: false } => levels(&client, remote).await,
        Command::Members(command) => members::run(command, &client, remote).await,
        Command::Backup(args) => backup::take(&args, remote).await,
        Command::Inspect(args) => backup::inspect(&args, remote),
        Command::Restore(args) => restore::restore(*args, remote).await,
        Command::Recover(args) => restore::recover(args, remote).await,
        Command::TransferLeadership { to } => {
            let body = match to {
                Some(to) => json!({ "to": crate::connection::names::member(&client, &to).await? }),
                None => json!({}),
            };
            let answer = client.call(&Call::post("/cluster/transfer-leadership").body(body)).await?;
            show(&answer.body, remote)
        }
    }
}

async fn levels(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let cluster: Typed<ClusterBody> = client.read(&Call::get("/cluster")).await?;
    if remote.json {
        return output::json(&json!({ "feature_level": cluster.feature_level, "members": cluster.raw["members"] }));
    }
    output::line(&format!("feature level {}", cluster.feature_level))?;
    output::list_of(&cluster.members, LEVELS)
}

async fn views(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let mut cluster = client.call(&Call::get("/cluster")).await?.body;
    remote.beside(&mut cluster, client, |node| view(client, node), NODES).await?;
    show(&cluster, remote)
}

/// The status as one node reports it.
async fn view(client: &Client, node: usize) -> Value {
    let url = client.nodes().nth(node).unwrap_or_default();
    match client.view(node, "/status").await {
        Ok(answer) => {
            let status = |key: &str| answer[key].clone();
            json!({
                "url": url, "node_id": status("node_id"), "role": status("role"), "term": status("term"),
                "applied_index": status("applied_index"), "state_hash": status("state_hash"),
            })
        }
        Err(failure) => json!({ "url": url, "error": failure.message }),
    }
}

pub async fn network(command: NetworkCommand, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    let NetworkCommand::Peers { limit } = command;
    let peers = pages(&client, &Call::get("/network/peers"), "peers", limit).await?;
    peers.show("peers", PEERS, remote)
}

pub async fn status(remote: &Remote) -> Result<(), Failure> {
    let answer = remote.client()?.call(&Call::get("/status")).await?.body;
    if remote.json { output::json(&answer) } else { status::show(&answer) }
}

/// Asks the first reachable node. An unhealthy node's answer is printed, and the command fails.
pub async fn health(remote: &Remote) -> Result<(), Failure> {
    let answer = remote.client()?.call(&Call::get("/health").any_status()).await?;
    if remote.is_for_a_person() && answer.body["components"].is_object() {
        crate::terminal::views::health(&answer.body)?;
    } else {
        show(&answer.body, remote)?;
    }
    match (answer.status, answer.body["status"].as_str()) {
        (200, Some("healthy" | "degraded")) => Ok(()),
        (_, status) => {
            Err(Failure::new(Kind::Failed, format!("{} is {}", answer.node, status.unwrap_or("not a healthy node"))))
        }
    }
}

fn show(answer: &Value, remote: &Remote) -> Result<(), Failure> {
    if remote.json { output::json(answer) } else { output::thing(answer) }
}
