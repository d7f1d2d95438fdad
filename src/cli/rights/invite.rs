//! `invite`: one line for each person, and how the other commands read that line.

use std::io::Read;
use std::path::Path;

use ciro_base::{operator_files, text_input};
use ciro_bodies::job::JobList;
use ciro_domain::access::Invitation;
use serde_json::{Value, json};

use super::wheel;
use crate::Remote;
use crate::cluster::members::{rows, seconds};
use crate::connection::client::{Call, Client, fresh};
use crate::connection::cluster_addresses::Addresses;
use crate::connection::credential::tidy;
use crate::connection::node_url;
use crate::error::{Failure, Kind};
use crate::money::booked_amount::BookedAmount;
use crate::money::currency;
use crate::terminal::output::{self, say};

/// Number of bytes that are read of an invitation's file, which may be a whole mail.
const FILE_MAX: u64 = 1 << 20;

const COLUMNS: &[(&str, &str)] =
    &[("name", "name"), ("for", "role"), ("state", "state"), ("used by", "used_by"), ("expires", "expires_at")];

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("budget").multiple(true))]
pub struct Args {
    /// The person, and the client of that person's jobs. Repeat the command for each further machine
    #[arg(required_unless_present = "list")]
    name: Option<String>,
    /// Only admit a worker
    #[arg(long, conflicts_with = "client_only")]
    worker_only: bool,
    /// Only give a token
    #[arg(long)]
    client_only: bool,
    /// The worker also becomes trusted
    #[arg(long, conflicts_with = "client_only")]
    trusted: bool,
    /// The person's balance pays for the jobs of all tokens of that name, as after `balance bind`
    #[arg(long, conflicts_with = "worker_only", group = "budget")]
    prepaid: bool,
    /// As --prepaid, with a first credit such as 10EUR. A name that has had credit gets none
    #[arg(long, value_name = "AMOUNT", conflicts_with = "worker_only", group = "budget")]
    credit: Option<BookedAmount>,
    /// With --prepaid or --credit: the highest price of jobs that name none. Required unless there is a default
    #[arg(long, value_name = "AMOUNT", requires = "budget")]
    max_price: Option<BookedAmount>,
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
    add_budget(args, &mut body, &client).await?;
    let has_had_jobs = !args.worker_only && has_had_jobs(name, &client).await?;
    // Nobody has the secrets of an invitation whose answer was lost, so making another one is safe.
    let answer = client.call(&Call::post("/invitations").body(body).idempotent()).await?.body;
    if has_had_jobs {
        say(&format!(
            "warning: {name} has had jobs. Whoever uses this line can read them, and their results and files"
        ));
    }
    if args.credit.is_some() && answer["credited"] == false {
        say(&format!(
            "warning: {name} has had credit before, so none was added. See `balance show`, and use `balance credit`"
        ));
    }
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

async fn add_budget(args: &Args, body: &mut Value, client: &Client) -> Result<(), Failure> {
    if !args.prepaid && args.credit.is_none() {
        return Ok(());
    }
    let currency = currency::fetch(client).await?;
    body["prepaid"] = true.into();
    for (field, flag, amount) in [("credit", "--credit", &args.credit), ("max_price", "--max-price", &args.max_price)] {
        if let Some(amount) = amount {
            body[field] = amount.resolve(flag, currency.as_ref())?.to_string().into();
        }
    }
    Ok(())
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

/// Warns if these URLs of nodes work only on the nodes' own machine.
pub fn warn_of_loopback(urls: &Value) {
    let is_loopback = |url: &str| node_url::parse(url).is_ok_and(|url| node_url::is_loopback(&url));
    if texts(urls).all(is_loopback) {
        say("warning: the API listens only on loopback. For clients on other machines, set api.bind = \
             \"0.0.0.0:8080\" in the node's configuration, and restart it");
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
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
