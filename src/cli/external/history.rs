//! `history …`: the history of jobs in PostgreSQL.

use std::time::Duration;

use ciro_base::clock;
use ciro_database as database;
use ciro_domain::basics::plural::{counted, counted_as};
use serde_json::{Value, json};

use crate::connection::client::{Call, Client, fresh};
use crate::error::{Failure, Kind};
use crate::terminal::output;
use crate::terminal::output::say;
use crate::terminal::suggested::Suggested;
use crate::{Remote, idle};

/// Ids of differing jobs that are shown.
const SHOWN_MAX: usize = 20;

const COUNTS: &[(&str, &str)] = &[
    ("completed", "completed"),
    ("failed", "failed"),
    ("cancelled", "cancelled"),
    ("mean wait ms", "wait_ms_mean"),
    ("mean run ms", "run_ms_mean"),
    ("max run ms", "run_ms_max"),
    ("price", "price"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// The progress of the database, what it lacks, and alarms with what to do
    Status,
    /// Count finished jobs, with their times and prices
    Stats(StatsArgs),
    /// Compare the finished jobs of a node with the database; exit code 7 if they differ
    Check,
    /// Write the jobs that the nodes keep to the database again, which is harmless
    Rewind {
        /// Only jobs that ended at or after this time: RFC 3339, a day in UTC, or an age such as 2h
        #[arg(long, value_name = "TIME", value_parser = time)]
        since: Option<String>,
    },
    /// Print the SQL that makes the tables. Nodes run it themselves
    #[command(args(idle(&["node", "patience", "json"])))]
    Schema,
}

#[derive(Debug, clap::Args)]
pub struct StatsArgs {
    /// One row for each type, client, worker or error code; failure is the type with its error and exit code
    #[arg(long, value_name = "WHAT", value_parser = Suggested(&["type", "client", "worker", "error", "failure"]))]
    by: Option<String>,
    /// Only the one with this name
    #[arg(long, requires = "by")]
    name: Option<String>,
    /// Rows for each hour, day or month, in UTC
    #[arg(long, value_parser = Suggested(&["hour", "day", "month"]))]
    step: Option<String>,
    /// Only jobs that ended in the hour of this time, or later: RFC 3339, a day in UTC, or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<String>,
    /// Only jobs that ended in hours that begin before this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<String>,
}

/// A day stands for its start in UTC. Nodes check all other forms.
pub(crate) fn time(text: &str) -> Result<String, !> {
    if let Some(ms) = ciro_base::text_input::parse_duration(text, 1) {
        return Ok(ciro_submission::json_format::time(ciro_domain::Timestamp(
            ciro_base::clock::now().0.saturating_sub(ms),
        )));
    }
    let is_day = text.len() == "2030-01-31".len() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    Ok(if is_day { format!("{text}T00:00:00Z") } else { text.to_owned() })
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    match command {
        Command::Status => {
            let status = remote.client()?.call(&Call::get("/history/status")).await?.body;
            if remote.json { output::json(&status) } else { output::thing(&status) }
        }
        Command::Stats(args) => stats(&args, remote).await,
        Command::Check => check(&remote.client()?, remote).await,
        Command::Rewind { since } => {
            let call = Call::post("/history/rewind").body(json!({ "since": since })).idempotent();
            let answer = remote.client()?.call(&call).await?.body;
            if remote.json { output::json(&answer) } else { output::line("the leader writes these jobs again") }
        }
        Command::Schema => output::bytes(database::schema_text("ciro").as_bytes()),
    }
}

async fn stats(args: &StatsArgs, remote: &Remote) -> Result<(), Failure> {
    let given =
        [("by", &args.by), ("name", &args.name), ("step", &args.step), ("since", &args.since), ("until", &args.until)];
    let given = given.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
    let call = given.fold(Call::get("/history/stats"), |call, (name, value)| call.query(name, value));
    let client = remote.client()?;
    let answer = client.call(&call).await?.body;
    if remote.json {
        return output::json(&answer);
    }
    crate::money::currency::use_for_display(&client).await;
    let mut rows = answer["rows"].as_array().cloned().unwrap_or_default();
    let length = match args.step.as_deref() {
        Some("month") => "2030-01".len(),
        Some("day") => "2030-01-31".len(),
        _ => "2030-01-31T12:00".len(),
    };
    rows.iter_mut().for_each(|row| row["step"] = json!(row["at"].as_str().and_then(|at| at.get(..length))));
    let keys = [args.step.as_deref().map(|step| (step, "step")), args.by.as_deref().map(|by| (by, "name"))];
    let has_names = rows.iter().any(|row| row["worker_name"].is_string());
    let has_payments = rows.iter().any(|row| row["from_balances"].as_str().is_some_and(|paid| paid != "0"));
    let mut columns: Vec<_> = keys.into_iter().flatten().chain(COUNTS.iter().copied()).collect();
    columns.extend(has_payments.then_some(("from balances", "from_balances")));
    columns.extend(has_names.then_some(("name", "worker_name")));
    output::list(&rows, &columns)?;
    if answer["truncated"] == true {
        say(&format!("only the first {} rows are shown: use a larger --step, --name, or less time", rows.len()));
    }
    say(&format!("complete until {}", output::cell(&answer["complete_until"])));
    Ok(())
}

async fn check(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let unwritten = wait_for_writer(client, remote.patience()).await?;
    let (mut compared, mut differing, mut call) = (0, Vec::new(), fresh("/history/check"));
    let bar = output::progress(0, "comparing");
    let complete_until = loop {
        let mut part = client.call(&call).await?.body;
        compared += part["compared"].as_u64().unwrap_or(0);
        differing.extend(part["differing"].as_array().into_iter().flatten().map(output::cell));
        bar.set_message(format!("comparing: {} so far", counted(compared, "job")));
        let Some(cursor) = part["next_cursor"].as_str() else { break part["complete_until"].take() };
        call = fresh("/history/check").query("cursor", cursor);
    };
    bar.finish_and_clear();
    if remote.json {
        output::json(&json!({ "compared": compared, "differing": differing, "complete_until": complete_until }))?;
    } else {
        differing.iter().take(SHOWN_MAX).try_for_each(|id| output::line(id))?;
        let until = output::cell(&complete_until);
        let differ = counted_as(differing.len(), "differs", "differ");
        output::line(&format!("compared {} that ended before {until}: {differ}", counted(compared, "job")))?;
    }
    if unwritten > 0 {
        say(&format!("{unwritten} newer jobs were not written yet; `history status` shows why"));
    }
    let differ = Failure::new(Kind::Mismatch, "the database differs from the node");
    if differing.is_empty() { Ok(()) } else { Err(differ.hint("`history rewind` writes the node's jobs again")) }
}

/// Waits until the database has the jobs that had ended when this began. Returns how many it lacks after `limit`.
async fn wait_for_writer(client: &Client, limit: Duration) -> Result<u64, Failure> {
    let (begun, now) = (clock::instant(), ciro_submission::json_format::time(clock::now()));
    loop {
        let status: Value = client.call(&Call::get("/history/status")).await?.body;
        let unwritten = status["unwritten"].as_u64().unwrap_or(0);
        let is_current = status["complete_until"].as_str().is_some_and(|until| *until >= *now);
        if status["lag_ms"] == 0 || is_current || status["state"] == "disabled" {
            return Ok(0);
        }
        if begun.elapsed() >= limit {
            return Ok(unwritten);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
