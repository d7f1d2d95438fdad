//! `ciro-sh -c LINE`: runs a line on a worker as if it had run here, so that `make` or `parallel` can use a cluster.
//!
//! A line gives the local result, or is refused and changes nothing. Its path:
//!
//! 1. [`reading`] finds the texts and variables in it, and [`names`] the paths among them. It is refused if
//!    it shows [`differences`] from a local run.
//! 2. [`selection`] chooses the files that travel, also among the [`products`] of earlier lines. The [`view`] says where
//!    each is on the worker, and [`parcel`] packs it.
//! 3. `runner.sh` runs the line, and makes a [`report`].
//! 4. [`answer`] refuses the report if the line has missed its input or a [file](missing).
//! 5. Otherwise it finds the [`changes`], checks them against the worker's [`rights`], for [`conflicts`] and for
//!    unsafe [`deletions`], and [makes](writing) them.
//!
//! Invariants
//!
//! * The exit code is the line's, or [`FAILED`] if the line has not run or was refused.
//! * Files are written only after the line has succeeded.
//! * A signal cancels the job. An outage of the cluster only delays its end.

mod answer;
mod braces;
mod changes;
mod commands;
mod conflicts;
mod deletions;
mod differences;
mod expansion;
mod input;
mod invocation;
mod make;
mod missing;
mod names;
mod nested;
mod parcel;
mod products;
mod reading;
mod report;
mod request;
mod rights;
mod scope;
mod selection;
#[cfg(test)]
mod tests;
mod variables;
mod view;
mod wildcards;
mod words;
mod writing;

use std::fs::{self, File};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Once;

use ciro_blobs::archive;
use nix::sys::stat::{Mode, umask};
use serde_json::{Map, Value};
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::input::Input;
use self::invocation::{Line, Options};
use self::report::Report;
use self::request::{Request, Surroundings};
use self::rights::Terms;
use super::error::{Failure, Kind, cannot};
use super::submit::{self, Prepared, Script};
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::jobs::download::{self, Wanted};
use crate::jobs::logs::{Log, Style};
use crate::jobs::{groups, wait};
use crate::terminal::output::{self, say};
use crate::terminal::screen;
use crate::terminal::terminal_text::TerminalFilter;
use crate::uploads::upload::{self, Content};

/// As for `docker run` and `timeout`.
const FAILED: u8 = 125;

/// The job type of a worker that offers its own shell. Its command gets `{input}`, `{files}` and `{outputs}`.
pub(super) const JOB_TYPE: &str = "ciro_sh";

pub fn main() -> ExitCode {
    let usual = std::env::var("CIRO_SH").unwrap_or_default();
    let ended = invocation::parse(std::env::args_os().skip(1).collect(), &usual).and_then(|parsed| match parsed {
        Some((options, line)) => {
            nested::unwrap(&line).and_then(|()| super::block_on(run(&options, &line, current_umask())))
        }
        None => output::line(invocation::USAGE).map(|()| 0),
    });
    ExitCode::from(ended.unwrap_or_else(|failure| {
        say(&format!("ciro-sh: {failure}"));
        make::stop_if_it_ignores_failure();
        FAILED
    }))
}

/// It can be read only by setting it, so no other thread may run yet.
fn current_umask() -> u32 {
    let mask = umask(Mode::S_IRWXO);
    umask(mask);
    mask.bits()
}

async fn run(options: &Options, line: &Line, umask: u32) -> Result<u8, Failure> {
    let client = options.remote.client()?;
    let (request, prepared) = prepare(options, line, umask, &client).await?;
    // Until now a signal ends the process. From now on it waits for the job's id.
    let mut signals = Signals::new()?;
    let job = prepared.send(&client).await?;
    let id = job.id();
    let ended = tokio::select! {
        ended = finish(&client, &id, &job) => ended,
        never = wait::say_why_it_waits(&client, Some(&id)) => match never {},
        code = signals.next() => return cancel(&client, &id).await.map(|()| code),
    };
    let result = match ended {
        Ok(result) => result,
        Err(failure) => return cancel(&client, &id).await.and(Err(failure)),
    };
    let report = Report::open(&result.path().join("result"))?;
    // The files come first, because the reader of standard output may use them at once.
    answer::take(&request, &report)?;
    match print(&report.output()) {
        Err(failure) if !failure.silent => Err(failure.hint("the line has run, and its files were written")),
        _ => Ok(report.status),
    }
}

async fn prepare(options: &Options, line: &Line, umask: u32, client: &Client) -> Result<(Request, Prepared), Failure> {
    let spec = submit::script_spec(&options.job, JOB_TYPE)?;
    let here = std::env::current_dir().map_err(|error| Failure::because("find the working directory", &error))?;
    let is_trusted = spec.get("requirements").is_some_and(|requirements| requirements["workers"]["trusted"] == true);
    if is_trusted {
        submit::ensure_trusted_worker(&spec, client).await?;
    }
    let around = Surroundings {
        here: &here,
        exported: variables::of_process(),
        of_job: variables_of(&spec),
        make: make::Make::parent(),
        products: products::Products::of_user(&here).filter(|_| is_trusted),
        input: Input::of_process(options.stdin).await?,
        terms: Terms { is_trusted, is_compared: is_compared(&spec), drops_others: options.drop_others, umask },
    };
    let mut request = Request::new(line, options, &around)?;
    let mut script = Script { text: std::mem::take(&mut request.script), file: None };
    if let Some(archive) = request.archive.take() {
        script.file = Some((request::ARCHIVE, Content::of(archive).await.map_err(upload::no_temporary)?));
    }
    Ok((request, submit::prepare_script(&options.job, spec, script, client).await?))
}

fn is_compared(spec: &Map<String, Value>) -> bool {
    let is_checked = spec.get("check").is_some_and(|check| !check.is_null() && *check != false);
    is_checked || spec.get("redundancy").and_then(Value::as_u64).is_some_and(|runs| runs > 1)
}

fn variables_of(spec: &Map<String, Value>) -> Vec<String> {
    let lists = ["env", "secrets"].into_iter().filter_map(|field| spec.get(field)?.as_object());
    lists.flat_map(Map::keys).cloned().collect()
}

/// Shows standard error, waits for the job, and unpacks its result below a temporary directory.
async fn finish(client: &Client, id: &str, job: &Job) -> Result<tempfile::TempDir, Failure> {
    let log =
        Log { client, id, stream: Some("stderr"), merges: false, tail: None, follow: true, style: Style::Messages };
    if let Some(failure) = log.show_from(1).await.err().filter(|failure| !failure.has_code("unknown_attempt")) {
        say(&format!("ciro-sh: warning: standard error is not shown: {}", failure.message));
    }
    let ended = async || wait::wait(client, id, Some(job.submitted_index), wait::Limit::none()).await;
    wait::judge(&[outlast_outage(id, ended).await?])?;
    let result = outlast_outage(id, async || download::read_result(client, id).await).await?;
    let directory = tempfile::tempdir().map_err(upload::no_temporary)?;
    let packed = directory.path().join("packed");
    Wanted::of(id, &result)?.quiet().save(client, &packed).await?;
    let unpacked = archive::unpack(&packed, &directory.path().join("result"));
    unpacked.map_err(|error| Failure::because("the worker's result is refused, and nothing was written", &error))?;
    Ok(directory)
}

/// No later command could write the files of the line, and its job is paid all the same.
async fn outlast_outage<T>(id: &str, step: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    static NOTICE: Once = Once::new();
    loop {
        match step().await {
            Err(away) if away.kind == Kind::Unreachable => NOTICE.call_once(|| {
                say(&format!("ciro-sh: {}; job {id} continues, and ciro-sh keeps waiting for it", away.message));
            }),
            done => return done,
        }
        tokio::time::sleep(wait::OUTAGE_PAUSE).await;
    }
}

async fn cancel(client: &Client, id: &str) -> Result<(), Failure> {
    match groups::cancel(client, id).await {
        Err(failure) if failure.has_code("already_finished") => Ok(()),
        Err(failure) => Err(failure.hint(format!("the job may still run: `ciro-coordinator job cancel {id}` ends it"))),
        Ok(_) => Ok(()),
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

/// As under `nohup`.
fn is_hangup_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

/// A signal that arrives while nobody waits is kept.
struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    fn new() -> std::io::Result<Self> {
        let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        kinds.map(|kind| Ok((kind, signal(kind)?))).collect::<Result<_, _>>().map(Self)
    }

    /// The exit code that a shell would report.
    async fn next(&mut self) -> u8 {
        let (_, place, _) = futures::future::select_all(self.0.iter_mut().map(|(_, it)| Box::pin(it.recv()))).await;
        u8::try_from(128 + self.0[place].0.as_raw_value()).unwrap_or(FAILED)
    }
}
