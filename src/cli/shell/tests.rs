//! Lines without a cluster: the real runner runs in a temporary directory, or a test forges its result.

mod compared;
mod differences;
mod lines;
mod programs;
mod stranger;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::input::Input;
use super::products::Products;
use super::report::Report;
use super::request::{ARCHIVE, Request, Surroundings};
use super::rights::Terms;
use super::variables::Environment;
use super::view::{Time, time_of};
use super::{answer, invocation};
use crate::error::Failure;

/// The bytes or the link's text, the mode and the time of each entry. A directory has no time.
type State = BTreeMap<PathBuf, (Vec<u8>, u32, Time)>;

/// A working directory, inside one for the files beside it.
struct Project {
    top: TempDir,
    here: PathBuf,
    cache: TempDir,
    exported: Environment,
}

impl Project {
    /// `setup` runs in a local shell.
    fn new(setup: &str) -> Self {
        let top = tempfile::tempdir().unwrap();
        let here = top.path().canonicalize().unwrap().join("here");
        fs::create_dir(&here).unwrap();
        let project = Self { top, here, cache: tempfile::tempdir().unwrap(), exported: Environment::new() };
        project.locally(setup);
        project
    }

    /// Returns standard output.
    fn locally(&self, line: &str) -> String {
        let done =
            Command::new("sh").arg("-ec").arg(format!("umask 022; {line}")).current_dir(&self.here).output().unwrap();
        assert!(done.status.success(), "{line}: {done:?}");
        String::from_utf8(done.stdout).unwrap()
    }

    fn request(&self, options: &str, line: &str) -> Result<Request, Failure> {
        let terms = Terms {
            is_trusted: options.contains("--trusted"),
            is_compared: options.contains("--check"),
            drops_others: options.contains("--drop-others"),
            umask: 0o022,
        };
        let (options, line) = invocation::parse(["-c", line].map(OsString::from).into(), options)?.unwrap();
        let exported = self.exported.clone();
        let products =
            terms.is_trusted.then(|| Products { here: self.here.clone(), records: self.cache.path().into() });
        let around = Surroundings {
            here: &self.here,
            exported,
            of_job: vec![],
            make: None,
            products,
            input: Input::Empty,
            terms,
        };
        Request::new(&line, &options, &around)
    }

    /// Returns standard output.
    fn remotely(&self, options: &str, line: &str) -> Result<String, Failure> {
        let request = self.request(options, line)?;
        take(&request, &run_honestly(&request))
    }

    fn state(&self) -> State {
        let mut state = State::new();
        note(self.top.path(), Path::new(""), &mut state);
        state
    }
}

fn without_times(state: State) -> State {
    state.into_iter().map(|(name, (bytes, mode, _))| (name, (bytes, mode, 0))).collect()
}

fn note(top: &Path, below: &Path, state: &mut State) {
    for entry in top.join(below).read_dir().unwrap().map(Result::unwrap) {
        let (name, about) = (below.join(entry.file_name()), entry.metadata().unwrap());
        if about.is_dir() {
            state.insert(name.clone(), (vec![], about.mode(), 0));
            note(top, &name, state);
        } else if about.is_symlink() {
            state.insert(
                name,
                (entry.path().read_link().unwrap().into_os_string().into_encoded_bytes(), about.mode(), 0),
            );
        } else {
            state.insert(name, (fs::read(entry.path()).unwrap(), about.mode(), time_of(&about)));
        }
    }
}

/// Returns a directory with the `result`.
fn run_honestly(request: &Request) -> TempDir {
    run_after("", request)
}

/// `settings` are commands that make this worker differ from others.
fn run_after(settings: &str, request: &Request) -> TempDir {
    let worker = tempfile::tempdir().unwrap();
    let [files, result] = ["files", "result"].map(|name| worker.path().join(name));
    fs::create_dir(&files).and_then(|()| fs::create_dir(&result)).unwrap();
    if let Some(mut archive) = request.archive.as_ref() {
        archive.rewind().unwrap();
        io::copy(&mut archive, &mut File::create(files.join(ARCHIVE)).unwrap()).unwrap();
    }
    let script = format!("{settings}\n{}", request.script);
    let done = Command::new("sh").args(["-c", &script, "sh"]).args([files, result]).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    worker
}

fn take(request: &Request, worker: &TempDir) -> Result<String, Failure> {
    let report = Report::open(&worker.path().join("result"))?;
    answer::take(request, &report)?;
    Ok(fs::read_to_string(report.output()).unwrap_or_default())
}
