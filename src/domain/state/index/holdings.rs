//! What each client holds now, what its jobs have used, and when they have started: see [`crate::market::shares`].

use crate::basics::cow_map::{Map, Set};
use crate::basics::time::DAY_MS;
use crate::basics::time::Timestamp;
use crate::jobs::job::{Job, JobState};
use crate::jobs::resources::Resources;
use crate::market::fair_queueing::{Client, Owner};
use crate::market::queue_key::{FIRST, PriorityKey, priority_key};
use crate::market::shares::{Holding, amounts};

/// Use that is older than this many days counts for nothing.
const DAYS_MAX: u64 = 30;

/// Most starts that [`Holdings::has_started_earlier_job`] reads.
const STARTS_MAX: usize = 1_024;

/// Thousandths of a CPU, MiB and GPUs, each multiplied by milliseconds.
pub(crate) type Use = [u128; 3];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holdings {
    pub held: Map<Client, Holding>,
    /// The use of ended attempts, by the day on which their job's last one ended.
    used: Map<(Client, u64), Use>,
    /// The last award of each job.
    starts: Set<(Client, Timestamp, PriorityKey)>,
}

/// The entries of one job with a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HoldingEntries {
    client: Client,
    held: Holding,
    used: Option<(u64, Use)>,
    start: Option<(Timestamp, PriorityKey)>,
}

impl HoldingEntries {
    pub(super) fn of(job: &Job, level: u32) -> Option<Self> {
        let claim = job.spec.claim()?;
        let client = Owner::of(job.source, &job.spec, level).client;
        let sum = job.attempts_in_force().fold(Resources::default(), |sum, _| sum.plus(claim));
        let disconnected = job.held_attempts().filter(|it| it.is_disconnected());
        let disconnected = disconnected.fold(Resources::default(), |sum, _| sum.plus(claim));
        let held = match job.spec.is_preemptible() {
            true => Holding { preemptible: sum, unsaved: job.has_failed_to_save().into(), ..Holding::default() },
            false => Holding { ordinary: sum, disconnected, ..Holding::default() },
        };
        let (mut used_ms, mut ended_at, mut started_at, mut is_held) = (0, None, None, false);
        for line in &job.history {
            let was_held =
                std::mem::replace(&mut is_held, matches!(line.state, JobState::Assigned | JobState::Running));
            if is_held && !was_held {
                started_at = Some(line.at);
            } else if was_held && !is_held {
                used_ms += line.at.since(started_at.unwrap_or(line.at)).max(1);
                ended_at = Some(line.at);
            }
        }
        let amounts = amounts(claim).map(|amount| u128::from(amount) * u128::from(used_ms));
        let used = ended_at.map(|at| (at.0 / DAY_MS, amounts));
        Some(Self { client, held, used, start: started_at.map(|at| (at, priority_key(job))) })
    }
}

impl Holdings {
    pub(super) fn change(&mut self, was: Option<&HoldingEntries>, is: Option<&HoldingEntries>) {
        let Some(client) = was.or(is).filter(|_| was != is).map(|it| it.client) else { return };
        let [before, after] = [was, is].map(|it| it.map(|it| it.held).unwrap_or_default());
        if before != after {
            self.change_held(client, before, after);
        }
        let [before, after] = [was, is].map(|it| it.and_then(|it| it.used));
        if before != after {
            before.into_iter().for_each(|used| self.change_used(client, used, u128::saturating_sub));
            after.into_iter().for_each(|used| self.change_used(client, used, u128::saturating_add));
        }
        let [before, after] = [was, is].map(|it| it.and_then(|it| it.start).map(|(at, key)| (client, at, key)));
        if before != after {
            before.into_iter().for_each(|start| _ = self.starts.remove(&start));
            after.into_iter().for_each(|start| self.starts.add(start));
        }
    }

    fn change_held(&mut self, client: Client, was: Holding, is: Holding) {
        let before = self.held.remove(&client).unwrap_or_default();
        let sum = Holding {
            ordinary: before.ordinary.minus(was.ordinary).plus(is.ordinary),
            preemptible: before.preemptible.minus(was.preemptible).plus(is.preemptible),
            disconnected: before.disconnected.minus(was.disconnected).plus(is.disconnected),
            unsaved: before.unsaved - was.unsaved + is.unsaved,
        };
        if sum != Holding::default() {
            self.held.insert(client, sum);
        }
    }

    fn change_used(&mut self, client: Client, (day, amounts): (u64, Use), change: fn(u128, u128) -> u128) {
        let mut sums = self.used.remove(&(client, day)).unwrap_or_default();
        sums.iter_mut().zip(amounts).for_each(|(sum, amount)| *sum = change(*sum, amount));
        if sums != Use::default() {
            self.used.insert((client, day), sums);
        }
    }

    pub(crate) fn of(&self, client: Client) -> Holding {
        self.held.get(&client).copied().unwrap_or_default()
    }

    /// The client's use, halved at each midnight (UTC) since.
    pub(crate) fn recent_use(&self, client: Client, now: Timestamp) -> Use {
        let today = now.0 / DAY_MS;
        let recent = self.used.before((client, u64::MAX));
        let mut sums = Use::default();
        for ((_, day), amounts) in recent.take_while(|((of, day), _)| *of == client && day + DAYS_MAX > today) {
            for (sum, amount) in sums.iter_mut().zip(amounts) {
                *sum = sum.saturating_add(amount >> today.saturating_sub(*day));
            }
        }
        sums
    }

    /// Whether a job of the client that is not behind `key` has started after `since`.
    pub(crate) fn has_started_earlier_job(&self, client: Client, key: PriorityKey, since: Timestamp) -> bool {
        let starts = self.starts.keys_after(Some((client, since, FIRST))).take_while(|(of, ..)| *of == client);
        starts.take(STARTS_MAX).any(|(.., started)| *started <= key)
    }
}
