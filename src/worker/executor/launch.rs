//! Prepares the directory of a command, and starts the command there or in its sandbox.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use tokio::process::{Child, Command};

use super::environment::Variables;
use super::job_processes::JobProcesses;
use super::program::{INPUT, NAMED_INPUT, OUTPUTS, Program, Sandboxed};
use super::sandbox::{self, Contents};
use super::workspace::AttemptDir;
use super::{Attempt, Failure, entrance, environment, extras, own_view, progress};
use crate::machine::gpu;
use crate::programs::enter::WORK;
use crate::programs::{exec_error, rlimits};

fn of_workspace(what: &str, error: &std::io::Error) -> Failure {
    Failure::of_worker("workspace", format!("{what}: {error}"))
}

/// Creates the files and directories that the command's arguments name, and its sandbox.
pub(super) async fn lay_out(program: &Program, work: &Attempt, place: &AttemptDir) -> Result<(), Failure> {
    // Through a descriptor of the cached file, a job could change that.
    let reads_copy = program.sandbox.is_some() && work.input_file.is_some() && !program.mentions(NAMED_INPUT);
    for (mark, name) in [(INPUT, "input".to_owned()), (NAMED_INPUT, named_input(work))] {
        if program.mentions(mark) || (mark == INPUT && reads_copy) {
            copy_input(work, place, place.scratch(&name)).await.map_err(|error| of_workspace("write input", &error))?;
        }
    }
    if program.mentions(OUTPUTS) {
        let created = tokio::fs::create_dir(place.scratch("outputs")).await;
        created.map_err(|error| of_workspace("create outputs", &error))?;
        work.extras.restore(place, place.directory.clone()).await?;
    }
    if program.takes_attachments() {
        work.extras.lay_out(place, &place.scratch("files"), program.sandbox.is_some()).await?;
    }
    let directory = place.directory.clone();
    match &program.sandbox {
        Some(sandboxed) => open_sandbox(sandboxed, work, place).await,
        None if work.extras.is_run => {
            let made = place.write(move |_| own_view::make_temporary_directories(&directory)).await;
            made.flatten().map_err(|error| of_workspace("create the temporary directories", &error))
        }
        None => Ok(()),
    }
}

async fn open_sandbox(
    Sandboxed { sandboxes, .. }: &Sandboxed,
    work: &Attempt,
    place: &AttemptDir,
) -> Result<(), Failure> {
    let (extras, directory) = (&work.extras, place.directory.clone());
    let view = extras.view.clone();
    let made = place.write(move |_| own_view::make_directories(&directory, &view)).await;
    made.flatten().map_err(|error| of_workspace("prepare the sandbox", &error))?;
    let shared = Vec::from_iter(extras.shared_trees.iter().map(|(name, tree)| (name.clone(), tree.path())));
    let data = shared.iter().filter(|(name, tree)| extras.is_run && name.starts_with(own_view::DATA) && tree.is_dir());
    let contents = Contents {
        directory: place.directory.clone(),
        data: data.map(|(_, tree)| tree.clone()).collect(),
        shared,
        project: extras.view.second_name().map(str::to_owned),
        cache: extras.view.cache.as_ref().map(|cache| cache.0.clone()),
        offered: extras.view.offered.clone(),
        cards: extras.grant.cards.clone(),
    };
    let sandbox = sandboxes.open(contents, &extras.share).await.map_err(|why| Failure::of_job_type("spawn", why))?;
    place.sandbox.get_or_init(|| Arc::new(sandbox));
    Ok(())
}

/// The input under the client's name for it. It has a directory of its own, as attachments do.
fn named_input(work: &Attempt) -> String {
    format!("named_input/{}", environment::input_name(work.extras.name.as_deref()))
}

/// Copies the input into the attempt's directory, because the command may write to the file.
async fn copy_input(work: &Attempt, place: &AttemptDir, path: PathBuf) -> std::io::Result<()> {
    let (file, input) = (work.input_file.clone(), work.input.clone());
    let copy = move |stop: &_| {
        std::fs::create_dir_all(ciro_base::files::parent(&path))?;
        match file {
            Some(pin) => extras::copy_file(&pin.path(), &path, stop),
            None => std::fs::write(&path, input),
        }
    };
    place.write(copy).await?
}

/// Returns the command, its id, and its processes.
pub(super) fn start(
    program: &Program,
    work: &Attempt,
    place: &AttemptDir,
) -> Result<(Child, i32, JobProcesses), Failure> {
    let child = spawn(program, work, place).map_err(|error| {
        let failure = if exec_error::is_of_the_program(&error) { Failure::of_job_type } else { Failure::of_worker };
        failure("spawn", exec_error::describe(&program.path, &error))
    })?;
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
    let (sandbox, entrance) = (place.sandbox.get().cloned(), work.extras.entrance.clone());
    let processes = JobProcesses::of_command(pid, &place.directory, sandbox, entrance);
    Ok((child, pid, processes.ok_or_else(|| Failure::of_worker("wait", "the command's process is not in /proc"))?))
}

fn spawn(program: &Program, work: &Attempt, place: &AttemptDir) -> std::io::Result<Child> {
    let mut command = Command::new(&program.path);
    command
        .args(arguments(program, work, place))
        .current_dir(&place.directory)
        .stdin(match &work.input_file {
            _ if program.mentions(INPUT) || program.mentions(NAMED_INPUT) => Stdio::null(),
            Some(_) if program.sandbox.is_some() => Stdio::from(std::fs::File::open(place.scratch("input"))?),
            Some(pin) => Stdio::from(std::fs::File::open(pin.path())?),
            None => Stdio::piped(),
        })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    // The hidden subcommand starts a session, which the leader of a group can not do.
    if !rlimits::is_wrapped(&program.arguments) {
        command.process_group(0);
    }
    let variables = variables(program, work, place);
    let child = command.env_clear().envs(environment::as_started(variables.clone(), place.of_sandbox())).spawn()?;
    entrance::command::open(work, command.as_std(), variables, place);
    Ok(child)
}

fn arguments(program: &Program, work: &Attempt, place: &AttemptDir) -> Vec<String> {
    let seen = |name: &str| place.seen(name).display().to_string();
    let value = |name: &str| match name.strip_prefix("env.") {
        Some(wanted) => program.client.values(&work.extras).find(|it| it.0 == wanted).map(|(_, value)| value.clone()),
        None if name == "named_input" => Some(seen(&named_input(work))),
        None => ["input", "output", "files", "outputs"].contains(&name).then(|| seen(name)),
    };
    let mut arguments = Vec::from_iter(program.arguments.iter().map(|argument| extras::expand(argument, value)));
    if let Some(sandbox) = place.sandbox.get() {
        rlimits::enter_sandbox(&mut arguments, sandbox.first_pid);
    }
    arguments
}

/// A later value replaces an earlier one.
fn variables(program: &Program, work: &Attempt, place: &AttemptDir) -> Variables {
    let (extras, sandbox) = (&work.extras, place.sandbox.get());
    // A job that reserves nothing should use the first of its GPUs.
    let names_cards = sandbox.is_none_or(|it| it.sees_all_gpus || extras.grant.resources.is_none());
    let cards = extras.grant.cards.as_ref().filter(|_| names_cards).map(|ids| (gpu::VISIBLE_DEVICES, ids.join(",")));
    let mut all = Variables::new();
    if sandbox.is_some() {
        add(&mut all, [("HOME", WORK), ("TMPDIR", "/tmp"), ("USER", "ciro"), ("LOGNAME", "ciro")]);
        add(&mut all, own_view::cache_variables());
    } else {
        add(&mut all, [("HOME", place.directory.clone()), ("TMPDIR", place.short_path())]);
    }
    add(&mut all, environment::defaults(work).chain(cards.clone()));
    add(&mut all, &program.environment);
    if let Some(path) = all.get_mut(std::ffi::OsStr::new("PATH")).filter(|_| sandbox.is_some()) {
        path.push(format!(":{}", sandbox::TOOLS));
    }
    add(&mut all, program.client.values(extras));
    add(&mut all, extras.env.iter().filter(|(name, _)| program.client.allows(name)));
    add(&mut all, extras.secrets.iter().map(|(name, value)| (name, value.expose())));
    // Reserved cards win over every other choice.
    add(&mut all, cards.filter(|_| extras.grant.resources.is_some()));
    add(&mut all, environment::of_attempt(work).into_iter().chain(environment::of_input(work)));
    add(&mut all, [(progress::VARIABLE, place.seen(progress::FILE))]);
    all
}

fn add(all: &mut Variables, more: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>) {
    all.extend(more.into_iter().map(|(name, value)| (name.into(), value.into())));
}
