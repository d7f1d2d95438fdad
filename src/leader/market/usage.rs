//! The estimate behind every expected bill: what like jobs usually use, and how much more each worker has billed.
//!
//! The *usual usage* is the median of recent completed runs, of trusted workers if there are any. A worker's *excess* is
//! what it has billed in its last paid runs, divided by what other workers use for the jobs that it has completed. So it
//! covers a slow machine, a sleeper, overstated tokens, paid failures and junk checkpoints.
//!
//! Invariants
//!
//! * The excess is calculated when it is needed, so one run of a trusted worker judges all earlier ones.
//! * It is a ratio of usage and not of money, so changing the prices hides nothing.
//! * One client alone changes no worker's excess for another.

use std::array::from_fn;
use std::collections::{BTreeMap, VecDeque};

use ciro_domain::{JobId, Timestamp, Worker, WorkerId};

use super::likeness::{Key, Likeness, bound, key};

/// Paid runs, milliseconds, tokens in for each estimated one, and tokens out.
pub(super) type Usage = [f64; 4];
pub(super) const TIME: usize = 1;
const TOKENS: [usize; 2] = [2, 3];

/// Added to every usage, so that the noise of small values does not count.
const NOISE: Usage = [0.0, 100.0, 0.1, 4.0];

pub(super) const NO_EXCESS: Usage = [1.0; 4];

/// A stranger's excess is at least this, or junk that it returns at once would make any price look low.
const EXCESS_MIN: f64 = 0.5;

/// The excess of a worker that was paid, and has completed nothing.
const EXCESS_MAX: f64 = 1_000.0;

/// The length of a worker's record, of a batch's runs by strangers, and of the other lists. Sleepers end a batch, so
/// they must not fill its list.
const PAID_MAX: usize = 16;
const BY_STRANGERS_MAX: usize = 32;
const RECENT_MAX: usize = 8;

/// In this time the logarithm of an excess halves, so that the worker is tried again.
const HALF_LIFE_MS: f64 = 6.0 * 3_600_000.0;

/// A program and a worker.
type RecordKey = (Key, WorkerId);

#[derive(Default)]
pub(super) struct Usages {
    /// Completed runs, by whether their workers were trusted: those of a batch, and the median of each batch of a family.
    completed: BTreeMap<(Key, bool), VecDeque<PaidRun>>,
    records: BTreeMap<RecordKey, Record>,
    /// The last new workers of a program, and the last clients of a worker's model.
    related: BTreeMap<Key, (Timestamp, VecDeque<RecordKey>)>,
}

#[derive(Clone, Copy)]
pub(super) struct PaidRun {
    pub job: JobId,
    pub like: Likeness,
    pub worker: WorkerId,
    pub is_trusted: bool,
    /// Whether the worker was new when it won the job.
    pub is_new: bool,
    pub used: Usage,
    /// The part of its job that it is known to have done, from 0 to 1.
    pub done: f64,
    pub began: Timestamp,
    pub ended: Timestamp,
}

/// The runs that began before the first one ended share a cold start, and count as one. One run convicts nobody.
#[derive(Default)]
struct Record {
    runs: VecDeque<PaidRun>,
    first_ended: Timestamp,
    has_had_second_job: bool,
    has_completed_second: bool,
}

impl Usages {
    pub fn note(&mut self, run: PaidRun) {
        let own = (run.like.program, run.worker);
        let record = self.records.entry(own).or_insert_with(|| Record { first_ended: run.ended, ..Record::default() });
        record.add(run);
        bound(&mut self.records, |record| record.runs.back().map_or(record.first_ended, |run| run.ended));
        let as_new = run.is_new.then_some(run.like.program);
        for list in as_new.into_iter().chain(run.like.model.map(|model| key((model, run.worker)))) {
            let (at, records) = self.related.entry(list).or_default();
            *at = run.ended;
            records.retain(|other| *other != own);
            push(records, own, RECENT_MAX);
            bound(&mut self.related, |(at, _)| *at);
        }
        if run.done == 1.0 {
            let batch = self.completed.entry((run.like.batch, run.is_trusted)).or_default();
            push(batch, run, if run.is_trusted { RECENT_MAX } else { BY_STRANGERS_MAX });
            let used = median(batch.iter().map(|run| run.used)).unwrap_or(run.used);
            let family = self.completed.entry((run.like.family(), run.is_trusted)).or_default();
            family.retain(|other| other.like.batch != run.like.batch);
            push(family, PaidRun { used, ..run }, RECENT_MAX);
            bound(&mut self.completed, |runs| runs.back().map(|run| run.ended).unwrap_or_default());
        }
    }

    /// Credits a run that was noted before with this part of its job.
    pub fn credit(&mut self, like: Likeness, worker: WorkerId, job: JobId, done: f64) {
        let runs = self.records.get_mut(&(like.program, worker)).into_iter().flat_map(|record| &mut record.runs);
        runs.filter(|run| run.job == job && run.done == 0.0).take(1).for_each(|run| run.done = done);
    }

    pub fn note_award(&mut self, like: Likeness, worker: WorkerId) {
        self.records.entry((like.program, worker)).and_modify(|record| record.has_had_second_job = true);
    }

    /// `None` until such a job has completed.
    pub fn usual(&self, like: Likeness) -> Option<Usage> {
        let runs = self.believed(like.batch).or_else(|| self.believed(like.family()))?;
        median(runs.iter().map(|run| run.used))
    }

    /// Whether two workers were paid for the program.
    pub fn has_compared(&self, like: Likeness) -> bool {
        let second = self.records.range((like.program, WorkerId::default())..).nth(1);
        second.is_some_and(|((program, _), _)| *program == like.program)
    }

    /// Whether the worker is judged by a single run, and has had no job since.
    pub fn deserves_second_job(&self, like: Likeness, worker: WorkerId) -> bool {
        self.records.get(&(like.program, worker)).is_some_and(|record| !record.has_had_second_job)
    }

    /// A key costs nothing, so a new worker starts with the excess of the last new ones.
    pub fn own_excess(&self, like: Likeness, worker: &Worker, at: Timestamp) -> Usage {
        let of_new = || (!worker.is_proven()).then(|| self.median_excess(like.program, 3, at)).flatten();
        self.excess((like.program, worker.id), at).or_else(of_new).unwrap_or(NO_EXCESS)
    }

    /// For tokens, the median over the worker's clients counts if it is higher than `own`.
    pub fn with_other_clients(&self, mut own: Usage, like: Likeness, worker: WorkerId, at: Timestamp) -> Usage {
        if let Some(shared) = like.model.and_then(|model| self.median_excess(key((model, worker)), 2, at)) {
            TOKENS.into_iter().for_each(|part| own[part] = own[part].max(shared[part]));
        }
        own
    }

    /// `None` unless `least` of the related records can be judged.
    fn median_excess(&self, list: Key, least: usize, at: Timestamp) -> Option<Usage> {
        let all: Vec<Usage> = self.related.get(&list)?.1.iter().filter_map(|own| self.excess(*own, at)).collect();
        median(all.iter().copied()).filter(|_| all.len() >= least)
    }

    /// Other batches may differ, so their runs count only if no other worker has run one of the worker's own.
    fn excess(&self, own: RecordKey, at: Timestamp) -> Option<Usage> {
        let runs = Vec::from_iter(self.records.get(&own)?.runs.iter().copied());
        let last = runs.last()?;
        // If nobody has completed such a job, the jobs may be at fault, so each paid run counts only once.
        let is_wasted = !last.is_trusted && runs.iter().all(|run| run.done == 0.0);
        let uncompared = is_wasted.then(|| [(runs.len() as f64).ln(); 4]);
        let logarithms = self.compare(&runs, false).or_else(|| self.compare(&runs, true)).or(uncompared)?;
        let least = if last.is_trusted { 0.0 } else { EXCESS_MIN };
        let fading = 0.5_f64.powf(at.since(last.ended) as f64 / HALF_LIFE_MS);
        Some(logarithms.map(|logarithm| (logarithm * fading).exp().max(least)))
    }

    /// The logarithms of the excess. Jobs differ, so it counts only beyond twice the spread of the other workers' runs.
    fn compare(&self, runs: &[PaidRun], in_family: bool) -> Option<Usage> {
        let (mut billed, mut needed, mut spread) = ([0.0; 4], [0.0; 4], None);
        for batch in runs.chunk_by(|a, b| a.like.batch == b.like.batch) {
            let PaidRun { like, worker, began, .. } = batch[0];
            let Some(all) = self.believed(if in_family { like.family() } else { like.batch }) else { continue };
            let others = all.iter().filter(|other| other.worker != worker);
            // The client may have gone on to longer jobs since.
            if in_family && others.clone().all(|other| other.ended < began) {
                continue;
            }
            let logarithms = others.map(|other| from_fn(|part| (other.used[part] + NOISE[part]).ln()));
            let Some(usual) = median(logarithms.clone()) else { continue };
            spread = median(logarithms.map(|other| from_fn(|part| (other[part] - usual[part]).abs())));
            for run in batch {
                billed = from_fn(|part| billed[part] + run.used[part] + NOISE[part]);
                needed = from_fn(|part| needed[part] + run.done * usual[part].exp());
            }
        }
        let logarithms: Usage = from_fn(|part| (billed[part] / needed[part]).min(EXCESS_MAX).ln());
        spread.map(|it| from_fn(|part| (logarithms[part].abs() - 2.0 * it[part]).max(0.0).copysign(logarithms[part])))
    }

    /// The runs of trusted workers, or else those of strangers.
    fn believed(&self, key: Key) -> Option<&VecDeque<PaidRun>> {
        self.completed.get(&(key, true)).or_else(|| self.completed.get(&(key, false)))
    }
}

impl Record {
    fn add(&mut self, run: PaidRun) {
        let first_ended = self.first_ended;
        let is_cold = |run: &PaidRun| run.began < first_ended && run.done == 1.0;
        self.has_had_second_job |= run.began >= first_ended;
        self.has_completed_second |= run.began >= first_ended && run.done == 1.0;
        push(&mut self.runs, run, PAID_MAX);
        if self.has_completed_second {
            self.runs.retain(|run| !is_cold(run));
        }
    }
}

fn push<T>(list: &mut VecDeque<T>, item: T, most: usize) {
    if list.len() >= most {
        list.pop_front();
    }
    list.push_back(item);
}

/// The median of each part. Of two middle values it is the lower one.
fn median(all: impl Iterator<Item = Usage>) -> Option<Usage> {
    let mut all: Vec<Usage> = all.collect();
    let middle = all.len().checked_sub(1)? / 2;
    Some(from_fn(|part| all.select_nth_unstable_by(middle, |a, b| a[part].total_cmp(&b[part])).1[part]))
}

#[cfg(test)]
mod tests;
