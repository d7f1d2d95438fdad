//! What is committed when, and how the log's replies are handled. Commands are applied to a real state.

use std::sync::LazyLock;

use ciro_base::clock;
use ciro_domain::apply::Position;
use ciro_domain::command::LogEntry as Logged;
use ciro_domain::journal::Sink;
use ciro_domain::journal::sink_backlog::{Backlog, Limit};
use ciro_domain::testing::fixtures;
use ciro_domain::{JobId, State};
use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};

use super::super::parse::tests::record;
use super::*;

const GOOD: &[u8] = br#"{"type":"a","payload":"aGk="}"#;
const NOW: Timestamp = Timestamp(1_000);
const MANY: BatchLimits = BatchLimits { per_partition: 1_000, records: 1_000, bytes: 1 << 20 };

static START: LazyLock<Instant> = LazyLock::new(clock::instant);

/// This long after the start.
fn after(ms: u64) -> Instant {
    *START + Duration::from_millis(ms)
}

fn partition(number: u32) -> Partition {
    Partition { topic: "jobs".into(), number }
}

fn entry(number: u32, offset: u64, value: &[u8]) -> ParsedRecord {
    let mut record = record(offset, value);
    record.partition = partition(number);
    record.key = Some(format!("{number}/{offset}").into_bytes());
    ParsedRecord::of(record, 1_000.into(), NOW)
}

fn entries(number: u32, offsets: std::ops::Range<u64>) -> Vec<ParsedRecord> {
    offsets.map(|offset| entry(number, offset, GOOD)).collect()
}

/// Buffers for partitions that begin at offset 0.
fn buffers(partitions: u32) -> PartitionBuffers {
    let mut buffers = PartitionBuffers::default();
    for number in 0..partitions {
        buffers.add(partition(number), 0, None);
    }
    buffers
}

fn batch_at(buffers: &mut PartitionBuffers, batch_limits: BatchLimits, at: Instant) -> Vec<(Sent, Command)> {
    buffers.next_batch(
        "k",
        batch_limits,
        &Rules {
            submission_limits: 1_000.into(),
            now: NOW,
            clock_skew_ms: 0,
            min_payment: None,
            level: ciro_domain::basics::feature_level::NEWEST,
            may_pay: &|_| Ok(()),
            known: &|_: JobId| false,
        },
        at,
    )
}

fn batch(buffers: &mut PartitionBuffers, batch_limits: BatchLimits) -> Vec<(Sent, Command)> {
    batch_at(buffers, batch_limits, after(0))
}

fn offsets(command: &Command) -> Vec<u64> {
    match command {
        Command::Ingest(ingest) => ingest.items.iter().map(|item| item.offset).collect(),
        other => panic!("{other:?}"),
    }
}

/// The replicated offset of partition 0.
fn known(state: &State) -> Option<Intake> {
    state.kafka().intake_of(&partition(0))
}

fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    state.apply(position, &Logged { at: NOW, commands: vec![command] }).remove(0)
}

/// Applies everything that is due, once.
fn round(
    buffers: &mut PartitionBuffers,
    state: &mut State,
    batch_limits: BatchLimits,
    at: Instant,
) -> Vec<CommitOutcome> {
    let batch = batch_at(buffers, batch_limits, at);
    batch.into_iter().map(|(sent, command)| buffers.on_reply(&sent, &apply(state, command), NOW, at)).collect()
}

fn reply(next: u64, refused: Option<Rejection>) -> Reply {
    Ok(Applied::Ingested(Ingested { next, refused: refused.map(Box::new) }))
}

fn on_reply(buffers: &mut PartitionBuffers, sent: &Sent, reply: &Reply) -> CommitOutcome {
    buffers.on_reply(sent, reply, NOW, after(0))
}

#[test]
fn a_batch_is_one_command_for_each_partition() {
    let (mut buffers, mut state) = (buffers(3), fixtures::empty());
    buffers.push(entries(0, 0..3));
    buffers.push(entries(1, 0..2));
    let batch = batch(&mut buffers, MANY);
    assert_eq!(batch.len(), 2, "the third partition has no records");
    for (sent, command) in batch {
        assert_eq!(offsets(&command).len() as u64, sent.next);
        assert_eq!(on_reply(&mut buffers, &sent, &apply(&mut state, command)), CommitOutcome::Accepted);
    }
    assert_eq!(buffers.take_tally(), Tally::from([("job", 5)]));
    assert_eq!((buffers.bytes(), state.jobs_after(None).count()), (0, 5));
    assert_eq!(buffers.offsets()[..2], [(partition(0), 3), (partition(1), 2)]);
}

#[test]
fn a_commit_is_bounded_in_records_and_bytes_and_partitions_take_turns() {
    let mut buffers = buffers(2);
    buffers.push(entries(0, 0..10));
    buffers.push(entries(1, 0..10));
    let few = BatchLimits { records: 4, ..MANY };
    let firsts: Vec<u32> = (0..2).map(|_| batch(&mut buffers, few)[0].0.partition.number).collect();
    assert_ne!(firsts[0], firsts[1]);
    let counts =
        |batch: Vec<(Sent, Command)>| batch.iter().map(|(_, command)| offsets(command).len()).collect::<Vec<_>>();
    assert_eq!(counts(batch(&mut buffers, BatchLimits { per_partition: 3, records: 5, ..MANY })), [3, 2]);

    let mut buffers = super::tests::buffers(1);
    buffers.push(entries(0, 0..10));
    let one = entry(0, 0, GOOD).encoded();
    assert_eq!(offsets(&batch(&mut buffers, BatchLimits { bytes: one * 3, ..MANY })[0].1), [0, 1, 2]);
    assert_eq!(
        offsets(&batch(&mut buffers, BatchLimits { bytes: 1, ..MANY })[0].1),
        [0],
        "a single record is sent whatever its size"
    );
}

#[test]
fn a_full_backlog_is_retried_with_exponential_backoff() {
    let mut buffers = buffers(1);
    buffers.push(entries(0, 0..4));
    let full = Rejection::BacklogFull { limit: 1 };
    let (sent, _) = batch(&mut buffers, MANY).remove(0);
    assert_eq!(on_reply(&mut buffers, &sent, &reply(2, Some(full.clone()))), CommitOutcome::Held("backlog_full"));
    assert!(batch_at(&mut buffers, MANY, after(99)).is_empty());
    assert_eq!(buffers.pauses(false, after(99)).0, [partition(0)]);
    assert!(buffers.alarms().is_empty(), "a full backlog raises no alarm");
    let (sent, command) = batch_at(&mut buffers, MANY, after(100)).remove(0);
    assert_eq!(offsets(&command), [2, 3], "the refused records are sent again");
    buffers.on_reply(&sent, &reply(2, Some(full)), NOW, after(100));
    assert!(batch_at(&mut buffers, MANY, after(299)).is_empty());
    let (sent, _) = batch_at(&mut buffers, MANY, after(300)).remove(0);
    assert_eq!(buffers.on_reply(&sent, &reply(4, None), NOW, after(300)), CommitOutcome::Accepted);
    assert_eq!(buffers.pauses(false, after(300)).1, [partition(0)]);
}

#[test]
fn offsets_without_a_record_are_committed_after_the_records_before_them() {
    let (mut buffers, mut state) = (buffers(1), fixtures::empty());
    let reach = |buffers: &mut PartitionBuffers, next| buffers.note_positions(&BTreeMap::from([(partition(0), next)]));
    buffers.push(entries(0, 0..3));
    reach(&mut buffers, 4);
    let next = |state: &State| state.kafka().next_offset(&partition(0));
    round(&mut buffers, &mut state, BatchLimits { records: 2, ..MANY }, after(0));
    assert_eq!(next(&state), Some(2), "the offset does not pass records that were not sent");
    round(&mut buffers, &mut state, MANY, after(0));
    assert_eq!(next(&state), Some(4));
    // The end of a transaction, which follows its records.
    reach(&mut buffers, 6);
    assert_eq!(round(&mut buffers, &mut state, MANY, after(0)), [CommitOutcome::Accepted]);
    assert_eq!(next(&state), Some(6));
    reach(&mut buffers, 6);
    assert!(batch(&mut buffers, MANY).is_empty(), "reported once");
    buffers.push(entries(0, 6..8));
    round(&mut buffers, &mut state, MANY, after(0));
    assert_eq!((next(&state), state.jobs_after(None).count()), (Some(8), 5));
}

#[test]
fn the_alarm_names_a_lagging_sink_that_leaves_no_room() {
    let mut buffers = buffers(1);
    buffers.push(vec![entry(0, 0, b"?")]);
    let (sent, _) = batch(&mut buffers, MANY).remove(0);
    let kept = Backlog { what: Limit::Events, amount: 9, limit: 8 };
    let lags = Rejection::SinkLags { sink: Sink::Chain, kept };
    assert_eq!(on_reply(&mut buffers, &sent, &reply(0, Some(lags))), CommitOutcome::Held("backlog_full"));
    assert_eq!(buffers.alarms(), ["no room for new jobs: 9 of 8 events are kept for chain, which lags"]);
}

#[test]
fn a_full_dead_letter_queue_stops_only_its_partition_with_an_alarm() {
    let mut buffers = buffers(2);
    buffers.push(vec![entry(0, 0, b"?")]);
    buffers.push(entries(1, 0..1));
    for (sent, _) in batch(&mut buffers, MANY) {
        let full = (sent.partition.number == 0).then_some(Rejection::LettersFull { limit: 9 });
        on_reply(&mut buffers, &sent, &reply(u64::from(full.is_none()), full));
    }
    assert_eq!(buffers.alarms(), ["the dead-letter queue is full: its limit is 9"]);
    buffers.push(entries(1, 1..2));
    assert_eq!(batch(&mut buffers, MANY).len(), 1);
    let (sent, _) = batch_at(&mut buffers, MANY, after(100)).into_iter().find(|(sent, _)| sent.next == 1).unwrap();
    on_reply(&mut buffers, &sent, &reply(1, None));
    assert_eq!(buffers.alarms(), [""; 0]);
}

#[test]
fn a_client_with_a_full_share_is_named_and_blocks_only_its_partition() {
    let mut buffers = buffers(2);
    buffers.push(entries(0, 0..3));
    buffers.push(entries(1, 0..1));
    let greedy = Rejection::ClientFull { client: Some("0xa".into()) };
    for (sent, _) in batch(&mut buffers, MANY) {
        let (next, refused) = if sent.partition.number == 0 { (1, Some(greedy.clone())) } else { (1, None) };
        let heard =
            if refused.is_some() { CommitOutcome::Held("client_backlog_full") } else { CommitOutcome::Accepted };
        assert_eq!(on_reply(&mut buffers, &sent, &reply(next, refused)), heard);
    }
    let alarms = buffers.alarms();
    assert_eq!(alarms, ["client 0xa has its share of the backlog: reading of this partition waits"]);
    buffers.push(entries(1, 1..2));
    assert_eq!(batch(&mut buffers, MANY).len(), 1, "the other partition continues");
    let (sent, command) =
        batch_at(&mut buffers, MANY, after(100)).into_iter().find(|(sent, _)| sent.next == 3).unwrap();
    assert_eq!(offsets(&command), [1, 2], "no record is skipped");
    on_reply(&mut buffers, &sent, &reply(3, None));
    assert_eq!(buffers.alarms(), [""; 0]);
}

#[test]
fn a_job_that_the_log_refuses_becomes_a_dead_letter_and_the_rest_continues() {
    let (mut buffers, mut state) = (buffers(1), fixtures::empty());
    let mut conflict = entry(0, 1, br#"{"type":"b","payload":""}"#);
    conflict.record.key = Some(b"0/0".to_vec());
    let conflict = ParsedRecord::of(conflict.record, 1_000.into(), NOW);
    buffers.push(vec![entry(0, 0, GOOD), conflict, entry(0, 2, GOOD)]);
    assert_eq!(round(&mut buffers, &mut state, MANY, after(0)), [CommitOutcome::DeadLetter("idempotency_conflict")]);
    assert_eq!(round(&mut buffers, &mut state, MANY, after(0)), [CommitOutcome::Accepted]);
    let letter = &state.kafka().letters_after(None).next().unwrap().letter;
    assert_eq!((letter.offset, &*letter.code), (1, "idempotency_conflict"));
    assert!(letter.message.contains("exists with a different body"), "{}", letter.message);
    for word in ["the key \"0/0\"", "header idempotency-key"] {
        assert!(letter.message.contains(word), "{}", letter.message);
    }
    assert_eq!(buffers.take_tally(), Tally::from([("job", 2), ("idempotency_conflict", 1)]));
    assert_eq!(buffers.bytes(), 0);
}

#[test]
fn a_partition_whose_end_offset_differs_from_the_next_offset_is_found() {
    let mut buffers = buffers(1);
    buffers.push(entries(0, 0..5));
    let not_at_end =
        |buffers: &PartitionBuffers, high| buffers.not_at_end(&[OffsetRange { partition: partition(0), low: 0, high }]);
    assert_eq!(not_at_end(&buffers, 5), []);
    for high in [3, 6] {
        assert_eq!(not_at_end(&buffers, high), [(partition(0), 5)], "{high}");
    }
    buffers.mark_stuck(&partition(0), "gone".to_owned());
    assert_eq!(not_at_end(&buffers, 3), []);
}

#[test]
fn a_seek_empties_the_buffer_and_reads_from_there() {
    let (mut buffers, mut state) = (buffers(1), fixtures::empty());
    buffers.push(entries(0, 0..3));
    round(&mut buffers, &mut state, MANY, after(0));
    buffers.push(entries(0, 3..5));
    apply(&mut state, Command::SeekIntake { partition: partition(0), next: 1 }).unwrap();
    assert!(buffers.compare(&partition(0), known(&state)));
    assert_eq!((buffers.assignment(), buffers.bytes()), (vec![(partition(0), 1)], 0));
    assert!(!buffers.compare(&partition(0), known(&state)), "once");

    // Committed before the seek and answered after it: the next records were not accepted.
    buffers.push(entries(0, 1..5));
    let (sent, command) = batch(&mut buffers, MANY).remove(0);
    apply(&mut state, Command::SeekIntake { partition: partition(0), next: 0 }).unwrap();
    assert_eq!(on_reply(&mut buffers, &sent, &apply(&mut state, command)), CommitOutcome::Moved);
    assert_eq!(buffers.assignment(), [(partition(0), 0)]);
    buffers.push(entries(0, 0..5));
    assert_eq!(round(&mut buffers, &mut state, MANY, after(0)), [CommitOutcome::Accepted]);
    assert_eq!(state.jobs_after(None).count(), 5);
}

#[test]
fn a_stuck_partition_waits_for_an_operator_and_blocks_no_other() {
    let mut buffers = buffers(2);
    buffers.push(entries(0, 0..1));
    buffers.mark_stuck(&partition(0), "gone".to_owned());
    assert_eq!(buffers.assignment(), [(partition(1), 0)]);
    buffers.push(entries(0, 7..8));
    let (sent, command) = batch(&mut buffers, MANY).remove(0);
    assert_eq!(offsets(&command), [0], "records read before are committed, later ones are not");
    on_reply(&mut buffers, &sent, &reply(1, None));
    let at = |next| Some(Intake { next, ..Intake::default() });
    assert!(!buffers.compare(&partition(0), at(1)), "the leader's own commit is not a seek");
    assert_eq!(buffers.alarms(), ["gone"]);
    assert!(buffers.compare(&partition(0), at(9)));
    assert_eq!(buffers.assignment(), [(partition(0), 9), (partition(1), 0)]);
    assert_eq!(buffers.alarms(), [""; 0]);
}

#[test]
fn a_stuck_partition_stays_stuck_for_the_next_leader_until_a_seek() {
    let (mut buffers, mut state) = (buffers(1), fixtures::empty());
    buffers.push(entries(0, 0..2));
    buffers.mark_stuck(&partition(0), "gone".to_owned());
    assert_eq!(round(&mut buffers, &mut state, MANY, after(0)), [CommitOutcome::Accepted]);
    assert_eq!(
        known(&state).map(|intake| (intake.next, intake.stuck)),
        Some((2, false)),
        "the records read before are committed first"
    );
    // This is committed even while too many jobs are unfinished.
    assert_eq!(
        round(&mut buffers, &mut state, BatchLimits { records: 0, ..MANY }, after(0)),
        [CommitOutcome::Accepted]
    );
    assert_eq!(known(&state).map(|intake| (intake.next, intake.stuck)), Some((2, true)));
    assert!(batch(&mut buffers, MANY).is_empty(), "reported once");
    assert!(!buffers.compare(&partition(0), known(&state)));

    let mut successor = super::tests::buffers(1);
    assert!(successor.compare(&partition(0), known(&state)));
    assert_eq!((successor.assignment(), successor.alarms().len()), (vec![], 1));
    // An operator may let it continue at the same offset.
    apply(&mut state, Command::SeekIntake { partition: partition(0), next: 2 }).unwrap();
    for mut buffers in [buffers, successor] {
        assert!(buffers.compare(&partition(0), known(&state)));
        assert_eq!((buffers.assignment(), buffers.alarms().len()), (vec![(partition(0), 2)], 0));
    }
}

#[test]
fn an_unreadable_partition_is_left_out_for_a_while_and_none_of_its_records_skipped() {
    let mut buffers = buffers(2);
    buffers.push(entries(0, 0..3));
    buffers.exclude(&partition(0), "damaged", after(0));
    assert_eq!(buffers.assignment(), [(partition(1), 0)]);
    assert_eq!(buffers.pauses(true, after(0)).0, [partition(1)], "only assigned partitions can be paused");
    let (sent, command) = batch(&mut buffers, MANY).remove(0);
    assert_eq!(offsets(&command), [0, 1, 2], "records read before are committed");
    on_reply(&mut buffers, &sent, &reply(3, None));
    assert!(!buffers.resume(after(59_999)) && buffers.resume(after(60_000)));
    assert!(!buffers.resume(after(60_000)), "once");
    assert_eq!(buffers.assignment(), [(partition(0), 3), (partition(1), 0)]);
    assert!(
        buffers.alarms()[0].starts_with("jobs/0 cannot be read from offset 3: damaged"),
        "the alarm lasts until the partition is read"
    );
    buffers.push(entries(0, 3..4));
    assert_eq!(buffers.alarms(), [""; 0]);
}

#[test]
fn a_partition_that_the_log_does_not_accept_is_reported_once() {
    let (mut buffers, mut state) = (buffers(1), fixtures::empty());
    buffers.mark_stuck(&partition(0), "too many".to_owned());
    assert_eq!(round(&mut buffers, &mut state, MANY, after(0)), [CommitOutcome::Accepted]);
    assert!(batch(&mut buffers, MANY).is_empty() && known(&state).is_none());
    assert_eq!(buffers.alarms(), ["too many"]);
}

#[test]
fn reading_pauses_when_a_buffer_is_full_and_resumes_when_it_is_half_empty() {
    let mut buffers = buffers(2);
    let records = PARTITION_RECORDS as u64;
    buffers.push(entries(0, 0..records));
    assert_eq!(buffers.pauses(false, after(0)), (vec![partition(0)], vec![]));
    assert_eq!(buffers.pauses(false, after(0)), (vec![], vec![]), "reported once");
    let hear_through = |buffers: &mut PartitionBuffers, next: u64| {
        on_reply(buffers, &Sent { partition: partition(0), next, stuck: false }, &reply(next, None));
        buffers.pauses(false, after(0))
    };
    assert_eq!(hear_through(&mut buffers, records / 2), (vec![], vec![]));
    assert_eq!(hear_through(&mut buffers, records / 2 + 1), (vec![], vec![partition(0)]));
    assert_eq!(buffers.pauses(true, after(0)).0.len(), 2);
    assert_eq!(buffers.assignment().len(), 2, "newly assigned partitions are not paused");
    assert_eq!(buffers.pauses(true, after(0)).0.len(), 2);
}

#[test]
fn an_unexpected_reply_restarts_intake() {
    let mut buffers = buffers(1);
    buffers.push(entries(0, 0..2));
    let (sent, _) = batch(&mut buffers, MANY).remove(0);
    let other = Rejection::OtherKafka { known: "a".to_owned(), found: "b".to_owned() };
    for answer in [Err(other), Ok(Applied::Unchanged)] {
        assert_eq!(on_reply(&mut buffers, &sent, &answer), CommitOutcome::Restart);
    }
    let absurd = Err(Rejection::Invalid("topic is empty".to_owned()));
    assert_eq!(on_reply(&mut buffers, &sent, &absurd), CommitOutcome::Held("invalid_command"));
    assert_eq!(buffers.alarms(), ["invalid command: topic is empty"]);
}

proptest! {
    /// Records are read in random pieces and committed within random batch_limits, replies get lost, and a successor
    /// reads batches again: every record is committed exactly once and in order.
    #[test]
    fn every_record_is_committed_once(
        steps in prop::collection::vec((any::<bool>(), 1_u64..9, 1_usize..6, 0_u8..4), 1..60),
        poison in prop::collection::btree_set(0_u64..60, 0..10),
    ) {
        const ALL: u64 = 60;
        let value = |offset: u64| if poison.contains(&offset) { &b"?"[..] } else { GOOD };
        let (mut state, mut buffers) = (fixtures::empty(), buffers(1));
        let mut read = 0;
        let calm = (0..ALL).map(|_| (true, 8, 5, 1));
        for (reads, records, most, fate) in steps.into_iter().chain(calm) {
            if reads {
                let until = (read + records).min(ALL);
                buffers.push((read..until).map(|offset| entry(0, offset, value(offset))).collect());
                read = until;
            }
            let batch = batch(&mut buffers, BatchLimits { records: most, ..MANY });
            for (sent, command) in batch {
                // 0: the command was lost. 2: it was applied, but the reply was lost.
                let answer = if fate == 0 { None } else { Some(apply(&mut state, command)) };
                if let Some(answer) = answer.filter(|_| fate != 2) {
                    let heard = on_reply(&mut buffers, &sent, &answer);
                    prop_assert_eq!(heard, CommitOutcome::Accepted);
                } else {
                    read = state.kafka().next_offset(&partition(0)).unwrap_or(0);
                    buffers = PartitionBuffers::default();
                    buffers.add(partition(0), read, None);
                }
            }
        }
        let intake = state.kafka().intake().next().map(|(_, intake)| *intake).unwrap_or_default();
        prop_assert_eq!(intake.next, ALL);
        prop_assert_eq!((intake.jobs, intake.repeats), (ALL - poison.len() as u64, 0));
        prop_assert!(state.kafka().letters_after(None).map(|dead| dead.letter.offset).eq(poison.iter().copied()));
    }
}
