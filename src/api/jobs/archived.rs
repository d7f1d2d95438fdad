//! Lists that include the archive: jobs in memory and on disk in one order.
//!
//! The list is ordered by id, wherever a job is stored. A job that moves to the archive while the page is made appears
//! exactly once. An archived job must be read from disk before the filter can decide on it, so at most [`READS_MAX`] of
//! them are read for one page. With a filter that accepts few jobs, pages are therefore short, and the cursor says
//! where to continue. Jobs whose segment no member has are left out, and `GET /history/coverage` says so.

use ciro_consensus as consensus;
use ciro_domain::{JobId, JobState, State};

use super::filter::Filter;
use crate::lists::pagination::Page;
use crate::problem::Problem;
use ciro_bodies::job::JobBody;

/// Archived jobs read for one page.
const READS_MAX: usize = 2_000;

/// Ids that are looked up in the archive's index at once.
const READ_BATCH: usize = 1_024;

/// Archived jobs in the order of their ids, limited to those whose id and state the filter accepts.
struct Cold<'a> {
    client: &'a consensus::Handle,
    filter: &'a Filter,
    cursor: Option<JobId>,
    slice: std::vec::IntoIter<(JobId, JobState)>,
    done: bool,
}

impl Cold<'_> {
    fn next(&mut self) -> Result<Option<JobId>, Problem> {
        loop {
            if let Some((id, state)) = self.slice.next() {
                self.cursor = Some(id);
                if self.filter.may_take(id, state) && !self.client.is_lost(id) {
                    return Ok(Some(id));
                }
            } else if self.done {
                return Ok(None);
            } else {
                let slice = self.client.archived_after(self.cursor, READ_BATCH)?;
                self.done = slice.len() < READ_BATCH;
                self.slice = slice.into_iter();
            }
        }
    }
}

/// Fills a page with jobs after `start`, from `view` and from the archive.
pub(super) fn fill(
    page: &mut Page<JobBody, 16>,
    view: &State,
    client: &consensus::Handle,
    filter: &Filter,
    start: Option<JobId>,
) -> Result<(), Problem> {
    let mut cold = Cold { client, filter, cursor: start, slice: Vec::new().into_iter(), done: false };
    let mut hot = view.jobs_after(start).filter(|job| filter.takes(job)).peekable();
    let mut next = cold.next()?;
    let mut reads = 0;
    loop {
        match (hot.peek(), next) {
            (None, None) => return Ok(()),
            (Some(job), other) if other.is_none_or(|id| job.id <= id) => {
                let id = job.id;
                if !page.push(id.0, || filter.body(view, job)) {
                    return Ok(());
                }
                hot.next();
                if other == Some(id) {
                    next = cold.next()?;
                }
            }
            (_, Some(id)) => {
                if page.is_full() || reads == READS_MAX {
                    page.more();
                    return Ok(());
                }
                reads += 1;
                push_cold(page, view, client, filter, id)?;
                next = cold.next()?;
            }
            (Some(_), None) => return Ok(()),
        }
    }
}

fn push_cold(
    page: &mut Page<JobBody, 16>,
    view: &State,
    client: &consensus::Handle,
    filter: &Filter,
    id: JobId,
) -> Result<(), Problem> {
    // A job that is in the view but was rejected by the filter has moved to the archive since. It did not change, so it
    // stays rejected.
    let found = if view.job(id).is_some() { None } else { client.archived(id)? };
    match found {
        Some(archived) if filter.takes(&archived.job) => {
            page.push(id.0, || filter.archived_body(view, archived, false));
        }
        _ => page.passed(id.0),
    }
    Ok(())
}
