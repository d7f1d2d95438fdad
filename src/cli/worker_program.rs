//! The program `ciro-worker`: its arguments, signals and exit codes. The work is done in [`ciro_worker`].

mod client_code;
mod control;
mod hand_back;
mod host;
mod job_types;
mod join;
mod kept_saves;
mod moving;
mod ollama;
mod package_service;
mod places;
mod questions;
mod replacement;
mod service;
mod setup;
mod status;
mod trial;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use ciro_base::{operator_files, telemetry};
pub use ciro_ssh::is_asked_for as is_ssh_server;
use ciro_worker::config::args::{Args, Command};
use ciro_worker::config::{EXAMPLE, File, Layered, LogFormat};
use ciro_worker::simulate::{self, SimulationConfig};
use ciro_worker::{self as worker, Settings, programs};
use clap::{CommandFactory, Parser};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

pub(crate) use self::moving::move_all as move_workers;
use super::error::Failure;
use crate::node::offline::{completion_script, write_manual};

const FAILED: u8 = 1;
const WRONG_USAGE: u8 = 2;
const SECOND_SIGNAL: u8 = 130;

/// Limit of open files: enough for 1024 jobs. It is not raised to the system's maximum, because jobs inherit it, and
/// some programs close every possible file descriptor when they start.
const FILES: u64 = 16_384;

pub fn main() -> ExitCode {
    if is_ssh_server() {
        return ciro_ssh::main();
    }
    let args = Args::try_parse().unwrap_or_else(|error| crate::connection::pasted::without_invitation(error).exit());
    let done = match &args.command {
        Some(Command::Join(join)) => Ok(exit_code(join::run(&args, join))),
        Some(Command::Setup(answers)) => Ok(exit_code(setup::run(&args, answers))),
        Some(Command::Move { addresses }) => Ok(exit_code(moving::run(&args, addresses))),
        Some(Command::Status { json }) => Ok(exit_code(control::status(&args, *json))),
        Some(Command::Pause { now: false, all: false }) => Ok(exit_code(control::set_paused(&args, true))),
        Some(Command::Pause { all, .. }) => Ok(exit_code(hand_back::run(&args, *all))),
        Some(Command::Resume) => Ok(exit_code(control::set_paused(&args, false))),
        Some(Command::Reload) => Ok(exit_code(control::reload(&args))),
        Some(Command::ClearCache) => Ok(exit_code(control::clear_cache(&args))),
        Some(Command::RemoveSave { job, yes }) => Ok(exit_code(kept_saves::remove(&args, job, *yes))),
        Some(Command::Stop { when_idle }) => Ok(exit_code(control::stop(&args, *when_idle))),
        Some(Command::GenerateConfig { path }) => generate_config(path).map(|()| ExitCode::SUCCESS),
        Some(Command::Completions { shell }) => {
            let script = completion_script(*shell, Args::command());
            std::io::stdout().write_all(&script).context("write to standard output").map(|()| ExitCode::SUCCESS)
        }
        Some(Command::Man { directory }) => write_manual(Args::command(), directory)
            .with_context(|| format!("write to {}", directory.display()))
            .map(|()| ExitCode::SUCCESS),
        Some(Command::RunWasm(args)) => return run_wasm(args),
        Some(Command::RunLimited(args)) => {
            let (code, reason) = programs::rlimits::become_command(args);
            // If standard error is closed, the message is lost.
            let _ = reason.map(|reason| writeln!(std::io::stderr(), "{reason}"));
            return code;
        }
        None => start(&args),
    };
    telemetry::flush_log();
    done.unwrap_or_else(|error| complain(&error, FAILED))
}

/// Runs a client's WebAssembly module. This process has no other task.
fn run_wasm(args: &programs::wasm::Args) -> ExitCode {
    telemetry::abort_on_panic(|| false);
    programs::wasm::child(args)
}

fn exit_code(done: Result<(), Failure>) -> ExitCode {
    match done {
        Err(failure) if !failure.silent => {
            crate::terminal::output::say(&failure.to_string());
            ExitCode::from(failure.code())
        }
        _ => ExitCode::SUCCESS,
    }
}

fn complain(error: &anyhow::Error, code: u8) -> ExitCode {
    // If standard error is closed, the message is lost.
    let _ = writeln!(std::io::stderr(), "ciro-worker: {error:#}");
    ExitCode::from(code)
}

fn start(args: &Args) -> anyhow::Result<ExitCode> {
    if let Some(code) = programs::init::run_below().context("run the worker below process 1")? {
        return Ok(code);
    }
    let layered = match Layered::read(args.config.as_deref(), operator_files::variables(), args.flags()) {
        Ok(layered) => layered,
        Err(error) => return Ok(complain(&error.into(), WRONG_USAGE)),
    };
    if args.print_config {
        print_config(layered.file.clone())?;
    }
    let invitation = match args.read_invitation() {
        Ok(invitation) => invitation,
        Err(problem) => return Ok(complain(&anyhow!(problem), WRONG_USAGE)),
    };
    let mut settings = match Settings::check(&layered) {
        Ok(settings) => Settings { leave: args.leave, args: Some(args.clone().into()), ..settings },
        Err(error) => return Ok(complain(&error.into(), WRONG_USAGE)),
    };
    settings.invitation = invitation.or(settings.invitation);
    settings.detach_commands_from_terminal();
    if args.print_config {
        return Ok(ExitCode::SUCCESS);
    }
    if layered.file.runs_client_code()
        && let Err(failure) = client_code::check_account()
    {
        return Ok(exit_code(Err(failure)));
    }
    let format = match settings.log_format {
        LogFormat::Text => telemetry::Format::Text,
        LogFormat::Json => telemetry::Format::Json,
    };
    telemetry::init("info", format)?;
    // A worker that has lost one of its tasks would accept jobs and not finish them.
    telemetry::abort_on_panic(|| false);
    telemetry::raise_file_limit(FILES);
    let runtime = crate::node::runtime::for_service().context("start runtime")?;
    let code = runtime.block_on(run(settings, SimulationConfig::of(&args.simulate)));
    runtime.shutdown_background();
    code
}

/// Runs until the first signal, and then shuts down. A second signal ends the process at once.
async fn run(settings: Settings, plan: Option<SimulationConfig>) -> anyhow::Result<ExitCode> {
    let data_dir = settings.data_dir.clone();
    let mut terminate = signal(SignalKind::terminate()).context("watch SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("watch SIGINT")?;
    let stop = CancellationToken::new();
    let mut hangup = programs::init::watch_hangup().context("watch SIGHUP")?;
    let signals = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            Some(()) = async { hangup.as_mut()?.recv().await } => {}
        }
        stop.cancel();
        // A terminal that closes may send SIGHUP twice, so it never counts as the second signal.
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
    };
    let work = async {
        match plan {
            None => worker::run(settings, stop.clone()).await,
            Some(plan) => simulate::run(settings, plan, stop.clone()).await,
        }
    };
    tokio::select! {
        result = work => result.map(|()| ExitCode::SUCCESS).map_err(Into::into),
        () = signals => {
            worker::kill_commands(&data_dir);
            Ok(complain(&anyhow!("second signal: stopped without waiting for jobs"), SECOND_SIGNAL))
        }
    }
}

fn generate_config(path: &Path) -> anyhow::Result<()> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).open(path);
    file.and_then(|mut file| file.write_all(EXAMPLE.as_bytes())).with_context(|| path.display().to_string())?;
    let next = format!("wrote {0}: set network.coordinators, then run ciro-worker --config {0}\n", path.display());
    std::io::stdout().write_all(next.as_bytes()).context("write to standard output")
}

/// Prints the effective configuration, without the invitation and the values of `env` and `headers`, which may be secret.
fn print_config(mut file: File) -> anyhow::Result<()> {
    file.network.invitation.clear();
    for job in file.jobs.values_mut() {
        let headers = job.http.iter_mut().flat_map(|http| http.headers.values_mut());
        for value in
            job.env.values_mut().chain(headers).chain(job.server.iter_mut().flat_map(|it| it.headers.values_mut()))
        {
            "(hidden)".clone_into(value);
        }
    }
    let text = toml::to_string(&file).context("print configuration")?;
    std::io::stdout().write_all(text.as_bytes()).context("write to standard output")
}
