//! `blockchain status|transactions|metrics|job|events|dlq|pay-now|write-off|reset|forget`: commands that ask the nodes
//! about the chain.

use ciro_domain::basics::felt::Felt;
use serde_json::{Value, json};

use crate::Remote;
use crate::connection::client::{Call, Client, fresh, segment};
use crate::connection::pages::pages;
use crate::error::Failure;
use crate::external::{each, show, show_with_lists, status, with_query};
use crate::terminal::output;

const NODES: &[(&str, &str)] = &[
    ("url", "url"),
    ("state", "state"),
    ("chain", "chain_id"),
    ("block", "block_number"),
    ("contract", "contract.generation"),
    ("balance", "balance"),
    ("error", "last_error"),
];

const TRANSACTIONS: &[(&str, &str)] = &[
    ("hash", "hash"),
    ("state", "state"),
    ("nonce", "nonce"),
    ("epoch", "epoch"),
    ("jobs", "jobs"),
    ("calls", "calls"),
    ("block", "block"),
    ("fee", "fee"),
    ("tries", "tried"),
    ("prepared", "prepared_at"),
    ("landed", "landed_at"),
    ("error", "error"),
];

const STAGES: &[(&str, &str)] = &[
    ("stage", "stage"),
    ("log index", "log_index"),
    ("nonce", "nonce"),
    ("transaction", "transaction_hash"),
    ("confirmation", "confirmation"),
    ("block", "block"),
];

const PAYMENTS: &[(&str, &str)] = &[("payee", "payee"), ("amount", "amount"), ("block", "block")];

const PARKED: &[(&str, &str)] = &[
    ("id", "id"),
    ("job", "job_id"),
    ("stage", "stage"),
    ("code", "code"),
    ("parked", "parked_at"),
    ("reason", "reason"),
];

const AGAIN: &[(&str, &str)] = &[("id", "id"), ("stage", "stage"), ("tries", "tries"), ("reason", "reason")];

const EVENTS: &[(&str, &str)] = &[
    ("block", "block"),
    ("event", "event"),
    ("job", "job"),
    ("account", "account"),
    ("worker", "by"),
    ("amount", "amount"),
    ("transaction", "transaction_hash"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Connection, contract, account and progress of settlement; with several --node, the connection of each node
    Status,
    /// List transactions and their outcomes, newest first
    Transactions(ListArgs),
    /// Statistics: counts, fees, latency, and reasons of reverted transactions
    Metrics,
    /// Show the settlement of a job, by stage
    Job {
        /// The job's id
        id: String,
    },
    /// Read the contract's events from the chain
    Events {
        /// First block. By default, the last 100 blocks are read
        #[arg(long, value_name = "BLOCK")]
        from: Option<u64>,
        /// Last block, at most 999 after the first. By default the newest
        #[arg(long, value_name = "BLOCK")]
        to: Option<u64>,
    },
    /// Parked stages: steps of jobs that cannot be settled now
    #[command(subcommand)]
    Dlq(Letters),
    /// Pay everything that the vault owes, also small amounts
    PayNow,
    /// Give up the debt to an address whose payouts the token refuses. The next pay-now pays it to the recipient of the fee
    WriteOff {
        /// The payout address
        address: Felt,
    },
    /// Accept the contracts, account and chain of a node's configuration, in place of those used so far
    Reset {
        /// Make the change. Without this option, the change is only shown
        #[arg(long)]
        yes: bool,
    },
    /// Stop keeping events for settlement and drop unsettled ones; refused while the chain is enabled
    Forget,
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Only transactions in this state: prepared, preconfirmed, accepted_l2, accepted_l1, reverted or abandoned
    #[arg(long)]
    state: Option<String>,
    /// Only transactions that settle a stage of this job
    #[arg(long, value_name = "ID")]
    job: Option<String>,
    /// Maximum number of transactions to show
    #[arg(long, default_value_t = 50)]
    limit: usize,
}

#[derive(Debug, clap::Subcommand)]
pub enum Letters {
    /// List the parked stages, oldest event first
    List {
        /// Maximum number of stages to show
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// Show a parked stage with the calldata of its calls
    #[command(name = "get")]
    Show {
        /// The parked stage's id
        id: String,
    },
    /// Settle parked stages again, with the later stages of the same jobs
    Retry {
        /// Ids of the parked stages
        #[arg(required = true)]
        ids: Vec<String>,
    },
    /// Drop parked stages: they are never settled
    Drop {
        /// Ids of the parked stages
        #[arg(required = true)]
        ids: Vec<String>,
    },
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    if !remote.json
        && matches!(command, Command::Job { .. } | Command::Events { .. } | Command::Status | Command::PayNow)
    {
        crate::money::currency::use_for_display(&client).await;
    }
    match command {
        Command::Status => status(&client, "/blockchain/status", NODES, &[], remote).await,
        Command::Transactions(args) => transactions(&client, &args, remote).await,
        Command::Metrics => show(&client, &fresh("/blockchain/metrics"), remote).await,
        Command::Job { id } => job(&client, &id, remote).await,
        Command::Events { from, to } => events(&client, from, to, remote).await,
        Command::Dlq(letters) => dlq(letters, &client, remote).await,
        Command::PayNow => show(&client, &Call::post("/blockchain/pay-now").idempotent(), remote).await,
        Command::WriteOff { address } => {
            show(&client, &Call::post("/blockchain/write-off").body(json!({"payee": address})), remote).await
        }
        Command::Reset { yes } => reset(&client, yes, remote).await,
        Command::Forget => show(&client, &Call::delete("/blockchain/cursor"), remote).await,
    }
}

async fn transactions(client: &Client, args: &ListArgs, remote: &Remote) -> Result<(), Failure> {
    let call = with_query(fresh("/blockchain/transactions"), &[("state", &args.state), ("job", &args.job)]);
    let found = pages(client, &call, "transactions", args.limit).await?;
    if remote.json {
        return found.show_json("transactions");
    }
    let rows: Vec<Value> = found.items.iter().map(counted).collect();
    output::list(&rows, TRANSACTIONS)?;
    found.say_more();
    Ok(())
}

/// The transaction with the numbers of its jobs and tries.
fn counted(transaction: &Value) -> Value {
    let mut row = transaction.clone();
    let length = |list: &Value| json!(list.as_array().map(Vec::len));
    (row["jobs"], row["tried"]) = (length(&transaction["job_ids"]), length(&transaction["tries"]));
    row
}

async fn job(client: &Client, id: &str, remote: &Remote) -> Result<(), Failure> {
    let mut job = client.call(&fresh(&format!("/blockchain/jobs/{}", segment(id)))).await?.body;
    if remote.json {
        return output::json(&job);
    }
    // The tables show the stages.
    for field in ["registered", "assigned", "settled", "refunded", "parked"] {
        job["settlement"].as_object_mut().and_then(|settlement| settlement.remove(field));
    }
    show_with_lists(job, &[("transactions", STAGES), ("payments", PAYMENTS), ("again", AGAIN), ("parked", PARKED)])
}

async fn events(client: &Client, from: Option<u64>, to: Option<u64>, remote: &Remote) -> Result<(), Failure> {
    let call = with_query(Call::get("/blockchain/events"), &[("from", &from), ("to", &to)]);
    let read = client.call(&call.limit(std::time::Duration::from_secs(60))).await?.body;
    if remote.json {
        return output::json(&read);
    }
    let events = read["events"].as_array().map(Vec::as_slice).unwrap_or_default();
    let rows: Vec<Value> = events.iter().map(named).collect();
    output::list(&rows, EVENTS)
}

/// The event with the ids of this cluster's job and worker. Where they are unknown, the contract's ids stand.
fn named(event: &Value) -> Value {
    let mut row = event.clone();
    let either = |ours: &str, theirs: &str| if event[ours].is_null() { &event[theirs] } else { &event[ours] }.clone();
    (row["job"], row["by"]) = (either("job_id", "chain_job"), either("worker_id", "worker"));
    row
}

async fn dlq(command: Letters, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let path = |id: &str, verb: &str| format!("/blockchain/dead-letter-queue/{}{verb}", segment(id));
    match command {
        Letters::List { limit } => {
            let entries = pages(client, &fresh("/blockchain/dead-letter-queue"), "entries", limit).await?;
            entries.show("entries", PARKED, remote)
        }
        Letters::Show { id } => show(client, &fresh(&path(&id, "")), remote).await,
        Letters::Retry { ids } => {
            let call = |id: &str| Call::post(path(id, "/retry")).idempotent();
            each(&ids, call, "planned again", client, remote).await
        }
        Letters::Drop { ids } => each(&ids, |id| Call::delete(path(id, "")), "dropped", client, remote).await,
    }
}

/// Asks one node which contract it is configured for, and makes the cluster accept that one.
async fn reset(client: &Client, yes: bool, remote: &Remote) -> Result<(), Failure> {
    let status = client.call(&Call::get("/blockchain/status")).await?.body;
    let part = |key: &str| status[key].clone();
    let mut target = json!({
        "chain_id": part("chain_id"), "job_manager_address": part("job_manager_address"),
        "account_address": part("account_address"),
    });
    if target.as_object().is_some_and(|target| target.values().any(Value::is_null)) {
        let failure = Failure::usage("the node is not connected to a chain, so there is nothing to accept");
        return Err(failure.hint("choose a connected node with --node URL; see `blockchain status`"));
    }
    let is_other_vault = !part("vault").is_null() && status["vault"]["address"] != part("vault_address");
    if is_other_vault {
        target["vault_address"] = status["vault_address"].as_str().unwrap_or("0x0").into();
    }
    if !yes {
        let mut plan = json!({ "recorded": part("recorded"), "accept": target });
        if is_other_vault {
            plan["give_up"] = part("vault");
        }
        if remote.json { output::json(&plan) } else { output::thing(&plan) }?;
        return Err(Failure::usage("nothing was changed").hint(
            "to accept the change, repeat the command with --yes; stages with transactions in flight are then planned \
             again",
        ));
    }
    show(client, &Call::post("/blockchain/reset").body(target).idempotent(), remote).await
}
