//! Tests of Kafka intake, dead letters, and limits on what is kept for lagging sinks.

use super::fixture::{SMALL, check, complete, job, register, reread, spec, submit, worker};
use crate::apply::Position;
use crate::basics::ids::{JobId, Price};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Command, LogEntry, Rejection, Reply};
use crate::jobs::job::JobState;
use crate::jobs::messages::Submit;
use crate::journal::kafka::{DeadLetter, Header, Ingest, Ingested, IntakeItem, Item, OutputTopic, Partition};
use crate::journal::sink_backlog::{Backlog, Limit};
use crate::journal::{Event, Sink};
use crate::state::State;

pub(super) fn partition(number: u8) -> Partition {
    Partition { topic: "jobs".into(), number: number.into() }
}

pub(super) fn letter(partition: Partition, offset: u64, size: usize) -> DeadLetter {
    DeadLetter {
        partition,
        offset,
        timestamp_ms: Some(1),
        key: None,
        value: Some(vec![7; size]),
        headers: vec![Header { name: "h".into(), value: None }],
        left_out: 0,
        code: "undecodable".into(),
        message: "not a job".into(),
        attempts: 1,
        first_failed_at: None,
    }
}

fn taken(id: JobId, payload: &[u8]) -> IntakeItem {
    let Command::Submit(submit) = submit(id, spec(payload), payload) else { unreachable!() };
    IntakeItem::Job(submit)
}

/// A batch for partition 0 from `offset` on, without gaps.
fn batch(offset: u64, items: Vec<IntakeItem>) -> Command {
    let items: Vec<Item> = (offset..).zip(items).map(|(offset, taken)| Item { offset, content: taken }).collect();
    let next = offset + items.len() as u64;
    Command::Ingest(Box::new(Ingest { cluster: "one".to_owned(), partition: partition(0), from: 0, items, next }))
}

fn poison(offset: u64) -> IntakeItem {
    IntakeItem::Letter(Box::new(letter(partition(0), offset, 10)))
}

fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    let record = LogEntry { at: Timestamp(1_000 + position.index), commands: vec![command] };
    let reply = state.apply(position, &record).remove(0);
    check(&reread(state));
    reply
}

fn got(next: u64) -> Reply {
    Ok(Applied::Ingested(Ingested { next, refused: None }))
}

fn stopped(next: u64, refusal: Rejection) -> Reply {
    Ok(Applied::Ingested(Ingested { next, refused: Some(Box::new(refusal)) }))
}

#[test]
fn a_repeated_batch_has_no_effect() {
    let mut state = State::within(SMALL);
    let both = || batch(5, vec![taken(job(1), b"a"), poison(6), taken(job(2), b"b")]);
    assert_eq!(apply(&mut state, both()), got(8));
    let (seq, hash) = (state.journal().last_seq(), state.hash());
    assert_eq!(apply(&mut state, both()), got(8));
    assert_eq!((state.journal().last_seq(), state.kafka().letters()), (seq, 1));
    assert_ne!(state.hash(), hash);
    // Of an overlapping batch only the new records count.
    assert_eq!(apply(&mut state, batch(7, vec![taken(job(2), b"b"), taken(job(3), b"c")])), got(9));
    let intake = *state.kafka().intake().next().unwrap().1;
    assert_eq!((intake.jobs, intake.repeats, intake.letters), (3, 0, 1));
}

#[test]
fn a_seek_is_not_undone_by_records_read_before_it() {
    let mut state = State::within(SMALL);
    apply(&mut state, batch(0, vec![taken(job(1), b"a"), taken(job(2), b"b"), poison(2)])).unwrap();
    apply(&mut state, Command::SeekIntake { partition: partition(0), next: 1 }).unwrap();
    let Command::Ingest(late) = batch(3, vec![taken(job(3), b"c")]) else { unreachable!() };
    let late = Ingest { from: 3, ..*late };
    assert_eq!(
        apply(&mut state, Command::Ingest(Box::new(late.clone()))),
        got(1),
        "the reader is told where to continue"
    );
    assert!(state.job(job(3)).is_none());
    assert_eq!(apply(&mut state, batch(1, vec![taken(job(2), b"b"), poison(2)])), got(3));
    assert_eq!(apply(&mut state, Command::Ingest(Box::new(late))), got(4));
}

#[test]
fn a_stuck_partition_takes_nothing_until_an_operator_seeks() {
    let mut state = State::within(SMALL);
    let stick = |next| Command::MarkPartitionStuck { partition: partition(0), next };
    assert_eq!(apply(&mut state, stick(0)), Ok(Applied::Unchanged), "the partition was never read");
    apply(&mut state, batch(0, vec![taken(job(1), b"a"), poison(1)])).unwrap();
    let is_stuck = |state: &State| state.kafka().intake().next().unwrap().1.stuck;
    assert_eq!(apply(&mut state, stick(1)), got(2), "intake was moved since: the reader is told where to continue");
    assert!(!is_stuck(&state));
    assert_eq!(apply(&mut state, stick(2)), got(2));
    assert_eq!(apply(&mut state, batch(2, vec![taken(job(2), b"b")])), got(2));
    assert!(is_stuck(&state) && state.job(job(2)).is_none());
    // Also if intake continues at the same offset.
    apply(&mut state, Command::SeekIntake { partition: partition(0), next: 2 }).unwrap();
    assert_eq!(apply(&mut state, batch(2, vec![taken(job(2), b"b")])), got(3));
    assert!(!is_stuck(&state));
}

#[test]
fn the_same_job_at_another_offset_is_a_repeat_even_after_it_was_archived() {
    let mut state = State::within(SMALL);
    let id = JobId::from_key("kafka", "k");
    assert_eq!(apply(&mut state, batch(0, vec![taken(id, b"a"), taken(id, b"a")])), got(2));
    apply(&mut state, Command::Cancel { job: id, reason: String::new() }).unwrap();
    for n in 1..=5 {
        apply(&mut state, batch(1 + u64::from(n), vec![taken(job(n), b"x")])).unwrap();
        apply(&mut state, Command::Cancel { job: job(n), reason: String::new() }).unwrap();
    }
    assert!(state.job(id).is_none() && state.remembers(id));
    assert_eq!(apply(&mut state, batch(7, vec![taken(id, b"a")])), got(8));
    let intake = *state.kafka().intake().next().unwrap().1;
    assert_eq!((intake.jobs, intake.repeats), (6, 2));
}

#[test]
fn a_batch_stops_before_the_first_refused_record() {
    let mut state = State::within(SMALL);
    let id = JobId::from_key("kafka", "k");
    apply(&mut state, batch(0, vec![taken(id, b"a")])).unwrap();
    let with_conflict = batch(1, vec![taken(job(1), b"1"), taken(id, b"other"), taken(job(2), b"2")]);
    assert_eq!(apply(&mut state, with_conflict), stopped(2, Rejection::Conflict { job: id }));
    assert!(state.job(job(1)).is_some() && state.job(job(2)).is_none());
    // The sender sends the refused record as a dead letter and continues.
    assert_eq!(apply(&mut state, batch(2, vec![poison(2), taken(job(2), b"2")])), got(4));

    // An invalid job is refused like any other.
    let IntakeItem::Job(odd) = taken(job(9), b"9") else { unreachable!() };
    let odd = Submit { payload: Some(b"not that".to_vec()), ..*odd };
    let reply = apply(&mut state, batch(4, vec![IntakeItem::Job(Box::new(odd))]));
    assert!(
        matches!(reply, Ok(Applied::Ingested(Ingested { next: 4, refused: Some(why) })) if matches!(*why, Rejection::Invalid(_)))
    );

    for n in 3..=5 {
        apply(&mut state, batch(u64::from(n) + 1, vec![taken(job(n), b"x")])).unwrap();
    }
    let full = apply(&mut state, batch(7, vec![taken(job(6), b"x")]));
    assert_eq!(full, stopped(7, Rejection::BacklogFull { limit: SMALL.backlog as u64 }));
    apply(&mut state, Command::Cancel { job: job(1), reason: String::new() }).unwrap();
    assert_eq!(apply(&mut state, batch(7, vec![taken(job(6), b"x")])), got(8));
}

#[test]
fn gaps_are_accepted_and_offsets_of_another_cluster_refused() {
    let mut state = State::within(SMALL);
    apply(&mut state, batch(0, vec![taken(job(1), b"1")])).unwrap();
    let gap = Ingest { cluster: "one".to_owned(), partition: partition(0), from: 0, items: vec![], next: 40 };
    assert_eq!(apply(&mut state, Command::Ingest(Box::new(gap.clone()))), got(40));
    let other = Ingest { cluster: "two".to_owned(), next: 50, ..gap.clone() };
    let refused = Rejection::OtherKafka { known: "one".to_owned(), found: "two".to_owned() };
    assert_eq!(apply(&mut state, Command::Ingest(Box::new(other.clone()))), Err(refused));
    apply(&mut state, Command::SeekIntake { partition: partition(0), next: 7 }).unwrap();
    assert_eq!(state.kafka().next_offset(&partition(0)), Some(7));
    apply(&mut state, Command::ResetIntake { cluster: "two".to_owned() }).unwrap();
    assert_eq!((state.kafka().cluster(), state.kafka().intake().count()), (Some("two"), 0));
    assert_eq!(apply(&mut state, Command::Ingest(Box::new(other))), got(50));
    // More partitions than the limit.
    let number = |number| Command::SeekIntake { partition: partition(number), next: 1 };
    apply(&mut state, number(1)).unwrap();
    assert!(matches!(apply(&mut state, number(2)), Err(Rejection::Invalid(_))));
    let late = Ingest { items: vec![Item { offset: 3, content: poison(3) }], next: 3, ..gap };
    assert!(matches!(apply(&mut state, Command::Ingest(Box::new(late))), Err(Rejection::Invalid(_))));
}

#[test]
fn a_dead_letter_is_published_replayed_and_removed() {
    let mut state = State::within(SMALL);
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 0 }).unwrap();
    apply(&mut state, batch(0, vec![poison(0), poison(1)])).unwrap();
    let ids: Vec<u64> = state.kafka().letters_after(None).map(|dead| dead.id).collect();
    assert_eq!(ids, [1, 2]);
    assert!(state.journal().after(0, 9).iter().all(|entry| entry.event == Event::Letter));
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 2 }).unwrap();
    assert_eq!(state.kafka().published(OutputTopic::DeadLetters), 2);

    apply(&mut state, Command::ReplayLetter { letter: 1 }).unwrap();
    assert_eq!(apply(&mut state, Command::ReplayLetter { letter: 1 }), Ok(Applied::Unchanged));
    assert_eq!(state.kafka().letter(1).unwrap().replay, Some(3));
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 3 }).unwrap();
    assert!(state.kafka().letter(1).is_none());
    assert_eq!((state.kafka().published(OutputTopic::Replays), state.kafka().letters()), (1, 1));

    apply(&mut state, Command::DropLetter { letter: 2 }).unwrap();
    assert_eq!(apply(&mut state, Command::DropLetter { letter: 2 }), Err(Rejection::UnknownLetter(2)));
    assert_eq!((state.kafka().letters(), state.kafka().letter_bytes()), (0, 0));
    let whole = DeadLetter { left_out: 9_000_000, value: None, ..letter(partition(0), 2, 0) };
    apply(&mut state, batch(2, vec![IntakeItem::Letter(Box::new(whole))])).unwrap();
    assert!(matches!(apply(&mut state, Command::ReplayLetter { letter: 4 }), Err(Rejection::Invalid(_))));
}

#[test]
fn dead_letters_are_bounded_and_only_published_ones_are_removed() {
    let mut state = State::within(SMALL);
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 0 }).unwrap();
    apply(&mut state, batch(0, (0..3).map(poison).collect())).unwrap();
    let full = apply(&mut state, batch(3, vec![poison(3)]));
    assert_eq!(full, stopped(3, Rejection::LettersFull { limit: SMALL.letters as u64 }));
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 1 }).unwrap();
    assert_eq!(apply(&mut state, batch(3, vec![poison(3)])), got(4));
    assert_eq!(state.kafka().letters_after(None).map(|dead| dead.id).collect::<Vec<_>>(), [2, 3, 4]);
}

#[test]
fn a_full_journal_does_not_remove_dead_letters() {
    let mut state = State::within(SMALL);
    apply(&mut state, Command::Delivered { sink: Sink::Chain, through: 0 }).unwrap();
    apply(&mut state, batch(0, vec![poison(0), poison(1)])).unwrap();
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 2 }).unwrap();
    let worker = worker(1);
    apply(&mut state, register(worker, 1)).unwrap();
    for command in [Command::Drain { worker }, Command::Resume { worker }].into_iter().cycle() {
        if state.journal().len() == SMALL.journal_max {
            break;
        }
        apply(&mut state, command).unwrap();
    }
    let limit = SMALL.journal_max as u64;
    let lags =
        Rejection::SinkLags { sink: Sink::Chain, kept: Backlog { what: Limit::Events, amount: limit + 1, limit } };
    assert_eq!(apply(&mut state, batch(2, vec![poison(2)])), stopped(2, lags));
    assert_eq!(state.kafka().letters(), 2, "removing published dead letters would not help");
}

/// Runs a job until it is completed.
fn run(state: &mut State, n: u8) {
    run_to(state, n, b"out");
}

fn run_to(state: &mut State, n: u8, output: &[u8]) {
    apply(state, submit(job(n), spec(b"in"), b"in")).unwrap();
    let assign = Command::Assign {
        job: job(n),
        attempt: 1,
        worker: worker(1),
        price: Price(5),
        lease_ms: 30_000,
        evidence: None,
    };
    apply(state, assign).unwrap();
    apply(state, complete(job(n), 1, worker(1), output)).unwrap();
}

#[test]
fn finished_jobs_are_kept_for_a_lagging_sink_until_submissions_are_refused() {
    let mut state = State::within(SMALL);
    apply(&mut state, register(worker(1), 2)).unwrap();
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 1 }).unwrap();
    let twice = SMALL.finished as u8 * 2;
    (1..=twice).for_each(|n| run(&mut state, n));
    assert!((1..=twice).all(|n| state.output(job(n)).is_some()), "an output went before it was published");
    let more = |state: &mut State| apply(state, submit(job(50), spec(b"in"), b"in"));
    run(&mut state, twice + 1);
    assert!(matches!(more(&mut state), Err(Rejection::SinkLags { sink: Sink::Kafka, .. })));

    let through = state.journal().last_seq();
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through }).unwrap();
    assert_eq!(state.ended_total(JobState::Completed), u64::from(twice) + 1);
    assert!(state.job(job(1)).is_none(), "jobs that every sink has are removed");
    more(&mut state).unwrap();
    assert_eq!(state.kafka().published(OutputTopic::Results), u64::from(twice) + 1);
}

#[test]
fn the_backlog_of_a_sink_is_reported_by_the_nearest_limit() {
    let begin = || {
        let mut state = State::within(SMALL);
        apply(&mut state, register(worker(1), 2)).unwrap();
        for sink in [Sink::Kafka, Sink::Chain] {
            apply(&mut state, Command::Delivered { sink, through: 1 }).unwrap();
        }
        state
    };
    let run_for_chain = |state: &mut State, n, output: &[u8]| {
        run_to(state, n, output);
        let through = state.journal().last_seq();
        apply(state, Command::Delivered { sink: Sink::Chain, through }).unwrap();
    };
    let mut state = begin();
    let most = SMALL.finished as u64 * 2;
    (1..most as u8).for_each(|n| run_for_chain(&mut state, n, b"out"));
    let kept = Backlog { what: Limit::Jobs, amount: most - 1, limit: most };
    assert_eq!((state.kept_for(Sink::Kafka), kept.percent()), (Some(kept), 87));
    let events = |state: &State, sink| state.kept_for(sink).filter(|kept| kept.what == Limit::Events);
    assert_eq!(events(&state, Sink::Chain).map(|kept| kept.amount), Some(0), "no events are kept for this sink");
    assert_eq!(state.kept_for(Sink::History), None);

    // A few large outputs reach a limit as well, with few jobs and events.
    let mut state = begin();
    (1..=2).for_each(|n| run_for_chain(&mut state, n, &[7; SMALL.finished_bytes * 5 / 6]));
    let kept = state.kept_for(Sink::Kafka).unwrap();
    assert_eq!((kept.what, kept.limit), (Limit::Bytes, SMALL.finished_bytes as u64 * 2));
    assert!(kept.percent() >= 80, "{kept}");
    apply(&mut state, Command::ForgetSink { sink: Sink::Kafka }).unwrap();
    assert_eq!(state.kept_for(Sink::Kafka), None);
}

#[test]
fn a_forgotten_sink_keeps_no_entries() {
    let mut state = State::within(SMALL);
    apply(&mut state, Command::Delivered { sink: Sink::Kafka, through: 0 }).unwrap();
    apply(&mut state, register(worker(1), 2)).unwrap();
    (1..=4).for_each(|n| run(&mut state, n));
    assert_eq!(state.journal().first_seq(), 1);
    apply(&mut state, Command::ForgetSink { sink: Sink::Kafka }).unwrap();
    assert_eq!(apply(&mut state, Command::ForgetSink { sink: Sink::Kafka }), Ok(Applied::Unchanged));
    assert_eq!(state.journal().len(), SMALL.journal_keep);
}
