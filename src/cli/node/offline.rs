//! Commands that need no cluster: `generate-config`, `identity`, `completions`, `man`.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use ciro_base::operator_files;
use ciro_config::{self as config, Environment};
use ciro_mesh::Identity;
use clap::CommandFactory;
use serde_json::json;

use crate::Cli;
use crate::error::{Failure, Kind};
use crate::terminal::output;
use crate::terminal::suggested::environment;

#[derive(Debug, clap::Args)]
pub struct GenerateArgs {
    /// The environment whose defaults are written
    #[arg(value_parser = environment())]
    environment: Environment,
    /// The file to write; `-` is standard output
    path: PathBuf,
    /// Overwrite an existing file, even if it was changed after this command wrote it
    #[arg(long = "overwrite")]
    force: bool,
}

#[derive(Debug, clap::Args)]
pub struct IdentityArgs {
    /// The node's data directory, which contains node.key
    #[arg(long, value_name = "PATH", default_value = "data/development")]
    data_dir: PathBuf,
    /// Path of the key file
    #[arg(long, value_name = "PATH", conflicts_with = "data_dir")]
    key_file: Option<PathBuf>,
}

pub fn generate(args: &GenerateArgs) -> Result<(), Failure> {
    let text = config::generate(args.environment);
    if args.path == Path::new("-") {
        return output::bytes(text.as_bytes());
    }
    make_parent(&args.path)?;
    let is_generated =
        |old: String| Environment::ALL.into_iter().any(|environment| config::generate(environment) == old);
    let may_replace = args.force || args.path.is_file() && fs::read_to_string(&args.path).is_ok_and(is_generated);
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).create_new(!may_replace);
    let mut file = options.open(&args.path).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failure::new(Kind::Refused, format!("{} already exists", args.path.display()))
            .hint("to replace it, use --overwrite"),
        _ => cannot("write", &args.path, &error),
    })?;
    file.write_all(text.as_bytes()).map_err(|error| cannot("write", &args.path, &error))
}

pub fn identity(args: &IdentityArgs, as_json: bool) -> Result<(), Failure> {
    let path = args.key_file.clone().unwrap_or_else(|| args.data_dir.join("node.key"));
    make_parent(&path)?;
    let identity = Identity::load_or_create(&path).map_err(|error| Failure::because("open identity", &error))?;
    if as_json {
        return output::json(&json!({ "node_id": identity.id(), "key_file": path }));
    }
    output::line(&identity.id().to_string())
}

pub fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    output::bytes(&completion_script(shell, Cli::command()))
}

/// The completion script for a program's command line.
pub(crate) fn completion_script(shell: clap_complete::Shell, mut command: clap::Command) -> Vec<u8> {
    let name = command.get_name().to_owned();
    let mut script = vec![];
    clap_complete::generate(shell, &mut command, name, &mut script);
    if shell != clap_complete::Shell::Bash {
        return script;
    }
    // For programs with a hyphen in their name, the script of clap_complete enters states that it does not define
    // (clap-rs/clap#6421).
    String::from_utf8_lossy(&script).replace("ciro__subcmd__", "ciro__").into_bytes()
}

pub fn man(directory: &Path) -> Result<(), Failure> {
    make_parent(directory)?;
    write_manual(Cli::command(), directory).map_err(|error| cannot("write to", directory, &error))
}

/// Writes a manual page for a program, and one for each of its commands.
///
/// # Errors
///
/// The directory can not be made or written.
pub(crate) fn write_manual(command: clap::Command, directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    clap_mangen::generate_to(command, directory)
}

/// Creates the directory of a file that is about to be written, unless its path looks like a mistake.
fn make_parent(path: &Path) -> Result<(), Failure> {
    let typed = path.to_string_lossy();
    operator_files::check_path(&typed).map_err(|problem| Failure::usage(format!("{typed:?} {problem}")))?;
    match path.parent() {
        Some(parent) => fs::create_dir_all(parent).map_err(|error| cannot("make directory", parent, &error)),
        None => Ok(()),
    }
}

fn cannot(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Kind::Failed, format!("{action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_files_are_overwritten_only_with_force() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/c.toml");
        let args = |force| GenerateArgs { environment: Environment::Staging, path: path.clone(), force };
        generate(&args(false)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), config::generate(Environment::Staging));
        fs::write(&path, "mine").unwrap();
        let refused = generate(&args(false)).unwrap_err();
        assert_eq!((refused.code(), refused.hint.as_deref()), (4, Some("to replace it, use --overwrite")));
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
        generate(&args(true)).unwrap();
        assert_ne!(fs::read_to_string(&path).unwrap(), "mine");
    }

    #[test]
    fn every_state_of_the_completions_for_bash_exists() {
        for command in [Cli::command(), ciro_worker::config::args::Args::command()] {
            let script = String::from_utf8(completion_script(clap_complete::Shell::Bash, command)).unwrap();
            let entered = script.lines().filter_map(|line| line.trim().strip_prefix("cmd=\"")?.strip_suffix('"'));
            let entered: Vec<&str> = entered.filter(|state| !state.is_empty()).collect();
            assert!(entered.len() > 2, "{script}");
            for state in entered {
                assert!(script.contains(&format!("        {state})\n")), "state {state} is not defined");
            }
        }
    }

    #[test]
    fn values_that_an_option_suggests_are_completed() {
        let script = String::from_utf8(completion_script(clap_complete::Shell::Bash, Cli::command())).unwrap();
        for values in [
            "pending assigned running completed failed cancelled active all",
            "balanced best_match lowest_cost fastest_response highest_reputation",
            "development staging production test",
        ] {
            assert!(script.contains(&format!("compgen -W \"{values}\"")), "{values}");
        }
    }

    #[test]
    fn every_command_has_a_manual_page() {
        let dir = tempfile::tempdir().unwrap();
        man(&dir.path().join("man1")).unwrap();
        let page = fs::read_to_string(dir.path().join("man1/ciro-coordinator-job-submit.1")).unwrap();
        assert!(page.contains(r"\-\-type"), "{page}");
    }

    #[test]
    fn paths_that_only_a_shell_expands_are_refused() {
        let args = IdentityArgs { data_dir: "~/no-such-directory".into(), key_file: None };
        let refused = identity(&args, false).unwrap_err();
        assert_eq!(refused.code(), 2);
        assert!(refused.message.contains("only a shell"), "{refused}");
    }
}
