//! `balance …`: what clients have for their prepaid jobs.

use ciro_base::clock;
use ciro_domain::currency::Amount;
use serde_json::json;

use super::chain::args::{Deposit, Withdraw};
use super::client::{Call, Client, fresh};
use super::error::Failure;
use super::members::rows;
use super::{Remote, chain, currency, output};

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
    /// Add to a client's balance, as a budget. No money is moved
    Credit {
        /// The client of a token, as shown by `token list`
        client: String,
        /// Such as 10STRK, or a whole number in the token's smallest unit
        amount: Amount,
        /// A repeated command with the same key adds nothing
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Put money into the cluster's vault. Without --keystore, print the calls for a wallet
    Deposit(Box<Deposit>),
    /// Get the rest of a deposit back: once to give notice, and again after the notice period
    Withdraw(Box<Withdraw>),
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
        Command::Credit { client, amount, idempotency_key } => {
            let body = json!({"client": client, "amount": currency::units("amount", &amount, &nodes).await?});
            let key = idempotency_key.unwrap_or_else(|| clock::uuid().to_string());
            show(&nodes, &Call::post("/balances/credit").body(body).key(key), remote).await
        }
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
