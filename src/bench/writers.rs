//! Clients that write continuously while something is done to the cluster, and what they observe.
//!
//! Each client submits one job after the other, a few milliseconds apart, and cancels it again: no
//! worker runs these jobs, and the backlog is bounded. An attempt that is not accepted is repeated
//! at the next node with the same key, as a careful client would do; a job has failed if no node
//! accepts it within [`ACCEPT_LIMIT`]. The gap is the longest time in which no client got an
//! acceptance. The time to each acceptance, repeats included, is recorded too, since some clients
//! may hang while others continue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use parking_lot::{Mutex, MutexGuard};

use super::cluster::{Cluster, Submitted, submission};
use super::histogram::{Histogram, Summary};
use super::report::Report;

/// A job that is not accepted for this long has failed.
const ACCEPT_LIMIT: Duration = Duration::from_secs(10);

/// Time limit of one attempt; after it the next node is tried.
const TRY: Duration = Duration::from_secs(3);

/// Pause after a failed attempt.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Pause between two jobs of a client, so that the clients alone do not saturate a small machine.
const PACE: Duration = Duration::from_millis(4);

/// Most acceptances that are recorded. Beyond it the clients stop.
const ACCEPTED_MAX: usize = 4_000_000;

pub(super) struct Writers {
    shared: Arc<Shared>,
    tasks: Tasks,
}

struct Shared {
    cluster: Cluster,
    run: u64,
    notes: Mutex<Notes>,
}

struct Notes {
    accepted: Vec<Instant>,
    latency: Histogram,
    /// Latency of the writes that began while `marking`.
    marked: Histogram,
    marking: bool,
    tries: u64,
    failed: u64,
    first_failure: Option<String>,
    first_refusal: Option<String>,
}

/// Observations of all clients together.
pub(super) struct Noticed {
    pub accepted: u64,
    /// From a job's first attempt to its acceptance, without marked writes.
    pub latency: Summary,
    /// The same for marked writes.
    pub marked: Summary,
    /// Attempts that were repeated.
    pub repeated: u64,
    pub first_refusal: Option<String>,
    pub failed: u64,
    pub first_failure: Option<String>,
}

impl Noticed {
    /// Adds the first failure and the first refusal to a report.
    pub(super) fn notes(&self, report: Report) -> Report {
        let report = match &self.first_failure {
            Some(why) => report.note(format!("the first of {} failed writes: {why}", self.failed)),
            None => report,
        };
        match &self.first_refusal {
            Some(why) => report.note(format!("the first of {} repeated requests: {why}", self.repeated)),
            None => report,
        }
    }
}

impl Writers {
    /// Starts this many clients, spread over the nodes.
    pub(super) fn start(cluster: &Cluster, clients: usize, tasks: &Tasks) -> Self {
        let shared =
            Arc::new(Shared { cluster: cluster.clone(), run: rand::random(), notes: Mutex::new(Notes::new()) });
        let tasks = tasks.child();
        for client in 0..clients {
            tasks.spawn("bench writer", write(Arc::clone(&shared), client, tasks.clone()));
        }
        Self { shared, tasks }
    }

    /// Waits until writes are accepted.
    pub(super) async fn flowing(&self) -> anyhow::Result<()> {
        let begun = clock::instant();
        while self.shared.notes().accepted.iter().rev().take_while(|at| **at >= begun).count() < 10 {
            if begun.elapsed() > ACCEPT_LIMIT {
                bail!("no writes are accepted: {}", self.shared.notes().first_refusal.clone().unwrap_or_default());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// The longest time without an acceptance between `begin` and now. One that was under way at `begin` counts in
    /// full.
    pub(super) fn gap_since(&self, begin: Instant) -> Duration {
        gap(&self.shared.notes().accepted, begin, clock::instant())
    }

    /// Starts or stops marking: the latency of writes that begin while it is on is recorded separately.
    pub(super) fn mark(&self, marking: bool) {
        self.shared.notes().marking = marking;
    }

    /// Stops every client after its current job.
    pub(super) async fn stop(self) -> Noticed {
        self.tasks.cancel();
        self.tasks.join(ACCEPT_LIMIT + TRY).await;
        let notes = self.shared.notes();
        let accepted = notes.accepted.len() as u64;
        Noticed {
            accepted,
            latency: notes.latency.summary(),
            marked: notes.marked.summary(),
            repeated: notes.tries.saturating_sub(accepted + notes.failed),
            first_refusal: notes.first_refusal.clone(),
            failed: notes.failed,
            first_failure: notes.first_failure.clone(),
        }
    }
}

impl Notes {
    fn new() -> Self {
        Self {
            accepted: Vec::new(),
            latency: Histogram::new(),
            marked: Histogram::new(),
            marking: false,
            tries: 0,
            failed: 0,
            first_failure: None,
            first_refusal: None,
        }
    }
}

impl Shared {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }
}

async fn write(shared: Arc<Shared>, client: usize, tasks: Tasks) {
    for number in 0u64.. {
        if let Some((node, id)) = shared.write_one(client, number).await {
            // A job that is not cancelled does no harm, as long as most are.
            let _ = tokio::time::timeout(TRY, shared.cluster.cancel_at(node, &id)).await;
        }
        if shared.notes().accepted.len() >= ACCEPTED_MAX || tasks.token().is_cancelled() {
            return;
        }
        tokio::time::sleep(PACE).await;
    }
}

impl Shared {
    /// Submits one job. Returns the node that accepted it and the job's id; `None` if it failed.
    async fn write_one(&self, client: usize, number: u64) -> Option<(&str, String)> {
        let job = submission("bench", b"written meanwhile");
        let key = format!("bench-write-{:016x}-{client}-{number}", self.run);
        let (begun, marked) = (clock::instant(), self.notes().marking);
        for turn in client.. {
            let node = self.cluster.node(turn);
            let refused = match tokio::time::timeout(TRY, self.cluster.submit(node, &key, &job)).await {
                Ok(Submitted::Accepted(jobs)) => {
                    self.note(None, begun.elapsed(), marked);
                    return jobs.into_iter().next().map(|job| (node, job.id));
                }
                Ok(Submitted::Full(why) | Submitted::Refused(why)) => why,
                Err(_) => format!("{node} did not answer within {} s", TRY.as_secs()),
            };
            if !self.note(Some(refused), begun.elapsed(), marked) {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        None
    }

    /// Records an attempt. Returns whether to try again.
    fn note(&self, refused: Option<String>, spent: Duration, marked: bool) -> bool {
        let mut notes = self.notes();
        notes.tries += 1;
        let Some(why) = refused else {
            notes.accepted.push(clock::instant());
            if marked {
                notes.marked.add(spent)
            } else {
                notes.latency.add(spent)
            }
            return false;
        };
        let lost = spent >= ACCEPT_LIMIT;
        if lost {
            notes.failed += 1;
            notes.first_failure.get_or_insert(why);
        } else {
            notes.first_refusal.get_or_insert(why);
        }
        !lost
    }
}

/// `accepted` must be sorted.
fn gap(accepted: &[Instant], begin: Instant, end: Instant) -> Duration {
    let first = accepted.partition_point(|at| *at < begin).saturating_sub(1);
    let mut last = accepted.get(first).copied().unwrap_or(begin).min(begin);
    let mut longest = Duration::ZERO;
    for at in accepted.iter().skip(first).copied().chain([end]) {
        longest = longest.max(at.saturating_duration_since(last));
        last = last.max(at);
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_is_the_longest_time_without_an_acceptance() {
        let start = clock::instant();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let accepted: Vec<Instant> = [0, 10, 500, 510, 600, 620].map(at).into();
        let gap = |begin, end| super::gap(&accepted, at(begin), at(end)).as_millis();
        assert_eq!(gap(0, 630), 490);
        assert_eq!(gap(505, 630), 90, "a gap that ended before does not count");
        assert_eq!(gap(300, 630), 490, "a gap that was under way counts in full");
        assert_eq!(gap(605, 900), 280, "a gap that has not ended counts, too");
        assert_eq!(super::gap(&[], at(0), at(70)).as_millis(), 70);
    }
}
