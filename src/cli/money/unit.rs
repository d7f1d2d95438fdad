//! `balance unit`: names the currency of a cluster without a chain.
//!
//! Invariant: before a unit is replaced, the command shows how the existing amounts will read.

use std::io::{IsTerminal, Write};

use ciro_domain::Price;
use ciro_domain::basics::plural::counted;
use ciro_domain::money::currency::{Currency, show};
use serde_json::{Value, json};

use super::currency;
use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::error::Failure;
use crate::terminal::output::{self, cell, say};

/// The preview has the amounts of at most this many clients.
const CLIENTS_SHOWN: usize = 5;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Such as EUR; none removes the unit
    symbol: String,
    /// The stored number 1 is 10^-DECIMALS of the currency. By default 6, if the cluster has no unit and no amounts yet
    #[arg(long, value_name = "NUMBER")]
    decimals: Option<u32>,
    /// Replace a unit that is set. No balance, price or statement is converted, so they may all change their value
    #[arg(long)]
    relabel: bool,
    /// Do not ask before --relabel on a terminal
    #[arg(long, requires = "relabel")]
    yes: bool,
}

pub(super) async fn run(args: Args, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let symbol = Some(args.symbol.as_str()).filter(|symbol| *symbol != "none");
    let is_relabelled = args.relabel && preview(symbol, args.decimals, nodes).await?;
    if is_relabelled && !args.yes {
        confirm()?;
    }
    let body = json!({"symbol": symbol, "decimals": args.decimals, "relabel": args.relabel});
    let answer = nodes.call(&Call::post("/balances/unit").body(body).idempotent()).await?.body;
    match currency::of(&answer["unit"]) {
        _ if remote.json => output::json(&answer)?,
        Some(unit) => output::line(&format!("the plain amount 1 now means {}", unit.unrounded(1)))?,
        None => output::line("the cluster has no unit")?,
    }
    say_free_clients(&answer);
    Ok(())
}

fn say_free_clients(answer: &Value) {
    let names = Vec::from_iter(answer["free_clients"].as_array().into_iter().flatten().map(cell));
    if answer["unit"].is_null() || names.is_empty() {
        return;
    }
    say("No balance pays for the jobs of these clients, so they cost nothing, and owners earn nothing for them:");
    names.iter().for_each(|name| say(&format!("  {name}")));
    say("To change that, run `balance bind CLIENT --max-price AMOUNT` and `balance credit CLIENT AMOUNT`.");
}

/// Says how amounts will read. Returns false if no unit is replaced, or if the node will refuse the new one.
async fn preview(symbol: Option<&str>, decimals: Option<u32>, nodes: &Client) -> Result<bool, Failure> {
    let new = symbol.zip(decimals).and_then(|(symbol, decimals)| Currency::new(symbol, decimals));
    let status = nodes.call(&Call::get("/status")).await?.body;
    let Some(old) = currency::of(&status["unit"]) else { return Ok(false) };
    if new.as_ref() == Some(&old) || (symbol.is_some() && new.is_none()) {
        return Ok(false);
    }
    let change = |amount| format!("{} becomes {}", show(amount, Some(&old)), show(amount, new.as_ref()));
    let one = Price(10_u128.pow(old.decimals()));
    say(&format!("Nothing is converted. In every balance, limit, bill and closed statement, {}.", change(one)));

    let amount = |value: &Value| value.as_str()?.parse::<Price>().ok();
    let answer = nodes.call(&fresh("/balances")).await?.body;
    let balances = answer["balances"].as_array().map_or(&[][..], Vec::as_slice);
    for balance in balances.iter().take(CLIENTS_SHOWN) {
        for (field, name) in [("available", "available"), ("spent", "spent"), ("max_price", "--max-price")] {
            if let Some(amount) = amount(&balance[field]).filter(|amount| amount.0 > 0) {
                say(&format!("  {}, {name}: {}", cell(&balance["client"]), change(amount)));
            }
        }
    }
    if balances.len() > CLIENTS_SHOWN {
        say(&format!("  and likewise for {}", counted(balances.len() - CLIENTS_SHOWN, "other client")));
    }

    let payouts = nodes.call(&fresh("/payouts")).await?.body;
    let payees = payouts["payees"].as_array().into_iter().flatten();
    let owed: Price = payees.filter_map(|payee| amount(&payee["owed"])).sum();
    if owed.0 > 0 {
        say(&format!("  owed to the workers' owners: {}", change(owed)));
    }
    Ok(true)
}

/// A script is not asked.
fn confirm() -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    write!(std::io::stderr(), "Type yes to relabel all amounts: ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if answer.trim() == "yes" { Ok(()) } else { Err(Failure::usage("the answer was not yes. Nothing was changed")) }
}
