//! Tests of the archive on one disk.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

use ciro_base::tasks::Tasks;
use ciro_domain::apply::Position;
use ciro_domain::state::archive::Retain;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::{Command, JobState, LogEntry, State, Timestamp};
use nix::errno::Errno;

use crate::archive::files::Error;
use crate::archive::{Archive, ArchiveView, Ends, WAITING_MAX};
use crate::testing::cluster::{job, submission};

fn open(dir: &Path) -> Archive {
    Archive::open(dir.to_owned()).unwrap()
}

fn apply(archive: &Archive, state: &mut State, commands: Vec<Command>) {
    let index = state.applied() + 1;
    let replies = state.apply(Position { index, term: 1 }, &LogEntry { at: Timestamp(index), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    archive.queue_segments(state);
}

/// Cancels `jobs` jobs; two stay in memory, two make a segment.
fn ended(archive: &Archive, jobs: u64) -> State {
    let mut state = State::default();
    apply(archive, &mut state, vec![Command::Retain(Retain::Hold { hot: 2, batch: 2 })]);
    end(archive, &mut state, 0..jobs);
    state
}

fn end(archive: &Archive, state: &mut State, jobs: Range<u64>) {
    for n in jobs {
        let cancel = Command::Cancel { job: job(n), reason: String::new() };
        apply(archive, state, vec![submission(n), cancel]);
    }
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn archived_jobs_are_readable_before_and_after_they_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let state = ended(&archive, 9);
    assert_eq!(archive.view(), ArchiveView { waiting: 3, missing: 0 });
    let read = |archive: &Archive, n| archive.get(job(n)).unwrap();
    let all: Vec<_> = (0..9).map(|n| read(&archive, n)).collect();
    assert!(all[..6].iter().all(Option::is_some) && all[6..].iter().all(Option::is_none));

    archive.flush().unwrap();
    assert_eq!((archive.view(), names(dir.path()).len()), (ArchiveView::default(), 3));
    let again = open(dir.path());
    assert_eq!(read(&again, 0), None, "the archive must not know a job before it follows a state");
    again.follow(&state);
    for archive in [&archive, &again] {
        assert!((0..9).all(|n| read(archive, n) == all[n as usize]));
        assert_eq!(archive.state_of(job(0)), Some(JobState::Cancelled));
        let mut ids: Vec<_> = (0..6).map(job).collect();
        ids.sort();
        let listed: Vec<_> = archive.after(None, 100).into_iter().map(|(id, _)| id).collect();
        assert_eq!(listed, ids);
        assert_eq!(archive.after(Some(ids[3]), 1), [(ids[4], JobState::Cancelled)]);
    }
    assert_eq!(again.files_of(&state).unwrap().len(), 3);
}

#[test]
fn ends_are_read_in_order_although_segments_overlap() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let (mut state, mut all) = (ended(&archive, 0), Vec::new());
    // Seven jobs end in each millisecond, not in the order of their ids.
    for turn in 0..30 {
        let (at, n) = (Timestamp(10 + turn / 7), turn * 11 % 31);
        let commands = vec![submission(n), Command::Cancel { job: job(n), reason: String::new() }];
        state.apply(Position { index: state.applied() + 1, term: 1 }, &LogEntry { at, commands });
        archive.queue_segments(&mut state);
        all.push(EndKey { at, id: job(n) });
        if turn == 20 {
            archive.flush().unwrap();
        }
    }
    all.sort();
    let read = |range, order| {
        let jobs = archive.ended(&state, &Ends { range, order, most: 3, bytes_max: 0 }).unwrap();
        jobs.iter().map(|archived| EndKey::of(&archived.job)).collect::<Vec<_>>()
    };
    for (place, key) in all.iter().enumerate() {
        assert!(read(*key..EndKey::MAX, Order::OldestFirst).iter().eq(all[place..].iter().take(3)), "from {place}");
        let before = all[..place].iter().rev().take(3);
        assert!(read(EndKey::default()..*key, Order::NewestFirst).iter().eq(before), "before {place}");
    }
}

#[test]
fn replaying_the_log_seals_an_unwritten_segment_again() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    ended(&archive, 9);
    archive.flush().unwrap();
    let written = names(dir.path());
    fs::remove_file(dir.path().join(&written[1])).unwrap();
    fs::write(dir.path().join("0000000009-x.0badcafe.part"), b"half").unwrap();

    let replayed = open(dir.path());
    ended(&replayed, 9);
    replayed.flush().unwrap();
    assert_eq!(names(dir.path()), written);
    assert!((0..6).all(|n| replayed.get(job(n)).unwrap().is_some()));
}

#[test]
fn damage_is_found_reported_and_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let state = ended(&archive, 9);
    archive.flush().unwrap();
    let path = dir.path().join(&names(dir.path())[1]);
    let good = fs::read(&path).unwrap();
    let segment = state.archive().segments().nth(1).unwrap().clone();

    // Damage in a record is found when the first of the two jobs is read.
    let mut bad = good.clone();
    bad[60] ^= 1;
    fs::write(&path, &bad).unwrap();
    let error = archive.get(job(2)).unwrap_err();
    assert_eq!(error.segment, segment.name());
    assert_eq!(archive.missing(), std::slice::from_ref(&segment));
    assert!(archive.get(job(3)).is_err(), "a job was read from a damaged segment");
    assert!(archive.get(job(0)).unwrap().is_some() && archive.get(job(8)).unwrap().is_none());
    assert_eq!(archive.part(2, &segment.sha256, 0, 10), None, "a damaged segment was sent to another member");
    archive.restore(&segment, &good).unwrap();
    assert!(archive.get(job(2)).unwrap().is_some() && archive.missing().is_empty());

    // A damaged index, a wrong length or a missing file is found when the archive is opened.
    let mut index = good.clone();
    let end = index.len() - 40;
    index[end] ^= 1;
    for damage in [Some(index), Some(good[..good.len() - 1].to_vec()), None] {
        match &damage {
            Some(bytes) => fs::write(&path, bytes).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let opened = open(dir.path());
        opened.follow(&state);
        assert_eq!(opened.missing(), std::slice::from_ref(&segment));
        assert!(opened.get(job(2)).is_err() && opened.get(job(0)).unwrap().is_some());
        assert!(opened.files_of(&state).is_err(), "a backup must fail without the missing segment");
        opened.mark_unavailable(&segment);
        assert_eq!(opened.files_of(&state).unwrap().len(), 2, "a lost segment must be left out");
        opened.restore(&segment, &good).unwrap();
        assert!(opened.get(job(2)).unwrap().is_some() && opened.missing().is_empty());
        assert_eq!(opened.files_of(&state).unwrap().len(), 3);
    }
}

#[test]
fn a_read_error_is_damage_but_too_many_open_files_is_not() {
    let trouble = |errno: Errno| Error::of(io::Error::from(errno));
    assert!(
        matches!(trouble(Errno::EIO), Error::Damaged(_)),
        "a read error must count as damage, so that it is repaired"
    );
    assert!(matches!(trouble(Errno::EMFILE), Error::Disk(_)));
}

#[test]
fn copying_a_damaged_segment_fails_and_reports_it() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let state = ended(&archive, 9);
    archive.flush().unwrap();
    let path = dir.path().join(&names(dir.path())[1]);
    let (good, segment) = (fs::read(&path).unwrap(), state.archive().segments().nth(1).unwrap().clone());
    let copy = |n: usize| {
        let mut bytes = Vec::new();
        archive.files_of(&state).unwrap()[n].copy(&mut bytes).map(|()| bytes)
    };
    assert_eq!(copy(1).unwrap(), good);

    let mut bad = good.clone();
    bad[60] ^= 1;
    for damage in [&bad[..], &good[..good.len() - 1]] {
        fs::write(&path, damage).unwrap();
        let error = copy(1).unwrap_err();
        assert!(error.to_string().contains(&segment.name()), "{error}");
        assert_eq!(archive.missing(), std::slice::from_ref(&segment));
        assert!(archive.files_of(&state).is_err(), "another backup began");
        archive.restore(&segment, &good).unwrap();
        assert_eq!(copy(1).unwrap(), good);
    }
    assert!(copy(0).is_ok() && copy(2).is_ok());
}

#[test]
fn files_of_dropped_jobs_are_deleted_after_two_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let mut state = ended(&archive, 9);
    archive.flush().unwrap();
    archive.snapshotted(state.archive().dropped());
    apply(&archive, &mut state, vec![Command::Retain(Retain::Drop { through: 2 })]);
    assert!(archive.get(job(0)).unwrap().is_none() && archive.get(job(4)).unwrap().is_some());
    assert_eq!(archive.after(None, 100).len(), 2);
    archive.snapshotted(state.archive().dropped());
    assert_eq!(names(dir.path()).len(), 3, "the older snapshot still needs the files");
    archive.snapshotted(state.archive().dropped());
    assert_eq!(names(dir.path()).len(), 1);
    assert!(!archive.write().let_go() && archive.read().places.len() == 2);
}

#[test]
fn a_backup_has_jobs_that_retention_removes_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let mut state = ended(&archive, 9);
    let backup = archive.files_of(&state).unwrap();
    let named = names(dir.path());
    end(&archive, &mut state, 9..13);
    archive.flush().unwrap();
    assert_eq!((named.len(), names(dir.path()).len()), (3, 5));

    apply(&archive, &mut state, vec![Command::Retain(Retain::Drop { through: 5 })]);
    let snapshots = || (0..2).for_each(|_| archive.snapshotted(state.archive().dropped()));
    snapshots();
    assert_eq!(names(dir.path()), named, "files that the backup does not need must be deleted");
    for file in &backup {
        file.copy(&mut std::io::sink()).unwrap();
    }
    drop(backup);
    snapshots();
    assert!(names(dir.path()).is_empty(), "the backup's files must be deleted after it");
}

#[test]
fn a_disk_error_ends_the_archive() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    ended(&archive, 5);
    fs::remove_dir(dir.path()).unwrap();
    assert!(archive.flush().unwrap_err().to_string().contains("write segment 0000000001-"));
    assert!(
        futures::executor::block_on(archive.write_excess(&Tasks::new())).is_err(),
        "entries were applied after a disk error"
    );
    fs::create_dir(dir.path()).unwrap();
}

#[tokio::test]
async fn an_entry_waits_only_for_excess_segments() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    ended(&archive, 2 + 2 * (WAITING_MAX as u64 + 2));
    assert_eq!(archive.view().waiting, WAITING_MAX as u64 + 2);
    archive.write_excess(&Tasks::new()).await.unwrap();
    assert_eq!((archive.view().waiting, names(dir.path()).len()), (WAITING_MAX as u64, 2));
}

#[test]
fn waiting_segments_are_written_in_spite_of_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let ahead = open(dir.path());
    let later = ended(&ahead, 13);
    let archive = open(dir.path());
    let state = ended(&archive, 9);
    assert_eq!((archive.view().waiting, later.archive().segment_count()), (3, 5));
    // A later snapshot. The additional segments that it names are on disk already.
    for sealed in later.archive().segments().skip(3) {
        let bytes = ahead.part(sealed.number, &sealed.sha256, 0, usize::MAX).unwrap();
        archive.restore(sealed, &bytes).unwrap();
    }
    archive.follow(&later);
    archive.flush().unwrap();
    assert_eq!((archive.view(), names(dir.path()).len()), (ArchiveView::default(), 5));
    assert!(state.archive().segments().eq(later.archive().segments().take(3)));
}

#[test]
fn segments_of_a_wrong_state_are_replaced() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [right, archive] = [0, 1].map(|n: usize| open(dirs[n].path()));
    let state = ended(&right, 9);
    // With one more job, every segment is different.
    let mut wrong = ended(&archive, 0);
    end(&archive, &mut wrong, 100..101);
    end(&archive, &mut wrong, 0..9);
    archive.flush().unwrap();

    let segments: Vec<_> = state.archive().segments().cloned().collect();
    assert_eq!(
        archive.lacking(segments.clone()),
        segments,
        "the segments must be fetched before the snapshot is installed"
    );
    for segment in &segments {
        let bytes = right.part(segment.number, &segment.sha256, 0, usize::MAX).unwrap();
        archive.restore(segment, &bytes).unwrap();
    }
    archive.follow(&state);
    for n in (0..9).chain([100]) {
        assert_eq!(archive.get(job(n)), right.get(job(n)), "job {n}");
    }
}

#[test]
fn a_request_for_a_damaged_segment_reports_the_damage() {
    let dir = tempfile::tempdir().unwrap();
    let archive = open(dir.path());
    let state = ended(&archive, 9);
    archive.flush().unwrap();
    for (segment, name) in state.archive().segments().zip(names(dir.path())).take(2) {
        let path = dir.path().join(name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[60] ^= 1;
        if segment.number == 1 { fs::write(&path, &bytes).unwrap() } else { fs::remove_file(&path).unwrap() }
    }
    let segments: Vec<_> = state.archive().segments().cloned().collect();
    let part = |n: usize, from, most| archive.part(segments[n].number, &segments[n].sha256, from, most);
    let half = segments[0].bytes / 2;
    assert!(part(0, 0, half as usize).is_some(), "damage shows only after the last part");
    assert_eq!(part(0, half, usize::MAX), None);
    assert_eq!(part(1, 0, 10), None);
    assert!(part(2, 0, usize::MAX).is_some());
    assert_eq!(archive.missing(), &segments[..2], "damaged segments must be reported as missing");
}
