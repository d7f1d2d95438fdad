//! Sums over a group of jobs: progress, cost and checks.

use std::collections::BTreeMap;

use ciro_domain::jobs::batches::{Outdating, Place};
use ciro_domain::jobs::job::Source;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::{Job, JobState, Price, State, Timestamp};
use serde::Serialize;
use utoipa::ToSchema;

use super::body::client_name;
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
    /// An update has not finished, or a member was made from results that are no longer current.
    needs_update: bool,
    /// The members that an update has chosen, and that have left memory.
    not_counted: usize,
    raised_calls: u64,
    #[schema(format = DateTime)]
    last_submitted_at: String,
}

/// The jobs of one client's map.
#[derive(Serialize, ToSchema)]
pub(super) struct MapJobs {
    map: String,
    client: Option<String>,
    /// The name of one of its jobs, which is usually that of the function.
    name: Option<String>,
    counts: BTreeMap<&'static str, usize>,
    raised_calls: u64,
    #[schema(format = DateTime)]
    last_submitted_at: String,
}

pub(super) type Counts = [usize; JobState::ALL.len()];

pub(super) fn by_state(counts: Counts) -> BTreeMap<&'static str, usize> {
    JobState::ALL.into_iter().map(|state| (state.as_str(), counts[state as usize])).collect()
}

#[derive(Default)]
struct Tally<'a> {
    last: Timestamp,
    counts: Counts,
    raised_calls: u64,
    name: Option<&'a str>,
    /// For a tag: the members that an update has chosen, and the clients of all.
    listed: usize,
    sources: Vec<Source>,
    is_outdated: bool,
}

impl<'a> Tally<'a> {
    fn add(&mut self, job: &'a Job) {
        self.last = job.submitted_at.max(self.last);
        self.counts[job.state as usize] += 1;
        self.raised_calls += u64::from(job.raised_calls());
        self.name = self.name.or(job.spec.name());
    }
}

#[derive(Default)]
pub(super) struct Batches<'a> {
    tags: BTreeMap<&'a str, Tally<'a>>,
    /// By key and client.
    maps: BTreeMap<(&'a str, Option<&'a str>), Tally<'a>>,
}

impl<'a> Batches<'a> {
    pub fn add(&mut self, state: &'a State, job: &'a Job, outdating: &mut Outdating) {
        for tag in &job.spec.tags {
            let place = state.batches().place(job, tag);
            if matches!(place, Place::Left) {
                continue;
            }
            let tally = self.tags.entry(tag).or_default();
            tally.add(job);
            tally.listed += usize::from(matches!(place, Place::Listed(..)));
            tally.is_outdated = tally.is_outdated || outdating.of(state, job, tag).is_some();
            if !tally.sources.contains(&job.source) {
                tally.sources.push(job.source);
            }
        }
        if let Some(map) = job.spec.map() {
            self.maps.entry((map, client_name(state, job.source))).or_default().add(job);
        }
    }

    pub fn newest_tags(&self, state: &State) -> Vec<TaggedJobs> {
        let body = |(tag, tally): (&&str, &Tally<'_>)| {
            let lists = || tally.sources.iter().filter_map(|source| state.batches().list(*source, tag));
            TaggedJobs {
                tag: (*tag).to_owned(),
                counts: by_state(tally.counts),
                needs_update: tally.is_outdated || lists().any(|list| list.is_open),
                not_counted: lists().map(|list| list.members().len()).sum::<usize>().saturating_sub(tally.listed),
                raised_calls: tally.raised_calls,
                last_submitted_at: json_format::time(tally.last),
            }
        };
        newest(&self.tags).map(body).collect()
    }

    pub fn newest_maps(&self) -> Vec<MapJobs> {
        let body = |((map, client), tally): (&(&str, Option<&str>), &Tally<'_>)| MapJobs {
            map: (*map).to_owned(),
            client: client.map(str::to_owned),
            name: tally.name.map(str::to_owned),
            counts: by_state(tally.counts),
            raised_calls: tally.raised_calls,
            last_submitted_at: json_format::time(tally.last),
        };
        newest(&self.maps).map(body).collect()
    }
}

fn newest<'a, K>(all: &'a BTreeMap<K, Tally<'a>>) -> impl Iterator<Item = (&'a K, &'a Tally<'a>)> {
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, tally)| std::cmp::Reverse(tally.last));
    all.into_iter().take(BATCHES_MAX)
}
