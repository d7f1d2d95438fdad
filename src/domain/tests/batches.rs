//! The members of batches, and the counts of failed calls.
//!
//! `cargo unit ciro-domain batches::measure -- --ignored --nocapture` prints the size of many lists.

use super::fixture::{bytes, check, complete, fail, job, reread, resident_bytes, spec, submit, worker};
use crate::access::ClientId;
use crate::apply::Position;
use crate::basics::feature_level::{LEVEL_6, LEVEL_7};
use crate::command::Reply;
use crate::jobs::batches::{BatchCommand, BatchKey, Entry, LIST_BYTES, Outdated, Outdating, Stage, digest_of};
use crate::jobs::calls::{CallsNote, MapSize};
use crate::jobs::dependencies::{ChildCommand, OutputsOf};
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{JobSpec, Source};
use crate::state::archive::Retain;
use crate::testing::fixtures;
use crate::{Command, Digest, JobId, LogEntry, Price, Rejection, State};

const DAY_MS: u64 = 86_400_000;

fn at_level(level: u32) -> State {
    fixtures::first_state(worker(1), 8, [], (2..=level).map(|to| Command::RaiseLevel { to }).collect())
}

fn apply_after(state: &mut State, ms: u64, command: Command) -> Reply {
    let entry = LogEntry { at: state.now().after_ms(ms), commands: vec![command] };
    state.apply(Position { index: state.applied() + 1, term: 1 }, &entry).remove(0)
}

fn apply(state: &mut State, command: Command) -> Reply {
    let reply = apply_after(state, 1, command);
    check(state);
    reply
}

fn tagged(number: u8, tags: &[&str], extensions: Vec<JobExtension>) -> Command {
    let mut spec = JobSpec { tags: tags.iter().map(|tag| (*tag).to_owned()).collect(), ..spec(b"") };
    extensions.into_iter().for_each(|extension| spec.set_extension(extension));
    submit(job(number), spec, b"")
}

fn key(tag: &str) -> BatchKey {
    BatchKey { tag: tag.into(), client: None }
}

fn entries(members: &[u8]) -> Vec<Entry> {
    members.iter().map(|number| Entry { job: job(*number), name: number.to_string().into() }).collect()
}

/// Entries with names of this length.
fn many(count: u32, length: usize) -> Vec<Entry> {
    let entry =
        |number| Entry { job: JobId(u128::from(number).to_be_bytes()), name: format!("{number:0length$}").into() };
    (1..=count).map(entry).collect()
}

fn batch(command: BatchCommand) -> Command {
    Command::Batch(command.into())
}

fn open(key: BatchKey, entry_bytes: u64) -> Command {
    batch(BatchCommand::Open { key, entry_bytes })
}

fn store(state: &mut State, key: &BatchKey, members: &[Entry], stages: &[Stage]) -> Result<(), Rejection> {
    let parts = BatchCommand::parts(key, &[], members, stages);
    parts.into_iter().try_for_each(|part| apply_after(state, 1, batch(part)).map(drop))
}

fn update(state: &mut State, tag: &str, members: &[u8]) {
    store(state, &key(tag), &entries(members), &[]).unwrap();
}

fn members(state: &State, tag: &str) -> Vec<u8> {
    let state = reread(state);
    let tagged = state.jobs_after(None).filter(|job| job.spec.tags.iter().any(|it| it == tag));
    tagged.filter(|job| !state.batches().has_left(job, Some(tag))).map(|job| job.id.0[0]).collect()
}

fn stage(state: &State, tag: &str, members: &[u8]) -> Stage {
    let revision = state.batches().list(Source::Api, tag).map_or(0, |list| list.revision);
    Stage { tag: tag.into(), revision, members: digest_of(&entries(members)) }
}

fn outdated<'a>(state: &'a State, number: u8, tag: &str) -> Option<Outdated<'a>> {
    Outdating::default().of(state, state.job(job(number)).unwrap(), tag)
}

fn award(number: u8, attempt: u32) -> Command {
    Command::Assign { job: job(number), attempt, worker: worker(1), price: Price(1), lease_ms: 9_000, evidence: None }
}

fn raised(number: u8, attempt: u32, calls: u32) -> Command {
    Command::NoteCalls { job: job(number), note: CallsNote { attempt, raised: calls, has_empty_log: calls == 0 } }
}

/// One of each new command and extension.
pub(super) fn samples() -> Vec<Command> {
    let stages = [Stage { tag: "first".into(), revision: 3, members: Digest::of(b"members") }];
    let former = [Entry { job: Entry::FORMER, name: "gone".into() }];
    let set = BatchCommand::parts(&key("second"), &former, &entries(&[201]), &stages).into_iter().map(batch);
    let size = JobExtension::MapSize(MapSize { calls: 9, per_job: 2 });
    let labels = vec![JobExtension::Stages(stages.clone().into()), JobExtension::Map("key".into()), size];
    let others = [open(BatchKey { client: Some(ClientId::of("alice")), ..key("first") }, 49), raised(201, 1, 2)];
    [tagged(201, &["second"], labels)].into_iter().chain(set).chain(others).collect()
}

pub(super) fn add_samples(state: &mut State) {
    let mut commands = samples();
    commands.insert(1, award(201, 1));
    for command in commands {
        apply(state, command).unwrap();
    }
}

#[test]
fn an_update_chooses_the_members_of_one_tag_and_can_take_a_job_back() {
    let state = &mut at_level(LEVEL_7);
    (1..=3).for_each(|number| drop(apply(state, tagged(number, &["a", "b"], vec![]))));
    update(state, "a", &[1, 3]);
    apply(state, tagged(4, &["a"], vec![])).unwrap();
    assert_eq!([members(state, "a"), members(state, "b")], [[1, 3, 4], [1, 2, 3]], "a later job joins");

    store(state, &BatchKey { client: Some(ClientId::of("eve")), ..key("a") }, &[], &[]).unwrap();
    assert_eq!(members(state, "a"), [1, 3, 4], "another client has its own batch");
    update(state, "a", &[2]);
    assert_eq!(members(state, "a"), [2]);
    assert!(store(&mut at_level(LEVEL_6), &key("a"), &[], &[]).is_err());
}

#[test]
fn of_a_list_and_a_mark_of_version_0_5_the_later_one_decides() {
    let state = &mut at_level(LEVEL_7);
    (1..=2).for_each(|number| drop(apply(state, tagged(number, &["a", "b"], vec![]))));
    apply(state, Command::Replace { job: job(1) }).unwrap();
    assert_eq!(members(state, "a"), [2]);
    update(state, "a", &[1, 2]);
    assert_eq!((members(state, "a"), members(state, "b")), (vec![1, 2], vec![2]));
    apply(state, Command::Replace { job: job(1) }).unwrap();
    assert_eq!(members(state, "a"), [2]);
}

#[test]
fn the_parts_of_two_updates_are_never_mixed() {
    let state = &mut at_level(LEVEL_7);
    let [ours, theirs] = [30_000, 30_001].map(|count| BatchCommand::parts(&key("a"), &[], &many(count, 20), &[]));
    let list = |state: &State| reread(state).batches().list(Source::Api, "a").cloned().unwrap();
    assert_eq!((ours.len(), theirs.len()), (2, 2));

    apply(state, batch(ours[0].clone())).unwrap();
    apply(state, batch(theirs[0].clone())).unwrap();
    assert_eq!(apply(state, batch(ours[1].clone())), Err(Rejection::OtherUpdate));
    assert!(list(state).is_open);
    apply(state, batch(theirs[1].clone())).unwrap();
    assert_eq!(apply(state, batch(theirs[1].clone())), Err(Rejection::OtherUpdate), "a part that comes twice");
    assert_eq!((list(state).is_open, list(state).members()), (false, &many(30_001, 20)[..]));
}

#[test]
fn an_update_that_cannot_fit_is_refused_before_its_jobs_run() {
    let state = &mut at_level(LEVEL_7);
    apply(state, tagged(1, &["a"], vec![])).unwrap();
    apply(state, Command::Cancel { job: job(1), reason: String::new() }).unwrap();
    let full = |whose: &str| Err(Rejection::ListsFull(whose.to_owned()));
    assert_eq!(apply(state, open(key("a"), LIST_BYTES)), full("20 MiB for one batch"));
    assert_eq!(apply(state, open(key("a"), u64::MAX)), full("20 MiB for one batch"));
    assert!(state.batches().list(Source::Api, "a").is_none());

    ["a", "b", "c"].iter().for_each(|tag| store(state, &key(tag), &many(60_000, 255), &[]).unwrap());
    assert_eq!(apply(state, open(key("d"), 18 << 20)), full("64 MiB for one client"));
    apply(state, open(BatchKey { client: Some(ClientId::of("eve")), ..key("d") }, 18 << 20)).unwrap();

    apply(state, Command::Retain(Retain::Expire { before: state.now() })).unwrap();
    apply(state, open(key("d"), 18 << 20)).unwrap();
    assert!(state.batches().list(Source::Api, "a").is_none(), "lists without jobs give way");
}

#[test]
fn a_list_outlives_its_jobs_by_thirty_days() {
    let state = &mut at_level(LEVEL_7);
    apply(state, tagged(9, &["waits"], vec![])).unwrap();
    update(state, "waits", &[9]);
    update(state, "a", &[1]);
    for (number, days, is_kept) in [(1, 29, true), (2, 2, false)] {
        apply(state, tagged(number, &["a"], vec![])).unwrap();
        apply(state, Command::Cancel { job: job(number), reason: String::new() }).unwrap();
        apply_after(state, days * DAY_MS, Command::Retain(Retain::Expire { before: state.now().after_ms(1) })).unwrap();
        assert!(state.job(job(number)).is_none());
        assert_eq!(["a", "waits"].map(|tag| state.batches().list(Source::Api, tag).is_some()), [is_kept, true]);
    }
}

#[test]
fn a_later_stage_is_outdated_while_the_members_of_an_earlier_one_differ() {
    let state = &mut at_level(LEVEL_7);
    (1..=2).for_each(|number| drop(apply(state, tagged(number, &["first"], vec![]))));
    let stages = JobExtension::Stages([stage(state, "first", &[1, 2])].into());
    apply(state, tagged(3, &["sum"], vec![stages])).unwrap();
    for (chosen, is_outdated) in [(&[1, 2][..], false), (&[1], true), (&[1, 2], false), (&[1, 2, 4], true)] {
        apply(state, open(key("first"), 0)).unwrap();
        assert_eq!(outdated(state, 3, "sum"), Some(Outdated::Stage("first")), "during an update");
        update(state, "first", chosen);
        assert_eq!(outdated(state, 3, "sum").is_some(), is_outdated, "{chosen:?}");
    }
    let renewed = [stage(state, "first", &[1, 2, 4])];
    store(state, &key("sum"), &entries(&[3]), &renewed).unwrap();
    assert_eq!(outdated(state, 3, "sum"), None);
}

#[test]
fn the_descendants_of_a_job_that_was_named_by_its_id_are_outdated_when_that_leaves_its_batch() {
    let outputs = OutputsOf { name: "parts".to_owned(), jobs: [job(1)].into(), is_directory: true };
    let child = vec![JobExtension::After([job(1)].into()), JobExtension::OutputsOf([outputs].into())];
    for is_marked in [false, true] {
        let state = &mut at_level(LEVEL_7);
        apply(state, tagged(1, &["first"], vec![])).unwrap();
        apply(state, tagged(2, &["sum"], child.clone())).unwrap();
        apply(state, tagged(3, &["report"], vec![JobExtension::After([job(2)].into())])).unwrap();
        update(state, "first", &[1]);
        assert_eq!([outdated(state, 2, "sum"), outdated(state, 3, "report")], [None; 2]);
        match is_marked {
            true => drop(apply(state, Command::Replace { job: job(1) })),
            false => update(state, "first", &[]),
        }
        assert_eq!(outdated(state, 2, "sum"), Some(Outdated::Parent(job(1))));
        assert_eq!(outdated(state, 3, "report"), Some(Outdated::Parent(job(2))));
        update(state, "report", &[3]);
        assert_eq!(outdated(state, 3, "report"), None, "an update has chosen it as it is");
    }
}

#[test]
fn a_parent_that_completes_after_its_failure_outdates_all_that_ran_without_it() {
    let state = &mut at_level(LEVEL_7);
    let after = |parent| vec![JobExtension::After([job(parent)].into()), JobExtension::AllowsFailedParents];
    let release = Command::Child(ChildCommand::Release { job: job(2), outputs: [].into() });
    let first = [tagged(1, &["a"], vec![]), award(1, 1), fail(job(1), 1, worker(1), false)];
    for command in first.into_iter().chain([tagged(2, &["b"], after(1)), release, tagged(3, &["c"], after(2))]) {
        apply(state, command).unwrap();
    }
    assert_eq!([outdated(state, 2, "b"), outdated(state, 3, "c")], [None; 2]);
    for command in [Command::Retry { job: job(1) }, award(1, 2), complete(job(1), 2, worker(1), b"")] {
        apply(state, command).unwrap();
    }
    let expected = [1, 2].map(|parent| Some(Outdated::Parent(job(parent))));
    assert_eq!([outdated(state, 2, "b"), outdated(state, 3, "c")], expected);
}

#[test]
fn only_terms_and_labels_leave_an_output_the_same() {
    let with = |extension| JobSpec { extensions: [extension].into(), ..spec(b"in") };
    let terms = JobSpec { timeout_secs: 9, max_price: Some(Price(9)), tags: vec!["a".to_owned()], ..spec(b"in") };
    for same in [terms, with(JobExtension::ExitIsFinal), with(JobExtension::Name("a".into()))] {
        assert!(same.gives_same_output(&spec(b"in")), "{same:?}");
    }
    let env = JobExtension::Env([("A".to_owned(), String::new())].into());
    let kind = JobSpec { kind: "other".to_owned(), ..spec(b"in") };
    for other in [spec(b"ni"), kind, with(env), with(JobExtension::Check(Box::default()))] {
        assert!(!other.gives_same_output(&spec(b"in")), "{other:?}");
    }
}

#[test]
fn only_the_notes_on_the_calls_of_the_attempt_with_the_result_count() {
    for (noted, expected) in [(None, (0, false)), (Some(3), (3, false)), (Some(0), (0, true))] {
        let state = &mut at_level(LEVEL_7);
        for command in [tagged(1, &[], vec![]), award(1, 1), raised(1, 1, 7), fail(job(1), 1, worker(1), true)] {
            apply(state, command).unwrap();
        }
        apply_after(state, DAY_MS, award(1, 2)).unwrap();
        assert!(apply(state, raised(1, 1, 9)).is_err(), "that attempt has ended");
        noted.inspect(|calls| drop(apply(state, raised(1, 2, *calls))));
        assert_eq!(state.job(job(1)).unwrap().raised_calls(), 0, "there is no result yet");
        apply(state, complete(job(1), 2, worker(1), b"out")).unwrap();
        assert!(apply(state, raised(1, 2, 9)).is_err(), "the job has ended");
        assert_eq!(reread(state).job(job(1)).map(|job| (job.raised_calls(), job.has_empty_log())), Some(expected));
    }
}

#[test]
#[ignore = "a measurement, which needs the process for itself"]
fn measure_a_thousand_lists_of_a_hundred_members() {
    let state = &mut at_level(LEVEL_7);
    let (stored, resident) = (bytes(state).len(), resident_bytes());
    (0..1_000).for_each(|number| store(state, &key(&format!("batch-{number}")), &many(100, 32), &[]).unwrap());
    let in_memory = resident_bytes() - resident;
    let in_snapshot = bytes(state).len() - stored;
    println!(
        "with names of 32 bytes, the state has grown by {in_memory} bytes in memory, and by {in_snapshot} in a snapshot"
    );
    assert!(in_memory.max(in_snapshot) <= 10_000_000);
}
