//! Checks that the records of a snapshot fit each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Error, damaged};
use crate::basics::cow_map::Map;
use crate::jobs::callback::Callbacks;
use crate::jobs::job::Outcome;
use crate::journal::kafka::Kafka;
use crate::market::fair_queueing::ClientShares;
use crate::membership::Members;
use crate::money::chain::{ChainState, RECENT_MAX, TAIL_MAX, TRACKED_MAX, TRIES_MAX};
use crate::state::index::keeps_payload;
use crate::{Digest, Job, JobId, JobState, Timestamp, Worker, WorkerId};

/// Checks that callbacks are about known journal entries, and that the membership is within its limits.
pub(super) fn check_rest(callbacks: &Callbacks, members: &Members, newest: u64) -> Result<(), Error> {
    if callbacks.iter().any(|notice| notice.event > newest || !notice.state.is_final()) {
        return Err(damaged("a notice of no end"));
    }
    if members.is_sound() { Ok(()) } else { Err(damaged("the membership is inconsistent")) }
}

/// Checks the nonces, that items are about known journal entries, and that settlements are of known jobs.
pub(super) fn check_chain(chain: &ChainState, jobs: &Map<JobId, Arc<Job>>, newest: u64) -> Result<(), Error> {
    let tracked_nonces = chain.tracked().all(|(nonce, tracked_nonce)| {
        !tracked_nonce.tries.is_empty()
            && tracked_nonce.tries.len() <= TRIES_MAX
            && tracked_nonce.tries.iter().all(|known| known.nonce == nonce)
            && tracked_nonce.items().iter().all(|item| item.seq <= newest)
    });
    let items =
        chain.retries().map(|retry| retry.item.seq).chain(chain.parked_after(None).map(|parked| parked.item.seq));
    let entries = items.into_iter().all(|seq| seq <= newest);
    let bounded =
        chain.tracked.len() <= TRACKED_MAX && chain.recent.len() <= RECENT_MAX && chain.tail().len() <= TAIL_MAX;
    let known = chain.settlements.iter().all(|(job, _)| jobs.contains(job));
    if tracked_nonces && entries && bounded && known {
        Ok(())
    } else {
        Err(damaged("the settlement state is inconsistent"))
    }
}

/// Checks that every attempt has a known worker, and every finished job an end time.
pub(super) fn check_jobs(
    jobs: &Map<JobId, Arc<Job>>,
    workers: &Map<WorkerId, Arc<Worker>>,
    now: Timestamp,
) -> Result<(), Error> {
    for (id, job) in jobs.iter() {
        let held = job.held_attempts().all(|it| workers.contains(&it.award.worker)) && attempts_fit(job);
        let fits = match job.state {
            JobState::Pending | JobState::Assigned | JobState::Running => {
                job.state == job.state_of_attempts() && job.finished_at.is_none()
            }
            JobState::Completed => job.outcome.is_some() && job.finished_at.is_some(),
            JobState::Failed | JobState::Cancelled => job.outcome.is_none() && job.finished_at.is_some(),
        };
        if !fits || !held || job.history.is_empty() || job.finished_at.is_some_and(|at| at > now) {
            return Err(damaged(format!("job {id} contradicts itself")));
        }
    }
    Ok(())
}

/// Whether workers are distinct, attempts are not more than the job asks for, and attempt numbers were awarded.
fn attempts_fit(job: &Job) -> bool {
    let attempts = job.attempts.is_sorted_by(|a, b| a.number < b.number)
        && job.attempts.last().is_none_or(|it| it.number <= job.attempt);
    let workers: BTreeSet<WorkerId> = job.attempts.iter().map(|it| it.award.worker).collect();
    let has_votes = job.spec.redundancy > 1 || job.held_result().is_some();
    attempts
        && workers.len() == job.attempts.len()
        && job.attempts.len() <= job.attempts_max()
        && job.attempts.iter().all(|it| it.voting.is_some() == (has_votes || it.is_disconnected()))
}

pub(super) fn check_letters(kafka: &Kafka, newest: u64) -> Result<(), Error> {
    let fits = kafka.letters_after(None).all(|dead| dead.id <= newest);
    if fits { Ok(()) } else { Err(damaged("a dead letter is newer than the journal")) }
}

/// Checks that all stored clients have unfinished jobs.
pub(super) fn check_shares(shares: &ClientShares, written: u64) -> Result<(), Error> {
    let all = u64::try_from(shares.len()).ok() == Some(written);
    if all && shares.are_used() { Ok(()) } else { Err(damaged("clients' shares do not fit the jobs")) }
}

/// Checks that exactly the outputs of undecided votes are present.
pub(super) fn check_ballots(
    jobs: &Map<JobId, Arc<Job>>,
    ballots: &Map<(JobId, Digest), Arc<[u8]>>,
) -> Result<(), Error> {
    let undecided = jobs.iter().filter(|(_, job)| !job.state.is_final());
    let mut wanted = 0;
    for (id, digest, size) in undecided.flat_map(|(id, job)| job.undecided().map(|(digest, size)| (*id, digest, size)))
    {
        wanted += 1;
        if ballots.get(&(id, digest)).is_none_or(|bytes| bytes.len() != size) {
            return Err(damaged(format!("a vote for job {id} has no output")));
        }
    }
    if wanted == ballots.len() { Ok(()) } else { Err(damaged("votes of no undecided job")) }
}

/// Checks that exactly the inputs and outputs that jobs refer to are present, with the right sizes.
pub(super) fn check_bytes(
    jobs: &Map<JobId, Arc<Job>>,
    payloads: &Map<JobId, Arc<[u8]>>,
    outputs: &Map<JobId, Arc<[u8]>>,
) -> Result<(), Error> {
    let mut present = [0usize; 2];
    for (id, job) in jobs.iter() {
        let input = keeps_payload(job).then_some(job.spec.input.size);
        let output = job.outcome.as_ref().and_then(Outcome::inline_size);
        for (place, (wanted, found)) in [(input, payloads.get(id)), (output, outputs.get(id))].into_iter().enumerate() {
            let size = found.map(|bytes| u64::try_from(bytes.len()).unwrap_or(u64::MAX));
            // An empty input may also be stored as none.
            if size != wanted && (size.is_some() || wanted != Some(0)) {
                return Err(damaged(format!("bytes of job {id} do not fit it")));
            }
            present[place] += usize::from(size.is_some());
        }
    }
    if present == [payloads.len(), outputs.len()] { Ok(()) } else { Err(damaged("bytes of no known job")) }
}
