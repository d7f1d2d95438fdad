//! Lists of finished jobs with the last to end first, from the nodes and the history under one cursor.
//!
//! The database answers for the time that it has completely, because it has indexes and the older jobs. The node
//! answers for the time after that, for days that the database has removed, and for everything while the database is
//! away. A job that the node still has is shown as the node has it.

use std::ops::Range;
use std::sync::Arc;

use ciro_consensus::{self as consensus, Ends};
use ciro_database::{Connection, JobQuery};
use ciro_domain::state::archive::Archived;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::{State, Timestamp};

use super::filter::Filter;
use crate::lists::end_cursor::{CURSOR_BYTES, cursor_of, key_of, position};
use crate::lists::pagination::Page;
use crate::problem::Problem;
use crate::request::Request;
use crate::{Api, history};
use ciro_bodies::job::{JobBody, JobList};

/// Jobs of the node that are examined for one page.
const READS_MAX: usize = 2_000;

/// A page that is being filled.
struct Listing {
    client: consensus::Handle,
    view: Arc<State>,
    filter: Filter,
    page: Page<JobBody, CURSOR_BYTES>,
    /// The positions that are still to be listed.
    left: Range<EndKey>,
}

pub(super) async fn list(api: &Api, request: &Request) -> Result<JobList, Problem> {
    let client = api.client().clone();
    let filter = client.read(|state| Filter::of(request).with_archive(&client).without_replaced(request, state));
    let ends = filter.ends();
    let left = ends.start..position(request).map_or(ends.end, |position| position.min(ends.end));
    let mut listing = Listing { view: client.view(), client, filter, page: Page::of(request), left };
    match history::reader(api).await {
        Ok((connection, source)) => {
            // After a rewind the cursor is before jobs that only the database has.
            let oldest = listing.view.first_end_since(source.through).unwrap_or(EndKey::MAX.at);
            listing = listing.add_of_node(api, oldest).await?;
            listing = listing.add_of_history(api, &connection, source.kept_from).await?;
            listing = listing.add_of_node(api, Timestamp(0)).await?;
        }
        Err(unavailable) => {
            listing = listing.add_of_node(api, Timestamp(0)).await?;
            if !listing.page.has_more() && may_have_more(api) && listing.lacks_older() {
                // The client first gets what the node has.
                let Some(last) = listing.page.last() else { return Err(unavailable) };
                listing.stop_at(key_of(last));
            }
        }
    }
    let (jobs, next_cursor) = listing.page.finish();
    Ok(JobList { jobs, next_cursor, applied_index: listing.view.applied() })
}

/// Whether the history can have jobs that the nodes do not have.
pub(super) fn may_have_more(api: &Api) -> bool {
    let has_lost_jobs = |state: &State| state.archive().removed_total() > 0 || state.is_restored();
    api.context.database.is_some() && api.client().read(has_lost_jobs)
}

impl Listing {
    /// The positions that are left from `start` on; `None` if there is none, or the page is complete.
    fn left_from(&self, start: Timestamp) -> Option<Range<EndKey>> {
        let range = self.left.start.max(EndKey::first_at(start))..self.left.end;
        (!self.page.has_more() && !range.is_empty()).then_some(range)
    }

    /// Whether the list reaches back beyond the node's oldest job.
    fn lacks_older(&self) -> bool {
        self.view.first_end_since(Timestamp(0)).is_none_or(|oldest| self.left.start.at <= oldest)
    }

    fn stop_at(&mut self, key: EndKey) {
        self.page.passed(cursor_of(key));
        self.page.more();
    }

    async fn add_of_node(mut self, api: &Api, start: Timestamp) -> Result<Self, Problem> {
        let Some(range) = self.left_from(start) else { return Ok(self) };
        api.run_blocking(move || {
            let wanted = Ends { range: range.clone(), order: Order::NewestFirst, most: READS_MAX, bytes_max: 0 };
            let jobs = self.client.ended(&self.view, &wanted)?;
            let jobs = jobs.into_iter().map(|archived| (EndKey::of(&archived.job), Some((archived, false))));
            let jobs: Vec<_> = jobs.collect();
            // Retention can cut through a millisecond: only the database has the jobs below the node's oldest one.
            let lowest = jobs.last().map_or(range.end, |(key, _)| *key);
            self.add(jobs, READS_MAX, lowest);
            Ok(self)
        })
        .await?
    }

    async fn add_of_history(mut self, api: &Api, connection: &Connection, start: Timestamp) -> Result<Self, Problem> {
        let Some(range) = self.left_from(start) else { return Ok(self) };
        let (start, most) = (range.start, self.page.room() + 1);
        let rows = connection.jobs(&JobQuery { range, most, ..self.filter.for_history() }).await?;
        api.run_blocking(move || {
            let jobs = rows.into_iter().map(|(key, row)| (key, self.newest_form(key, row))).collect();
            self.add(jobs, most, start);
            self
        })
        .await
    }

    /// The job of a row, and whether only the history has it. `None` if the job was retried since.
    fn newest_form(&self, key: EndKey, row: Option<Archived>) -> Option<(Archived, bool)> {
        let own = self.view.whole_job(key.id).or_else(|| self.client.archived(key.id).ok().flatten());
        match own {
            Some(own) if EndKey::of(&own.job) == key => Some((own, false)),
            Some(own) if row.as_ref().is_none_or(|row| row.job.submitted_at == own.job.submitted_at) => None,
            // Another job may have the id, after its idempotency key was forgotten.
            _ => row.map(|row| (row, true)),
        }
    }

    /// Adds jobs that were read down to `start`, unless there are `most` of them.
    fn add(&mut self, jobs: Vec<(EndKey, Option<(Archived, bool)>)>, most: usize, start: EndKey) {
        let cut_at = jobs.get(most - 1).map(|(key, _)| *key);
        for (key, job) in jobs {
            let Some((archived, is_old)) = job.filter(|(archived, _)| self.filter.takes(&archived.job)) else {
                continue;
            };
            if !self.page.push(cursor_of(key), || self.filter.archived_body(&self.view, archived, is_old)) {
                return;
            }
        }
        self.left.end = start;
        cut_at.into_iter().for_each(|key| self.stop_at(key));
    }
}
