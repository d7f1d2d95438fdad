//! Awards that the replicated state does not show yet.
//!
//! The next round opens while the awards of the previous one are committed. Until the state shows
//! an award, its job must not be announced again, and its room on the worker is taken.
//!
//! Invariants:
//!
//! * An award counts from its proposal until the state shows its attempt or its commit is answered,
//!   whichever comes first; never twice.
//! * At most [`COMMITS_MAX`] commits are under way, which bounds the memory.
//! * If a commit fails or its outcome is unknown, its jobs are announced again. If it took effect
//!   after all, the attempt number prevents a second award.

use std::collections::BTreeMap;
use std::future::Future;

use ciro_domain::jobs::resources::Room;
use ciro_domain::market::auction::Win;
use ciro_domain::{JobId, State, WorkerId};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::far_bids::Reservations;

/// Rounds whose awards may be committing. Beyond it the market waits for one of the commits.
const COMMITS_MAX: usize = 2;

/// A commit that was answered or has failed.
pub(crate) struct CompletedCommit {
    pub commit_id: u64,
    /// Jobs whose awards were accepted.
    pub awarded: Vec<JobId>,
}

/// Commits under way.
#[derive(Default)]
pub(crate) struct Commits(FuturesUnordered<BoxFuture<'static, CompletedCommit>>);

impl Commits {
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= COMMITS_MAX
    }

    pub(crate) fn push(&mut self, commit: BoxFuture<'static, CompletedCommit>) {
        self.0.push(commit);
    }

    /// The next completed commit. Pending forever if there is none.
    pub(crate) async fn next_completed(&mut self) -> CompletedCommit {
        match self.0.next().await {
            Some(commit) => commit,
            None => std::future::pending().await,
        }
    }

    /// Runs `work` and the commits concurrently; returns its outcome and the commits that completed meanwhile.
    pub(super) async fn alongside<T>(&mut self, work: impl Future<Output = T>) -> (T, Vec<CompletedCommit>) {
        let mut work = std::pin::pin!(work);
        let mut completed = Vec::new();
        loop {
            tokio::select! {
                outcome = &mut work => return (outcome, completed),
                commit = self.next_completed() => completed.push(commit),
            }
        }
    }
}

/// Uncommitted awards by job.
#[derive(Default)]
pub(crate) struct PendingAwards {
    awards: BTreeMap<JobId, Award>,
    /// Jobs that wait for the bid of a far worker.
    pub(super) reserved: Reservations,
    last: u64,
}

struct Award {
    commit_id: u64,
    attempt: u32,
    worker: WorkerId,
}

impl PendingAwards {
    /// Records the awards of a round; returns the number of their commit.
    pub(crate) fn begin_commit(&mut self, wins: &[Win]) -> u64 {
        self.last += 1;
        let commit_id = self.last;
        let award = |win: &Win| (win.job, Award { commit_id, attempt: win.attempt, worker: win.worker });
        self.awards.extend(wins.iter().map(award));
        commit_id
    }

    pub(crate) fn end_commit(&mut self, commit_id: u64) {
        self.awards.retain(|_, award| award.commit_id != commit_id);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.awards.is_empty()
    }

    /// The room of each worker that is taken by awards which `state` does not show yet.
    pub(crate) fn taken(&self, state: &State) -> BTreeMap<WorkerId, Room> {
        let mut taken = BTreeMap::new();
        for (job, award) in &self.awards {
            if award.is_unseen(state, *job) {
                add_taken(&mut taken, state, *job, award.worker);
            }
        }
        taken
    }

    /// The same, and the room that is reserved for jobs which wait for their worker's bid.
    pub(crate) fn taken_or_reserved(&self, state: &State) -> BTreeMap<WorkerId, Room> {
        let mut taken = self.taken(state);
        for (job, worker) in self.reserved.iter().filter_map(|(job, worker)| Some((*job, (*worker)?))) {
            add_taken(&mut taken, state, job, worker);
        }
        taken
    }

    /// Whether an award of `job` is under way, or the job waits for a bid.
    pub(crate) fn holds(&self, state: &State, job: JobId) -> bool {
        self.reserved.contains_key(&job) || self.awards.get(&job).is_some_and(|award| award.is_unseen(state, job))
    }
}

pub(super) fn add_taken(taken: &mut BTreeMap<WorkerId, Room>, state: &State, job: JobId, worker: WorkerId) {
    let room = taken.entry(worker).or_default();
    *room = room.plus(state.job(job).map(|job| job.spec.room_taken()).unwrap_or_default());
}

impl Award {
    fn is_unseen(&self, state: &State, job: JobId) -> bool {
        state.job(job).is_some_and(|job| job.attempt < self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::jobs::job::{Input, Source};
    use ciro_domain::jobs::messages::Submit;
    use ciro_domain::market::auction::Evidence;
    use ciro_domain::testing::fixtures;
    use ciro_domain::workers::worker::{Capabilities, Location};
    use ciro_domain::{Command, Digest, JobSpec, LogEntry, PeerId, Price};

    use super::*;

    const JOB: JobId = JobId([1; 16]);
    const WORKER: WorkerId = PeerId([2; 32]);

    fn spec() -> JobSpec {
        JobSpec {
            input: Input { sha256: Digest::of(b""), size: 0, uri: None },
            ..ciro_domain::testing::fixtures::spec()
        }
    }

    fn state() -> State {
        let mut state = fixtures::empty();
        let capabilities =
            Capabilities { job_types: vec!["sha256".to_owned()], max_parallel_jobs: 3, ..Capabilities::default() };
        let (location, version) = (Location::default(), String::new());
        let submit = Submit { id: JOB, spec: spec(), payload: None, fingerprint: Digest::of(b""), source: Source::Api };
        let commands = vec![
            Command::RegisterWorker { worker: WORKER, capabilities: Box::new(capabilities), location, version },
            Command::Submit(Box::new(submit)),
        ];
        apply(&mut state, commands);
        state
    }

    fn apply(state: &mut State, commands: Vec<Command>) {
        let position = Position { index: state.applied() + 1, term: 1 };
        let at = state.now().after_ms(1_000);
        let replies = state.apply(position, &LogEntry { at, commands });
        assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    }

    fn win(attempt: u32) -> Win {
        let evidence = Evidence::default();
        Win { job: JOB, attempt, worker: WORKER, price: Price(1), hourly_part: Price(0), evidence }
    }

    fn seen(pending_awards: &PendingAwards, state: &State) -> (bool, u32) {
        (pending_awards.holds(state, JOB), pending_awards.taken(state).get(&WORKER).map_or(0, |room| room.slots))
    }

    #[test]
    fn an_award_takes_a_place_until_the_state_shows_it() {
        let (mut pending_awards, mut state) = (PendingAwards::default(), state());
        pending_awards.begin_commit(&[win(1)]);
        assert_eq!(seen(&pending_awards, &state), (true, 1));
        let assign = |attempt| Command::Assign {
            job: JOB,
            attempt,
            worker: WORKER,
            price: Price(1),
            lease_ms: 9_000,
            evidence: None,
        };
        apply(&mut state, vec![assign(1)]);
        assert_eq!(seen(&pending_awards, &state), (false, 0), "the state counts it now");
        // Declined before the commit was answered: the job is open again.
        apply(&mut state, vec![Command::Decline { job: JOB, attempt: 1, worker: WORKER }]);
        assert_eq!(seen(&pending_awards, &state), (false, 0));
    }

    #[test]
    fn a_commit_that_failed_puts_its_jobs_back_and_no_others() {
        let (mut pending_awards, state) = (PendingAwards::default(), state());
        let first = pending_awards.begin_commit(&[win(1)]);
        pending_awards.end_commit(first);
        assert_eq!(seen(&pending_awards, &state), (false, 0));
        let again = pending_awards.begin_commit(&[win(1)]);
        pending_awards.end_commit(first);
        assert_eq!(
            seen(&pending_awards, &state),
            (true, 1),
            "a late answer about the first says nothing of the second"
        );
        pending_awards.end_commit(again);
        assert_eq!(seen(&pending_awards, &state), (false, 0));
    }

    #[tokio::test]
    async fn commits_go_on_while_a_round_is_open() {
        let mut commits = Commits::default();
        let (tell, told) = tokio::sync::oneshot::channel();
        commits.push(Box::pin(async move {
            tell.send(()).expect("the round waits");
            CompletedCommit { commit_id: 1, awarded: vec![] }
        }));
        commits.push(Box::pin(std::future::pending()));
        assert!(commits.is_full());
        let (outcome, completed) = commits.alongside(told).await;
        assert!(outcome.is_ok(), "the commit was driven, else the round would wait forever");
        assert!(completed.len() <= 1);
    }
}
