//! Property tests: the invariants hold for any sequence of commands, sensible or not.
//!
//! A case is a list of numbers. Each is turned into a command that nearly fits the current state, so that many are
//! accepted and the others are almost right: attempts off by one, workers with another job, clocks that jump back.

use std::sync::Arc;

use proptest::prelude::{ProptestConfig, any, prop, proptest};

use super::chain::{felt, item, landed, target, transaction};
use super::fixture::{SMALL, bytes, check, complete, fail, job, register, reread, spec, submit, worker};
use super::kafka::{letter, partition};
use crate::apply::Position;
use crate::basics::ids::{JobId, Price};
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry, Rejection, Reply};
use crate::jobs::callback::CallbackOutcome;
use crate::jobs::job::{Job, JobState, Retry};
use crate::journal::kafka::{Ingest, IntakeItem, Item};
use crate::journal::{Event, Sink};
use crate::money::chain::{Block, ChainCommand, Confirmation, JobStage, Landed, Policy, SettlementTerms, Stage};
use crate::state::State;
use crate::state::archive::Retain;
use crate::testing::invariants::check_step;
use crate::workers::worker::Liveness;

/// Numbers that become one record: the step of the clock, and the commands.
pub(super) type Draft = (i16, Vec<[u8; 6]>);

pub(super) fn record(state: &State, (step, drafts): &Draft) -> LogEntry {
    let at = state.now().0.saturating_add_signed(i64::from(*step)).max(1_000);
    LogEntry { at: Timestamp(at), commands: drafts.iter().map(|draft| command(state, draft)).collect() }
}

fn command(state: &State, &[kind, which, who, nudge, a, b]: &[u8; 6]) -> Command {
    let held: Vec<JobId> = state.held_attempts().map(|(job, _)| job.id).collect();
    let about_an_attempt = kind % 31 >= 15 && which % 4 != 0 && !held.is_empty();
    let job = if about_an_attempt { held[usize::from(which) % held.len()] } else { job(which % 12) };
    let known = state.job(job);
    let attempt = known.and_then(|job| {
        let going: Vec<_> = job.held_attempts().collect();
        going.get(usize::from(nudge / 8) % going.len().max(1)).copied().or(job.attempts.first())
    });
    let holder = attempt.map(|it| it.award.worker);
    // Awards go to any worker; reports about an attempt mostly come from its own.
    let awarded = (11..=14).contains(&(kind % 31));
    let worker = holder.filter(|_| who % 4 != 0 && !awarded).unwrap_or(worker(who / 4 % 4));
    let newest = known.map_or(0, |job| job.attempt);
    let number = attempt.map_or(newest, |it| it.number);
    let said = number.saturating_add_signed(i32::from(nudge % 8 == 0) - i32::from(nudge % 8 == 1));
    let next = newest.saturating_add(1).saturating_add(u32::from(nudge % 8 == 0));
    let lease_ms = u64::from(a) * 50;
    match kind % 31 {
        0..=4 => draft_submit(state, job, a, b),
        5 if a % 3 == 0 => Command::Cancel { job, reason: "no longer wanted".to_owned() },
        5..=7 => register(worker, u32::from(worker.0[0]) + 1),
        8 if a % 6 == 0 => Command::UnregisterWorker { worker },
        8 => Command::Drain { worker },
        9 => Command::Resume { worker },
        10 => Command::SetLiveness {
            worker,
            liveness: [Liveness::Online, Liveness::Unhealthy, Liveness::Offline][a as usize % 3],
        },
        11..=14 => {
            Command::Assign { job, attempt: next, worker, price: Price(u128::from(b) / 2), lease_ms, evidence: None }
        }
        15 | 16 => Command::Started { job, attempt: said, worker },
        17 if a % 2 == 0 => Command::Renew { job, attempt: said, lease_ms },
        18 => Command::Expire { job, attempt: said },
        19 => Command::Decline { job, attempt: said, worker },
        25 if b % 8 == 7 => {
            let event = state.callbacks().after(0).nth(usize::from(a % 4)).map_or(999, |notice| notice.event);
            let called = match nudge % 2 {
                0 => CallbackOutcome::Delivered { tries: 1 },
                _ => CallbackOutcome::GivenUp { tries: 3, code: "timeout".into() },
            };
            Command::CalledBack { event, called }
        }
        17 | 20 | 24 | 25 if known.is_some_and(|job| job.spec.redundancy > 1) => {
            complete(job, said, worker, &[b % 4 / 3])
        }
        17 | 20 | 24 | 25 => complete(job, said, worker, &vec![b; a.into()]),
        21 => fail(job, said, worker, b % 4 != 0),
        22 if a % 2 == 0 => Command::Retry { job },
        22 => Command::PassDeadline { job },
        26 => draft_ingest(state, which, nudge, a, b),
        27 if a % 8 == 3 && nudge % 4 == 0 => Command::Retain(draft_retain(state, a, b)),
        27 if a % 8 == 0 => Command::ForgetSink { sink: if b % 2 == 0 { Sink::Kafka } else { Sink::Chain } },
        27 if a % 8 == 1 => Command::SeekIntake { partition: partition(b % 3), next: u64::from(b) / 16 },
        27 if a % 16 == 10 => draft_stick(state, nudge, b),
        27 if a % 16 == 2 => Command::ResetIntake { cluster: ["one", "two"][usize::from(b % 2)].to_owned() },
        27 => {
            let letter = state.kafka().letters_after(None).nth(usize::from(a % 4)).map_or(999, |dead| dead.id);
            if b % 2 == 0 { Command::ReplayLetter { letter } } else { Command::DropLetter { letter } }
        }
        28..=30 => draft_chain(state, which, nudge, a, b),
        _ => Command::Delivered {
            sink: if b % 2 == 0 { Sink::Kafka } else { Sink::Chain },
            through: state.journal().last_seq().saturating_sub(u64::from(a) / 16).saturating_add(u64::from(a % 9 == 8)),
        },
    }
}

/// A batch that begins at the replicated offset, or slightly before or after it.
fn draft_ingest(state: &State, which: u8, nudge: u8, a: u8, b: u8) -> Command {
    let partition = partition(a % 3);
    let known = state.kafka().next_offset(&partition).unwrap_or(0);
    let from = (known + u64::from(nudge % 3)).saturating_sub(1);
    let item = |at: u8| match (b / 4 + at) % 4 {
        0 => IntakeItem::Letter(Box::new(letter(partition.clone(), from + u64::from(at), usize::from(nudge)))),
        _ => match draft_submit(state, job(which.wrapping_add(at) % 12), a, b) {
            Command::Submit(submit) => IntakeItem::Job(submit),
            _ => unreachable!(),
        },
    };
    let items: Vec<Item> = (0..b % 4).map(|at| Item { offset: from + u64::from(at), content: item(at) }).collect();
    let next = from + u64::from(b % 4) + u64::from(nudge % 2);
    let cluster = if nudge % 16 == 5 { "two" } else { "one" };
    Command::Ingest(Box::new(Ingest { cluster: cluster.to_owned(), partition, from: 0, items, next }))
}

/// Mostly for the replicated offset.
fn draft_stick(state: &State, nudge: u8, b: u8) -> Command {
    let partition = partition(b % 3);
    let next = state.kafka().next_offset(&partition).unwrap_or(0) + u64::from(nudge % 4 / 3);
    Command::MarkPartitionStuck { partition, next }
}

/// Changes the number of jobs in memory, or removes some.
fn draft_retain(state: &State, a: u8, b: u8) -> Retain {
    match b % 4 {
        0 => Retain::Hold { hot: u32::from(a / 16 % 4), batch: u32::from(b / 4 % 3) },
        1 => Retain::Expire { before: Timestamp(state.now().0.saturating_sub(u64::from(b) * 20)) },
        _ => Retain::Drop { through: (state.archive().dropped() + u64::from(a / 64)).saturating_sub(1) },
    }
}

/// A settlement command that nearly fits the state.
fn draft_chain(state: &State, which: u8, nudge: u8, a: u8, b: u8) -> Command {
    let chain = state.chain();
    let nonces: Vec<u64> = chain.tracked().map(|(nonce, _)| nonce).collect();
    let nonce = nonces.get(usize::from(b) % nonces.len().max(1)).copied().unwrap_or(0);
    let cursor = state.journal().cursor(Sink::Chain).unwrap_or(0);
    Command::Chain(match which % 16 {
        0 => ChainCommand::RaiseEpoch { target: target(u64::from(a / 250 + 1)), least: u64::from(b % 4) },
        1..=6 => draft_prepare(state, nonce, nudge, a, b),
        7..=9 => {
            let reverted = a.is_multiple_of(3).then_some("('NO_ROOM')");
            let known = chain
                .tracked_nonce(nonce)
                .and_then(|tracked_nonce| tracked_nonce.newest())
                .map_or(felt(1), |newest| newest.hash);
            let confirmation = [Confirmation::Preconfirmed, Confirmation::AcceptedL2][usize::from(b / 128)];
            ChainCommand::Landed {
                nonce,
                landed: Box::new(Landed { hash: known, ..landed(1, confirmation, reverted) }),
            }
        }
        10 => ChainCommand::Lost { nonce },
        11 => ChainCommand::Close { nonce },
        12 => ChainCommand::Abandon { nonce },
        13 => {
            let items = due(state, usize::from(a % 3));
            let through = items.iter().map(|item| item.seq).fold(cursor, u64::max);
            let parked = items.into_iter().map(|item| item.parking("no", "it is not to be")).collect();
            ChainCommand::Park { parked, through }
        }
        14 => match chain.parked_after(None).nth(usize::from(a % 3)) {
            Some(parked) if b.is_multiple_of(3) => ChainCommand::Drop { seq: parked.item.seq },
            parked => ChainCommand::Retry { seq: parked.map_or(1, |parked| parked.item.seq) },
        },
        _ => match a % 4 {
            0 => ChainCommand::Skip { through: cursor + u64::from(b % 4) },
            1 if b.is_multiple_of(8) => ChainCommand::Reset { target: target(u64::from(b / 128 + 1)) },
            1 => ChainCommand::Rewind { to: u64::from(b / 32) },
            2 => ChainCommand::AcceptedL1 { blocks: chain.next_for_l1(None).into_iter().collect() },
            _ => {
                let from = chain.next_block().unwrap_or(1);
                ChainCommand::EventsRead {
                    from,
                    to: Block { number: from, hash: felt(from) },
                    jobs: vec![],
                    payments: vec![],
                }
            }
        },
    })
}

/// Up to `most` items that may be planned.
fn due(state: &State, most: usize) -> Vec<JobStage> {
    let cursor = state.journal().cursor(Sink::Chain).unwrap_or(0);
    let entries = state.journal().after(cursor, 8);
    let new =
        entries.iter().filter_map(|entry| Stage::of(&entry.event).map(|(job, stage)| item(entry.seq, job, stage)));
    state.chain().retries().map(|again| again.item.clone()).chain(new).take(most).collect()
}

fn draft_prepare(state: &State, nonce: u64, nudge: u8, a: u8, b: u8) -> ChainCommand {
    let chain = state.chain();
    let epoch = chain.epoch().saturating_sub(u64::from(nudge.is_multiple_of(16)));
    let cursor = state.journal().cursor(Sink::Chain).unwrap_or(0);
    let (nonce, items) = match chain.tracked_nonce(nonce) {
        Some(tracked_nonce) if nudge % 4 == 1 => (nonce, tracked_nonce.items().to_vec()),
        _ => (chain.next_nonce().unwrap_or(0) + u64::from(nudge % 16 == 2), due(state, usize::from(a % 4))),
    };
    let through = items.iter().map(|item| item.seq).fold(cursor, u64::max);
    ChainCommand::Prepare {
        transaction: Box::new(transaction(nonce, u64::from(b) + 256 * nonce, epoch, items)),
        through,
    }
}

fn draft_submit(state: &State, job: JobId, a: u8, b: u8) -> Command {
    let payload = vec![a % 3; usize::from(b) * 2];
    let mut spec = spec(&payload);
    spec.kind = ["sha256", "wordcount"][usize::from(b / 16 % 2)].to_owned();
    spec.priority = a % 12;
    spec.callback_url = [None, Some("https://a/"), Some("http://b:1/x")][usize::from(a % 3)].map(Into::into);
    spec.requirements.min_cpu_cores = u32::from(a % 3);
    spec.client_address = [None, Some("0x1"), Some("0x2")][usize::from(b % 3)].map(Into::into);
    spec.retry =
        Retry { max_attempts: u32::from(a % 9), initial_delay_ms: u64::from(b) * 10, ..Retry::default() }.into();
    spec.redundancy = if a % 3 == 1 { 2 + b / 16 % 3 } else { 1 };
    spec.max_price = a.is_multiple_of(2).then_some(Price(100));
    let policy = if (b / 8).is_multiple_of(4) { Policy::RegisterBeforeDistribution } else { Policy::SettleLater };
    let confirmation = if a.is_multiple_of(4) { Confirmation::AcceptedL1 } else { Confirmation::Preconfirmed };
    spec.settlement = (b / 64 == 1).then_some(SettlementTerms { policy, confirmation });
    spec.deadline = b.is_multiple_of(3).then_some(state.now().after_ms(u64::from(a) * 100));
    submit(job, spec, &payload)
}

/// Applies all records of a case, with a check after each. Returns the state and the records.
fn play(drafts: &[Draft]) -> (State, Vec<LogEntry>) {
    let mut state = State::within(SMALL);
    let mut records = Vec::new();
    for (index, draft) in (1..).zip(drafts) {
        let was = state.clone();
        let (was_bytes, record) = (bytes(&was), record(&state, draft));
        let replies = state.apply(position(index), &record);
        check(&state);
        check_step(&was, &state, &record, &replies);
        assert_eq!(bytes(&was), was_bytes, "a frozen view changed");
        records.push(record);
    }
    (state, records)
}

#[test]
fn a_sink_may_be_added_after_jobs_were_archived() {
    let records: [(i16, Vec<[u8; 6]>); 3] = [
        (0, vec![[0, 1, 0, 0, 3, 0], [22, 1, 0, 0, 1, 0]]),
        (100, vec![]),
        (0, vec![[27, 0, 0, 0, 3, 1], [23, 0, 0, 0, 32, 0]]),
    ];
    let (state, _) = play(&records);
    assert_eq!(state.jobs.len(), 0);
    let untold = state.journal().after(state.journal().cursor(Sink::Kafka).unwrap(), usize::MAX);
    assert!(untold.iter().any(|entry| matches!(entry.event, Event::Job { state: JobState::Failed, .. })));
}

fn position(index: u64) -> Position {
    Position { index, term: 1 + index / 10 }
}

fn apply_all(state: &mut State, records: &[LogEntry]) -> Vec<Reply> {
    let from = state.applied() + 1;
    (from..).zip(records).flat_map(|(index, record)| state.apply(position(index), record)).collect()
}

fn drafts() -> impl proptest::strategy::Strategy<Value = Vec<Draft>> {
    let commands = prop::collection::vec(any::<[u8; 6]>(), 0..6);
    prop::collection::vec((-500i16..3_000, commands), 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_and_the_same_log_gives_the_same_bytes(drafts in drafts()) {
        let (state, records) = play(&drafts);
        let mut twin = State::within(SMALL);
        apply_all(&mut twin, &records);
        assert_eq!(twin.hash(), state.hash());
        assert_eq!(bytes(&twin), bytes(&state));
        let mut state = state;
        assert_eq!(twin.take_sealed(), state.take_sealed(), "segments differ");
    }

    #[test]
    fn a_snapshot_at_any_prefix_and_the_rest_give_the_same_bytes(
        drafts in drafts(),
        cut in any::<prop::sample::Index>(),
    ) {
        let (state, records) = play(&drafts);
        let (before, rest) = records.split_at(cut.index(records.len() + 1));
        let mut original = State::within(SMALL);
        apply_all(&mut original, before);
        let mut restored = reread(&original);
        original.take_sealed();
        assert_eq!(apply_all(&mut restored, rest), apply_all(&mut original, rest));
        assert_eq!(restored.hash(), state.hash());
        assert_eq!(bytes(&restored), bytes(&state));
        assert_eq!(restored.take_sealed(), original.take_sealed(), "segments differ");
        check(&restored);
    }
}

/// Ensures that the random commands are useful.
#[test]
fn random_commands_reach_every_state_and_most_rejections() {
    use proptest::strategy::{Strategy, ValueTree};
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let (mut ended, mut codes) = ([0u64; 3], std::collections::BTreeSet::new());
    let (mut voted, mut elected, mut regained) = (0, 0, 0);
    // Some rejections are rare, so cases are added until all have occurred, up to a limit.
    for case in 0..2_000 {
        if case >= 300 && codes.len() == 21 {
            break;
        }
        let drafts = drafts().new_tree(&mut runner).unwrap().current();
        let mut state = State::within(SMALL);
        for (index, draft) in (1..).zip(&drafts) {
            let record = record(&state, draft);
            let disconnected: Vec<(JobId, u32)> = state
                .held_attempts()
                .filter(|(_, attempt)| attempt.is_disconnected())
                .map(|(job, attempt)| (job.id, attempt.number))
                .collect();
            let replies = state.apply(position(index), &record);
            let goes_on = |job: &Job, number| job.held_attempt(number).is_some_and(|it| !it.is_disconnected());
            let back = |(id, number): &&(JobId, u32)| state.job(*id).is_some_and(|job| goes_on(job, *number));
            regained += disconnected.iter().filter(back).count();
            voted += usize::from(state.ballots.len() > 0);
            let compared = |job: &&Arc<Job>| job.spec.redundancy > 1 && job.finished_at == Some(state.now());
            elected += state.jobs_after(None).filter(compared).filter(|job| job.outcome.is_some()).count();
            let refusals = replies.into_iter().filter_map(Result::err);
            // So few jobs hardly ever reach a client's share; `queue` tests that.
            let counted = refusals.filter(|refusal| !matches!(refusal, Rejection::ClientFull { .. }));
            codes.extend(counted.map(|refusal| refusal.code()));
        }
        let states = [JobState::Completed, JobState::Failed, JobState::Cancelled];
        for (sum, state_of) in ended.iter_mut().zip(states) {
            *sum += state.ended_total(state_of);
        }
    }
    assert!(ended.iter().all(|count| *count > 20), "{ended:?}");
    assert!(voted > 20 && elected > 0, "{voted} states with votes, {elected} jobs were decided by them");
    assert!(regained > 0, "no worker returned to an attempt");
    assert_eq!(codes.len(), 21, "{codes:?}");
}
