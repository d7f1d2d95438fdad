//! `job …`: submit, show, wait for and cancel jobs.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::client::{Call, Client, fresh, job_path};
use super::error::{Failure, Kind};
use super::pages::pages;
use super::submission_log::interrupted;
use super::suggested::Suggested;
use super::wait::{Limit, STATES, judge};
use super::{Remote, award, download, explain, history, idle, output, receipt, submit, watch};

/// How long an interrupted command may ask for the jobs that have ended.
const LAST_LOOK: Duration = Duration::from_secs(2);

/// Number of parallel cancellations.
const CANCELLED_AT_ONCE: usize = 32;

/// The columns of a list of jobs.
pub(super) const COLUMNS: &[(&str, &str)] = &[
    ("id", "id"),
    ("type", "type"),
    ("state", "state"),
    ("priority", "priority"),
    ("attempt", "attempt"),
    ("worker", "worker_id"),
    ("price", "price"),
    ("submitted", "submitted_at"),
    ("finished", "finished_at"),
];

/// The columns of a list of finished jobs.
const ENDED_COLUMNS: &[(&str, &str)] = &[
    ("id", "id"),
    ("type", "type"),
    ("state", "state"),
    ("error", "error.code"),
    ("attempt", "attempt"),
    ("worker", "worker_id"),
    ("price", "price"),
    ("finished", "finished_at"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Submit a job, or one job for each of several files
    Submit(Box<submit::Args>),
    /// Show all fields of a job
    Get {
        /// The job's id
        id: String,
    },
    /// List unfinished jobs, newest first; --state all includes finished ones
    List(ListArgs),
    /// Cancel jobs that have not ended
    Cancel {
        /// Ids of the jobs
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Retry a failed job with a new limit of attempts
    Retry {
        /// The job's id
        id: String,
    },
    /// Wait until jobs have ended; exit code 5 unless all completed
    Wait {
        /// Ids of the jobs
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        /// Maximum time to wait in seconds; exit code 6 after that
        #[arg(long, value_name = "SECONDS", default_value_t = 300)]
        timeout: u64,
    },
    /// Write a job's output unchanged, after comparing it with the digest that its worker signed
    Result {
        /// The job's id
        id: String,
        /// Write the output to a file, which is created only if the output is complete and correct; - is standard output
        #[arg(long, short, value_name = "PATH")]
        output: Option<PathBuf>,
    },
    /// Explain why a job is in its current state
    Explain {
        /// The job's id
        id: String,
    },
    /// Verify the awards of a job from its record: costs, winner, and the winner's signature
    VerifyAward {
        /// The job's id
        id: String,
    },
    /// Print the receipt of a completed job in JSON; `ciro-coordinator verify` checks it without any node
    #[command(args(idle(&["json"])))]
    Receipt {
        /// The job's id
        id: String,
    },
    /// Follow a job until it ends; without an id, follow all events
    Watch {
        /// The job's id
        id: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Only jobs in this state
    #[arg(long, value_parser = Suggested(STATES))]
    state: Option<String>,
    /// Only jobs of this type
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Only jobs of the worker with this peer id
    #[arg(long, value_name = "ID")]
    worker: Option<String>,
    /// Only jobs of this client: its address on chain, or the client that its token names
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    /// Only jobs with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Only jobs submitted at or after this time: RFC 3339, or a day in UTC
    #[arg(long, value_name = "TIME", value_parser = history::time)]
    since: Option<String>,
    /// Only jobs that ended before this time
    #[arg(long, value_name = "TIME", value_parser = history::time)]
    until: Option<String>,
    /// Finished jobs, last ended first, including those that only the history in PostgreSQL has
    #[arg(long)]
    history: bool,
    /// Only failed jobs that can be retried, see `job retry`
    #[arg(long)]
    dead: bool,
    /// Maximum number of jobs to show
    #[arg(long, default_value_t = 50)]
    limit: usize,
    /// All jobs, including archived ones
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    match command {
        Command::Submit(args) => submit::run(*args, &client, remote).await,
        Command::Get { id } => show(&client, &fresh(&job_path(&id)), remote).await,
        Command::List(args) => list(&client, args, remote).await,
        Command::Cancel { ids } => cancel_all(&client, &ids, remote).await,
        Command::Retry { id } => retry(&client, &id, remote).await,
        Command::Wait { ids, timeout } => {
            wait_all(&client, &ids, Limit::new(Duration::from_secs(timeout)), remote).await
        }
        Command::Result { id, output } => download::result(&client, &id, output, remote).await,
        Command::Explain { id } => {
            let answer = client.call(&fresh(&format!("{}/explain", job_path(&id)))).await?.body;
            if remote.json { output::json(&answer) } else { explain::show(&answer) }
        }
        Command::VerifyAward { id } => award::verify(&client, &id, remote).await,
        Command::Receipt { id } => receipt::fetch(&client, &id).await,
        Command::Watch { id: Some(id) } => watch::job(&client, &id, remote.json).await,
        Command::Watch { id: None } => watch::everything(&client, remote.json).await,
    }
}

async fn show(client: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let answer = client.call(call).await?;
    if remote.json { output::json(&answer.body) } else { output::thing(&answer.body) }
}

async fn list(client: &Client, args: ListArgs, remote: &Remote) -> Result<(), Failure> {
    let dead = args.dead.then(|| "true".to_owned());
    let filters = [
        ("state", &args.state),
        ("dead", &dead),
        ("type", &args.kind),
        ("worker", &args.worker),
        ("client", &args.client),
        ("tag", &args.tag),
        ("since", &args.since),
        ("until", &args.until),
    ];
    let call = filters
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_ref()?)))
        .fold(fresh("/jobs"), |call, (name, value)| call.query(name, value));
    if args.history {
        let limit = if args.all { usize::MAX } else { args.limit };
        return pages(client, &call.query("order", "ended"), "jobs", limit).await?.show("jobs", ENDED_COLUMNS, remote);
    }
    let jobs = if args.all {
        let mut jobs = pages(client, &call, "jobs", usize::MAX).await?;
        jobs.items.sort_by_cached_key(|job| Reverse(job["submitted_index"].as_u64()));
        jobs
    } else {
        match pages(client, &call.clone().query("order", "newest"), "jobs", args.limit).await {
            // A node of an earlier version supports only one order.
            Err(failure) if failure.message.ends_with("(unknown_parameter)") => {
                pages(client, &call, "jobs", args.limit).await?
            }
            jobs => jobs?,
        }
    };
    jobs.show("jobs", COLUMNS, remote)
}

/// Cancels jobs. After an error it continues with the others, and returns the first error at the end.
async fn cancel_all(client: &Client, ids: &[String], remote: &Remote) -> Result<(), Failure> {
    if let [id] = ids {
        return cancel(client, id, remote).await;
    }
    let one = |id: &String| {
        let id = id.clone();
        async move { cancelled(client, &id).await.map(|job| (id, job)) }
    };
    let answers: Vec<_> = stream::iter(ids.iter().map(one)).buffered(CANCELLED_AT_ONCE).collect().await;
    let (done, failed): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    let done: Vec<(String, Value)> = done.into_iter().filter_map(Result::ok).collect();
    if remote.json {
        output::json(&json!({ "jobs": done.iter().map(|(_, job)| job).collect::<Vec<_>>() }))?;
    } else {
        done.iter().try_for_each(|(id, _)| output::line(&format!("{id} cancelled")))?;
    }
    let count = failed.len();
    match failed.into_iter().find_map(Result::err) {
        None => Ok(()),
        Some(first) => {
            let message =
                format!("{count} of {} jobs were not cancelled; the first error: {}", ids.len(), first.message);
            Err(Failure { message, ..first })
        }
    }
}

async fn cancel(client: &Client, id: &str, remote: &Remote) -> Result<(), Failure> {
    let job = cancelled(client, id).await?;
    if remote.json { output::json(&job) } else { output::line(&format!("{id} cancelled")) }
}

/// Cancels a job and returns it.
async fn cancelled(client: &Client, id: &str) -> Result<Value, Failure> {
    let answer = match client.call(&Call::delete(job_path(id))).await {
        // If the first attempt had its effect, its repetition is refused. So the state of the job decides.
        Err(refused) if refused.kind == Kind::Refused => {
            let now = client.call(&fresh(&job_path(id))).await;
            now.ok().filter(|job| job.body["state"] == "cancelled").ok_or(refused)?
        }
        answer => answer?,
    };
    Ok(answer.body)
}

async fn retry(client: &Client, id: &str, remote: &Remote) -> Result<(), Failure> {
    let answer = client.call(&Call::post(format!("{}/retry", job_path(id))).idempotent()).await?;
    let state = output::cell(&answer.body["state"]);
    if remote.json { output::json(&answer.body) } else { output::line(&format!("{id} {state}")) }
}

async fn wait_all(client: &Client, ids: &[String], limit: Limit, remote: &Remote) -> Result<(), Failure> {
    let wait = |limit| submit::wait_for(client, ids.iter().map(|id| (id.clone(), None)).collect(), limit);
    let (jobs, is_interrupted) = tokio::select! {
        jobs = wait(limit) => (jobs, false),
        // The jobs that have ended so far are shown, if the cluster still answers.
        () = interrupted() => {
            let jobs = tokio::time::timeout(LAST_LOOK, wait(Limit::new(Duration::ZERO))).await;
            (jobs.unwrap_or_default(), true)
        }
    };
    let (ended, failed): (Vec<_>, Vec<_>) = jobs.into_iter().partition(Result::is_ok);
    let ended: Vec<Value> = ended.into_iter().filter_map(Result::ok).collect();
    // The jobs that have ended are shown even if others failed.
    match ended.as_slice() {
        [] => {}
        [job] if remote.json && ids.len() == 1 => output::json(job)?,
        jobs if remote.json => output::json(&json!({ "jobs": jobs }))?,
        jobs => output::list(jobs, COLUMNS)?,
    }
    if is_interrupted {
        let message = format!("interrupted; {} of {} jobs have ended", ended.len(), ids.len());
        return Err(Failure::new(Kind::Interrupted, message));
    }
    match failed.into_iter().find_map(Result::err) {
        Some(failure) => Err(failure),
        None => judge(&ended),
    }
}
