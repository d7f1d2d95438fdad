//! `balance statement` and `payout …`: the books of a cluster, as a table, JSON or CSV.

use std::io::IsTerminal;

use ciro_domain::money::books::Month;
use ciro_domain::money::currency::Currency;
use serde_json::{Value, json};

use super::booked_amount::BookedAmount;
use super::currency;
use super::entry_key::send_once;
use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::connection::names;
use crate::error::Failure;
use crate::terminal::output::{self, cell, say};

const PAYEES: &[(&str, &str)] =
    &[("payee", "payee"), ("earned", "earned"), ("paid", "paid"), ("owed", "owed"), ("worker", "worker_name")];

/// A narrow terminal loses the last columns, and must not show the earnings without the debt.
const PAYEES_ON_SCREEN: &[(&str, &str)] =
    &[("payee", "payee"), ("owed", "owed"), ("earned", "earned"), ("paid", "paid"), ("worker", "worker_name")];

const PAYMENTS: &[(&str, &str)] = &[
    ("id", "id"),
    ("at", "at"),
    ("payee", "payee"),
    ("amount", "amount"),
    ("reversed", "reversed_at"),
    ("note", "note"),
];

const CORRECTIONS: &[(&str, &str)] = &[("at", "at"), ("payee", "payee"), ("amount", "amount"), ("note", "note")];

const ENTRIES: &[(&str, &str)] = &[("at", "at"), ("kind", "kind"), ("amount", "amount"), ("note", "note")];

/// The columns above that have amounts.
const AMOUNTS: [&str; 4] = ["earned", "paid", "owed", "amount"];

#[derive(Debug, Default, clap::Args)]
pub struct Format {
    /// Print CSV, with amounts in the cluster's currency
    #[arg(long)]
    csv: bool,
    /// Print that CSV with a byte-order mark, which Excel needs for accents
    #[arg(long)]
    spreadsheet: bool,
}

#[derive(Debug, clap::Args)]
pub struct StatementArgs {
    /// By default the client of your token
    client: Option<String>,
    /// In UTC, such as 2027-01. By default the current month
    #[arg(long)]
    month: Option<Month>,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, clap::Subcommand)]
pub enum PayoutCommand {
    /// List what jobs paid from credit owe to each payout address, or to each worker without one
    List(Format),
    /// Note a payment that you have made. No money is moved
    Record {
        /// As shown by `payout list`
        payee: String,
        /// Such as 2.50EUR, or a whole number in the smallest unit. At most what is owed
        amount: BookedAmount,
        /// Such as the number of an invoice
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
        /// A repeated command with the same payee and key notes nothing
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Reverse a noted payment, so that its amount is owed again
    Reverse {
        /// The payment's id, as shown by `payout payments`
        id: String,
        /// The reason
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
    },
    /// List the noted payments
    Payments {
        /// Only those to this payee
        payee: Option<String>,
        /// Only those that were noted or reversed in this month in UTC, such as 2027-01
        #[arg(long)]
        month: Option<Month>,
        #[command(flatten)]
        format: Format,
    },
    /// Correct what a payee has earned, such as after a restore
    Correct(Correction),
    /// List the corrections of earnings
    Corrections,
    /// End the warning of a restore, when the earnings and payments agree with your own records
    EndWarning,
}

#[derive(Debug, clap::Args)]
pub struct Correction {
    /// As shown by `payout list`, or a payout address or a worker's id that the list has lost
    payee: String,
    /// Add this to its earnings, such as 2.50EUR
    #[arg(long, value_name = "AMOUNT", required_unless_present = "subtract", conflicts_with = "subtract")]
    add: Option<BookedAmount>,
    /// Subtract this from its earnings. At most what is owed
    #[arg(long, value_name = "AMOUNT")]
    subtract: Option<BookedAmount>,
    /// The reason
    #[arg(long, value_name = "TEXT")]
    note: String,
    /// A repeated command with the same payee and key changes nothing
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
}

pub async fn statement(args: &StatementArgs, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let call = fresh("/balance/statement").query_if("client", args.client.as_ref()).query_if("month", args.month);
    let statement = read(nodes, call, &args.format, remote).await.map_err(|failure| {
        match args.client.is_none() && failure.has_code("unknown_client") {
            true => failure.hint("run `balance statement CLIENT` for each client that `balance list` shows"),
            false => failure,
        }
    })?;
    let Some(statement) = statement else { return Ok(()) };
    let entries = statement["entries"].as_array().cloned().unwrap_or_default();
    let spending = statement["spent"].as_str().and_then(|it| it.parse::<i128>().ok()).map(|it| (-it).to_string());
    let opening = json!({"at": statement["since"], "kind": "opening", "amount": statement["opening"]});
    let ends =
        [json!({"kind": "spending", "amount": spending}), json!({"kind": "closing", "amount": statement["closing"]})];
    let so_far = if statement["is_final"] == true { "" } else { " so far" };
    say(&format!(
        "{} in {}{so_far}. Balances include reserved money.",
        cell(&statement["client"]),
        cell(&statement["month"])
    ));
    let rows = [opening].into_iter().chain(entries).chain(ends).collect();
    table(rows, ENTRIES, currency::of(&statement["currency"]))
}

pub async fn payout(command: PayoutCommand, remote: &Remote) -> Result<(), Failure> {
    let nodes = remote.client()?;
    match command {
        PayoutCommand::List(format) => {
            let columns = if remote.is_for_a_person() { PAYEES_ON_SCREEN } else { PAYEES };
            list(&nodes, fresh("/payouts"), ("payees", columns), &format, remote).await
        }
        PayoutCommand::Payments { payee, month, format } => {
            let payee = match payee {
                Some(text) => Some(names::payee(&nodes, &text).await?),
                None => None,
            };
            let call = fresh("/payouts/payments").query_if("payee", payee).query_if("month", month);
            list(&nodes, call, ("payments", PAYMENTS), &format, remote).await
        }
        PayoutCommand::Record { payee, amount, note, idempotency_key } => {
            let payee = names::payee(&nodes, &payee).await?;
            let amount = amount.resolve("amount", &currency::Money::of_books(&nodes).await?)?;
            let body = json!({"payee": payee, "amount": amount.to_string(), "note": note});
            let send = async |call: &Call| change_payment(&nodes, call, remote).await;
            send_once(Call::post("/payouts/payments").body(body), idempotency_key, send).await
        }
        PayoutCommand::Reverse { id, note } => {
            let call = Call::post("/payouts/reverse").body(json!({"id": id, "note": note})).idempotent();
            change_payment(&nodes, &call, remote).await
        }
        PayoutCommand::Correct(correction) => correct(correction, &nodes, remote).await,
        PayoutCommand::Corrections => {
            list(&nodes, fresh("/payouts/corrections"), ("corrections", CORRECTIONS), &Format::default(), remote).await
        }
        PayoutCommand::EndWarning => nodes.call(&Call::post("/payouts/end-warning").idempotent()).await.map(drop),
    }
}

async fn correct(args: Correction, nodes: &Client, remote: &Remote) -> Result<(), Failure> {
    let money = currency::Money::of_books(nodes).await?;
    let sign = if args.subtract.is_some() { "-" } else { "" };
    let amount = args.add.or(args.subtract).map(|amount| amount.resolve("amount", &money)).transpose()?;
    let amount = format!("{sign}{}", amount.unwrap_or_default());
    let body = json!({"payee": names::payee(nodes, &args.payee).await?, "amount": amount, "note": args.note});
    let send = async |call: &Call| {
        let correction = nodes.call(call).await?.body;
        if remote.json { output::json(&correction) } else { table(vec![correction], CORRECTIONS, money.currency) }
    };
    send_once(Call::post("/payouts/corrections").body(body), args.idempotency_key, send).await
}

async fn change_payment(nodes: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let currency = currency::of_books(nodes).await?;
    let payment = nodes.call(call).await?.body;
    if remote.json { output::json(&payment) } else { table(vec![payment], PAYMENTS, currency) }
}

async fn list(
    nodes: &Client,
    call: Call,
    (items, columns): (&str, &[(&str, &str)]),
    format: &Format,
    remote: &Remote,
) -> Result<(), Failure> {
    let Some(answer) = read(nodes, call, format, remote).await? else { return Ok(()) };
    table(answer[items].as_array().cloned().unwrap_or_default(), columns, currency::of(&answer["currency"]))?;
    if let Some(amount) = answer["unassigned"].as_str().filter(|amount| *amount != "0").map(crate::error::printable) {
        say(&format!("warning: the list is full, and further payees have earned {amount} in the smallest unit"));
    }
    Ok(())
}

/// Prints CSV or JSON if that is wanted. Otherwise it returns the answer, for a table.
async fn read(nodes: &Client, call: Call, format: &Format, remote: &Remote) -> Result<Option<Value>, Failure> {
    let is_csv = format.csv || format.spreadsheet;
    if is_csv && remote.json {
        return Err(Failure::usage("--csv and --json exclude each other"));
    }
    let answer = nodes.call(&call.query_if("format", is_csv.then_some("csv"))).await?.body;
    if let Some(warning) = answer["warning"].as_str() {
        say(&format!("warning: {warning}"));
    }
    match answer.as_str() {
        Some(csv) if format.spreadsheet => output::bytes(format!("\u{feff}{csv}").as_bytes())?,
        Some(csv) => output::bytes(csv.as_bytes())?,
        None if remote.json => output::json(&answer)?,
        None => return Ok(Some(answer)),
    }
    Ok(None)
}

/// On a terminal, amounts have their currency and are not rounded.
fn table(rows: Vec<Value>, columns: &[(&str, &str)], currency: Option<Currency>) -> Result<(), Failure> {
    let is_terminal = std::io::stdout().is_terminal();
    if let Some(currency) = currency.as_ref().filter(|it| it.decimals() > 0 && !is_terminal) {
        say(&format!("The amounts are in the smallest unit: 1 is {}.", currency.unrounded(1)));
    }
    let currency = currency.filter(|_| is_terminal);
    let text = |row: &Value, field: &str| {
        let amount = row[field].as_str().filter(|_| AMOUNTS.contains(&field)).and_then(|it| it.parse().ok());
        match amount.zip(currency.as_ref()) {
            Some((amount, currency)) => currency.unrounded(amount),
            None => cell(&row[field]),
        }
    };
    let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    output::table(
        &headings,
        rows.iter().map(|row| columns.iter().map(|(_, field)| text(row, field)).collect()).collect(),
    )
}
