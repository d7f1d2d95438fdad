//! `ciro-sh -c LINE`: runs a line on a worker as if it had run here, so that `make` or `parallel` can use a cluster.
//!
//! The files that the line [names] go to the worker, and those that it has written [come back](changes).
//!
//! Invariants
//!
//! * The exit code is the line's, or [`FAILED`] if the line has not run or its files were not taken.
//! * Files are written only after the line has succeeded.
//! * A signal cancels the job.

mod changes;
mod names;
mod words;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ciro_blobs::archive;
use clap::Parser;
use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::changes::{Rules, Sent};
use self::names::Names;
use super::client::{Client, fresh, job_path};
use super::download::Wanted;
use super::error::{Failure, Kind, cannot};
use super::logs::{Log, Style};
use super::output::{self, say};
use super::submit::{self, JobArgs, Script};
use super::terminal_text::TerminalFilter;
use super::upload::{self, Content};
use super::{Remote, groups, screen, wait};

/// As for `docker run` and `timeout`.
const FAILED: u8 = 125;

const RUNNER: &str = include_str!("shell/runner.sh");

/// The job type of a worker that offers its own shell. Its command gets `{input}`, `{files}` and `{outputs}`.
pub(super) const JOB_TYPE: &str = "ciro_sh";

/// Runs a line on a worker as if it had run here
#[derive(Debug, Parser)]
#[command(name = "ciro-sh", version, disable_help_flag = true, args_override_self = true)]
#[command(override_usage = "ciro-sh [OPTIONS] -c LINE")]
struct Options {
    /// Also send this file or directory, although the line does not name it
    #[arg(long = "in", value_name = "PATH")]
    inputs: Vec<PathBuf>,
    /// Also take what the line writes at or below this path. Any worker may then replace those files
    #[arg(long = "out", value_name = "PATH")]
    results: Vec<PathBuf>,
    /// Drop the files that the line writes elsewhere, instead of failing
    #[arg(long)]
    drop_others: bool,
    /// Run the line with `bash -euo pipefail`, as Snakemake expects
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    remote: Remote,
}

const USAGE: &str = "\
Run a line on a worker as if it had run here

Usage: ciro-sh [OPTIONS] -c LINE

The files that LINE names are sent, and those that it writes come back.
CIRO_SH can have the options. Besides those of `job run`, there are:
      --image IMAGE  Run in this image; by default in the worker's own shell
      --in PATH      Also send this file or directory
      --out PATH     Also take what the line writes at or below this path
      --drop-others  Drop the files that it writes elsewhere, instead of failing
      --trusted      Use only trusted workers, which may change any named file
      --strict       Run the line with bash -euo pipefail

The exit code is that of the line, or 125 for an error of the cluster.
Example: make -j50 SHELL=ciro-sh";

/// The line, and the flags of the shell before it, such as `-c` or `-ec`.
struct Line {
    flags: String,
    text: String,
}

pub fn main() -> ExitCode {
    let ended = parse().and_then(|parsed| match parsed {
        Some((options, line)) => super::block_on(run(&options, &line)),
        None => output::line(USAGE).map(|()| 0),
    });
    ExitCode::from(ended.unwrap_or_else(|failure| {
        say(&format!("ciro-sh: {failure}"));
        FAILED
    }))
}

/// `None` if help is wanted.
fn parse() -> Result<Option<(Options, Line)>, Failure> {
    let given: Result<Vec<String>, OsString> = std::env::args_os().skip(1).map(OsString::into_string).collect();
    let given = given.map_err(|_| Failure::usage("the line is not valid UTF-8"))?;
    let is_flags =
        |word: &str| word.strip_prefix('-').is_some_and(|it| it.contains('c') && it.chars().all(char::is_alphabetic));
    let (own, line) = match &given[..] {
        [own @ .., flags, text] if is_flags(flags) => (own, Line { flags: flags.clone(), text: text.clone() }),
        [help] if help == "-h" || help == "--help" => return Ok(None),
        _ => return Err(Failure::usage("expected -c and then one line").hint("`ciro-sh --help` explains it")),
    };
    let usual = words::split(&std::env::var("CIRO_SH").unwrap_or_default()).into_iter().map(|word| word.text);
    let options = Options::try_parse_from(["ciro-sh".to_owned()].into_iter().chain(usual).chain(own.iter().cloned()));
    let first_line = |error: clap::Error| error.to_string().lines().next().unwrap_or_default().replace("error: ", "");
    Ok(Some((options.map_err(|error| Failure::usage(first_line(error)))?, line)))
}

async fn run(options: &Options, line: &Line) -> Result<u8, Failure> {
    let (client, mut signals) = (options.remote.client()?, Signals::new()?);
    let names = Names::of(&line.text, &options.inputs, &options.results)?;
    let prepare = async {
        let (sent, files) = pack(&names, options.job.excluded()).await?;
        let script = Script { text: script(line, options.strict), job_type: JOB_TYPE, files };
        Ok::<_, Failure>((sent, submit::prepare_script(&options.job, script, &client).await?))
    };
    let (sent, prepared) = tokio::select! {
        prepared = prepare => prepared?,
        code = signals.next() => return Ok(code),
    };
    // A signal waits for the job's id.
    let job = prepared.send(&client).await?;
    let id = output::cell(&job["id"]);
    let ended = tokio::select! {
        ended = finish(&client, &id, &job) => ended,
        never = wait::say_why_it_waits(&client, Some(&id)) => match never {},
        code = signals.next() => return cancel(&client, &id).await.map(|()| code),
    };
    let result = match ended {
        Ok(result) => result,
        Err(failure) => return cancel(&client, &id).await.and(Err(failure)),
    };
    let is_trusted = job["requirements"]["workers"]["trusted"] == true;
    take(&result.path().join("result"), &Rules { names: &names, is_trusted, drops_others: options.drop_others }, &sent)
}

/// Keeps other lines from writing files meanwhile. A file system without locks gets none.
fn lock(kind: FlockArg) -> Option<Flock<File>> {
    Flock::lock(File::open(".").ok()?, kind).ok()
}

async fn pack(names: &Names, excluded: &[String]) -> Result<(Sent, Option<Content>), Failure> {
    let _lock = lock(FlockArg::LockShared);
    let entries = names.select(excluded)?;
    let sent = Sent::of(names, &entries);
    if entries.is_empty() {
        return Ok((sent, None));
    }
    let file = upload::temporary()?;
    archive::pack(&entries, &file, u64::MAX).map_err(|error| Failure::because("pack the files", &error))?;
    Ok((sent, Some(Content::of(file).await.map_err(upload::no_temporary)?)))
}

fn script(line: &Line, is_strict: bool) -> String {
    let shell = if is_strict { "bash -euo pipefail" } else { "sh" };
    let quoted = line.text.replace('\'', r"'\''");
    format!("line() {{ {shell} {} '{quoted}'; }}\n{RUNNER}", line.flags)
}

/// Shows standard error, waits for the job, and unpacks its result below a temporary directory.
async fn finish(client: &Client, id: &str, job: &Value) -> Result<tempfile::TempDir, Failure> {
    let log =
        Log { client, id, stream: Some("stderr"), merges: false, tail: None, follow: true, style: Style::Messages };
    if let Some(failure) = log.show_from(1).await.err().filter(|failure| !failure.has_code("unknown_attempt")) {
        say(&format!("ciro-sh: warning: standard error is not shown: {}", failure.message));
    }
    wait::judge(&[wait::wait(client, id, job["submitted_index"].as_u64(), wait::Limit::none()).await?])?;
    let result = client.call(&fresh(&format!("{}/result", job_path(id)))).await?.body;
    let directory = tempfile::tempdir().map_err(upload::no_temporary)?;
    let packed = directory.path().join("packed");
    Wanted::of(id, &result)?.quiet().save(client, &packed).await?;
    let unpacked = archive::unpack(&packed, &directory.path().join("result"));
    unpacked.map_err(|error| Failure::because("the worker's result is refused, and nothing was written", &error))?;
    Ok(directory)
}

async fn cancel(client: &Client, id: &str) -> Result<(), Failure> {
    match groups::cancel(client, id).await {
        Err(failure) if failure.has_code("already_finished") => Ok(()),
        other => other.map(drop).map_err(|failure| failure.hint(format!("job {id} may still run"))),
    }
}

/// Writes the files, and then standard output, whose reader may use them at once.
fn take(result: &Path, rules: &Rules<'_>, sent: &Sent) -> Result<u8, Failure> {
    let mut status = String::new();
    let read = File::open(result.join("status")).and_then(|file| file.take(8).read_to_string(&mut status));
    let status: Option<u8> = read.ok().and_then(|_| status.trim().parse().ok());
    let status = status.ok_or_else(|| Failure::new(Kind::Failed, "the worker's result has no exit code"))?;
    if status == 0 {
        let _lock = lock(FlockArg::LockExclusive);
        changes::apply(result, rules, sent)?;
    }
    match print(&result.join("stdout")) {
        Err(failure) if !failure.silent => Err(failure),
        _ => Ok(status),
    }
}

fn print(path: &Path) -> Result<(), Failure> {
    let unreadable = |error| cannot("read", path, &error);
    if screen::is_terminal() {
        return output::bytes(TerminalFilter::default().push(&fs::read(path).map_err(unreadable)?).as_bytes());
    }
    std::io::copy(&mut File::open(path).map_err(unreadable)?, &mut std::io::stdout())?;
    output::bytes(&[])
}

/// A signal that arrives while nobody waits is kept.
struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    fn new() -> std::io::Result<Self> {
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        kinds.into_iter().map(|kind| Ok((kind, signal(kind)?))).collect::<Result<_, _>>().map(Self)
    }

    /// The exit code that a shell would report.
    async fn next(&mut self) -> u8 {
        let (_, place, _) = futures::future::select_all(self.0.iter_mut().map(|(_, it)| Box::pin(it.recv()))).await;
        u8::try_from(128 + self.0[place].0.as_raw_value()).unwrap_or(FAILED)
    }
}
