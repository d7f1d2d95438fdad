//! The questions of `setup` about job types. A container engine is tried only if a chosen type needs one.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use ciro_worker::Settings;
use ciro_worker::config::EXAMPLE;
use ciro_worker::config::args::Setup;
use ciro_worker::machine::lab_directories;
use ciro_worker::owner::survey;
use tokio::runtime::Runtime;
use toml::{Table, Value, toml};

use super::questions::{Draft, Interview, is_yes, list};
use super::{client_code, ollama, service};
use crate::error::{Failure, printable};
use crate::terminal::output::say;

const CONTAINER: &str = "container";
const DEFAULT_IMAGES: &str = "docker.io/library/";
const GPU_IMAGES: &str =
    "docker.io/library/, docker.io/pytorch/, docker.io/tensorflow/, docker.io/nvidia/, nvcr.io/nvidia/";

/// Returns the engine, if the worker runs images.
pub(super) fn ask(
    interview: &mut Interview,
    flags: &Setup,
    has_gpus: bool,
    runtime: &Runtime,
) -> Result<Option<&'static str>, Failure> {
    let example: Table = EXAMPLE.parse().unwrap_or_default();
    let mut known = example.get("jobs").and_then(Value::as_table).cloned().unwrap_or_default();
    known.insert("wasm".to_owned(), toml! { builtin = "wasm" }.into());
    let wants_images = !flags.run_here || flags.images.is_some() || flags.engine.is_some();
    let has_engine = engines(flags).any(|engine| with_engine(&interview.draft, engine).is_ok());
    let mut usual: Vec<&str> = known.keys().map(String::as_str).collect();
    usual.extend((wants_images && has_engine).then_some(CONTAINER));
    let usual = usual.join(", ");
    let engine = interview.ask("Job types to run", ("--run", &flags.run), &usual, |draft, answer| {
        let wants_engine = list(answer).contains(&CONTAINER);
        let engine = if wants_engine { working_engine(draft, flags, runtime)? } else { None };
        if wants_engine && engine.is_none() && answer != usual {
            return Err("container is not available, because no container engine works".to_owned());
        }
        draft.0.remove("jobs");
        for kind in list(answer).into_iter().filter(|kind| ![CONTAINER, ollama::MODEL].contains(kind)) {
            let job_type =
                known.get(kind).ok_or_else(|| format!("{kind} is not available: expected any of {usual}"))?;
            draft.set("jobs", kind, job_type.clone());
        }
        if list(answer).contains(&ollama::MODEL) {
            ollama::add(draft, runtime)?;
        }
        if let Some(engine) = engine {
            add_engine(draft, engine);
        }
        for (kind, job_type) in flags.run_here.then(client_code::job_types).unwrap_or_default() {
            draft.set("jobs", &kind, job_type);
        }
        Ok(engine)
    })?;
    if engine.is_none() {
        return flags
            .images
            .as_ref()
            .map_or(Ok(None), |_| Err(Failure::usage("--images needs the job type container")));
    }
    interview.ask(
        "Images to allow",
        ("--images", &flags.images),
        if has_gpus { GPU_IMAGES } else { DEFAULT_IMAGES },
        |draft, answer| {
            draft.set("jobs", CONTAINER, container_type(answer));
            Ok(engine)
        },
    )
}

/// Adds the directories of `--offer-dir`. `config` is where the worker's configuration will be.
pub(super) fn offer_directories(
    draft: &mut Draft,
    flags: &Setup,
    runs_code: bool,
    config: &Path,
) -> Result<(), Failure> {
    if flags.offer_dir.is_empty() {
        return Ok(());
    } else if !runs_code {
        return Err(Failure::usage("--offer-dir needs the job type container, or --run-here"));
    }
    let mut paths = Vec::new();
    for given in &flags.offer_dir {
        let path: PathBuf = std::path::absolute(given)?.components().collect();
        if config.starts_with(&path) {
            let message = format!("--offer-dir {} would show jobs {}", path.display(), config.display());
            return Err(Failure::usage(message).hint("offer a directory with only the data"));
        }
        lab_directories::check(&path, &[])
            .map_err(|why| Failure::usage(format!("--offer-dir {} {why}", path.display())))?;
        say(&format!(
            "Every client of the cluster can read what this worker's account can read in {}.",
            path.display()
        ));
        paths.push(path.display().to_string());
    }
    draft.set("worker", "offer_dirs", paths);
    Ok(())
}

/// Asks only a person at a terminal, since a script's spare answer must not allow it.
pub(super) fn ask_ssh(interview: &mut Interview, flags: &Setup) -> Result<(), Failure> {
    let has_such_types = with_client_code(&mut interview.draft).next().is_some();
    let question = "Let clients open a shell (SSH) in their own jobs, with the rights of those jobs?";
    interview.skipping(!has_such_types || !std::io::stdin().is_terminal(), |interview| {
        interview.ask(question, ("--ssh", &flags.ssh), "no", |draft, answer| {
            match is_yes(answer)? {
                true if !has_such_types => return Err("it needs the job type container, or --run-here".to_owned()),
                true => with_client_code(draft).for_each(|job_type| drop(job_type.insert("ssh".into(), true.into()))),
                false => {}
            }
            Ok(())
        })
    })
}

/// The job types that run clients' code.
fn with_client_code(draft: &mut Draft) -> impl Iterator<Item = &mut Table> {
    let all = draft.0.get_mut("jobs").and_then(Value::as_table_mut).into_iter().flat_map(Table::iter_mut);
    let all = all.filter_map(|(_, job_type)| job_type.as_table_mut());
    all.filter(|job_type| job_type.contains_key("images") || job_type.contains_key("runs_client_code"))
}

fn engines(flags: &Setup) -> impl Iterator<Item = &'static str> {
    let is_allowed = |engine: &&str| flags.engine.as_deref().is_none_or(|own| own == *engine);
    ["podman", "docker"].into_iter().filter(is_allowed)
}

fn add_engine(draft: &mut Draft, engine: &str) {
    draft.set("containers", "engine", vec![engine]);
    draft.set("jobs", CONTAINER, container_type(DEFAULT_IMAGES));
}

/// Looks for the engine's program, and does not run it.
fn with_engine(draft: &Draft, engine: &str) -> Result<Settings, String> {
    let mut draft = draft.clone();
    add_engine(&mut draft, engine);
    draft.check().map_err(|why| if why.contains("was not found") { "it is not installed".to_owned() } else { why })
}

/// An engine that cannot be tried as the worker will use it counts if it is installed. The started worker tries it.
///
/// Fails if an engine works, but gives containers none of the offered GPUs.
fn working_engine(draft: &Draft, flags: &Setup, runtime: &Runtime) -> Result<Option<&'static str>, String> {
    for engine in engines(flags) {
        let settings = with_engine(draft, engine);
        if settings.is_ok() && flags.service {
            say(&format!("The container engine {engine} is installed."));
            return Ok(Some(engine));
        } else if settings.is_ok() && engine == "podman" && service::lacks_session() {
            say(
                "podman is installed, but this account has no user session, so it cannot be tried now. The commands at \
                 the end start a session, and `ciro-worker status` then shows whether images run.",
            );
            return Ok(Some(engine));
        }
        let has_gpus = settings.as_ref().is_ok_and(|settings| settings.capabilities.gpu_count > 0);
        match settings.and_then(|settings| runtime.block_on(survey::engine(&settings))) {
            Ok(Some(why)) => return Err(format!("containers get no GPU: {}", printable(&why))),
            Ok(None) => {
                say(&format!("The container engine {engine} answers, and can limit jobs."));
                has_gpus.then(|| say("A container sees each GPU."));
                return Ok(Some(engine));
            }
            Err(why) => say(&format!("The container engine {engine} cannot be used: {}", printable(&why))),
        }
    }
    Ok(None)
}

fn container_type(images: &str) -> Value {
    Table::from_iter([("images".to_owned(), list(images).into())]).into()
}

#[cfg(test)]
mod tests {
    use ciro_worker::config::args::{Args, Command};
    use clap::Parser as _;

    use super::*;

    /// The types that allow SSH after the question.
    fn allowing(jobs: &Table, flags: &[&str]) -> Result<Vec<String>, String> {
        let args = Args::parse_from([&["ciro-worker", "setup", "--yes"], flags].concat());
        let Some(Command::Setup(flags)) = args.command else { unreachable!() };
        let mut draft = Draft(Table::from_iter([("jobs".to_owned(), jobs.clone().into())]));
        draft.set("network", "coordinators", vec!["127.0.0.1"]);
        let mut interview = Interview { draft, takes_defaults: flags.yes };
        ask_ssh(&mut interview, &flags).map_err(|failure| failure.to_string())?;
        let capabilities = interview.draft.check()?.capabilities;
        Ok(capabilities.job_types.iter().filter(|kind| capabilities.allows_ssh(kind)).cloned().collect())
    }

    #[test]
    fn only_its_own_flag_allows_ssh_and_only_for_types_with_code_of_clients() {
        let mut jobs = toml! { wasm = { builtin = "wasm" } };
        assert!(allowing(&jobs, &["--ssh", "yes"]).unwrap_err().contains("--run-here"));
        jobs.extend(toml! { sh = { command = ["sh"], runs_client_code = true } });
        assert_eq!(allowing(&jobs, &[]), Ok(vec![]));
        assert_eq!(allowing(&jobs, &["--ssh", "no"]), Ok(vec![]));
        assert_eq!(allowing(&jobs, &["--ssh", "yes"]), Ok(vec!["sh".to_owned()]));
    }
}
