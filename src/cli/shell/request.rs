//! One line on its way: the script and the archive for the worker, and what is needed to judge the answer.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::conflicts::Snapshot;
use super::input::Input;
use super::invocation::{Line, Options};
use super::make::{self, Make};
use super::missing::PHRASES;
use super::names::{Names, OR_RUN};
use super::products::Products;
use super::reading::{self, Reading};
use super::rights::Terms;
use super::selection::Selection;
use super::variables::{self, Environment};
use super::words::{is_name, quoted};
use super::{differences, nested, parcel, writing};
use crate::error::{Failure, cannot};
use crate::terminal::output::say;
use crate::uploads::upload;

const RUNNER: &str = include_str!("runner.sh");
const COMPARABLE: &str = include_str!("comparable.sh");

/// After so many pauses, the user is told of a lock.
const QUIET_TRIES: u32 = 2_000;
const LOCK_PAUSE: Duration = Duration::from_millis(5);

/// The name of the attachment that `runner.sh` unpacks.
pub(super) const ARCHIVE: &str = "files.tar";

/// What a line depends on besides its text and its options.
pub(super) struct Surroundings<'a> {
    /// The working directory, without links.
    pub here: &'a Path,
    pub exported: Environment,
    /// The names of the variables and secrets that the job has.
    pub of_job: Vec<String>,
    pub make: Option<Make>,
    pub products: Option<Products>,
    pub input: Input,
    pub terms: Terms,
}

pub(super) struct Request {
    pub script: String,
    /// `None` if the line has no files.
    pub archive: Option<File>,
    pub reading: Reading,
    pub names: Names,
    pub snapshot: Snapshot,
    pub terms: Terms,
    pub withholds_input: bool,
}

/// Keeps other lines from writing files meanwhile. A file system without locks gets none.
pub(super) fn lock(here: &Path, kind: FlockArg) -> Option<Flock<File>> {
    let directory = File::open(here).ok()?;
    let at_once =
        if kind == FlockArg::LockShared { FlockArg::LockSharedNonblock } else { FlockArg::LockExclusiveNonblock };
    let mut tried = Flock::lock(directory, at_once);
    for _ in 0..QUIET_TRIES {
        let Err((directory, Errno::EWOULDBLOCK)) = tried else { return tried.ok() };
        std::thread::sleep(LOCK_PAUSE);
        tried = Flock::lock(directory, at_once);
    }
    say("ciro-sh: waiting for another program that has locked this directory");
    tried.or_else(|(directory, _)| Flock::lock(directory, kind)).ok()
}

impl Request {
    pub fn new(line: &Line, options: &Options, around: &Surroundings<'_>) -> Result<Self, Failure> {
        let here = around.here;
        let _lock = lock(here, FlockArg::LockShared);
        let now = writing::now_on_disk(here).map_err(upload::no_temporary)?;
        let line = &nested::with_functions(line, &around.exported, here);
        let is_recipe = around.make.as_ref().is_some_and(|make| make.uses_one_shell(&line.text));
        let text = if is_recipe { make::without_prefixes(&line.text) } else { line.text.clone() };
        let mut wanted = around.make.as_ref().map(|make| make.spelled_out(&around.exported)).unwrap_or_default();
        wanted.retain(|name| !around.of_job.contains(name));
        wanted.extend_from_slice(&options.variables);
        let mut passed = variables::passed(&wanted, &around.exported)?;
        let values = passed.iter().map(|(name, value)| (name.clone(), vec![value.clone().into_bytes()])).collect();
        let mut reading = reading::read(&text, &line.arguments, values, here);
        line.shell.iter().for_each(|flag| reading.note_option(flag));
        if reading.widens_wildcards && reading.has_wildcard && options.inputs.is_empty() {
            return Err(Failure::usage("the line changes what wildcards match, so its files are not known")
                .hint(format!("send the directory that they search with --in{OR_RUN}")));
        }
        variables::complete(&mut passed, &reading, &around.exported, &around.of_job, around.make.as_ref(), here)?;
        let mut names = Names::of_options(&options.inputs, &options.results, here)?;
        for mention in &reading.mentions {
            names.add(mention, around.terms.is_trusted, here)?;
        }
        let selection = Selection::of(&names, options.job.excluded(), around.products.as_ref(), here)?;
        differences::check_line(&reading, &names, &selection)?;
        let snapshot = Snapshot::new(selection, &names, reading.has_noclobber, now);
        let archive = pack(&snapshot, &names, &around.input)?;
        let script = script(&command(line, &text, &reading, around), &passed, around)?;
        let withholds_input = matches!(around.input, Input::Withheld);
        Ok(Self { script, archive, reading, names, snapshot, terms: around.terms, withholds_input })
    }
}

fn pack(snapshot: &Snapshot, names: &Names, input: &Input) -> Result<Option<File>, Failure> {
    let input = if let Input::Sent(file) = input { Some(file) } else { None };
    let names_directory = names.sent().chain(&names.results).any(|path| path.file_name().is_none());
    if snapshot.view().entries.len() == 1 && input.is_none() && !names_directory {
        return Ok(None);
    }
    let file = upload::temporary()?;
    let packed = parcel::pack(snapshot.view(), input, snapshot.taken_at, &file);
    packed.map_err(|error| {
        Failure::because("pack the files", &error).hint("leave out what the line does not need with .ciroignore")
    })?;
    Ok(Some(file))
}

/// The shell's command line, with its standard input.
fn command(line: &Line, text: &str, reading: &Reading, around: &Surroundings<'_>) -> String {
    // An assignment to a variable that is exported here reaches the line's programs.
    let exported =
        reading.assigned.iter().filter(|name| is_name(name.as_bytes()) && around.exported.contains_key(*name));
    let exports: String = exported.map(|name| format!("export {name}; ")).collect();
    let text = format!("{exports}{text}");
    let mut words = Vec::from_iter(line.shell.iter().chain([&text]).chain(&line.arguments).map(|word| quoted(word)));
    let of_parallel = around.exported.get("PARALLEL_SEQ").map(|_| String::new());
    if let Some(flags) = around.make.as_ref().map_or(of_parallel, make::Make::bash_flags) {
        // The tool itself would run the line in bash. An image without it keeps its shell.
        words[0] = format!("\"$(command -v bash || echo {})\"{flags}", words[0]);
    }
    let command = words.join(" ");
    match around.input {
        Input::Empty => format!("exec {command} </dev/null"),
        Input::Withheld => format!("exec {command}"),
        Input::Sent(_) => format!("cat ../{} 2>/dev/null | {command}", parcel::INPUT),
    }
}

/// The runner, after the definitions that it needs.
fn script(command: &str, passed: &Environment, around: &Surroundings<'_>) -> Result<String, Failure> {
    let mode = around.here.metadata().map_err(|error| cannot("read", around.here, &error))?.mode() & 0o777;
    let exports: String = passed.iter().map(|(name, value)| format!("export {name}={}; ", quoted(value))).collect();
    let line = format!("line() {{ umask {:03o}; {exports}{command}; }}", around.terms.umask);
    let comparable = if around.terms.is_compared { COMPARABLE } else { "comparable() { :; }" };
    Ok(format!("{line}\nmode={mode:03o} phrases={}\n{comparable}\n{RUNNER}", quoted(&PHRASES.join("\n"))))
}
