//! `share …`: the limits of clients, and who holds the cluster's GPUs and CPUs.

use serde_json::{Value, json};

use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::error::Failure;
use crate::terminal::output::{self, cell, counted, say};
use crate::terminal::screen::short_ids;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the free and held GPUs of each worker, the holdings and limits of clients, and the queue
    List,
    /// Limit what a client's jobs reserve together. Preemptible jobs may pass the limit. A part that you leave out stays
    #[command(group = clap::ArgGroup::new("parts").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        whose: Whose,
        /// The most GPUs. `unlimited` lifts the default for this client
        #[arg(long, value_name = "COUNT", value_parser = amount, group = "parts")]
        gpus: Option<Value>,
        /// The most CPUs, or `unlimited`
        #[arg(long, value_name = "COUNT", value_parser = amount, group = "parts")]
        cpus: Option<Value>,
    },
    /// Remove a client's own limit, so that the default holds for it, or remove the default
    Unset(Whose),
    /// Let every client see the names, holdings and limits of the others. Their jobs stay private
    Public,
    /// Let a client see only its own holdings and limit
    Private,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Whose {
    /// The client of a token, or an invited person
    client: Option<String>,
    /// In place of a client: the limit of all clients that have none of their own
    #[arg(long)]
    default: bool,
}

fn amount(text: &str) -> Result<Value, &'static str> {
    match text {
        "unlimited" => Ok(text.into()),
        _ => text.parse::<u32>().map(Value::from).map_err(|_| "expected a whole number, or unlimited"),
    }
}

type Show = fn(&Value) -> Result<(), Failure>;

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let (call, show): (Call, Show) = match command {
        Command::List => (fresh("/shares"), show_all),
        Command::Set { whose: Whose { client, default }, gpus, cpus } => {
            let body = json!({"client": client, "default": default, "gpus": gpus, "cpus": cpus});
            (Call::post("/shares/set").body(body).idempotent(), show_limit)
        }
        Command::Unset(Whose { client, default }) => {
            (Call::post("/shares/unset").body(json!({"client": client, "default": default})).idempotent(), show_limit)
        }
        Command::Public => (visibility(true), show_visibility),
        Command::Private => (visibility(false), show_visibility),
    };
    let client = remote.client()?;
    let answer = client.call(&call).await.map_err(|failure| match failure.has_code("unknown_route") {
        true => failure.hint("shares need nodes of version 0.7.0"),
        false => failure,
    })?;
    warn_if_limits_can_be_avoided(&answer.body, &client).await;
    if remote.json { output::json(&answer.body) } else { show(&answer.body) }
}

async fn warn_if_limits_can_be_avoided(shares: &Value, client: &Client) {
    let of_clients = shares["clients"].as_array().into_iter().flatten().map(|share| &share["limit"]);
    let has_limits = of_clients.chain([&shares["default_limit"]]).any(|parts| limit(parts).is_some());
    if has_limits && client.call(&Call::get("/access/me")).await.is_ok_and(|me| me.body["required"] == false) {
        say("warning: the cluster also takes jobs without a token, which have no limit: run `access require`");
    }
}

pub fn visibility(is_public: bool) -> Call {
    Call::post("/shares/visibility").body(json!({ "public": is_public })).idempotent()
}

/// The shares, for a command that works without them. Nodes of earlier versions have none.
pub async fn fetch(client: &Client) -> Option<Value> {
    Some(client.call(&Call::get("/shares")).await.ok()?.body)
}

fn show_limit(answer: &Value) -> Result<(), Failure> {
    output::line(&match (answer["client"].is_null(), limit(&answer["limit"])) {
        (true, Some(limit)) => format!("The default limit is {limit}."),
        (true, None) => "There is no default limit.".to_owned(),
        (false, Some(limit)) => format!("{} has a limit of {limit}.", cell(&answer["client"])),
        (false, None) => format!("{} has no limit.", cell(&answer["client"])),
    })
}

fn show_visibility(answer: &Value) -> Result<(), Failure> {
    output::line(match answer["public"] == true {
        true => "Clients see each other's names, holdings and limits. Their jobs stay private.",
        false => "A client sees only its own holdings and limit.",
    })
}

fn show_all(shares: &Value) -> Result<(), Failure> {
    show_holdings(shares)?;
    output::line("")?;
    show_limit(&json!({"limit": shares["default_limit"]}))?;
    show_visibility(shares)?;
    let headings = ["worker", "state", "GPUs", "held", "free", "free CPUs", "GPU model"];
    table("Workers", &headings, &shares["workers"], worker)?;
    say_omitted(&shares["workers_omitted"], "worker");
    table("Queue", &["ahead", "job", "name", "client", "GPUs", "CPUs", "preemptible"], &shares["queue"], place)?;
    let listed = shares["queue"].as_array().map_or(0, Vec::len) as u64;
    say_omitted(&shares["waiting"].as_u64().map(|all| all.saturating_sub(listed)).into(), "waiting job");
    Ok(())
}

/// Shows how much of the cluster is in use, and by whom.
pub fn show_holdings(shares: &Value) -> Result<(), Failure> {
    let sentences = [Some(usage(&shares["cluster"])), own_share(&shares["own"])];
    output::paragraph(&Vec::from_iter(sentences.into_iter().flatten()).join(" "))?;
    table("Clients", &["client", "GPUs", "CPUs", "preemptible", "limit"], &shares["clients"], client)?;
    say_omitted(&shares["clients_omitted"], "client");
    Ok(())
}

fn usage(cluster: &Value) -> String {
    let (key, unit) = if cluster["total"]["gpus"] == 0 { ("cpus", "CPU") } else { ("gpus", "GPU") };
    let [total, held, free] = ["total", "held", "free"].map(|part| number(&cluster[part][key]));
    let thousandths = |part: &str| (cluster[part][key].as_f64().unwrap_or_default() * 1e3).round();
    let rest = match (thousandths("total") - thousandths("held") - thousandths("free")) / 1e3 {
        rest if rest > 0.0 => format!(", {rest} on workers that have no free slot or take no jobs"),
        _ => String::new(),
    };
    format!("The cluster has {}: {held} held, {free} free{rest}.", counted(total, unit))
}

fn own_share(own: &Value) -> Option<String> {
    let held = amounts(own.get("held")?).unwrap_or_else(|| "nothing".to_owned());
    let preemptible = amounts(&own["preemptible"]).map(|part| format!(" ({part} preemptible)")).unwrap_or_default();
    let limit = limit(&own["limit"]).map_or_else(|| "you have no limit".to_owned(), |it| format!("your limit is {it}"));
    Some(format!("You hold {held}{preemptible}, and {limit}."))
}

/// A whole number has no fraction.
fn number(value: &Value) -> String {
    value.as_f64().unwrap_or_default().to_string()
}

/// Such as `4 GPUs and 1 CPU`, with the parts that `is_shown`.
fn in_words(parts: &Value, is_shown: fn(f64) -> bool) -> Option<String> {
    let part = |(key, unit)| Some(counted(parts[key].as_f64().filter(|count| is_shown(*count))?, unit));
    let shown: Vec<String> = [("gpus", "GPU"), ("cpus", "CPU")].into_iter().filter_map(part).collect();
    (!shown.is_empty()).then(|| shown.join(" and "))
}

fn limit(limit: &Value) -> Option<String> {
    in_words(limit, |_| true)
}

fn amounts(resources: &Value) -> Option<String> {
    in_words(resources, |count| count > 0.0)
}

fn client(share: &Value) -> Vec<String> {
    let source = if share["has_own_limit"] == true { "" } else { " (default)" };
    vec![
        if share["client"].is_null() { "(no token)".to_owned() } else { cell(&share["client"]) },
        number(&share["held"]["gpus"]),
        number(&share["held"]["cpus"]),
        cell(&amounts(&share["preemptible"]).into()),
        limit(&share["limit"]).map_or_else(|| "none".to_owned(), |limit| limit + source),
    ]
}

fn worker(worker: &Value) -> Vec<String> {
    let name = if worker["name"].is_null() { short_ids(&cell(&worker["id"])) } else { cell(&worker["name"]) };
    let [total, held, free] = ["total", "held", "free"].map(|part| number(&worker["usage"][part]["gpus"]));
    let free_cpus = number(&worker["usage"]["free"]["cpus"]);
    vec![name, cell(&worker["state"]), total, held, free, free_cpus, cell(&worker["gpu_model"])]
}

fn place(place: &Value) -> Vec<String> {
    let [ahead, id, name, client] = ["ahead", "job_id", "name", "client"].map(|key| cell(&place[key]));
    let preemptible = if place["preemptible"] == true { "yes" } else { "no" }.to_owned();
    vec![ahead, id, name, client, number(&place["needs"]["gpus"]), number(&place["needs"]["cpus"]), preemptible]
}

/// A table under a title; nothing if it would be empty.
fn table(title: &str, headings: &[&str], items: &Value, row: fn(&Value) -> Vec<String>) -> Result<(), Failure> {
    let rows: Vec<_> = items.as_array().into_iter().flatten().map(row).collect();
    if rows.is_empty() {
        return Ok(());
    }
    output::line(&format!("\n{title}:"))?;
    output::table(headings, rows)
}

fn say_omitted(count: &Value, noun: &str) {
    if let Some(count @ 1..) = count.as_u64() {
        say(&format!("not listed: {}", counted(count, noun)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_that_are_neither_held_nor_free_have_a_reason() {
        let told = |free: u32| usage(&json!({"total": {"gpus": 4}, "held": {"gpus": 1}, "free": {"gpus": free}}));
        assert_eq!(told(3), "The cluster has 4 GPUs: 1 held, 3 free.");
        assert!(told(1).ends_with("1 held, 1 free, 2 on workers that have no free slot or take no jobs."));
    }
}
