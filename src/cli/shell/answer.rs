//! Turns a worker's answer into the effects of the line, or refuses it.
//!
//! Invariants
//!
//! * If the answer is refused, or the line has failed, no file is changed.
//! * A line that has missed its input or a file is refused, whatever its exit code.
//! * A refusal names all options that this answer shows to be needed, because each try is a job.

use std::path::Path;

use nix::fcntl::FlockArg;

use super::changes::{self, Change, Edit, also_needs, begins_with, refusal};
use super::names::below;
use super::report::{self, Listings, Report};
use super::request::{Request, lock};
use super::rights::Rights;
use super::{deletions, differences, missing, writing};
use crate::error::Failure;
use crate::terminal::output::say;
use crate::terminal::terminal_text::TerminalFilter;
use crate::uploads::upload;

/// The most bytes that are shown of a file of errors.
const SHOWN_MAX: usize = 64 << 10;

pub(super) fn take(request: &Request, report: &Report) -> Result<(), Failure> {
    judge(request, report).map_err(|failure| also_needs(failure, &lacking_options(request, report).unwrap_or_default()))
}

/// `None` if no option allows the changes.
fn lacking_options(request: &Request, report: &Report) -> Option<Vec<String>> {
    let view = request.snapshot.view();
    let rights = Rights::new(&request.names, view, request.terms);
    let changes = rights.kept(changes::find(view, report, &report.listings().ok()??).ok()?).ok()?;
    Some([rights.lacking_options(&changes), request.snapshot.lacking_options(&changes)].concat())
}

fn judge(request: &Request, report: &Report) -> Result<(), Failure> {
    if request.withholds_input && report.has_read_input() {
        let fix = "send it with --stdin, or add </dev/null";
        return Err(refusal("the line", "reads standard input, which was not sent", fix));
    }
    let listings = if report.status == 0 { report.listings()? } else { report.listings().unwrap_or_default() };
    let logs = listings.as_ref().map(|listings| error_files(request, report, listings)).unwrap_or_default();
    if report.status != 0 {
        logs.iter().for_each(|(name, text)| show(name, text));
    }
    let mut errors = vec![report.complaints()];
    errors.extend(logs.into_iter().map(|(_, text)| text));
    errors.extend(request.reading.merges_errors.then(|| report::read(&report.output())));
    missing::check(&errors.join(&b'\n'), &request.names, &request.snapshot.selection)?;
    if report.status == 0 {
        differences::check_output(&request.reading, request.snapshot.view(), report)?;
    }
    match listings {
        Some(listings) if report.status == 0 => apply(request, report, &listings)?,
        Some(listings) => say_what_is_dropped(request, report, &listings),
        None => {}
    }
    Ok(())
}

fn apply(request: &Request, report: &Report, listings: &Listings) -> Result<(), Failure> {
    let (snapshot, view) = (&request.snapshot, request.snapshot.view());
    let _lock = lock(view.here(), FlockArg::LockExclusive);
    let now = writing::now_on_disk(view.here()).map_err(upload::no_temporary)?;
    let rights = Rights::new(&request.names, view, request.terms);
    let changes = rights.kept(changes::find(view, report, listings)?)?;
    // No option allows such a deletion, so it is named first.
    deletions::check(&changes, &request.names, request.reading.may_copy, view)?;
    rights.allow(&changes)?;
    let mut changes = snapshot.reconcile(changes, 0o666 & !request.terms.umask)?;
    if request.terms.is_trusted && !request.terms.is_compared {
        changes::note_renames(&mut changes, listings);
    }
    let removed = deletions::removed_by_name(&request.names, view);
    let keeps_file = |place: &Path| rights.is_target(place) && !removed.contains(place);
    writing::write(&changes, snapshot.time_of_outputs(&changes, now), &keeps_file)?;
    if let Some(products) = &snapshot.selection.products {
        products.note(&changes);
    }
    Ok(())
}

/// The names and the new text of the files to which the line may have redirected errors.
fn error_files(request: &Request, report: &Report, listings: &Listings) -> Vec<(String, Vec<u8>)> {
    let (reading, view) = (&request.reading, request.snapshot.view());
    let merged = reading.output_files.iter().filter(|_| reading.merges_errors);
    let names = Vec::from_iter(reading.error_files.iter().chain(merged).filter_map(|name| below(name)));
    // After `cd`, a name is only the end of its place.
    let is_log = |place: &Path| names.iter().any(|name| place.ends_with(name) || view.route(name).end == place);
    let mut logs = Vec::new();
    for place in listings.after.keys().filter(|place| is_log(place)) {
        let Some(file) = report.file(place) else { continue };
        let mut text = report::read(&file);
        let old = view.local(place).filter(|old| view.entries.contains_key(place) && begins_with(&file, old));
        let old_length = old.and_then(|old| usize::try_from(old.metadata().ok()?.len()).ok());
        text.drain(..old_length.unwrap_or(0).min(text.len()));
        logs.push((view.shown(place), text));
    }
    logs
}

fn show(name: &str, text: &[u8]) {
    let end = &text[text.len().saturating_sub(SHOWN_MAX)..];
    if !end.is_empty() && !end.contains(&0) {
        let end = TerminalFilter::default().push(end);
        say(&format!("ciro-sh: the line has written this to {name}:\n{}", end.trim_end()));
    }
}

fn say_what_is_dropped(request: &Request, report: &Report, listings: &Listings) {
    let view = request.snapshot.view();
    let is_only_time = |change: &Change| change.edit == Edit::Adjust && change.mode.is_none() && change.local.is_dir();
    if !changes::find(view, report, listings).is_ok_and(|changes| changes.iter().all(is_only_time)) {
        say("ciro-sh: the line has failed, so its changes to files were not made here");
    }
}
