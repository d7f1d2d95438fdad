//! Sums over a group of jobs: progress, cost and checks.

use std::collections::BTreeMap;

use ciro_domain::jobs::batches::{Outdating, Place};
use ciro_domain::jobs::job::Source;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::{Job, JobState, Price, State, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::job::client_name;
use crate::json_format;

const BATCHES_MAX: usize = 50;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobTotals)]
pub struct Totals {
    /// For the jobs that have ended.
    pub owed: String,
    /// In addition, for the checks of their results.
    pub owed_for_checks: String,
    /// The checked jobs by the state of their check.
    pub checks: BTreeMap<String, usize>,
    #[schema(format = DateTime)]
    pub first_submitted_at: Option<String>,
    #[schema(format = DateTime)]
    pub last_finished_at: Option<String>,
    /// Jobs that ended before this time have left memory, and are not counted. Null if none has.
    #[schema(format = DateTime)]
    pub counted_since: Option<String>,
    /// An estimate, from the jobs that have completed since the oldest unfinished one was queued.
    pub left_secs: Option<u64>,
}

impl Totals {
    /// `jobs` are sorted by id.
    pub fn of(state: &State, jobs: &[&Job], now: Timestamp) -> Self {
        let mut checks = BTreeMap::new();
        jobs.iter()
            .filter_map(|job| job.check_state())
            .for_each(|check| *checks.entry(check.to_owned()).or_default() += 1);
        let has = |id| jobs.binary_search_by_key(&id, |job| job.id).is_ok();
        let candidates = (!checks.is_empty()).then(|| state.jobs_after(None)).into_iter().flatten();
        let their_checks = candidates.filter(|job| job.spec.check_of().is_some_and(|of| has(of.job) && !has(job.id)));
        Self {
            owed: jobs.iter().filter_map(|job| state.cost(job)).sum::<Price>().to_string(),
            owed_for_checks: their_checks.filter_map(|job| state.cost(job)).sum::<Price>().to_string(),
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
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TaggedJobs {
    pub tag: String,
    pub counts: BTreeMap<String, usize>,
    /// An update has not finished, or a member was made from results that are no longer current.
    pub needs_update: bool,
    /// The members that an update has chosen, and that have left memory.
    pub not_counted: usize,
    pub raised_calls: u64,
    #[schema(format = DateTime)]
    pub last_submitted_at: String,
}

/// The jobs of one client's map.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MapJobs {
    pub map: String,
    pub client: Option<String>,
    /// The name of one of its jobs, which is usually that of the function.
    pub name: Option<String>,
    pub counts: BTreeMap<String, usize>,
    pub raised_calls: u64,
    #[schema(format = DateTime)]
    pub last_submitted_at: String,
}

pub type Counts = [usize; JobState::ALL.len()];

pub fn by_state(counts: Counts) -> BTreeMap<String, usize> {
    JobState::ALL.into_iter().map(|state| (state.as_str().to_owned(), counts[state as usize])).collect()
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
pub struct Batches<'a> {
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
