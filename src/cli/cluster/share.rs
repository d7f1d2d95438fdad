//! `share …`: the limits of clients, and who holds the cluster's GPUs and CPUs.

use ciro_bodies::access::Me;
use ciro_bodies::inputs::ResourcesBody;
use ciro_bodies::shares::{ClientBody, LimitBody, LimitInForce, MachineBody, PlaceBody, SharesBody, Usage};
use serde_json::{Value, json};

use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::connection::typed::Typed;
use crate::error::Failure;
use crate::error::printable;
use crate::terminal::output::{self, counted, or_dash, say};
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

type Show = fn(Value) -> Result<(), Failure>;

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let (call, show): (Call, Show) = match command {
        Command::List => (fresh("/shares"), |answer| show_all(&Typed::of(answer)?.body)),
        Command::Set { whose: Whose { client, default }, gpus, cpus } => {
            let body = json!({"client": client, "default": default, "gpus": gpus, "cpus": cpus});
            (Call::post("/shares/set").body(body).idempotent(), show_change)
        }
        Command::Unset(Whose { client, default }) => {
            (Call::post("/shares/unset").body(json!({"client": client, "default": default})).idempotent(), show_change)
        }
        Command::Public => (visibility(true), |_| show_visibility(true)),
        Command::Private => (visibility(false), |_| show_visibility(false)),
    };
    let client = remote.client()?;
    let answer = client.call(&call).await?;
    warn_if_limits_can_be_avoided(&Typed::of(answer.body.clone())?.body, &client).await;
    if remote.json { output::json(&answer.body) } else { show(answer.body) }
}

async fn warn_if_limits_can_be_avoided(shares: &SharesBody, client: &Client) {
    let of_clients = shares.clients.iter().map(|share| &share.limit);
    let has_limits = of_clients.chain([&shares.default_limit]).any(|parts| limit(parts).is_some());
    if has_limits && client.read::<Me>(&Call::get("/access/me")).await.is_ok_and(|me| !me.required) {
        say("warning: the cluster also takes jobs without a token, which have no limit: run `access require`");
    }
}

pub fn visibility(is_public: bool) -> Call {
    Call::post("/shares/visibility").body(json!({ "public": is_public })).idempotent()
}

/// The shares, for a command that works without them.
pub async fn fetch(client: &Client) -> Option<SharesBody> {
    Some(client.read(&Call::get("/shares")).await.ok()?.body)
}

fn show_change(answer: Value) -> Result<(), Failure> {
    let LimitInForce { client, limit } = Typed::of(answer)?.body;
    show_limit(client.as_deref(), &limit)
}

fn show_limit(client: Option<&str>, parts: &LimitBody) -> Result<(), Failure> {
    output::line(&match (client.map(printable), limit(parts)) {
        (None, Some(limit)) => format!("The default limit is {limit}."),
        (None, None) => "There is no default limit.".to_owned(),
        (Some(client), Some(limit)) => format!("{client} has a limit of {limit}."),
        (Some(client), None) => format!("{client} has no limit."),
    })
}

fn show_visibility(is_public: bool) -> Result<(), Failure> {
    output::line(match is_public {
        true => "Clients see each other's names, holdings and limits. Their jobs stay private.",
        false => "A client sees only its own holdings and limit.",
    })
}

fn show_all(shares: &SharesBody) -> Result<(), Failure> {
    show_holdings(shares)?;
    output::line("")?;
    show_limit(None, &shares.default_limit)?;
    show_visibility(shares.public)?;
    let headings = ["worker", "state", "GPUs", "held", "free", "free CPUs", "GPU model"];
    table("Workers", &headings, &shares.workers, worker)?;
    say_omitted(shares.workers_omitted, "worker");
    table("Queue", &["ahead", "job", "name", "client", "GPUs", "CPUs", "preemptible"], &shares.queue, place)?;
    let unlisted = shares.waiting.saturating_sub(shares.queue.len());
    if unlisted > 0 {
        let jobs = counted(unlisted, "waiting job");
        say(&format!("not listed: {jobs}, perhaps for a limit. `job list --state pending` has the reasons"));
    }
    Ok(())
}

/// Shows how much of the cluster is in use, and by whom.
pub fn show_holdings(shares: &SharesBody) -> Result<(), Failure> {
    let own = shares.own.as_ref().map(own_share).unwrap_or_default();
    output::paragraph(format!("{} {own}", usage(&shares.cluster)).trim_end())?;
    table("Clients", &["client", "GPUs", "CPUs", "preemptible", "limit", "GPUs busy"], &shares.clients, client)?;
    say_omitted(shares.clients_omitted, "client");
    Ok(())
}

fn usage(Usage { total, held, free }: &Usage) -> String {
    let has_gpus = total.gpus > 0;
    let [total, held, free] = [total, held, free].map(|part| if has_gpus { part.gpus.into() } else { part.cpus });
    let rest = match ((total - held - free) * 1e3).round() / 1e3 {
        rest if rest > 0.0 => format!(", {rest} on workers that have no free slot or take no jobs"),
        _ => String::new(),
    };
    let total = counted(total, if has_gpus { "GPU" } else { "CPU" });
    format!("The cluster has {total}: {held} held, {free} free{rest}.")
}

fn own_share(own: &ClientBody) -> String {
    let held = amounts(&own.held).unwrap_or_else(|| "nothing".to_owned());
    let preemptible = amounts(&own.preemptible).map(|part| format!(" ({part} preemptible)")).unwrap_or_default();
    let limit = limit(&own.limit).map_or_else(|| "you have no limit".to_owned(), |it| format!("your limit is {it}"));
    let busy = load(own).map(|load| format!(" The load of your GPUs is {load}.")).unwrap_or_default();
    format!("You hold {held}{preemptible}, and {limit}.{busy}")
}

/// Such as `4 GPUs and 1 CPU`.
fn in_words(gpus: Option<u32>, cpus: Option<f64>) -> Option<String> {
    let parts = [gpus.map(|count| counted(count, "GPU")), cpus.map(|count| counted(count, "CPU"))];
    parts.into_iter().flatten().reduce(|gpus, cpus| format!("{gpus} and {cpus}"))
}

fn limit(limit: &LimitBody) -> Option<String> {
    in_words(limit.gpus, limit.cpus.map(f64::from))
}

fn amounts(&ResourcesBody { gpus, cpus, .. }: &ResourcesBody) -> Option<String> {
    in_words((gpus > 0).then_some(gpus), (cpus > 0.0).then_some(cpus))
}

fn client(share: &ClientBody) -> Vec<String> {
    let source = if share.has_own_limit { "" } else { " (default)" };
    vec![
        printable(share.client.as_deref().unwrap_or("(no token)")),
        share.held.gpus.to_string(),
        share.held.cpus.to_string(),
        or_dash(amounts(&share.preemptible).as_deref()),
        limit(&share.limit).map_or_else(|| "none".to_owned(), |limit| limit + source),
        or_dash(load(share).as_deref()),
    ]
}

/// Such as `40% (1 idle)`.
fn load(share: &ClientBody) -> Option<String> {
    let percent = share.gpu_percent?;
    Some(if share.idle_gpus > 0 { format!("{percent}% ({} idle)", share.idle_gpus) } else { format!("{percent}%") })
}

fn worker(MachineBody { id, name, state, gpu_model, usage, owners_gpus, .. }: &MachineBody) -> Vec<String> {
    let name = printable(name.as_ref().unwrap_or(&short_ids(id)));
    let [total, held, free] = [&usage.total, &usage.held, &usage.free].map(|part| part.gpus.to_string());
    let of_owner =
        if *owners_gpus > 0 { format!(", owner uses {}", counted(*owners_gpus, "GPU")) } else { String::new() };
    vec![name, printable(state) + &of_owner, total, held, free, usage.free.cpus.to_string(), printable(gpu_model)]
}

fn place(PlaceBody { job_id, name, client, needs, preemptible, ahead }: &PlaceBody) -> Vec<String> {
    let [id, name, client] = [Some(&**job_id), name.as_deref(), client.as_deref()].map(or_dash);
    let preemptible = if *preemptible { "yes" } else { "no" }.to_owned();
    vec![ahead.to_string(), id, name, client, needs.gpus.to_string(), needs.cpus.to_string(), preemptible]
}

/// A table under a title; nothing if it would be empty.
fn table<T>(title: &str, headings: &[&str], items: &[T], row: fn(&T) -> Vec<String>) -> Result<(), Failure> {
    if items.is_empty() {
        return Ok(());
    }
    output::line(&format!("\n{title}:"))?;
    output::table(headings, items.iter().map(row).collect())
}

fn say_omitted(count: usize, noun: &str) {
    if count > 0 {
        say(&format!("not listed: {}", counted(count, noun)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_that_are_neither_held_nor_free_have_a_reason() {
        let cluster = |free: u32| json!({"total": {"gpus": 4}, "held": {"gpus": 1}, "free": {"gpus": free}});
        let told = |free| usage(&Typed::of(cluster(free)).unwrap().body);
        assert_eq!(told(3), "The cluster has 4 GPUs: 1 held, 3 free.");
        assert!(told(1).ends_with("1 held, 1 free, 2 on workers that have no free slot or take no jobs."));
    }
}
