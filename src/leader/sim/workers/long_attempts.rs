//! Workers of this build whose attempts take minutes, and cost 1 for each millisecond.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ciro_domain::Price;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::money::metering;
use ciro_worker::RunningAttempts;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::SimWorker;
use crate::sim_duties::Key;

pub(in crate::sim) struct LongAttempts {
    run_ms: RangeInclusive<u64>,
    /// The true time of each attempt that the worker has begun.
    pub started: BTreeMap<Key, u64>,
    /// Whether it reports the longest possible time.
    pub overstates: bool,
}

impl LongAttempts {
    /// Returns the time of the attempt.
    pub(super) fn start(&mut self, key: Key, rng: &mut StdRng) -> u64 {
        *self.started.entry(key).or_insert(rng.random_range(self.run_ms.clone()))
    }
}

impl SimWorker {
    /// The worker has two slots, and its bids promise the shortest time.
    pub(in crate::sim) fn with_long_attempts(n: u8, run_ms: RangeInclusive<u64>, rng: &mut StdRng) -> Self {
        let mut worker = Self::new(n, rng, false);
        worker.capabilities.max_parallel_jobs = 2;
        worker.capabilities.extensions = [WorkerExtension::Features([metering::FEATURE.to_owned()].into())].into();
        worker.running_attempts = RunningAttempts::new(2);
        for terms in worker.terms.values_mut() {
            terms.price = Price(0);
            terms.rates.hourly.per_cpu = Price(3_600_000);
        }
        worker.slots.expected_ms.insert("sha256".to_owned(), u32::try_from(*run_ms.start()).unwrap());
        worker.long_attempts = Some(LongAttempts { run_ms, started: BTreeMap::new(), overstates: false });
        worker
    }

    pub(in crate::sim) fn register_again(&mut self) {
        self.registered = false;
    }

    /// The attempts in a heartbeat. Workers of this build also name those whose reports are undelivered.
    pub(super) fn reported_attempts(&self) -> Vec<Key> {
        let undelivered = self.outbox.keys().copied().filter(|_| self.long_attempts.is_some());
        self.running_attempts.running().into_iter().chain(undelivered).collect()
    }

    /// The duration in a report.
    pub(super) fn reported_ms(&self, key: Key) -> u64 {
        match &self.long_attempts {
            Some(long_attempts) if !long_attempts.overstates => long_attempts.started[&key],
            None if self.cheat.is_none() => 1_500,
            _ => u64::MAX,
        }
    }
}
