//! `balance …`: what clients have for their prepaid jobs.

use ciro_base::clock;
use ciro_domain::currency::Amount;
use serde_json::{Value, json};

use super::chain::args::{Deposit, Withdraw};
use super::client::{Call, Client, fresh};
use super::error::Failure;
use super::members::rows;
use super::{Remote, books, chain, currency, output};

const COLUMNS: &[(&str, &str)] =
    &[("client", "client"), ("available", "available"), ("reserved", "reserved"), ("spent", "spent")];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show what is available, reserved and spent
    #[command(alias = "get")]
    Show {
        /// By default the client of your token
        client: Option<String>,
    },
    /// List the balances that you may see
    List,
    /// Show one month: the opening balance, each credit, correction, deposit and withdrawal, and the spending
    Statement(books::StatementArgs),
    /// Add to a client's balance, as a budget. No money is moved
    Credit(Change),
    /// Set a client's unspent credit, which is what is available plus what is reserved. It never falls below the latter
    Set(Change),
    /// Name the currency of a cluster without a chain, so that amounts such as 2.50EUR work everywhere
    Unit {
        /// Such as EUR; none removes the unit
        symbol: String,
        /// The stored number 1 is 10^-DECIMALS of the currency. Choose more than 2 if a job can cost less than a cent
        #[arg(long, value_name = "NUMBER")]
        decimals: Option<u32>,
        /// Replace a unit that is set. No balance, price or statement is converted
        #[arg(long)]
        relabel: bool,
    },
    /// Put money into the cluster's vault. Without --keystore, print the calls for a wallet
    Deposit(Box<Deposit>),
    /// Get the rest of a deposit back: once to give notice, and again after the notice period
    Withdraw(Box<Withdraw>),
}

#[derive(Debug, clap::Args)]
pub struct Change {
    /// The client of a token, as shown by `token list`
    client: String,
    /// Such as 2.50EUR or 10STRK, or a whole number in the smallest unit
    amount: Amount,
    /// For the statement and the audit, such as the number of an invoice
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    /// A repeated command with the same client and key changes nothing
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let nodes = remote.client()?;
    if !matches!(command, Command::Withdraw(_)) {
        currency::use_for_display(&nodes).await;
    }
    match command {
        #[cfg(feature = "chain")]
        Command::Deposit(args) => match chain::deposits::deposit(&args, &nodes).await? {
            Some(client) => show(&nodes, &fresh("/balance").query("client", client), remote).await,
            None => Ok(()),
        },
        #[cfg(feature = "chain")]
        Command::Withdraw(args) => chain::deposits::withdraw(&args, remote).await,
        #[cfg(not(feature = "chain"))]
        Command::Deposit(_) | Command::Withdraw(_) => Err(chain::absent()),
        Command::Show { client: None } => show(&nodes, &fresh("/balance"), remote).await,
        Command::Show { client: Some(client) } => {
            show(&nodes, &fresh("/balance").query("client", client), remote).await
        }
        Command::List => rows(&nodes, &fresh("/balances"), "balances", COLUMNS, remote).await,
        Command::Statement(args) => books::statement(&args, &nodes, remote).await,
        Command::Credit(args) => change("/balances/credit", args, &nodes, remote).await,
        Command::Set(args) => change("/balances/set", args, &nodes, remote).await,
        Command::Unit { symbol, decimals, relabel } => {
            let body =
                json!({"symbol": (symbol != "none").then_some(symbol), "decimals": decimals, "relabel": relabel});
            name_unit(body, &nodes, remote).await
        }
    }
}

async fn change(path: &str, args: Change, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let mut body = json!({"client": args.client, "amount": currency::units("amount", &args.amount, nodes).await?});
    // Nodes of earlier versions refuse this field.
    if let Some(note) = args.note {
        body["note"] = note.into();
    }
    let key = args.idempotency_key.unwrap_or_else(|| clock::uuid().to_string());
    show(nodes, &Call::post(path).body(body).key(key), remote).await
}

async fn name_unit(body: Value, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let answer = nodes.call(&Call::post("/balances/unit").body(body).idempotent()).await?.body;
    match currency::of(&answer["unit"]) {
        _ if remote.json => output::json(&answer),
        Some(unit) => output::line(&format!("the plain amount 1 now means {} {}", unit.exact(1), unit.symbol())),
        None => output::line("the cluster has no unit"),
    }
}

async fn show(nodes: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let balance = nodes.call(call).await?.body;
    if remote.json {
        return output::json(&balance);
    }
    let is_shown = |(_, field): &(&str, &str)| balance[field].as_str().is_some_and(|amount| amount != "0");
    let rare = [("withdrawing", "withdrawing"), ("missing", "missing")].into_iter().filter(is_shown);
    output::list(std::slice::from_ref(&balance), &COLUMNS.iter().copied().chain(rare).collect::<Vec<_>>())?;
    if let Some(vault) = balance["vault"]["address"].as_str() {
        output::say(&format!("vault {vault}: keep this address to withdraw without the cluster"));
    }
    Ok(())
}
