//! Decides who pays for the jobs of an invited person or of a new token.
//!
//! Invariant: in a cluster with a unit, a client gets a way to submit only if its balance pays, or the operator has said
//! that it is free.

use ciro_domain::Price;
use serde_json::{Value, json};

use crate::connection::client::{Call, Client, fresh};
use crate::error::{Failure, printable};
use crate::money::booked_amount::BookedAmount;
use crate::money::currency::Money;

#[derive(Debug, clap::Args)]
#[group(id = "budget")]
pub struct Args {
    /// The client's balance pays for the jobs. That is the default for a client with a balance, in a cluster with a unit
    #[arg(long)]
    prepaid: bool,
    /// As --prepaid, with a first credit such as 10EUR. A client that has had credit gets none
    #[arg(long, value_name = "AMOUNT")]
    credit: Option<BookedAmount>,
    /// If a balance pays: the highest price of jobs that name none. Required unless there is a default
    #[arg(long, value_name = "AMOUNT")]
    max_price: Option<BookedAmount>,
    /// In a cluster with a unit: the jobs cost nothing, and owners earn nothing for them
    #[arg(long, conflicts_with_all = ["prepaid", "credit", "max_price"])]
    free: bool,
}

/// The terms on which a client's balance pays.
pub struct Budget {
    /// `None` if the client has had credit.
    pub credit: Option<Price>,
    pub max_price: Option<Price>,
}

impl Args {
    /// `None` if the new jobs need no terms of their own, because they are free or their client is bound to its balance.
    /// `must_choose`: the jobs may be free only on request.
    pub async fn decide(&self, name: &str, must_choose: bool, nodes: &Client) -> Result<Option<Budget>, Failure> {
        let has_options = self.prepaid || self.free || self.credit.is_some() || self.max_price.is_some();
        if !has_options && !must_choose {
            return Ok(None);
        }
        let money = Money::of_prices(nodes).await?;
        if !has_options && !money.is_unit {
            return Ok(None);
        }
        let credit = self.credit.as_ref().map(|amount| amount.resolve("--credit", &money)).transpose()?;
        let max_price = self.max_price.as_ref().map(|amount| amount.resolve("--max-price", &money)).transpose()?;
        let is_asked_for = self.prepaid || credit.is_some();
        let balance = balance_of(name, nodes).await?;
        let is_bound = balance["bound"] == true;
        let has_had_credit = balance["credited"].as_str().is_some_and(|amount| amount != "0");
        let name = printable(name);
        if self.free && is_bound {
            return Err(Failure::usage(format!("the balance of {name} pays for all its jobs, so they cannot be free"))
                .hint(format!("omit --free, or first run `balance unbind {name}`")));
        }
        if self.free || (is_bound && !is_asked_for && max_price.is_none()) {
            return Ok(None);
        }
        if !is_asked_for && !is_bound && !has_had_credit {
            return Err(without_balance(&name, &money));
        }
        if credit.is_some() && has_had_credit {
            crate::terminal::output::say(&format!(
                "warning: {name} has had credit before, so none is added. See `balance show`, and use `balance credit`"
            ));
        }
        Ok(Some(Budget { credit: credit.filter(|_| !has_had_credit), max_price }))
    }
}

/// Null for a new client.
async fn balance_of(name: &str, nodes: &Client) -> Result<Value, Failure> {
    match nodes.call(&fresh("/balance").query("client", name)).await {
        Err(failure) if failure.has_code("unknown_client") => Ok(Value::Null),
        answer => Ok(answer?.body),
    }
}

fn without_balance(name: &str, money: &Money) -> Failure {
    let symbol = money.currency.as_ref().map_or("", |currency| currency.symbol());
    Failure::usage(format!("{name} has no balance, so its jobs would cost nothing, and owners would earn nothing"))
        .hint(format!(
            "add a budget, such as --credit 20{symbol} --max-price 10{symbol}, or --free for jobs at no cost"
        ))
}

impl Budget {
    /// For a client that exists. The command may be repeated.
    pub async fn give_credit(&self, name: &str, nodes: &Client) -> Result<(), Failure> {
        let Some(amount) = self.credit else { return Ok(()) };
        let body = json!({"client": name, "amount": amount.to_string(), "note": "with the first token"});
        let send = async |call: &Call| nodes.call(call).await.map(drop);
        crate::money::entry_key::send_once(
            Call::post("/balances/credit").body(body),
            Some("first-token".to_owned()),
            send,
        )
        .await
        .map_err(|failure| failure.hint("the token is valid, but has no credit yet: run `balance credit`"))
    }
}
