//! Lists in the order of submission. Ids can not order them, because ids that follow from idempotency keys
//! do not grow with time.

use std::sync::Arc;

use ciro_domain::state::ends::Order;
use ciro_domain::{Job, State};

use super::filter::Filter;
use crate::lists::pagination::Page;
use ciro_bodies::job::JobBody;

/// A job's position in the list. Jobs of the same log entry have the same index and differ in the last bytes of their
/// ids.
type SortKey = [u8; 16];

/// Fills a page with jobs in memory that follow the position `after`.
pub(super) fn fill(page: &mut Page<JobBody, 16>, view: &State, filter: &Filter, after: Option<SortKey>, order: Order) {
    let behind = |job: &Arc<Job>| filter.takes(job).then(|| (sort_key(job, order), Arc::clone(job)));
    let behind = |job: &Arc<Job>| behind(job).filter(|(key, _)| after.is_none_or(|after| *key > after));
    let mut jobs: Vec<(SortKey, Arc<Job>)> = if filter.wants_finished() {
        view.jobs_after(None).filter_map(behind).collect()
    } else {
        view.active_jobs_after(None).filter_map(behind).collect()
    };
    // One job more than fits, to find out whether there is another page.
    let wanted = page.room() + 1;
    if jobs.len() > wanted {
        jobs.select_nth_unstable_by_key(wanted, |(key, _)| *key);
        jobs.truncate(wanted);
    }
    jobs.sort_unstable_by_key(|(key, _)| *key);
    for (key, job) in jobs {
        if !page.push(key, || filter.body(view, &job)) {
            return;
        }
    }
}

fn sort_key(job: &Job, order: Order) -> SortKey {
    let mut key = [0; 16];
    let index = if order == Order::NewestFirst { u64::MAX - job.submitted_index } else { job.submitted_index };
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&job.id.0[8..]);
    key
}
