//! Sums over a group of jobs: progress, cost and checks.

use std::collections::BTreeMap;

use ciro_domain::ends::{EndKey, Order};
use ciro_domain::{Job, JobState, Price, State, Timestamp};
use serde::Serialize;
use utoipa::ToSchema;

use crate::json_format;

const BATCHES_MAX: usize = 50;

#[derive(Serialize, ToSchema)]
#[schema(as = JobTotals)]
pub(super) struct Totals {
    /// For the jobs that have ended.
    owed: String,
    /// In addition, for the checks of their results.
    owed_for_checks: String,
    /// The checked jobs by the state of their check.
    checks: BTreeMap<&'static str, usize>,
    #[schema(format = DateTime)]
    first_submitted_at: Option<String>,
    #[schema(format = DateTime)]
    last_finished_at: Option<String>,
    /// Jobs that ended before this time have left memory, and are not counted. Null if none has.
    #[schema(format = DateTime)]
    counted_since: Option<String>,
    /// An estimate, from the jobs that have completed since the oldest unfinished one was queued.
    left_secs: Option<u64>,
}

impl Totals {
    /// `jobs` are sorted by id.
    pub fn of(state: &State, jobs: &[&Job], now: Timestamp) -> Self {
        let mut checks = BTreeMap::new();
        jobs.iter().filter_map(|job| job.check_state()).for_each(|check| *checks.entry(check).or_default() += 1);
        let has = |id| jobs.binary_search_by_key(&id, |job| job.id).is_ok();
        let candidates = (!checks.is_empty()).then(|| state.jobs_after(None)).into_iter().flatten();
        let their_checks = candidates.filter(|job| job.spec.check_of().is_some_and(|of| has(of.job) && !has(job.id)));
        Self {
            owed: jobs.iter().filter_map(|job| job.total_owed()).sum::<Price>().to_string(),
            owed_for_checks: their_checks.filter_map(|job| job.total_owed()).sum::<Price>().to_string(),
            checks,
            first_submitted_at: jobs.iter().map(|job| job.submitted_at).min().map(json_format::time),
            last_finished_at: jobs.iter().filter_map(|job| job.finished_at).max().map(json_format::time),
            counted_since: counted_since(state).map(json_format::time),
            left_secs: left_secs(jobs, now),
        }
    }
}

fn counted_since(state: &State) -> Option<Timestamp> {
    let oldest = state.ended_in_memory(EndKey::default()..EndKey::MAX, Order::OldestFirst).next();
    let since = oldest.and_then(|ended| ended.job.finished_at).unwrap_or(state.now());
    (state.finished_total() > state.hot_jobs() as u64).then_some(since)
}

fn left_secs(jobs: &[&Job], now: Timestamp) -> Option<u64> {
    let open = jobs.iter().filter(|job| !job.state.is_final());
    let since = open.clone().map(|job| job.queued_at).min()?;
    let completed =
        jobs.iter().filter(|job| job.state == JobState::Completed && job.finished_at >= Some(since)).count();
    now.since(since).saturating_mul(open.count() as u64).checked_div(completed as u64 * 1_000)
}

/// The jobs with one tag.
#[derive(Serialize, ToSchema)]
pub(super) struct TaggedJobs {
    tag: String,
    counts: BTreeMap<&'static str, usize>,
    #[schema(format = DateTime)]
    last_submitted_at: String,
}

pub(super) type Counts = [usize; JobState::ALL.len()];

pub(super) fn by_state(counts: Counts) -> BTreeMap<&'static str, usize> {
    JobState::ALL.into_iter().map(|state| (state.as_str(), counts[state as usize])).collect()
}

#[derive(Default)]
pub(super) struct Batches<'a>(BTreeMap<&'a str, (Timestamp, Counts)>);

impl<'a> Batches<'a> {
    pub fn add(&mut self, job: &'a Job) {
        for tag in &job.spec.tags {
            let (last, counts) = self.0.entry(tag).or_default();
            *last = job.submitted_at.max(*last);
            counts[job.state as usize] += 1;
        }
    }

    pub fn newest(self) -> Vec<TaggedJobs> {
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|(_, (last, _))| std::cmp::Reverse(*last));
        let listed = all.into_iter().take(BATCHES_MAX);
        listed
            .map(|(tag, (last, counts))| TaggedJobs {
                tag: tag.to_owned(),
                counts: by_state(counts),
                last_submitted_at: json_format::time(last),
            })
            .collect()
    }
}
