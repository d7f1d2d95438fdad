//! `job …`: submit, show, wait for and cancel jobs.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::path::PathBuf;

use ciro_domain::JobState;

use serde_json::Value;

use super::groups::{self, Change, Selection};
use super::job_filters::{self, Filters};
use super::job_list::{COLUMNS, row};
use super::wait::Limit;
use super::{award, download, explain, logs, output_dir, receipt, watch};
use crate::connection::client::{Call, Client, fresh, job_path};
use crate::connection::names;
use crate::connection::pages::{Listed, pages};
use crate::connection::typed::{Job, Typed};
use crate::error::Failure;
use crate::submit::help::HelpByTopic as _;
use crate::submit::submission_log::until_interrupted;
use crate::terminal::output;
use crate::terminal::views;
use crate::{Remote, idle, submit};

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
    ("detail", "error.detail"),
];

const TYPE_COLUMNS: &[(&str, &str)] = &[
    ("type", "type"),
    ("workers", "workers"),
    ("ready", "ready_workers"),
    ("slots", "slots"),
    ("free", "free_slots"),
    ("downloads", "input_schemes"),
    ("images", "images"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Run a job: show its log on standard error, and write its output; exit code 5 unless it completed
    #[command(with_help_by_topic())]
    Run(Box<super::run::Args>),
    /// Submit a job, or one job for each of several files
    #[command(with_help_by_topic())]
    Submit(Box<submit::Args>),
    /// Show a job, with the reason if it waits or has failed
    Get {
        /// The job: its id, short id or name
        id: String,
    },
    /// List unfinished jobs, newest first; --state all includes finished ones
    List(ListArgs),
    /// Cancel jobs that have not ended
    Cancel(Selection),
    /// Retry failed jobs with a new limit of attempts
    Retry(Selection),
    /// Cancel all unfinished jobs that match filters, a thousand with each request
    CancelAll(job_filters::BulkArgs),
    /// Retry all failed jobs that match filters
    RetryAll(job_filters::BulkArgs),
    /// Run the completed jobs of a worker again on other workers, as new jobs
    Rerun(super::rerun::Args),
    /// Add up what jobs owe, including the checks of their results
    Cost {
        #[command(flatten)]
        jobs: Selection,
        /// A row for each worker: its jobs, and what they owe in total and on average
        #[arg(long)]
        by_worker: bool,
    },
    /// Count waiting and failed jobs by their reasons
    Summary(Filters),
    /// Wait until jobs have ended; exit code 5 unless all completed
    Wait {
        #[command(flatten)]
        jobs: Selection,
        /// Maximum time to wait, such as 90s or 2h; exit code 6 after that, or 3 if no node answers. By default 300 s,
        /// and --patience in an outage
        #[arg(long = "wait-timeout", value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
        timeout: Option<u64>,
    },
    /// Write a job's output unchanged, after comparing it with the digest that its worker signed
    Result {
        #[command(flatten)]
        jobs: Selection,
        /// Write the output to a file, which is created only if the output is complete and correct; - is standard output
        #[arg(long, short, value_name = "PATH")]
        output: Option<PathBuf>,
        /// Write each output to a file below this directory, named as the job is, or else by its id
        #[arg(long, value_name = "DIRECTORY", conflicts_with = "output")]
        output_dir: Option<PathBuf>,
        /// Replace files in --output-dir that have other contents
        #[arg(long, requires = "output_dir")]
        overwrite: bool,
        /// The newest checkpoint of one job, also while it runs: unpacked into --output-dir, or else as a tar archive
        #[arg(long, conflicts_with = "overwrite")]
        saved: bool,
        /// With --saved: the newest checkpoint that the job has given up, because attempts failed to start from it
        #[arg(long, requires = "saved")]
        given_up: bool,
        /// Write the bytes unchanged to a terminal too
        #[arg(long)]
        raw: bool,
    },
    /// Show the standard output and standard error of a job, running or ended
    Logs(logs::Args),
    /// List the job types that workers run
    Types,
    /// Explain why a job is in its current state
    Explain {
        /// The job: its id, short id or name
        id: String,
    },
    /// Verify the awards of a job from its record: costs, winner, and the winner's signature
    VerifyAward {
        /// The job: its id, short id or name
        id: String,
    },
    /// Print the receipt of a completed or metered job in JSON; `ciro-coordinator verify` checks it without any node
    #[command(args(idle(&["json"])))]
    Receipt {
        /// The job: its id, short id or name
        id: String,
    },
    /// Follow a job until it ends; without an id, follow all events
    Watch {
        /// The job: its id, short id or name
        id: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    filters: Filters,
    /// The oldest job first
    #[arg(long, conflicts_with_all = ["history", "all"])]
    oldest: bool,
    /// Finished jobs, last ended first, including those that only the history in PostgreSQL has
    #[arg(long)]
    history: bool,
    /// Maximum number of jobs to show
    #[arg(long, default_value_t = 50)]
    limit: usize,
    /// All jobs, without a limit
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

impl Command {
    /// Replaces names and short ids by whole ids.
    async fn resolve(&mut self, client: &Client) -> Result<(), Failure> {
        let (jobs, worker): (&mut [String], _) = match self {
            Self::Get { id }
            | Self::Explain { id }
            | Self::VerifyAward { id }
            | Self::Receipt { id }
            | Self::Watch { id: Some(id) }
            | Self::Logs(logs::Args { id, .. }) => (std::slice::from_mut(id), None),
            Self::Cancel(jobs)
            | Self::Retry(jobs)
            | Self::Cost { jobs, .. }
            | Self::Wait { jobs, .. }
            | Self::Result { jobs, .. } => (&mut jobs.ids, None),
            Self::List(ListArgs { filters, .. }) | Self::Summary(filters) => (&mut [], filters.worker.as_mut()),
            Self::CancelAll(args) | Self::RetryAll(args) => (&mut [], args.filters.worker.as_mut()),
            _ => return Ok(()),
        };
        let is_alone = jobs.len() == 1;
        for id in jobs {
            match names::job(client, id).await {
                Ok(whole) => *id = whole,
                Err(failure) if is_alone => return Err(failure),
                // The command continues with the other jobs, and counts this one as refused.
                Err(failure) => output::say(&failure.message),
            }
        }
        if let Some(id) = worker {
            *id = names::worker(client, id).await?;
        }
        Ok(())
    }

    fn shows_amounts(&self) -> bool {
        use Command::{Cost, Explain, Get, List, Run, Submit, Summary, Wait};
        matches!(
            self,
            Run(_) | Submit(_) | Get { .. } | List(_) | Cost { .. } | Summary(_) | Wait { .. } | Explain { .. }
        )
    }
}

pub async fn run(mut command: Command, remote: &Remote) -> Result<(), Failure> {
    match &command {
        Command::Run(args) if args.job.wants_short_help => return output::line(&submit::help::of_run()),
        Command::Submit(args) if args.job.wants_short_help => return output::line(&submit::help::of_submit()),
        _ => {}
    }
    let client = remote.client()?;
    command.resolve(&client).await?;
    if !remote.json && command.shows_amounts() {
        crate::money::currency::use_for_display(&client).await;
    }
    match command {
        Command::Run(args) => super::run::run(*args, &client, remote).await,
        Command::Submit(args) => submit::run(*args, &client, remote).await,
        Command::Get { id } if remote.is_for_a_person() => describe(&client, &id).await,
        Command::Get { id } => show(&client, &fresh(&job_path(&id)), remote).await,
        Command::List(args) => list(&client, args, remote).await,
        Command::Cancel(jobs) => groups::change(&client, &jobs, Change::Cancel, remote).await,
        Command::Retry(jobs) => groups::change(&client, &jobs, Change::Retry, remote).await,
        Command::Wait { jobs, timeout } => groups::wait(&client, &jobs, Limit::of_option(timeout), remote).await,
        Command::Result { jobs, output, output_dir, saved: true, given_up, raw, .. } => {
            let id = jobs.single().ok_or_else(|| Failure::usage("--saved takes the id of one job"))?;
            let (file, directory) = (output.as_deref(), output_dir.as_deref());
            until_interrupted(super::saved::fetch(&client, (id, given_up), file, directory, raw, remote)).await
        }
        Command::Result { jobs, output_dir: Some(directory), overwrite, .. } => {
            until_interrupted(output_dir::save_all(&client, &jobs, &directory, overwrite, remote)).await
        }
        Command::Result { jobs, output, raw, .. } => {
            let several = || Failure::usage("the outputs of several jobs need a directory").hint("set --output-dir");
            until_interrupted(download::result(&client, jobs.single().ok_or_else(several)?, output, raw, remote)).await
        }
        Command::Logs(args) => logs::run(args, &client, remote).await,
        Command::CancelAll(args) => job_filters::change_all(&client, "/jobs/cancel", &args, remote).await,
        Command::RetryAll(args) => job_filters::change_all(&client, "/jobs/retry", &args, remote).await,
        Command::Summary(filters) => summary(&client, &filters, remote).await,
        Command::Rerun(args) => super::rerun::run(args, &client, remote).await,
        Command::Cost { jobs, by_worker } => crate::money::cost::run(&client, &jobs, by_worker, remote).await,
        Command::Types => types(&client, remote).await,
        Command::Explain { id } => {
            let answer = client.call(&fresh(&format!("{}/explain", job_path(&id)))).await?.body;
            if remote.json { output::json(&answer) } else { explain::show(answer, &client).await }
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

async fn describe(client: &Client, id: &str) -> Result<(), Failure> {
    let job = client.job(id).await?;
    if job.state != JobState::Pending {
        return views::job(&job, None);
    }
    let why = client.read(&Call::get(format!("{}/explain", job_path(id)))).await?.body;
    views::job(&job, Some(explain::reason(&why)))
}

async fn summary(client: &Client, filters: &Filters, remote: &Remote) -> Result<(), Failure> {
    let mut answer = client.call(&filters.on(Call::get("/jobs/summary"))).await?.body;
    if remote.json {
        return output::json(&answer);
    } else if remote.is_for_a_person() {
        return views::summary(&Typed::of(answer)?.body);
    }
    // Scripts read a pipe by its lines and columns, so it gets no others than these.
    let mut shown = serde_json::json!({"counts": answer["counts"]});
    for kind in ["failed", "waiting"] {
        for group in answer[kind].as_array_mut().into_iter().flatten().filter_map(|group| group.as_object_mut()) {
            group.retain(|field, _| field != "example_name" && field != "example_error");
        }
        shown[kind] = answer[kind].take();
    }
    output::thing(&shown)
}

fn show_list(mut jobs: Listed, columns: &[(&str, &str)], remote: &Remote) -> Result<(), Failure> {
    if remote.json {
        return jobs.show_json("jobs");
    }
    let typed = Job::all(jobs.items)?;
    jobs.items = typed.iter().map(|job| row(job)).collect();
    if !remote.is_for_a_person() {
        return jobs.show("jobs", &[columns, &[("name", "name")]].concat(), remote);
    }
    views::jobs(&typed)?;
    jobs.say_more();
    Ok(())
}

async fn types(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let answer = client.call(&Call::get("/job-types")).await?.body;
    if remote.json {
        return output::json(&answer);
    }
    if let Some(omitted) = answer["omitted"].as_u64().filter(|omitted| *omitted > 0) {
        output::say(&format!("{omitted} types with fewer workers are not shown"));
    }
    output::list(answer["job_types"].as_array().map_or(&[], Vec::as_slice), TYPE_COLUMNS)
}

async fn list(client: &Client, args: ListArgs, remote: &Remote) -> Result<(), Failure> {
    let call = args.filters.on(fresh("/jobs"));
    if args.oldest {
        return show_list(pages(client, &call.query("order", "oldest"), "jobs", args.limit).await?, COLUMNS, remote);
    }
    if args.history {
        let limit = if args.all { usize::MAX } else { args.limit };
        return show_list(pages(client, &call.query("order", "ended"), "jobs", limit).await?, ENDED_COLUMNS, remote);
    }
    let jobs = if args.all {
        let mut jobs = pages(client, &call, "jobs", usize::MAX).await?;
        newest_first(&mut jobs);
        jobs
    } else {
        let newest = pages(client, &call.clone().query("order", "newest"), "jobs", args.limit).await?;
        if newest.next_cursor.is_none() && args.filters.may_be_archived() {
            with_archived(client, &call, newest, args.limit).await?
        } else {
            newest
        }
    };
    show_list(jobs, COLUMNS, remote)
}

/// Fills a list of the jobs in memory with archived ones, which only the list by id has.
async fn with_archived(client: &Client, call: &Call, mut jobs: Listed, limit: usize) -> Result<Listed, Failure> {
    let by_id = pages(client, call, "jobs", limit.saturating_add(1)).await?;
    let id = |it: &Value| output::cell(&it["id"]);
    let known: HashSet<String> = jobs.items.iter().map(id).collect();
    jobs.items.extend(by_id.items.into_iter().filter(|it| !known.contains(&id(it))));
    if jobs.items.len() > limit {
        jobs.items.truncate(limit);
        jobs.next_cursor = Some(by_id.next_cursor.unwrap_or_default());
    }
    newest_first(&mut jobs);
    Ok(jobs)
}

fn newest_first(jobs: &mut Listed) {
    jobs.items.sort_by_cached_key(|it| Reverse(it["submitted_index"].as_u64()));
}
