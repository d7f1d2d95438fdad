//! Invariants of the state and of its changes, checked by tests here and by the cluster simulation.

#![allow(clippy::unwrap_used, reason = "a failed test is the message")]

mod books;
mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::apply::retention::SEALED_MAX;
use crate::basics::cow_map::Map;
use crate::basics::feature_level::Rule;
use crate::basics::ids::{JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Command, LogEntry, Reply};
use crate::files::{FileKey, FileRef, Kind};
use crate::jobs::attempt::{Attempt, Tally};
use crate::jobs::attempt_end::EARLY_MS;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, HISTORY_MAX, Job, JobState};
use crate::jobs::resources::Resources;
use crate::journal::{Event, OVERRUN};
use crate::market::fair_queueing::ClientShares;
use crate::money::bill::by_worker;
use crate::money::chain::TRACKED_MAX;
use crate::state::State;
use crate::state::index::Index;
use crate::workers::matching::{class, may_win};
use crate::workers::reputation::CHANGES_MAX;
use crate::workers::worker::{Liveness, Worker, WorkerState};

/// Checks the invariants that hold after every record.
pub fn check(state: &State) {
    let passes = state.shares.passes().fold(Map::default(), |mut passes, (flow, pass)| {
        passes.insert(flow, pass);
        passes
    });
    let mut shares = ClientShares::from_parts(state.shares.now(), state.shares.awards(), passes);
    let index = Index::build(state.jobs.iter().map(|(_, job)| job), state.now, state.level, &mut shares);
    assert_eq!(state.index, index, "indexes differ");
    assert_eq!(state.shares, shares, "shares differ");
    assert!(state.shares.are_used(), "a flow without jobs has a share");
    state.jobs.iter().for_each(|(id, job)| check_job(state, *id, job));
    state.workers().for_each(|worker| check_worker(state, worker));
    assert_eq!(state.present_workers, state.workers().filter(|worker| worker.is_present()).count());
    check_queues(state);
    check_sums(state);
    check_journal(state);
    check_kafka(state);
    check_callbacks(state);
    check_lots(state);
    ledger::check(state);
    books::check(state);
}

/// Batches count their lots, a closed lot has a check under way, and every held file belongs to a held result.
fn check_lots(state: &State) {
    let lots = state.lots();
    for (id, batch) in lots.batches.iter() {
        let own: Vec<_> = lots.iter().filter(|(_, lot)| lot.batch == *id).collect();
        assert_eq!(own.len(), batch.lots as usize);
        assert!(own.iter().map(|(_, lot)| u64::from(lot.reserved)).sum::<u64>() <= batch.used);
        assert!(!own.is_empty() || state.index.lots.jobs_of(*id).next().is_some(), "an empty batch is kept");
    }
    for (id, trials) in lots.trials.iter() {
        assert!(lots.batch(*id).is_some(), "the trials of a batch outlive it");
        if let crate::trust::lots::trials::Repeat::Running { check, .. } = trials.repeat {
            assert!(state.job(check).is_some_and(|check| !check.state.is_final()), "a batch waits for nothing");
        }
    }
    for (id, lot) in lots.iter().filter(|(_, lot)| lot.is_closed()) {
        let mut checks = lot.sample.iter().filter_map(|sampled| state.job(sampled.check?));
        assert!(checks.any(|check| !check.state.is_final()), "lot {id} waits for nothing");
        assert!(!state.index.lots.running.contains(&id), "lot {id} took a job after its sample was drawn");
    }
    for (key, _) in state.files().after(None).filter(|(_, file)| file.kind == Kind::Held) {
        assert!(state.holds_file(&key), "a held output outlives its lot");
    }
    assert!(state.files().are_parts_sound(), "a split file has lost a part");
}

/// The result of a checked job counts only if a trusted worker delivered it, or its lot has ended well.
fn check_checked(state: &State, job: &Job) {
    let Some(checking) = job.spec.checking() else { return };
    assert!(job.state.is_final() || state.lots().batch(checking.batch).is_some(), "{} has no batch", job.id);
    if let Some(lot) = job.lot() {
        assert_eq!(state.lots().lot(lot).map(|lot| lot.worker), Some(job.attempts[0].award.worker));
        assert_eq!(job.owed(&job.attempts[0]), None, "the held result of {} is owed", job.id);
    }
    if let Some(outcome) = &job.outcome {
        assert!(job.was_trusted(outcome.attempt) || checking.report.is_some(), "{} skipped its check", job.id);
        let has_trials = checking.batch == crate::trust::lots::batch_id(job.source, &job.spec, true);
        assert!(job.check_state() != Some("unchecked") || !has_trials || job.spec.delivers_unchecked(), "{job:?}");
    }
}

/// An unfinished job has the checkpoints that it holds, and the contract can pay what any job owes.
fn check_saved(state: &State, job: &Job) {
    let is_stored = |file: FileRef| state.files().get(&FileKey::of(job.source, file.sha256)).is_some();
    assert!(job.state.is_final() || job.held_checkpoints().all(is_stored), "{} has lost a checkpoint", job.id);
    let holds_last_saves = !job.state.is_final() || job.is_unfetched();
    assert!(!holds_last_saves || job.files_of_last_saves().all(is_stored), "{} has lost a last save", job.id);
    assert!(job.spec.checkpoints().is_sorted_by(|a, b| a.id() < b.id()));
    let owed: Vec<u128> = by_worker(job.saved_lines()).values().map(|amount| amount.0).filter(|it| *it > 0).collect();
    assert!(job.spec.max_price.is_none_or(|most| owed.iter().sum::<u128>() <= most.0), "{} owes too much", job.id);
    assert!(owed.len() <= crate::jobs::checkpoints::PAYEES_MAX);
    assert!(job.state.is_final() || !job.attempts.is_empty() || job.budget_obstacle().is_none(), "{} is stuck", job.id);
}

fn check_job(state: &State, id: JobId, job: &Arc<Job>) {
    assert_eq!(job.id, id);
    let holders: BTreeSet<WorkerId> = job.held_attempts().map(|it| it.award.worker).collect();
    for attempt in job.held_attempts() {
        let holder = state.worker(attempt.award.worker).unwrap_or_else(|| panic!("{id} is held by a stranger"));
        // A result shows that its attempt is connected, even before its worker counts as online again.
        let has_result = state.files().produced_by(id, attempt.number).is_some();
        assert!(has_result || attempt.is_disconnected() == (holder.verdict == Liveness::Offline), "{id} {attempt:?}");
    }
    let named = state.index.held.iter().filter(|(_, held)| held.contains(&id)).map(|(worker, _)| *worker);
    assert_eq!(named.collect::<BTreeSet<_>>(), holders, "{id} is {:?}", job.state);
    check_attempts(state, job);
    check_checked(state, job);
    check_saved(state, job);
    assert!(job.attempts.iter().all(|it| job.owed(it) <= Some(it.award.price)), "{id} owes more than a bid");
    let has_hourly_part = job.attempts.iter().any(|it| job.counts(it) && job.hourly_part(it).is_some());
    let pays_for_time = job.spec.is_metered() || has_hourly_part || (job.spec.is_streamed() && job.outcome.is_none());
    assert!(!job.spec.is_streamed() || job.attempts.len() == 1, "{id} was streamed, and has left its attempt");
    assert!(job.bill().is_none_or(|bill| bill.used_ms().is_some() == pays_for_time && bill.main_attempt.is_some()));
    assert!(job.state.is_final() || !job.spec.extensions.iter().any(|it| matches!(it, JobExtension::UsedMs(_))));
    assert!(
        !job.spec.awaits_parents() || (job.attempts.is_empty() && !job.needs_attempt()),
        "{id} runs before its parents"
    );
    assert!(job.failures <= job.failures_max() && job.failures <= job.attempt * job.redundancy() as u32);
    assert_eq!(job.finished_at.is_some(), job.state.is_final());
    assert_eq!(job.outcome.is_some(), job.state == JobState::Completed);
    assert_eq!(state.output(id).is_some(), job.outcome.as_ref().is_some_and(|outcome| !outcome.kept));
    let is_kept = job.spec.is_input_kept();
    let can_run_again = is_kept || !matches!(job.state, JobState::Completed | JobState::Cancelled);
    assert_eq!(state.payload(id).is_some(), can_run_again && job.spec.input.uri.is_none());
    assert!((1..=HISTORY_MAX).contains(&job.history.len()));
    let last = job.history.last().unwrap();
    assert_eq!(last.state, job.state);
    let fenced = job.submitted_index <= state.fence.index && job.attempt > last.attempt;
    assert!(last.attempt == job.attempt || job.spec.redundancy > 1 || fenced, "{job:?}");
    assert!(job.history.is_sorted_by_key(|line| (line.index, line.at)));
}

/// A worker has at most one attempt of a job, attempts are not more than asked for, and outputs are kept until the
/// decision.
fn check_attempts(state: &State, job: &Job) {
    let workers: BTreeSet<WorkerId> = job.attempts.iter().map(|it| it.award.worker).collect();
    assert_eq!(workers.len(), job.attempts.len(), "{} runs twice on one worker", job.id);
    assert!(job.attempts.len() <= job.attempts_max());
    let has_votes = job.spec.redundancy > 1 || job.held_result().is_some();
    let has_trusted_attempts = job.spec.extensions.iter().any(|it| matches!(it, JobExtension::TrustedAttempts(_)));
    assert!(job.attempts.iter().all(|it| it.voting.is_some() == (has_votes || it.is_disconnected())));
    assert!(job.attempts.is_sorted_by(|a, b| a.number < b.number));
    assert!(job.attempts.iter().all(|it| it.number <= job.attempt));
    let kept = state.ballots.iter().filter(|((id, _), _)| *id == job.id).count();
    if job.state.is_final() {
        assert_eq!(kept, 0, "{} is decided and its votes are kept", job.id);
    } else {
        assert_eq!(job.state, job.state_of_attempts());
        // Votes that waited for a trusted attempt are counted again with the next vote.
        let waits = has_trusted_attempts || job.held_result().is_some();
        assert!(waits || job.tally() == Tally::Open, "{} could be decided", job.id);
        assert_eq!(kept, job.undecided().count());
    }
    let is_paid_by_use =
        |attempt: &Attempt| job.hourly_part(attempt).is_some() || job.token_prices(attempt.number).is_some();
    let agreeing = job.attempts.iter().filter(|it| job.owed(it) == Some(it.award.price) || is_paid_by_use(it));
    if let Some(outcome) = job.outcome.as_ref().filter(|_| job.spec.redundancy > 1) {
        let same =
            |attempt: &&Attempt| attempt.output().is_some_and(|vote| vote.output_sha256 == outcome.output_sha256);
        let needed =
            if job.attempts.iter().filter(same).any(|it| job.was_trusted(it.number)) { 1 } else { job.quorum() };
        let paid = job.attempts.iter().filter(same).count();
        assert!(paid >= needed, "{} has no majority", job.id);
        assert!(paid <= job.redundancy(), "{} costs more than its escrow", job.id);
        assert!(agreeing.count() >= needed);
    }
}

fn check_worker(state: &State, worker: &Worker) {
    let held = state.jobs_of(worker.id).map_or(0, BTreeSet::len);
    assert!(worker.reputation <= 1_000 && worker.changes.len() <= CHANGES_MAX);
    assert_eq!(worker.standing, state.standing(worker.id));
    assert!(worker.changes.is_sorted_by_key(|change| change.at));
    assert!(held as u32 <= worker.capabilities.jobs_max(), "{} holds {held} jobs", worker.id);
    let resources = state.jobs_of(worker.id).into_iter().flatten().filter_map(|id| state.job(*id)?.spec.resources());
    let reserved = resources.fold(Resources::default(), Resources::plus);
    assert!(worker.capabilities.resources().covers(reserved), "{} has reserved {reserved}", worker.id);
}

fn check_queues(state: &State) {
    let wanting = |job: &&Arc<Job>| job.needs_attempt() && state.has_vote_capacity(job);
    let pending: Vec<_> = state.jobs.iter().map(|(_, job)| job).filter(wanting).collect();
    if pending.iter().any(|job| !state.limit_for(job.source).is_none()) {
        return check_limited_queue(state);
    }
    let far = Timestamp(u64::MAX);
    let undated = pending.iter().filter(|job| job.spec.deadline.is_none()).count();
    assert_eq!(
        state.open_jobs(far).count(),
        undated,
        "the queue at the end of time has every undated job that wants a run"
    );
    let open: Vec<_> = state.open_jobs(state.now).collect();
    assert!(open.iter().all(|job| job.next_attempt_at <= state.now));
    assert_eq!(open.len(), state.open_count() - held_back(state), "every open job is served once");
    let undelivered = state.held_attempts().filter(|(_, attempt)| attempt.award.started_at.is_none()).count();
    assert_eq!(state.undelivered_attempts().count(), undelivered, "what was not taken yet is to be sent");
    let mut classes: BTreeMap<u64, BTreeSet<JobId>> = BTreeMap::new();
    for job in state.open_jobs(far) {
        classes.entry(class(&job.spec)).or_default().insert(job.id);
    }
    for (wanted, all) in classes {
        let served: BTreeSet<JobId> =
            state.serving(far, |class, _| class == wanted, |_| true).map(|job| job.id).collect();
        assert_eq!(served, all, "a class is served whole and alone");
    }
}

/// The queue has exactly the open jobs that the explanations do not find waiting for their limits.
fn check_limited_queue(state: &State) {
    let open: BTreeSet<JobId> = state.open_jobs(state.now).map(|job| job.id).collect();
    let is_due =
        |job: &&Arc<Job>| job.needs_attempt() && job.next_attempt_at <= state.now && state.has_vote_capacity(job);
    for job in state.active_jobs_after(None).filter(is_due) {
        let is_late = job.spec.deadline.is_some_and(|deadline| deadline <= state.now);
        let may_not_pass = job.spec.is_preemptible() && state.holding(state.claimant(job)).unsaved > 0;
        if !may_not_pass {
            assert_eq!(open.contains(&job.id), !is_late && state.limit_wait(job).is_none(), "job {}", job.id);
        }
    }
}

/// Number of open jobs that are past their deadline, or wait because of the limit on undecided votes.
fn held_back(state: &State) -> usize {
    let wanting = state.jobs.iter().map(|(_, job)| job).filter(|job| job.needs_attempt());
    let open = wanting.filter(|job| job.next_attempt_at <= state.now);
    let late = |job: &Job| job.spec.deadline.is_some_and(|deadline| deadline <= state.now);
    open.filter(|job| late(job) || !state.has_vote_capacity(job)).count()
}

fn check_sums(state: &State) {
    let limits = &state.limits;
    let remembered: u64 = state.job_counts().values().sum();
    assert_eq!(remembered, state.jobs.len() as u64 + state.archive().jobs());
    let ended: u64 = JobState::ALL.iter().map(|state_of| state.ended_total(*state_of)).sum();
    let begun = state.submitted_total() + state.reopened_total;
    assert_eq!(ended + state.index.active.len() as u64, begun, "each job ends once for each time it began");
    assert!(state.index.active.len() <= limits.backlog + state.held_results(), "only checks exceed the backlog");
    assert!(state.index.unpinned_count() <= limits.finished * 2 + limits.backlog);
    assert!(state.workers.len() <= limits.workers);
    assert!(state.index.evidence_bytes <= limits.evidence_bytes);
    assert_eq!(state.index.evidenced.first().is_none(), state.index.evidence_bytes == 0);
    assert!(state.idempotency_keys.len() <= limits.idempotency_keys);
    assert!(state.idempotency_keys.iter().all(|(_, (id, _, _))| id.is_from_key() && state.job(*id).is_none()));
    assert!(state.idempotency_keys.iter().all(|(_, (id, _, _))| state.remembers(*id)));
    let voted: usize = state.ballots.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(
        voted <= state.index.ballot_bytes + state.index.lots.bytes && voted <= state.index.backlog_bytes,
        "votes are not counted"
    );
    let kept: usize = state.unpinned_jobs().filter_map(|(_, id)| state.output(id)).map(|bytes| bytes.len()).sum();
    assert!(kept <= state.index.finished_bytes, "outputs are not counted");
}

fn check_journal(state: &State) {
    let journal = state.journal();
    let entries = journal.after(0, usize::MAX);
    let seqs: Vec<u64> = entries.iter().map(|entry| entry.seq).collect();
    let follows = |pair: &[u64]| journal.count_between(pair[0], pair[1]) == 1;
    assert!(seqs.windows(2).all(follows), "the journal has gaps: {seqs:?}");
    assert!(
        seqs.last().is_none_or(|newest| journal.count_between(*newest, journal.last_seq()) == 0),
        "the newest is gone"
    );
    assert!(entries.is_sorted_by_key(|entry| (entry.index, entry.at)));
    assert!(journal.len() <= state.limits.journal_max * crate::journal::OVERRUN);
}

fn check_kafka(state: &State) {
    let (kafka, limits) = (state.kafka(), &state.limits);
    let bytes: usize = kafka.letters_after(None).map(|dead| dead.letter.size()).sum();
    assert_eq!(kafka.letter_bytes(), bytes, "letters are not counted");
    assert!(kafka.letters() <= limits.letters && bytes <= limits.letter_bytes);
    assert!(kafka.intake().count() <= limits.partitions);
    assert!(kafka.letters_after(None).all(|dead| dead.replay.is_none_or(|replay| replay > dead.id)));
}

/// Every finished job with a callback URL has a callback, which is waiting or has an outcome.
fn check_callbacks(state: &State) {
    let (callbacks, limits) = (state.callbacks(), &state.limits);
    let bytes: usize = callbacks.after(0).map(|notice| notice.size()).sum();
    assert_eq!(callbacks.bytes(), bytes, "notices are not counted");
    assert!(callbacks.len() <= limits.callbacks && (bytes <= limits.callback_bytes || callbacks.len() == 1));
    let mut lines: BTreeMap<&str, usize> = BTreeMap::new();
    callbacks.after(0).for_each(|notice| *lines.entry(notice.receiver()).or_default() += 1);
    assert!(lines.values().all(|count| *count <= limits.callbacks_of_one));
    assert_eq!(callbacks.receivers(), lines.len());
    for (id, job) in state.jobs.iter() {
        let wanted = job.spec.callback_url.is_some();
        assert!(wanted || job.callback.is_none(), "{id} calls back unasked");
        let is_due = wanted && job.state.is_final() && job.spec.sweep().is_none();
        assert!(!is_due || job.callback.is_some(), "{id} ended and leaves no notice");
        if let Some(callback) = &job.callback {
            assert_eq!(callbacks.notice(callback.event).is_some(), callback.called.is_none(), "{id}: {callback:?}");
        }
    }
}

/// A record seals segments until memory is within its limits, or up to [`SEALED_MAX`].
fn check_sealed(was: &State, is: &State) {
    let sealed = is.archive().last() - was.archive().last();
    assert!(sealed <= SEALED_MAX, "a record sealed {sealed} segments");
    if sealed < SEALED_MAX && is.journal().undelivered() == 0 {
        let (hot, batch) = is.memory_limits();
        assert!(is.index.unpinned_count() < hot.max(is.settling_most()) + batch);
        assert!(is.index.unpinned_count() < is.limits.finished * 2);
        assert!(is.index.finished_bytes <= is.limits.finished_bytes);
    }
}

/// Checks the invariants between a state and its successor.
pub fn check_step(was: &State, is: &State, record: &LogEntry, replies: &[Reply]) {
    assert_eq!(record.commands.len(), replies.len());
    check_ledger(is);
    books::check_step(was, is);
    assert!(is.now() >= was.now() && is.now() >= record.at, "the clock went back");
    assert_ne!(is.hash(), was.hash());
    assert!(is.journal().last_seq() >= was.journal().last_seq());
    for (sink, cursor) in was.journal().cursors() {
        let forgotten = record.commands.contains(&Command::ForgetSink { sink });
        assert!(forgotten || is.journal().cursor(sink) >= Some(cursor), "a cursor went back");
    }
    let dropped = is.journal().first_seq() > was.journal().first_seq();
    if dropped && is.journal().len() < is.limits.journal_max * OVERRUN {
        let needed = is.journal().cursors().map(|(_, cursor)| cursor + 1).min();
        assert!(
            needed.is_none_or(|needed| is.journal().first_seq() <= needed),
            "an entry went before every sink had it"
        );
    }
    check_sealed(was, is);
    let common = was.journal().last_seq().min(is.journal().last_seq());
    let before = is.journal().first_seq().max(was.journal().first_seq()) - 1;
    let [old, new] = [was, is].map(|state| state.journal().after_while(before, common));
    assert!(old.eq(new), "a journal entry changed");
    check_untold(was, is, record);
    for job in was.jobs_after(None) {
        // Unchanged jobs are shared between the states.
        let touched = is.job(job.id).filter(|now| !Arc::ptr_eq(now, job));
        let Some(now) = touched.filter(|now| now.submitted_index == job.submitted_index) else { continue };
        if is.follows(Rule::KnownTime) && was.follows(Rule::KnownTime) {
            check_paid_end(was, job, now);
        }
        check_saved_work(job, now);
        let reopened = now.history.iter().filter(|line| line.cause == Cause::Reopened && line.index == is.applied());
        if reopened.count() > 0 {
            assert!(now.attempt >= job.attempt);
            continue;
        }
        assert!(now.attempt >= job.attempt && now.failures >= job.failures, "an attempt was taken back");
        if job.state.is_final() {
            assert_eq!(kept(now), kept(job), "a finished job changed, and not only how its client is told");
            let called = |job: &Job| job.callback.as_ref().map(|callback| (callback.event, callback.called.clone()));
            let open = called(job).is_some_and(|(_, called)| called.is_none());
            assert!(open || called(now) == called(job), "what came of a callback changed");
        }
    }
    let quiet = replies.iter().all(|reply| matches!(reply, Err(_) | Ok(Applied::Unchanged)));
    // Without a command, reputations decay once an hour, and an entry seals the segments that the one before has left.
    if quiet && is.drawn_at == was.drawn_at && was.batch().is_none() {
        assert!(
            is.jobs == was.jobs && is.workers == was.workers && is.payloads == was.payloads,
            "a refusal had effects"
        );
    }
}

/// A job that has just ended pays for no time after its deadline, unless its worker has reported that time. An attempt
/// that has failed early is paid only if the job allows no repeat, has had it, or has no other worker.
fn check_paid_end(before: &State, was: &Job, is: &Job) {
    let Some((bill, attempt)) = is.bill().zip(was.attempts.first()).filter(|_| !was.state.is_final()) else { return };
    let Some(used_ms) = bill.used_ms().filter(|_| is.spec.is_metered() && !is.spec.saves()) else { return };
    let lines = is.history.iter().filter(|line| line.index > before.applied()).collect::<Vec<_>>();
    let [end] = lines[..] else { return };
    if end.cause == Cause::DeadlinePassed && before.files().produced_by(was.id, attempt.number).is_none() {
        assert!(Some(used_ms) <= is.spec.deadline.map(|at| at.since(attempt.award.assigned_at)), "{is:?}");
    }
    if end.cause == Cause::Failed && used_ms < EARLY_MS.into() && was.may_repeat_early_failure() {
        let is_free =
            |it: &&Arc<Worker>| it.id != attempt.award.worker && before.worker_state(it) == WorkerState::Online;
        let others = before.workers().filter(is_free).filter(|it| may_win(&is.spec, it, None));
        // The same entry may have taken a few of them away.
        assert!(is.spec.is_exit_final() || others.count() <= 1, "{} has ended on one worker's word", is.id);
    }
}

/// Jobs whose end a sink has not reported yet are still in memory, unless the journal overran. For a newly
/// registered sink, jobs may have left before.
fn check_untold(was: &State, is: &State, record: &LogEntry) {
    let kept =
        was.journal().cursors().filter(|(sink, _)| !record.commands.contains(&Command::ForgetSink { sink: *sink }));
    let Some(slowest) = kept.filter_map(|(sink, _)| is.journal().cursor(sink)).min() else { return };
    if is.journal().first_seq() > slowest + 1 {
        return;
    }
    for entry in is.journal().after_while(slowest, u64::MAX) {
        if let Event::Job { job, state: JobState::Completed | JobState::Failed, .. } = entry.event {
            assert!(is.job(job).is_some() || was.job(job).is_none(), "{job} was forgotten before it was told of");
        }
    }
}

/// A job goes back to an earlier checkpoint only after an attempt has failed. With the history, that takes two failures,
/// unless only the save of a failed start is dropped.
fn check_saved_work(was: &Job, is: &Job) {
    assert!(was.may_start_again() || is.attempt == was.attempt, "{} is not resumable, and got an award", is.id);
    assert!(is.may_start_again() || is.state.is_final() || !is.attempts.is_empty(), "{} waits forever", is.id);
    let start = |job: &Job| job.spec.usable_checkpoints().next().map(crate::jobs::checkpoints::Checkpoint::id);
    let Some(left) = start(was).filter(|_| start(is) < start(was)) else { return };
    assert!(is.failed_attempts().any(|(attempt, _)| attempt == was.attempt), "{} went back in time", is.id);
    let failures = is.spec.save_notes().map(|notes| notes.failed_starts_of(left).count());
    assert!(failures.is_none_or(|count| count >= 2) || left == (was.attempt, 1), "{} gave up saved work", is.id);
}

/// The part of a finished job that never changes: without the callback, the award evidence and the checkpoints.
fn kept(job: &Job) -> Job {
    let mut job = Job { callback: None, ..job.clone() };
    job.spec.change_saving(|saving| saving.checkpoints.clear());
    job.spec.remove_extensions(|it| matches!(it, JobExtension::SaveNotes(_) | JobExtension::SplitCheckpoint));
    job.spec.remove_extensions(|it| matches!(it, JobExtension::Unsaved(_)));
    job.spec.remove_extensions(|it| matches!(it, JobExtension::LastSaves(_) | JobExtension::FilesReleased(_)));
    job.attempts.iter_mut().for_each(|it| it.award.evidence = None);
    job
}

/// Every item is in one place, and is about an entry that planning has passed.
pub fn check_ledger(state: &State) {
    let chain = state.chain();
    let going = chain.tracked().filter(|(_, slot)| !slot.given_back);
    let mut places: Vec<u64> = going.flat_map(|(_, slot)| slot.items().iter().map(|item| item.seq)).collect();
    places.extend(chain.retries().map(|retry| retry.item.seq));
    places.extend(chain.parked_after(None).map(|parked| parked.item.seq));
    let count = places.len();
    places.sort_unstable();
    places.dedup();
    assert_eq!(places.len(), count, "an item is in two places");
    assert!(places.last().is_none_or(|last| *last <= state.journal().last_seq()));
    // PENDING_MAX does not bound these: a reorganization can bring transactions back.
    assert!(chain.tracked().count() <= TRACKED_MAX);
}
