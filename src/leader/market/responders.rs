//! Workers that do not answer announcements.
//!
//! Every asked worker answers, even if it bids for nothing, and a round ends when all have
//! answered. A worker that sends heartbeats but no answers would delay every round. So the leader
//! counts how long rounds have waited for a worker since its last answer, and beyond a limit they
//! no longer wait for it. The next answer of such a worker, however
//! late, restores it. Now and then the silent workers are asked as well, since a job may fit only
//! them; a round waits for them only if it asks nobody else, and for one window at most.
//!
//! None of this is in the log: for a new leader no worker is silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_domain::WorkerId;

use super::fanout::{ResponseRate, WINDOWS_MAX, patience};

/// How many windows rounds wait for a worker without an answer: as long as two rounds that hardly any worker answers.
const WINDOWS_WAITED_MAX: u32 = 2 * WINDOWS_MAX;

/// Time between two rounds that ask the silent workers.
const SILENT_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct UnresponsiveWorkers {
    /// Windows that rounds have waited for each worker since its last answer.
    windows_waited: BTreeMap<WorkerId, u32>,
    /// When the silent workers were last asked.
    asked: Option<Instant>,
}

impl UnresponsiveWorkers {
    /// The workers that the next round leaves out: the silent ones, and now and then none.
    pub fn left_out(&mut self, now: Instant) -> BTreeSet<WorkerId> {
        let silent: BTreeSet<_> =
            self.windows_waited.keys().copied().filter(|worker| self.is_silent(*worker)).collect();
        if !silent.is_empty() && self.asked.is_none_or(|at| now.saturating_duration_since(at) >= SILENT_EVERY) {
            self.asked = Some(now);
            return BTreeSet::new();
        }
        silent
    }

    fn is_silent(&self, worker: WorkerId) -> bool {
        self.windows_waited.get(&worker).is_some_and(|windows| *windows >= WINDOWS_WAITED_MAX)
    }

    /// Whether a round has waited for the worker in vain since its last answer.
    pub fn has_missed(&self, worker: WorkerId) -> bool {
        self.windows_waited.contains_key(&worker)
    }

    /// Records that a far worker has not answered in time.
    pub fn record_far_miss(&mut self, worker: WorkerId) {
        *self.windows_waited.entry(worker).or_default() += WINDOWS_MAX;
    }

    /// Records an answer, to whichever round.
    pub fn answered(&mut self, worker: WorkerId) {
        self.windows_waited.remove(&worker);
    }

    /// The answers to expect in a round that asks `workers`.
    pub fn expected_responses(&self, workers: BTreeSet<WorkerId>) -> PendingResponses {
        let (silent, missing): (BTreeSet<_>, BTreeSet<_>) =
            workers.into_iter().partition(|worker| self.is_silent(*worker));
        PendingResponses { asked: missing.len(), missing, silent, ..PendingResponses::default() }
    }

    /// Records how a round ended. Returns how many of its workers count as silent now.
    pub fn record_round(&mut self, responses: &PendingResponses, response_rate: ResponseRate) -> usize {
        let waited = if response_rate == ResponseRate::Hardly { WINDOWS_MAX } else { 1 };
        let mut silent = 0;
        for worker in &responses.missing {
            let windows = self.windows_waited.entry(*worker).or_default();
            *windows += waited;
            silent += usize::from(*windows >= WINDOWS_WAITED_MAX);
        }
        silent
    }
}

/// The answers that a round accepts.
#[derive(Debug, Default)]
pub(crate) struct PendingResponses {
    /// How many near workers the round waits for.
    asked: usize,
    /// Those that have not answered.
    missing: BTreeSet<WorkerId>,
    /// Silent workers that were asked as well and have not answered.
    silent: BTreeSet<WorkerId>,
    /// Far workers whose answers are under way, and until when they count.
    far: BTreeMap<WorkerId, Instant>,
    far_asked: usize,
    /// Far workers that have answered late or not at all.
    far_missed: BTreeSet<WorkerId>,
}

impl PendingResponses {
    /// Stops waiting for the workers that have a `deadline`: their answers are accepted until then.
    pub fn set_far_apart(&mut self, deadline: impl Fn(WorkerId) -> Option<Instant>) {
        self.far = self.missing.iter().filter_map(|worker| Some((*worker, deadline(*worker)?))).collect();
        self.missing.retain(|worker| !self.far.contains_key(worker));
        (self.asked, self.far_asked) = (self.missing.len(), self.far.len());
    }

    pub fn far(&self) -> BTreeSet<WorkerId> {
        self.far.keys().copied().collect()
    }

    /// When the first far answer stops counting. `None`: none is under way.
    pub fn far_deadline(&self) -> Option<Instant> {
        self.far.values().min().copied()
    }

    /// Stops waiting for a far worker; false if it was not waited for.
    pub fn accept_far(&mut self, worker: WorkerId) -> bool {
        self.far.remove(&worker).is_some()
    }

    /// Counts a far worker's answer as a sign of overload.
    pub fn note_far_miss(&mut self, worker: WorkerId) {
        self.far_missed.insert(worker);
    }

    /// Stops waiting for the far workers whose time is over, and returns them.
    pub fn expire(&mut self, now: Instant) -> Vec<WorkerId> {
        let expired: Vec<_> = self.far.extract_if(.., |_, until| *until <= now).map(|(worker, _)| worker).collect();
        self.far_missed.extend(&expired);
        expired
    }

    /// Workers that were asked and may still bid, or have bid too late.
    pub fn unheard(&self) -> impl Iterator<Item = WorkerId> {
        self.missing.iter().chain(self.far.keys()).chain(&self.far_missed).copied()
    }

    /// Records that a worker has answered; false if no answer of it was expected.
    pub fn accept(&mut self, worker: WorkerId) -> bool {
        self.missing.remove(&worker) || self.silent.remove(&worker)
    }

    /// How long the round lasts, from its announcement. `None`: it is over.
    pub fn patience(&self, window: Duration) -> Option<Duration> {
        let waits = !self.missing.is_empty() || self.asks_only_silent();
        waits.then(|| patience(window, self.asked, self.missing.len()))
    }

    /// The response rate if the round ends now, after this long.
    pub fn response_rate(&self, window: Duration, took: Duration) -> ResponseRate {
        if self.asks_only_silent() {
            ResponseRate::Hardly
        } else {
            ResponseRate::of(window, took, self.asked + self.far_asked, self.missing.len() + self.far_missed.len())
        }
    }

    /// Whether only silent workers were asked.
    fn asks_only_silent(&self) -> bool {
        self.asked + self.far_asked == 0 && !self.silent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use ciro_domain::PeerId;

    use super::*;

    const WINDOW: Duration = Duration::from_millis(200);

    impl UnresponsiveWorkers {
        fn among(&mut self, all: BTreeSet<WorkerId>, now: Instant) -> BTreeSet<WorkerId> {
            &all - &self.left_out(now)
        }
    }

    #[test]
    fn ten_workers_are_not_held_up_by_sixty_that_never_answer() {
        let workers: Vec<WorkerId> = (1..=70).map(|n| PeerId([n; 32])).collect();
        let (mut unresponsive, start) = (UnresponsiveWorkers::default(), clock::instant());
        let mut now = start;
        for _ in 0..200 {
            let there = unresponsive.among(workers.iter().copied().collect(), now);
            let mut responses = unresponsive.expected_responses(there);
            for honest in &workers[..10] {
                unresponsive.answered(*honest);
                assert!(responses.accept(*honest), "an honest worker is always asked");
            }
            let took = responses.patience(WINDOW).unwrap_or(Duration::from_millis(10));
            unresponsive.record_round(&responses, responses.response_rate(WINDOW, took));
            now += took;
        }
        let took = now - start;
        assert!(took < Duration::from_secs(5), "200 rounds took {took:?}");
    }

    #[test]
    fn the_silent_are_asked_now_and_then_and_an_answer_brings_them_back() {
        let (mut unresponsive, now) = (UnresponsiveWorkers::default(), clock::instant());
        let (worker, all) = (PeerId([1; 32]), BTreeSet::from([PeerId([1; 32])]));
        let mut newly_silent = 0;
        while newly_silent == 0 {
            let there = unresponsive.among(all.clone(), now);
            let responses = unresponsive.expected_responses(there);
            assert_eq!(responses.patience(WINDOW), Some(WINDOW * WINDOWS_MAX), "it may be slow");
            newly_silent = unresponsive.record_round(&responses, responses.response_rate(WINDOW, WINDOW * WINDOWS_MAX));
        }
        let there = unresponsive.among(all.clone(), now);
        let responses = unresponsive.expected_responses(there);
        assert_eq!(responses.patience(WINDOW), Some(WINDOW), "there is nobody else, and it was waited for long enough");
        assert_eq!(responses.response_rate(WINDOW, WINDOW), ResponseRate::Hardly, "that says nothing about the jobs");
        assert!(unresponsive.among(all.clone(), now).is_empty(), "not each time");
        assert_eq!(unresponsive.among(all.clone(), now + SILENT_EVERY), all);
        unresponsive.answered(worker);
        assert_eq!(unresponsive.among(all.clone(), now + SILENT_EVERY), all, "it is like any other");
    }
}
