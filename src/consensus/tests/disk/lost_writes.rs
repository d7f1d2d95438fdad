//! Power failures at hundreds of moments, on the real store.
//!
//! The test runs itself with a recorder preloaded, performs Raft's writes, and records what was acknowledged. Then,
//! for each moment, it creates the directory as it would be on disk, and opens it.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_domain::State;
use ciro_domain::basics::feature_level::NEWEST;
use ciro_storage::testing::bare;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::damage::copy;
use super::journal::{self, Change, Disk, Event, Mood};
use super::script::{Logical, log_id, models, run, script};
use super::{image_dir, open_store, read_back, seed};
use crate::snapshot::Directory;
use crate::stores;
use crate::types::{Entry, SnapshotMeta};

const SEED: &str = "CIRO_TEST_RECORDED_SEED";
const DIR: &str = "CIRO_RECORD_DIR";
const JOURNAL: &str = "CIRO_RECORD_JOURNAL";
const NOTES: &str = "CIRO_RECORD_NOTES";

const STEPS: usize = 120;
const LARGEST: usize = 9 << 20;

/// Power failures at random moments. `CIRO_TEST_MOMENTS` replaces the number for longer runs.
const MOMENTS: usize = 210;

/// The directory, seed and notes file, if this process is the recorded one.
fn recorded() -> Option<(PathBuf, u64, std::fs::File)> {
    let seed = std::env::var(SEED).ok()?.parse().unwrap();
    let notes = std::fs::File::create(std::env::var_os(NOTES).unwrap()).unwrap();
    Some((std::env::var_os(DIR).unwrap().into(), seed, notes))
}

/// Runs the test `name` again with the recorder, and returns its disk operations.
fn record(name: &str, seed: u64, scratch: &Path) -> (PathBuf, Vec<Event>) {
    let (recorder, dir, journal) = (scratch.join("recorder.so"), scratch.join("store"), scratch.join("journal"));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/disk/recorder.c");
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".into());
    let mut compile = Command::new(compiler);
    compile.args(["-O1", "-shared", "-fPIC", "-pthread", "-o"]).arg(&recorder).arg(source);
    let compiled = compile.output().expect("a C compiler; the build needs one as well");
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    std::fs::create_dir(&dir).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", &format!("tests::disk::lost_writes::{name}"), "--nocapture"]);
    child.env("LD_PRELOAD", &recorder).env(SEED, seed.to_string());
    child.env(DIR, &dir).env(JOURNAL, &journal).env(NOTES, scratch.join("notes"));
    let output = child.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let events = journal::read(&journal);
    same_as(&events, &dir, scratch);
    (dir, events)
}

/// Checks the recorder: without losses, the journal must give the actual content.
fn same_as(events: &[Event], dir: &Path, scratch: &Path) {
    let mut disk = Disk::new(dir);
    events.iter().for_each(|event| disk.take(event));
    let copy = scratch.join("copy");
    disk.copy_to(&copy);
    let diff = Command::new("diff").arg("-rq").args([dir, &copy]).output().unwrap();
    assert!(diff.status.success(), "{}", String::from_utf8_lossy(&diff.stdout));
}

/// Random numbers of events before which the power fails, in order.
fn any(events: &[Event], seed: u64, count: usize) -> Vec<usize> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut at: Vec<usize> = (0..count).map(|_| rand::RngExt::random_range(&mut rng, 0..=events.len())).collect();
    at.sort_unstable();
    at
}

/// Calls `look` for each moment of a power failure, with the number of acknowledged steps and the resulting
/// directory.
fn moments(dir: &Path, events: &[Event], seed: u64, at: Vec<usize>, mut look: impl FnMut(usize, Mood, usize, &Path)) {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut disk, mut taken, mut acked) = (Disk::new(dir), 0, 0);
    for (moment, end) in at.into_iter().enumerate() {
        for event in &events[taken..end] {
            disk.take(event);
            if let Event::Note(text) = event {
                acked = text.lines().map(|line| line.parse().unwrap()).fold(acked, usize::max);
            }
        }
        taken = end;
        let mood = [Mood::Drop, Mood::Cut, Mood::Scatter][moment % 3];
        let image = image_dir();
        disk.lose_power(image.path(), mood, &mut rng);
        look(end, mood, acked, image.path());
    }
}

/// The index of the model that equals `found`, from `acked` on.
fn reached(found: &Logical, models: &[Logical], acked: usize) -> Option<usize> {
    models.iter().skip(acked).position(|model| model == found).map(|at| at + acked)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn write(dir: &Path, seed: u64, notes: std::fs::File) {
    let notes = Mutex::new(notes);
    let acked = move |step: usize| {
        let line = format!("{step}\n");
        notes.lock().write_all(line.as_bytes()).unwrap();
    };
    drop(run(dir, &script(seed, STEPS, LARGEST), Arc::new(acked)).await);
}

/// Every acknowledged vote and entry survives, whatever its size, and the result is a state that the store was in.
#[test]
fn power_loss_loses_no_acknowledged_write() {
    if let Some((dir, seed, notes)) = recorded() {
        return write(&dir, seed, notes);
    }
    let (seed, scratch) = (seed(), tempfile::tempdir().unwrap());
    let (dir, events) = record("power_loss_loses_no_acknowledged_write", seed, scratch.path());
    assert!(dir.join("files/archive").read_dir().unwrap().next().is_some(), "no job was archived");
    let models = models(&script(seed, STEPS, LARGEST));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (mut refused, mut deepest, mut ahead) = (Vec::new(), 0, 0);
    let count = std::env::var("CIRO_TEST_MOMENTS").map_or(MOMENTS, |count| count.parse().unwrap());
    let at = any(&events, seed, count);
    moments(&dir, &events, seed, at, |event, mood, acked, image| match runtime.block_on(read_back(image)) {
        Ok(found) => {
            let reached = reached(&found, &models, acked);
            let reached = reached.unwrap_or_else(|| panic!("event {event}, {mood:?}, {acked} acknowledged: {found:?}"));
            ahead += usize::from(reached > acked);
            deepest = deepest.max(acked);
        }
        Err(why) => refused.push((event, mood, acked, why)),
    });
    println!(
        "{count} moments of {} events, {deepest} steps acknowledged at the last, {ahead} times more than that survived",
        events.len()
    );
    assert!(refused.is_empty(), "{} refused: {refused:#?}", refused.len());
    assert!(deepest > STEPS / 2);
}

/// The value that is written last before the store is opened again.
const LAST: u8 = 200;

/// Fills two segments of sled's log with versions of one value, and begins a third. So nothing in the second is alive,
/// and sled zeroes it at the next start.
fn write_and_open_again(dir: &Path, mut notes: std::fs::File) {
    let store = open_store(dir).unwrap();
    let tree = store.tree("t").unwrap();
    for version in 1..=LAST {
        tree.put(b"k", &[version; 44 << 10]).unwrap();
    }
    store.on_durable(move |result| {
        result.unwrap();
        notes.write_all(b"1\n").unwrap();
    });
    drop((tree, store));
    drop(open_store(dir).unwrap());
}

fn zeroes_a_segment(event: &Event) -> bool {
    let Event::Change { change: Change::Write { bytes, .. }, .. } = event else { return false };
    bytes.len() == 4 << 20 && bytes.iter().all(|byte| *byte == 0)
}

/// The power fails while the store is created, and while it starts again.
#[test]
fn power_loss_during_a_start_does_no_damage() {
    if let Some((dir, _, notes)) = recorded() {
        return write_and_open_again(&dir, notes);
    }
    let (seed, scratch) = (seed(), tempfile::tempdir().unwrap());
    let (dir, events) = record("power_loss_during_a_start_does_no_damage", seed, scratch.path());
    let is_last = |event: &Event| matches!(event, Event::Make { path, .. } if *path == dir.join("store.toml.tmp"));
    let created = events.iter().position(is_last).unwrap();
    let closed = events.iter().position(|event| matches!(event, Event::Note(_))).unwrap();
    assert!(events[closed..].iter().any(zeroes_a_segment), "all segments are alive");
    let at = (0..=created).chain(closed + 1..=events.len()).flat_map(|event| [event; 6]).collect();
    moments(&dir, &events, seed, at, |event, mood, acked, image| {
        let store =
            open_store(image).unwrap_or_else(|why| panic!("event {event} of {}, {mood:?}: {why}", events.len()));
        let found = store.tree("t").unwrap().get(b"k").unwrap();
        assert_eq!(found.map(|value| value[0]), (acked > 0).then_some(LAST), "event {event}, {mood:?}");
    });
}

/// A disk that forgets syncs of sled's log, but not those of other files: what was acknowledged is really lost.
#[test]
fn a_disk_that_lost_what_was_acknowledged_is_refused() {
    if let Some((dir, seed, notes)) = recorded() {
        return write(&dir, seed, notes);
    }
    let (seed, scratch) = (seed(), tempfile::tempdir().unwrap());
    let (dir, events) = record("a_disk_that_lost_what_was_acknowledged_is_refused", seed, scratch.path());
    let is_log = |event: &Event| matches!(event, Event::Make { path, .. } if *path == dir.join("db/db"));
    let Some(Event::Make { inode: log, .. }) = events.iter().find(|event| is_log(event)) else { panic!("no log") };
    let of_log = |event: &&Event| matches!(event, Event::SyncBegin { inode, .. } if inode == log);
    let syncs = events.iter().filter(of_log).count();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for kept in [syncs / 3, syncs / 2, syncs - 20] {
        let (mut disk, mut begun, mut forgotten) = (Disk::new(&dir), 0, BTreeSet::new());
        for event in &events {
            match event {
                Event::SyncBegin { inode, id } if inode == log && begun == kept => drop(forgotten.insert(*id)),
                Event::SyncEnd { id } if forgotten.contains(id) => {}
                event => {
                    begun += usize::from(of_log(&event));
                    disk.take(event);
                }
            }
        }
        let image = image_dir();
        disk.lose_power(image.path(), Mood::Drop, &mut StdRng::seed_from_u64(seed));
        let why = runtime.block_on(read_back(image.path())).expect_err("acknowledged entries are missing");
        println!("{kept} of {syncs} syncs kept: {why}");
        assert!(why.contains("To recover"), "{why}");
    }
}

/// Proves that the test can fail: sled's own flush is not enough.
#[test]
fn power_loss_loses_writes_that_only_sled_flushed() {
    if let Some((dir, _, mut notes)) = recorded() {
        bare::fill(&dir.join("db"), 300, |n| notes.write_all(format!("{n}\n").as_bytes()).unwrap());
        return;
    }
    let (seed, scratch) = (seed(), tempfile::tempdir().unwrap());
    let (dir, events) = record("power_loss_loses_writes_that_only_sled_flushed", seed, scratch.path());
    let mut lost = 0;
    moments(&dir, &events, seed, any(&events, seed, 30), |_, mood, acked, image| {
        let kept = catch_unwind(AssertUnwindSafe(|| bare::count(&image.join("db")))).unwrap_or(0);
        lost += usize::from(mood == Mood::Drop && kept < acked);
    });
    println!("lost something at {lost} of 10 moments");
    assert!(lost >= 5);
}

/// A former leader has entries that no other node has. A snapshot replaces them, and the node is killed right after.
#[tokio::test(flavor = "multi_thread")]
async fn entries_replaced_by_a_snapshot_do_not_come_back() {
    let (home, image, tasks) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), Tasks::new());
    let dir = home.path().join("store");
    let store = open_store(&dir).unwrap();
    let (mut log, mut machine, _) = stores::open_files(&store, NEWEST, Default::default(), &tasks).unwrap();
    let blank = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
    log.append((0..10).map(blank).collect::<Vec<_>>(), IOFlushed::noop()).await.unwrap();
    store.barrier().await.unwrap();

    log.truncate_after(Some(log_id(1, 3))).await.unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(2, 6)), last_membership: Default::default() };
    let sent = Directory::open(&home.path().join("leader")).unwrap().write(&meta, &State::default()).unwrap();
    machine.install_snapshot(&meta, sent).await.unwrap();
    copy(&dir, image.path());
    tasks.cancel();

    let found = read_back(image.path()).await.unwrap();
    assert_eq!(found.entries.into_keys().collect::<Vec<_>>(), [0, 1, 2, 3], "the log has replaced entries");
}
