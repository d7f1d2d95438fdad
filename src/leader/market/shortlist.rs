//! The workers that a round asks if many are free.
//!
//! Each class of the round's jobs gets a share of the places. Half of it goes to the workers that were cheapest when
//! they were last asked, and half to the others in turn, so every worker gets its chance. In addition a round asks the
//! holders of its files, and for checked jobs the trusted workers and those with an open lot.
//!
//! Invariants
//!
//! * Every job has a worker on the list that could win it.
//! * A connected worker is preferred, because only a broadcast reaches the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_domain::market::auction::Bid;
use ciro_domain::workers::matching::{Class, class};
use ciro_domain::{Job, JobId, Price, State, Timestamp, WorkerId};

use super::fanout::BIDDERS_MIN;
use super::fleet::{Fleet, Workers};
use super::holders::Holders;
use super::room::FreeWorker;
use super::vetting::Vetting;

/// Further workers that a round asks in turn for jobs that have found no bidder.
pub(super) const SEARCHED_MAX: usize = 96;

/// The places of a class with few jobs, unless the round has very many classes.
const PLACES_MIN: usize = 8;

/// Workers that are examined for each place.
const TRIES_PER_PLACE: usize = 8;

/// How far a job has come in its search for a bidder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Search {
    NotNeeded,
    /// All fitting workers were asked, so only those that have joined since are added.
    Ended,
    UnderWay,
}

pub(super) struct Shortlist<'a> {
    pub state: &'a State,
    pub at: Timestamp,
    pub vetting: &'a Vetting,
    pub holders: &'a Holders,
    pub connected: &'a dyn Fn(WorkerId) -> bool,
    pub workers: BTreeMap<WorkerId, FreeWorker>,
}

fn by_class(jobs: &[Arc<Job>]) -> BTreeMap<Class, Vec<&Job>> {
    let mut classes: BTreeMap<Class, Vec<&Job>> = BTreeMap::new();
    for job in jobs {
        classes.entry(class(&job.spec)).or_default().push(job);
    }
    classes
}

impl Shortlist<'_> {
    /// Chooses about `places` workers for `jobs`.
    pub fn fill(&mut self, fleet: &mut Fleet, jobs: &[Arc<Job>], places: usize, search: &BTreeMap<JobId, Search>) {
        let classes = by_class(jobs);
        let least = (SEARCHED_MAX / classes.len().max(1)).min(PLACES_MIN);
        let search_of = |jobs: &[&Job]| jobs.iter().filter_map(|job| search.get(&job.id)).copied().max();
        let searching = classes.values().filter(|jobs| search_of(jobs) == Some(Search::UnderWay)).count();
        for (&class, of_class) in &classes {
            let Some(&example) = of_class.first() else { continue };
            let half = (places * of_class.len() / jobs.len()).max(least).div_ceil(2);
            self.add(example, fleet.free_for(class), half);
            self.add_in_turn(fleet, class, example, half, false);
            if search_of(of_class) == Some(Search::UnderWay) {
                self.add_in_turn(fleet, class, example, SEARCHED_MAX.div_ceil(searching), true);
            }
            if search_of(of_class) > Some(Search::NotNeeded) {
                self.add(example, fleet.free_among(fleet.newest.iter().copied()), fleet.newest.len());
            }
            self.add_involved(fleet, class, of_class);
            of_class.iter().for_each(|job| self.cover(fleet, class, job));
        }
    }

    fn could_win(&self, job: &Job, free: &FreeWorker) -> bool {
        free.suits(job, self.at) && !job.has_worker(free.worker.id) && self.vetting.accepts(job, &free.worker)
    }

    /// Adds the first `places` of the candidates that could win the job. Returns the next candidate.
    fn add(&mut self, job: &Job, mut candidates: Workers<'_, FreeWorker>, places: usize) -> Option<WorkerId> {
        let tried = candidates.by_ref().take(places * TRIES_PER_PLACE);
        let found: Vec<_> =
            tried.filter(|free| self.could_win(job, free) && (self.connected)(free.worker.id)).take(places).collect();
        self.workers.extend(found.into_iter().map(|free| (free.worker.id, free.clone())));
        candidates.next().map(|free| free.worker.id)
    }

    fn add_in_turn(&mut self, fleet: &mut Fleet, class: Class, job: &Job, places: usize, is_search: bool) {
        let anywhere = ciro_domain::PeerId(ciro_domain::Digest::of(&self.at.0.to_be_bytes()).0);
        let first = fleet.pools.get(&class).map_or(anywhere, |pool| pool.turns[usize::from(is_search)]);
        let next = self.add(job, fleet.free_in_turn(class, first), places);
        if let Some((pool, next)) = fleet.pools.get_mut(&class).zip(next) {
            pool.turns[usize::from(is_search)] = next;
        }
    }

    /// Adds the holders of the jobs' files, and the workers that a checked batch needs.
    fn add_involved(&mut self, fleet: &Fleet, class: Class, jobs: &[&Job]) {
        let Some(example) = jobs.first() else { return };
        let places = jobs.len().max(BIDDERS_MIN);
        let holders = self.holders;
        self.add(example, fleet.free_among(holders.of(jobs)), places);
        let state = self.state;
        if let Some(batch) = example.spec.checking().and_then(|checking| state.lots().batch(checking.batch)) {
            self.add(example, fleet.free_among(batch.workers_with_open_lots()), places);
            let trusted = fleet.able_for(class).take_while(|worker| worker.standing.is_trusted);
            self.add(example, fleet.free_among(trusted.map(|worker| worker.id)), places);
        }
    }

    /// Adds a worker that could win the job, if the list has none.
    fn cover(&mut self, fleet: &Fleet, class: Class, job: &Job) {
        if self.workers.values().any(|free| self.could_win(job, free)) {
            return;
        }
        let able = || fleet.free_for(class).filter(|free| self.could_win(job, free));
        let found = able().find(|free| (self.connected)(free.worker.id)).or_else(|| able().next());
        self.workers.extend(found.map(|free| (free.worker.id, free.clone())));
    }
}

/// Tells the pools the prices of a round, and who of the `asked` workers made no bid.
pub(super) fn note_prices(fleet: &mut Fleet, jobs: &[Arc<Job>], asked: &BTreeSet<WorkerId>, bids: &[Bid]) {
    if fleet.pools.is_empty() {
        return;
    }
    let mut by_job: BTreeMap<JobId, Vec<(WorkerId, Price)>> = BTreeMap::new();
    for bid in bids {
        by_job.entry(bid.job).or_default().push((bid.worker, bid.price));
    }
    for (class, jobs) in by_class(jobs) {
        let Some(pool) = fleet.pools.get_mut(&class) else { continue };
        let offers = || jobs.iter().filter_map(|job| by_job.get(&job.id));
        // A job that all workers refuse says nothing about any of them.
        let Some(most) = offers().max_by_key(|bids| bids.len()) else { continue };
        pool.note_bids(most);
        let bidders: BTreeSet<WorkerId> = offers().flatten().map(|(worker, _)| *worker).collect();
        asked.difference(&bidders).for_each(|worker| pool.note_no_bid(*worker));
    }
}
