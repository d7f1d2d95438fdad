//! Refuses a line that would succeed on a worker with another effect than here, because that machine is not this one.

use super::changes::refusal;
use super::names::{Names, OR_RUN, below, shown};
use super::reading::Reading;
use super::report::{self, Report};
use super::selection::Selection;
use super::view::View;
use super::words::quoted;
use crate::error::Failure;

/// The end of the worker's path for the working directory, by `runner.sh`.
const WORKERS_DIRECTORY: &[u8] = b"/ciro-line/tree";

/// The differences that the text of the line shows, before it costs a job.
pub(super) fn check_line(reading: &Reading, names: &Names, selection: &Selection) -> Result<(), Failure> {
    if let Some(path) = names.left_on_worker() {
        return Err(Failure::usage(format!("what the line writes to {} would stay on the worker", shown(path)))
            .hint(format!("use a relative path in this directory, or run the line in a local shell{OR_RUN}")));
    }
    if reading.leaves_process {
        return Err(Failure::usage("the line does not wait for a command after &, whose files would be missing")
            .hint(format!("end the line with wait{OR_RUN}")));
    }
    let mut listed = reading.listed.iter().filter_map(|directory| below(directory));
    if let Some(directory) = listed.find(|directory| selection.lacks(directory, names)) {
        return Err(Failure::usage("the line lists its directory, but a worker gets only the files that it names")
            .hint(format!("send the directory with --in {}{OR_RUN}", quoted(&shown(&directory)))));
    }
    Ok(())
}

/// A path of the worker leads nowhere here. It is harmless in a log, such as the output of make or a file of errors.
pub(super) fn check_output(reading: &Reading, view: &View, report: &Report) -> Result<(), Failure> {
    let is_text_with_path = |bytes: Vec<u8>| {
        !bytes.contains(&0) && bytes.windows(WORKERS_DIRECTORY.len()).any(|part| part == WORKERS_DIRECTORY)
    };
    let why = "has the worker's path for this directory";
    let fix = "use relative paths, or $(CURDIR) in a Makefile. If it is only a log, add >&2 instead";
    if reading.runs_make {
        return Ok(());
    }
    if is_text_with_path(report::read(&report.output())) {
        return Err(refusal("standard output", why, fix));
    }
    let targets = reading.output_files.iter().filter(|_| !reading.merges_errors).filter_map(|name| below(name));
    for name in targets {
        if report.file(&view.route(&name).end).is_some_and(|file| is_text_with_path(report::read(&file))) {
            return Err(refusal(&shown(&name), why, fix));
        }
    }
    Ok(())
}
