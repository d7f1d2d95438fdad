//! `job run`: submits one job, shows its log, and writes its output.
//!
//! Standard output gets the job's output and nothing else, so the command can stand in a pipeline.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_base::files::parent;
use ciro_bodies::job_error::ErrorBody;
use ciro_bodies::job_result::ResultBody;
use ciro_bodies::job_status::JobStatus;
use ciro_domain::JobState;

use super::awaited_end::AwaitedEnd;
use super::download;
use super::logs::{Log, Style};
use super::wait::{self, Limit};
use crate::Remote;
use crate::connection::client::{Client, job_path};
use crate::connection::typed::{Job, Typed};
use crate::error::printable;
use crate::error::{Failure, Kind};
use crate::submit::submission_log::interrupted;
use crate::submit::{self, JobArgs};
use crate::terminal::output::{self, say};

#[derive(Debug, clap::Args)]
#[group(id = "run")]
#[command(after_help = "Examples:\n  ciro-coordinator job run --type sha256 README.md\n  \
    ciro-coordinator job run --type transcode clip.mov --output clip.mp4\n  \
    ciro-coordinator job run --image python:3 --attach fit.py -- python fit.py\n  \
    sort words | ciro-coordinator job run --type wordcount - --output count.txt")]
pub struct Args {
    #[command(flatten)]
    pub job: JobArgs,
    /// Write the output to a file, which is created only if the output is complete and correct
    #[arg(long, short, value_name = "PATH")]
    output: Option<PathBuf>,
    /// Unpack the output of a container, or of a command with {outputs}, into this directory, which must be new or empty
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "output")]
    output_dir: Option<PathBuf>,
    /// Maximum time to wait, such as 90s or 2h; exit code 6 after that, and the job continues. By default no limit
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    wait_timeout: Option<u64>,
    /// Write the output unchanged to a terminal too
    #[arg(long)]
    raw: bool,
}

pub async fn run(args: Args, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let to = args.output.filter(|path| path != Path::new("-"));
    to.as_deref().map_or(Ok(()), check_destination)?;
    let directory = args.output_dir.as_deref().map(download::empty_directory).transpose()?;
    let end = AwaitedEnd::default();
    let job = submit::one(&args.job, directory.is_some(), &end, client).await?;
    let id = job.id();
    say(&format!("job {id} was accepted"));
    let limit = args.wait_timeout.map(|secs| Duration::from_secs(secs.min(u32::MAX.into())));
    let work = async {
        let (ended, result) = tokio::select! {
            ended = follow(client, &id, &job, &end, limit.is_some()) => ended?,
            never = say_progress(client, &id), if std::io::stderr().is_terminal() => match never {},
            never = wait::say_why_it_waits(client, Some(&id)) => match never {},
            () = tokio::time::sleep(limit.unwrap_or_default()), if limit.is_some() => {
                return Err(left(Kind::Timeout, "the time to wait is over", &id));
            }
        };
        wait::judge(&[ended])
            .map_err(|failure| failure.hint(format!("`ciro-coordinator job logs {id}` shows its log")))?;
        let result = match result {
            Some(result) => result,
            None => download::read_result(client, &id).await?,
        };
        if let Some(directory) = &directory {
            download::Wanted::of(&id, &result)?.save_or_unpack(client, directory, Some("output")).await?;
            return if remote.json { output::json(&result.raw) } else { Ok(()) };
        }
        download::deliver(client, &id, &result, to.as_deref(), args.raw, remote).await
    };
    tokio::select! {
        done = work => done,
        () = interrupted() => Err(left(Kind::Interrupted, "interrupted", &id)),
    }
}

/// Refuses a path that can not be written, before the job costs time and money.
fn check_destination(path: &Path) -> Result<(), Failure> {
    match path {
        _ if path.is_dir() => Err(Failure::usage(format!("{} is a directory: name a file in it", path.display()))),
        _ if path.metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidFilename) => {
            Err(Failure::usage(format!("the name {} is too long", path.display())))
        }

        _ if !parent(path).is_dir() => Err(Failure::usage(format!("there is no directory {}", parent(path).display()))),
        _ => Ok(()),
    }
}

/// Shows the log, and returns the job when it has ended, with its result if that came unasked. A log that can not be
/// shown does not fail the command.
async fn follow(
    client: &Client,
    id: &str,
    job: &Job,
    end: &AwaitedEnd,
    outlasts_outages: bool,
) -> Result<(Job, Option<Typed<ResultBody>>), Failure> {
    // Standard output must be read separately if it may be the result.
    let merges = job.container.as_ref().is_some_and(|container| container.outputs);
    let log = Log { client, id, stream: None, merges, tail: None, follow: true, style: Style::Messages };
    let shown = if job.redundancy == 1 { log.show_from(1).await } else { log.show(None).await };
    let is_shown = shown.is_ok();
    if let Some(failure) = shown.err().filter(|failure| !failure.has_code("unknown_attempt")) {
        say(&format!("warning: the log is not shown: {}", failure.message));
    }
    let (mut job, result) = match client.end_in(end).await {
        Some(ended) => ended,
        None => {
            let limit = Limit::none().outlasting_outages(outlasts_outages);
            let ended = wait::wait(client, id, Some(job.submitted_index), limit).await;
            let advice = format!("the job was not cancelled\n       {}", next_steps(id));
            (ended.map_err(|failure| failure.hint(advice))?, None)
        }
    };
    super::checkpoint_warnings::warn(id, &job.checkpoint_warnings);
    // The other lines of the error are the end of the log, which stands right above.
    if is_shown
        && std::io::stderr().is_terminal()
        && let Some(ErrorBody { detail, .. }) = job.error.as_mut().filter(|error| error.code == "exit_code")
        && detail.lines().count() > 2
    {
        *detail = detail.lines().take(1).chain(detail.lines().last()).collect::<Vec<_>>().join(": ");
    }
    Ok((job, result))
}

/// The error of a command that stops waiting for its job.
fn left(kind: Kind, why: &str, id: &str) -> Failure {
    Failure::new(kind, format!("{why}; job {id} was not cancelled")).hint(next_steps(id))
}

fn next_steps(id: &str) -> String {
    let steps = [("follow it:      ", "logs -f"), ("get its output: ", "result"), ("cancel it:      ", "cancel")];
    steps.map(|(what, command)| format!("{what}ciro-coordinator job {command} {id}")).join("\n       ")
}

/// Prints the progress that the job reports, whenever it changes.
async fn say_progress(client: &Client, id: &str) -> ! {
    let (call, mut said) = (crate::connection::call::Call::get(format!("{}/status", job_path(id))), String::new());
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let Ok(status) = client.read::<JobStatus>(&call).await else { continue };
        let percent = status.progress.map(|part| format!(" {:.0} %", part * 100.0));
        let message = status.progress_message.as_ref().map(|text| format!(" {}", printable(text)));
        let now: String = percent.into_iter().chain(message).collect();
        if status.state == JobState::Running && !now.is_empty() && now != said {
            say(&format!("progress:{now}"));
            said = now;
        }
    }
}
