//! The command line of `ciro-sh`: its own options, and then what a shell takes.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Parser;

use super::words;
use crate::Remote;
use crate::error::Failure;
use crate::submit::JobArgs;

pub(super) const USAGE: &str = "\
Run a line on a worker as if it had run here

Usage: ciro-sh [OPTIONS] [FLAGS OF SH] -c LINE [NAME [ARGUMENT]...]

LINE sees only the files that it spells out, and those that it writes come back.
CIRO_SH can have the options. Besides those of `job run`, there are:
      --image IMAGE  Run in this image; by default in the worker's own shell
      --in PATH      Also send this file or directory
      --out PATH     Also take what the line writes at or below this path
      --var NAME     Pass this exported variable; the worker can read it
      --stdin        Read standard input to its end, and pass it to the line
      --trusted      Use only trusted workers, which may change any named file
      --strict       Run the line with bash -euo pipefail
      --drop-others  Drop the files that it writes elsewhere; not for make

The exit code is that of the line, or 125 if it was refused or could not run.
Example: CIRO_SH='--trusted --in . --out .' make -j50 SHELL=ciro-sh";

/// The shells take these long options.
const LONG_FLAGS: [&str; 4] = ["--login", "--noprofile", "--norc", "--posix"];

/// [`USAGE`] describes the fields.
#[derive(Debug, Parser)]
#[command(name = "ciro-sh", version, disable_help_flag = true, args_override_self = true)]
pub(super) struct Options {
    #[arg(long = "in", value_name = "PATH")]
    pub inputs: Vec<PathBuf>,
    #[arg(long = "out", value_name = "PATH")]
    pub results: Vec<PathBuf>,
    #[arg(long = "var", value_name = "NAME", value_parser = variable)]
    pub variables: Vec<String>,
    #[arg(long)]
    pub stdin: bool,
    #[arg(long)]
    pub drop_others: bool,
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    pub job: JobArgs,
    #[command(flatten)]
    pub remote: Remote,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    /// The shell and its flags, among them `-c`.
    pub shell: Vec<String>,
    pub text: String,
    /// `$0`, `$1` and so on.
    pub arguments: Vec<String>,
}

/// `None` if help is wanted. `usual` has the options of `CIRO_SH`.
pub(super) fn parse(given: Vec<OsString>, usual: &str) -> Result<Option<(Options, Line)>, Failure> {
    let given: Result<Vec<String>, OsString> = given.into_iter().map(OsString::into_string).collect();
    let given = given.map_err(|_| Failure::usage("the line is not valid UTF-8").hint("put it into a script"))?;
    if given == ["-h"] || given == ["--help"] {
        return Ok(None);
    }
    let no_line = || Failure::usage("expected -c and then one line").hint("`ciro-sh --help` explains it");
    let (own, mut line) = split(given).ok_or_else(no_line)?;
    let usual = words::plain(usual.as_bytes()).into_iter().map(|word| String::from_utf8_lossy(&word).into_owned());
    let options = Options::try_parse_from(["ciro-sh".to_owned()].into_iter().chain(usual).chain(own));
    let first_line = |error: clap::Error| error.to_string().lines().next().unwrap_or_default().replace("error: ", "");
    let options = options.map_err(|error| Failure::usage(first_line(error)).hint("`ciro-sh --help` explains it"))?;
    let needs_bash = |flag: &String| flag == "pipefail" || flag.ends_with('O') || LONG_FLAGS.contains(&flag.as_str());
    let program = if options.strict || line.shell.iter().any(needs_bash) { "bash" } else { "sh" };
    // Bash takes long options only before short ones.
    line.shell.sort_by_key(|flag| !LONG_FLAGS.contains(&flag.as_str()));
    let short = line.shell.iter().take_while(|flag| LONG_FLAGS.contains(&flag.as_str())).count();
    line.shell.splice(short..short, ["-euo", "pipefail"].into_iter().filter(|_| options.strict).map(String::from));
    line.shell.insert(0, program.to_owned());
    Ok(Some((options, line)))
}

/// Separates this program's options from the shell's. `None` if there is no line.
fn split(given: Vec<String>) -> Option<(Vec<String>, Line)> {
    let (mut own, mut shell) = (Vec::new(), Vec::new());
    let mut has_line = false;
    let mut rest = given.into_iter();
    loop {
        let word = rest.next()?;
        if let Some(letters) = flag_letters(&word) {
            let names = letters.matches(['o', 'O']).count();
            has_line |= letters.contains('c');
            shell.push(word);
            shell.extend(rest.by_ref().take(names));
        } else if LONG_FLAGS.contains(&word.as_str()) {
            shell.push(word);
        } else if has_line {
            let text = if word == "--" { rest.next()? } else { word };
            return Some((own, Line { shell, text, arguments: rest.collect() }));
        } else {
            own.push(word);
        }
    }
}

/// The letters of `-eu` or `+x`. `-t` is the job's type.
fn flag_letters(word: &str) -> Option<&str> {
    let letters = word.strip_prefix(['-', '+'])?;
    let is_flags = !letters.is_empty() && letters.chars().all(|letter| letter.is_ascii_alphabetic());
    (is_flags && !letters.starts_with('t')).then_some(letters)
}

fn variable(name: &str) -> Result<String, &'static str> {
    if words::is_name(name.as_bytes()) { Ok(name.to_owned()) } else { Err("expected the name of an exported variable") }
}
