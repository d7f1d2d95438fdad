//! `join`: `setup` with a person's invitation, which ends with a registered worker that has passed its trial.
//!
//! The invitation is checked before the first question, and is used up only by the started worker. Its secret goes only
//! to the nodes whose peer ids it names.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use ciro_base::files;
use ciro_domain::access::NodeAddresses;
use ciro_worker::config::args::{Args, Join, Setup};
use nix::unistd::geteuid;

use super::setup::{self, Answers, Purpose};
use super::{control, package_service, service, trial};
use crate::error::{Failure, Kind, cannot};
use crate::rights::invite;
use crate::terminal::output::{self, say};

pub(super) fn run(args: &Args, join: &Join) -> Result<(), Failure> {
    let invitation =
        invite::read(join.line.as_deref().or(args.invitation.as_deref()), args.invitation_file.as_deref())?;
    let secret = invitation.worker.ok_or_else(|| {
        let hint = "use it with `ciro-coordinator login`, or ask for another";
        Failure::usage("this invitation is only for a client").hint(hint)
    })?;
    if !join.setup.coordinator.is_empty() || !args.coordinator.is_empty() {
        return Err(Failure::usage("the invitation names the nodes").hint("leave out --coordinator"));
    }
    let has_places = args.config.is_some() || args.data_dir.is_some();
    let flags = Setup {
        coordinator: invitation.nodes.iter().flat_map(NodeAddresses::multiaddrs).collect(),
        service: join.setup.service || (geteuid().is_root() && !has_places && package_service::is_installed()),
        ..join.setup.clone()
    };
    let answers = setup::ask(args, &flags, Purpose::Join(secret))?;
    let started = if flags.service { setup::start_service(&answers) } else { start_here(args, &answers) };
    if !started.as_ref().is_err_and(trial::is_not_accepted) {
        return started;
    }
    if flags.service { package_service::disable() } else { stop(args, &answers.settings.data_dir) }?;
    let message = "the cluster does not accept the invitation, so the worker was switched off again";
    Err(Failure::new(Kind::Failed, message)
        .hint("another machine may have just used it. Ask for a new one, and use it with `join --overwrite`"))
}

fn stop(args: &Args, data_dir: &Path) -> Result<(), Failure> {
    control::stop(&Args { data_dir: Some(data_dir.to_owned()), ..args.clone() }, false)
}

fn start_here(args: &Args, answers: &Answers) -> Result<(), Failure> {
    let (config, data_dir) = (&answers.config, &answers.settings.data_dir);
    let unit = setup::write(answers)?;
    if ciro_worker::owner::control::is_running(data_dir) {
        stop(args, data_dir)?;
    }
    say("Starting the worker…");
    let log = data_dir.join("worker.log");
    let mut worker = spawn(config, &log).map_err(|error| cannot("start the worker in", data_dir, &error))?;
    let is_running = || worker.try_wait().is_ok_and(|ended| ended.is_none());
    trial::pass(data_dir, true, is_running, &log.display().to_string())?;
    output::line(&format!(
        "The worker runs until `ciro-worker stop`, or until this machine shuts down. Its log is {}.\n{}",
        log.display(),
        service::instructions(config, &unit, answers.engine)
    ))
}

/// In a process group of its own, so that it outlives this command and its terminal.
fn spawn(config: &Path, log: &Path) -> std::io::Result<Child> {
    files::make_directory(files::parent(log))?;
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--config").arg(config).env_remove("CIRO_WORKER_INVITATION").env_remove("CIRO_TOKEN");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0).spawn()
}
