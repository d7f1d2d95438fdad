//! `balance …`: what clients have for their prepaid jobs.

use ciro_bodies::access::Me;
use serde_json::json;

use super::booked_amount::BookedAmount;
use super::{books, currency, unit};
use crate::Remote;
use crate::cluster::members::rows;
use crate::connection::client::{Call, Client, fresh};
use crate::error::{Failure, Kind, printable};
use crate::external::chain;
use crate::external::chain::args::{Deposit, Withdraw};
use crate::terminal::output;

const COLUMNS: &[(&str, &str)] =
    &[("client", "client"), ("available", "available"), ("reserved", "reserved"), ("spent", "spent")];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show what is available, reserved and spent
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
    /// Set a client's unspent credit, which is what is available plus what is reserved. What running jobs have reserved
    /// beyond it is taken back when they release it
    Set(Change),
    /// Let a client's balance pay for the jobs of all its tokens, also of later ones
    Bind {
        /// The client of a token, or an invited person
        client: String,
        /// The highest price of jobs that name none, such as 0.25EUR. Required unless there is a default
        #[arg(long, value_name = "AMOUNT")]
        max_price: Option<BookedAmount>,
    },
    /// Undo `bind`: the balance pays only for tokens that were created with --prepaid
    Unbind {
        /// The client
        client: String,
    },
    /// Name the currency of a cluster without a chain, so that amounts such as 2.50EUR work everywhere
    Unit(unit::Args),
    /// Put money into the cluster's vault. Without --keystore, print the calls for a wallet
    Deposit(Box<Deposit>),
    /// Get the rest of a deposit back: once to give notice, and again after the notice period
    Withdraw(Box<Withdraw>),
}

#[derive(Debug, clap::Args)]
pub struct Change {
    /// The client of a token, as shown by `token list`
    client: String,
    /// Such as 2.50EUR or 10STRK. In a cluster without a unit, also a whole number
    amount: BookedAmount,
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
        Command::Bind { client, max_price } => bind(&client, max_price, &nodes, remote).await,
        Command::Unbind { client } => {
            show(&nodes, &Call::post("/balances/unbind").body(json!({ "client": client })).idempotent(), remote).await
        }
        Command::Unit(args) => unit::run(args, &nodes, remote).await,
    }
}

async fn change(path: &str, args: Change, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let amount = args.amount.resolve("amount", &currency::Money::of_prices(nodes).await?)?;
    let body = json!({"client": args.client, "amount": amount.to_string(), "note": args.note});
    let send = async |call: &Call| show(nodes, call, remote).await;
    let shown = super::entry_key::send_once(Call::post(path).body(body), args.idempotency_key, send).await;
    match shown {
        Err(refused) if refused.kind == Kind::Refused && has_no_token(&args.client, nodes).await => Err(refused.hint(
            "`token list` shows the clients. For an invited person who has not logged in, run `balance bind` first",
        )),
        shown => shown,
    }
}

async fn has_no_token(client: &str, nodes: &Client) -> bool {
    crate::rights::token::tokens(nodes).await.is_ok_and(|all| all.iter().all(|token| token.client != client))
}

async fn bind(client: &str, max_price: Option<BookedAmount>, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let money = currency::Money::of_prices(nodes).await?;
    let max_price = max_price.map(|amount| amount.resolve("--max-price", &money)).transpose()?;
    let body = json!({"client": client, "max_price": max_price.map(|price| price.to_string())});
    show(nodes, &Call::post("/balances/bind").body(body).idempotent(), remote).await?;
    output::say("The balance pays for the jobs that this client submits from now on. Earlier ones stay as they are.");
    if !nodes.read::<Me>(&Call::get("/access/me")).await?.required {
        output::say(
            "warning: the cluster also takes jobs without a token, which no balance limits: run `access require`",
        );
    }
    Ok(())
}

async fn show(nodes: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let balance = nodes.call(call).await?.body;
    if let Some(warning) = balance["warning"].as_str() {
        output::say(&format!("warning: {}", printable(warning)));
    }
    if remote.json {
        return output::json(&balance);
    }
    let is_shown = |(_, field): &(&str, &str)| balance[field].as_str().is_some_and(|amount| amount != "0");
    let rare = [("withdrawing", "withdrawing"), ("missing", "missing"), ("to take back", "excess")]
        .into_iter()
        .filter(is_shown);
    output::list(std::slice::from_ref(&balance), &COLUMNS.iter().copied().chain(rare).collect::<Vec<_>>())?;
    if let Some(vault) = balance["vault"]["address"].as_str() {
        output::say(&format!("vault {vault}: keep this address to withdraw without the cluster"));
    }
    Ok(())
}
