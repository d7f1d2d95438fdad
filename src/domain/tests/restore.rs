//! Tests of restoring a backup: everything comes back, and no number is used twice.

use std::collections::BTreeMap;

use super::chain::{Cluster, item, landed, target};
use super::fixture::{bytes, check, complete, fail, job, register, reread, spec, submit, worker};
use crate::apply::Position;
use crate::apply::restore::{Error, Sinks, TERMS, Through};
use crate::basics::ids::{Digest, JobId, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry, Rejection, Reply};
use crate::jobs::job::{JobSpec, JobState};
use crate::journal::Sink;
use crate::money::chain::{ChainCommand, Confirmation, Policy, Stage};
use crate::state::State;

/// 2026-01-01, in milliseconds.
const NEW_YEAR: u64 = 1_767_225_600_000;

fn assign(job: JobId, attempt: u32, worker: WorkerId) -> Command {
    Command::Assign { job, attempt, worker, price: Price(5), lease_ms: 30_000, evidence: None }
}

fn apply(state: &mut State, at: u64, commands: Vec<Command>) -> Vec<Reply> {
    let position = Position { index: state.applied() + 1, term: state.applied_term().max(1) };
    let replies = state.apply(position, &LogEntry { at: Timestamp(at), commands });
    check(state);
    replies
}

/// A state with pending, running, failed and completed jobs, one with redundancy, and a lagging sink.
fn lived() -> State {
    let mut state = State::default();
    let replies = apply(
        &mut state,
        NEW_YEAR,
        vec![
            register(worker(1), 4),
            register(worker(2), 4),
            submit(job(1), spec(b"waits"), b"waits"),
            submit(job(2), spec(b"runs"), b"runs"),
            submit(job(3), JobSpec { redundancy: 2, ..spec(b"twice") }, b"twice"),
            submit(job(4), spec(b"fails"), b"fails"),
            submit(job(5), spec(b"done"), b"done"),
            assign(job(2), 1, worker(1)),
            assign(job(3), 1, worker(1)),
            assign(job(4), 1, worker(2)),
            assign(job(5), 1, worker(2)),
            fail(job(4), 1, worker(2), false),
            complete(job(5), 1, worker(2), b"done"),
            Command::Delivered { sink: Sink::Kafka, through: 4 },
        ],
    );
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    state
}

fn restored(state: &State) -> State {
    let restored = reread(state).restored(&Sinks::new(), 0, Digest::default()).unwrap();
    check(&restored);
    restored
}

/// The sections of a snapshot, without head and end.
fn sections(state: &State) -> BTreeMap<u8, Vec<u8>> {
    let bytes = bytes(state);
    let (mut at, mut sections) = (12, BTreeMap::<u8, Vec<u8>>::new());
    while at < bytes.len() {
        let length = u32::from_be_bytes(bytes[at + 1..at + 5].try_into().unwrap()) as usize;
        sections.entry(bytes[at]).or_default().extend(&bytes[at + 5..at + 5 + length]);
        at += 5 + length;
    }
    sections.remove(&1);
    sections.remove(&7);
    sections
}

/// A known bug of other schedulers: only part of the state is restored.
#[test]
fn a_restore_recovers_the_whole_state() {
    let mut old = lived();
    old.raise_to_floor().unwrap();
    assert_eq!(bytes(&reread(&old)), bytes(&old), "a snapshot restores the same state");

    let new = restored(&old);
    let mut noted = reread(&old);
    noted.book_restore();
    let (before, after) = (sections(&noted), sections(&new));
    assert_eq!(before.keys().collect::<Vec<_>>(), after.keys().collect::<Vec<_>>());
    for (section, bytes) in &before {
        // Jobs (section 3) differ in their attempt numbers, which are checked below.
        assert!(*section == 3 || after[section] == *bytes, "section {section} changed");
    }
    for (was, is) in old.jobs_after(None).zip(new.jobs_after(None)) {
        let mut is = crate::Job::clone(is);
        assert!(is.attempt >= was.attempt);
        is.attempt = was.attempt;
        assert_eq!(is, **was);
    }
    assert_eq!(new.now(), old.now());
    assert_eq!(new.job_counts(), old.job_counts());
    assert_eq!((new.submitted_total(), new.ended_total(JobState::Completed)), (5, 1));
    assert_eq!(new.journal().cursor(Sink::Kafka), Some(4));
    assert_eq!((new.applied(), new.applied_term()), (old.applied() + 1, old.applied_term() + TERMS));
    assert_ne!(new.hash(), old.hash(), "the restored cluster has another hash");
    assert_eq!((old.is_restored(), new.is_restored(), reread(&new).is_restored()), (false, true, true));
}

#[test]
fn a_restore_is_deterministic_and_survives_a_snapshot() {
    let old = lived();
    let new = restored(&old);
    assert_eq!(bytes(&restored(&old)), bytes(&new));
    assert_eq!(bytes(&reread(&new)), bytes(&new));
    let skipped = old.restored(&Sinks::from([(Sink::Kafka, Through::All)]), 0, Digest::default()).unwrap();
    assert_ne!(skipped.hash(), new.hash(), "different options give a different hash");
    let others = lived().restored(&Sinks::new(), 0, Digest::of(b"other members")).unwrap();
    assert_ne!(others.hash(), new.hash());
}

#[test]
fn undelivered_events_keep_their_numbers_and_new_ones_get_unused_numbers() {
    let old = lived();
    let mut new = restored(&old);
    let newest = old.journal().last_seq();
    let waiting = old.journal().undelivered();
    let due: Vec<u64> = new.journal().after(4, 1_000).iter().map(|entry| entry.seq).collect();
    assert_eq!(due, (5..=newest).collect::<Vec<_>>());
    assert!(new.journal().may_reuse_numbers());

    // The old cluster continues for an hour, with a thousand events per second.
    let given_by_old = newest + 3_600_000;
    apply(&mut new, NEW_YEAR + 3_600_000, vec![submit(job(9), spec(b"new"), b"new")]);
    let journal = new.journal();
    let first = journal.after(newest, 1)[0].seq;
    assert!(first > given_by_old && first < 1 << 53, "{first}");
    assert_eq!(journal.last_seq(), first);
    assert_eq!(journal.undelivered(), waiting + 1, "skipped numbers do not count as undelivered");
    assert_eq!(journal.count_between(newest, first), 1);
    assert!(!journal.may_reuse_numbers());

    // A second restore of the same backup, one second later, starts above the first.
    let mut again = restored(&old);
    apply(&mut again, NEW_YEAR + 3_601_000, vec![submit(job(9), spec(b"new"), b"new")]);
    assert!(again.journal().last_seq() > first + 1_000_000);

    // The sink catches up, and older entries are dropped.
    let through = new.journal().last_seq();
    apply(&mut new, NEW_YEAR + 3_600_000, vec![Command::Delivered { sink: Sink::Kafka, through }]);
    assert_eq!(new.journal().undelivered(), 0);
    assert_eq!(bytes(&reread(&new)), bytes(&new));
}

#[test]
fn a_result_for_an_attempt_of_the_old_cluster_after_the_backup_is_stale() {
    let old = lived();
    // After the backup, the old cluster awarded attempt 1 of the pending job to worker 1.
    let mut new = restored(&old);
    let at = NEW_YEAR + 1_000;
    let stale = apply(&mut new, at, vec![complete(job(1), 1, worker(1), b"of the old cluster")]);
    assert!(matches!(stale[0], Err(Rejection::StaleAttempt { sent: 1, .. })), "{stale:?}");
    // The new cluster awards the job to the same worker, with a new number.
    let next = new.job(job(1)).unwrap().attempt + 1;
    assert!(next > 1_000, "{next}");
    let replies = apply(&mut new, at, vec![assign(job(1), 1, worker(1)), assign(job(1), next, worker(1))]);
    assert!(replies[0].is_err() && replies[1].is_ok(), "{replies:?}");
    let replies = apply(
        &mut new,
        at,
        vec![complete(job(1), 1, worker(1), b"of the old cluster"), complete(job(1), next, worker(1), b"new")],
    );
    assert!(matches!(replies[0], Err(Rejection::StaleAttempt { .. })) && replies[1].is_ok(), "{replies:?}");
}

#[test]
fn a_run_in_the_backup_stays_valid_and_the_next_attempt_is_fenced() {
    let mut new = restored(&lived());
    let at = NEW_YEAR + 1_000;
    assert_eq!(new.job(job(2)).unwrap().attempt, 1);
    let replies = apply(&mut new, at, vec![fail(job(2), 1, worker(1), true)]);
    assert!(replies[0].is_ok(), "the worker was awarded it: {replies:?}");
    assert!(new.job(job(2)).unwrap().attempt >= 1_000, "the old cluster may have awarded attempt 2");
    assert_eq!(new.job(job(2)).unwrap().history.last().unwrap().attempt, 1, "the history is unchanged");
    // With redundancy, one attempt continues; the other begins above the floor.
    let next = new.job(job(3)).unwrap().attempt + 1;
    let replies = apply(
        &mut new,
        at,
        vec![complete(job(3), 1, worker(1), b"vote"), assign(job(3), 2, worker(2)), assign(job(3), next, worker(2))],
    );
    assert!(replies[0].is_ok() && replies[1].is_err() && replies[2].is_ok(), "{replies:?}");
    // So does a failed job that is retried. A new job begins with 1.
    let replies = apply(
        &mut new,
        at,
        vec![Command::Retry { job: job(4) }, submit(job(8), spec(b"x"), b"x"), assign(job(8), 1, worker(2))],
    );
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    assert!(new.job(job(4)).unwrap().attempt >= 1_000);
}

#[test]
fn an_operator_may_state_what_was_delivered() {
    let old = lived();
    let newest = old.journal().last_seq();
    let through = |through| old.clone().restored(&Sinks::from([(Sink::Kafka, through)]), 0, Digest::default());
    assert_eq!(through(Through::All).unwrap().journal().cursor(Sink::Kafka), Some(newest));
    assert_eq!(through(Through::Entry(6)).unwrap().journal().cursor(Sink::Kafka), Some(6));
    // Entries after the backup were delivered as well, but are not in it.
    assert_eq!(through(Through::Entry(newest + 77)).unwrap().journal().cursor(Sink::Kafka), Some(newest));
    assert!(matches!(through(Through::Entry(3)), Err(Error::Behind { said: 3, known: 4, .. })));
    let chain = old.clone().restored(&Sinks::from([(Sink::Chain, Through::All)]), 0, Digest::default());
    assert!(matches!(chain, Err(Error::NoSink(Sink::Chain))));
}

/// Jobs with settlement: landed, to be planned again, parked, in flight, and not planned yet.
fn settling() -> State {
    let mut cluster = Cluster::new();
    let register = |seq, n| item(seq, job(n), Stage::Register);
    let seq = cluster.submit(job(1), Policy::SettleLater);
    cluster.prepare(4, 40, vec![register(seq, 1)]).unwrap();
    cluster.land(4, landed(40, Confirmation::AcceptedL2, None)).unwrap();
    let seq = cluster.submit(job(2), Policy::SettleLater);
    cluster.prepare(5, 50, vec![register(seq, 2)]).unwrap();
    cluster.land(5, landed(50, Confirmation::AcceptedL2, Some("reverted"))).unwrap();
    let seq = cluster.submit(job(3), Policy::SettleLater);
    let parked = register(seq, 3).parking("poison", "why");
    cluster.act(ChainCommand::Park { parked: vec![parked], through: seq }).unwrap();
    let seq = cluster.submit(job(4), Policy::SettleLater);
    cluster.prepare(6, 60, vec![register(seq, 4)]).unwrap();
    cluster.submit(job(5), Policy::SettleLater);
    cluster.0
}

#[test]
fn jobs_that_an_operator_settled_manually_are_not_settled_again() {
    let old = settling();
    let books = |state: &State| {
        let chain = state.chain();
        (chain.retries_len(), chain.parked_len(), chain.pending().count(), chain.tracked().count())
    };
    assert_eq!(books(&old), (1, 1, 1, 3));
    assert_eq!(books(&restored(&old)), (1, 1, 1, 3), "without the option, settlement continues");
    let planned = old.journal().cursor(Sink::Chain).unwrap();
    for through in [Through::All, Through::Entry(planned)] {
        let state = old.clone().restored(&Sinks::from([(Sink::Chain, through)]), 0, Digest::default()).unwrap();
        check(&state);
        assert_eq!(books(&reread(&state)), (0, 0, 0, 2));
        assert!(
            state.chain().tracked().all(|(_, tracked_nonce)| tracked_nonce.given_back),
            "accepted transactions are only watched"
        );
        assert!(!state.chain().is_parked(job(3)), "later stages of the job are not blocked");
        assert_eq!(state.chain().settlement(job(4)).unwrap().links.len(), 1, "the sent transaction remains known");
        // A leader continues with new jobs.
        let mut next = Cluster(state);
        next.act(ChainCommand::RaiseEpoch { target: target(1), least: 0 }).unwrap();
        let late = next.submit(job(6), Policy::SettleLater);
        next.prepare(6, 61, vec![item(late, job(6), Stage::Register)]).unwrap();
        assert_eq!(next.0.chain().pending().count(), 1);
    }
}
