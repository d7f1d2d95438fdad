//! `invite`: one line for each person, and how the other commands read that line.

use std::io::Read;
use std::path::Path;

use ciro_base::{operator_files, text_input};
use ciro_bodies::access::TicketList;
use ciro_bodies::job::JobList;
use ciro_domain::access::Invitation;
use serde_json::{Value, json};

use super::wheel;
use crate::Remote;
use crate::cluster::members::{rows, seconds};
use crate::connection::client::{Call, Client, fresh};
use crate::connection::cluster_addresses::Addresses;
use crate::connection::credential::tidy;
use crate::error::{Failure, Kind};
use crate::terminal::output::{self, say};

/// Number of bytes that are read of an invitation's file, which may be a whole mail.
const FILE_MAX: u64 = 1 << 20;

const COLUMNS: &[(&str, &str)] =
    &[("name", "name"), ("for", "role"), ("state", "state"), ("used by", "used_by"), ("expires", "expires_at")];

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The person, and the client of that person's jobs. For a further machine, repeat it with --worker-only
    #[arg(required_unless_present = "list")]
    name: Option<String>,
    /// Only admit a worker
    #[arg(long, conflicts_with_all = ["client_only", "budget"])]
    worker_only: bool,
    /// Only give a token
    #[arg(long)]
    client_only: bool,
    /// The worker also becomes trusted
    #[arg(long, conflicts_with = "client_only")]
    trusted: bool,
    #[command(flatten)]
    budget: super::budget::Args,
    /// This person already has that name. The line's token shares the name's balance, jobs, results and files
    #[arg(long)]
    same_person: bool,
    /// How long the line can be used: a number and s, m, h or d
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = seconds)]
    expires: u64,
    /// List the invitations instead, without their secrets
    #[arg(long, conflicts_with = "name")]
    list: bool,
}

pub async fn invite(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    let Some(name) = &args.name else {
        return rows(&client, &fresh("/invitations"), "invitations", COLUMNS, remote).await;
    };
    let only = args.worker_only.then_some("worker").or(args.client_only.then_some("client"));
    let mut body = json!({ "name": name, "only": only, "trusted": args.trusted, "ttl_secs": args.expires });
    if !args.worker_only {
        ensure_same_person(args, name, &client).await?;
        if let Some(budget) = args.budget.decide(name, true, &client).await? {
            body["prepaid"] = true.into();
            body["credit"] = json!(budget.credit);
            body["max_price"] = json!(budget.max_price);
        }
    }
    // Nobody has the secrets of an invitation whose answer was lost, so making another one is safe.
    let answer = client.call(&Call::post("/invitations").body(body).idempotent()).await?.body;
    if remote.json {
        addresses(args, &answer).warnings().for_each(|warning| say(&warning));
        return output::json(&answer);
    }
    output::line(&output::cell(&answer["invitation"]))?;
    say(&format!(
        "Send this line to {name} privately. Until {}, it works once for:",
        output::cell(&answer["expires_at"])
    ));
    if !args.client_only {
        say("  sudo ciro-worker join LINE       to offer a machine");
    }
    if !args.worker_only {
        say("  ciro-coordinator login LINE      to submit jobs; or Client(\"LINE\") in Python");
        say(&wheel::instructions());
    }
    warn_of_limits(args, &answer);
    Ok(())
}

/// Another person of that name would get the first one's results.
async fn ensure_same_person(args: &Args, name: &str, client: &Client) -> Result<(), Failure> {
    if args.same_person || !(has_token(name, client).await? || has_had_jobs(name, client).await?) {
        return Ok(());
    }
    let finding = format!("the name {name} is taken, and this line would share its balance, its jobs and their files");
    Err(Failure::usage(finding).hint(
        "for that same person, add --same-person, or --worker-only for a further PC. Otherwise choose another name",
    ))
}

/// An unused line counts too.
async fn has_token(name: &str, client: &Client) -> Result<bool, Failure> {
    let lines = client.read::<TicketList>(&fresh("/invitations")).await?.body.invitations;
    let is_invited = lines.iter().any(|line| line.name == name && line.role == "client" && line.state == "open");
    Ok(is_invited || super::token::tokens(client).await?.iter().any(|token| token.client == name))
}

async fn has_had_jobs(name: &str, client: &Client) -> Result<bool, Failure> {
    let call = fresh("/jobs").query("client", name).query("state", "all").query("limit", 1);
    match client.read::<JobList>(&call).await {
        Ok(answer) => Ok(!answer.jobs.is_empty()),
        // The invitation itself gets the better answer to a wrong name or token.
        Err(failure) if failure.kind == Kind::Refused => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Those that the line's secrets need.
fn addresses(args: &Args, answer: &Value) -> Addresses {
    let mut addresses = Addresses::of(answer);
    addresses.urls.retain(|_| !args.worker_only);
    addresses.multiaddrs.retain(|_| !args.client_only);
    addresses
}

fn warn_of_limits(args: &Args, answer: &Value) {
    let addresses = addresses(args, answer);
    say(&format!("That person's machine must reach one of these hosts: {}", addresses.hosts().join(", ")));
    addresses.warnings().for_each(|warning| say(&warning));
    if answer["closed"] == false {
        say("warning: people without an invitation can also take part. To close the cluster, run `worker admission \
             closed` and `access require`");
    }
}

/// The line itself is ASCII, so the text around it may have any encoding.
fn mail_text(file: impl Read) -> std::io::Result<String> {
    let mut bytes = vec![];
    file.take(FILE_MAX).read_to_end(&mut bytes)?;
    Ok(text_input::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes)).into_owned())
}

/// The invitation that was typed, or the one in a file. `-` is standard input in both places.
pub fn read(typed: Option<&str>, file: Option<&Path>) -> Result<Invitation, Failure> {
    let file = if typed == Some("-") { Some(Path::new("-")) } else { file.filter(|_| typed.is_none()) };
    let text = match file {
        Some(path) => {
            let text = operator_files::open(path).and_then(mail_text);
            let shown = operator_files::shown_path(path).display();
            text.map_err(|error| Failure::usage(format!("read the invitation from {shown}: {error}")))?
        }
        None => typed.unwrap_or_default().to_owned(),
    };
    tidy(&text).parse().map_err(Failure::usage)
}
