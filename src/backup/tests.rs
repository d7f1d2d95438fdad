//! Tests that backups can be read back, and that damaged ones are refused with the right error.

pub(super) mod formats;

use std::fs;
use std::io::{Cursor, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ciro_base::clock;
use ciro_consensus::testing::cluster::{self, Cluster, LIMIT, job, submission, submission_of, wait_until};
use ciro_domain::apply::Position;
use ciro_domain::state::archive::{Retain, Segment};
use ciro_domain::{Command, LogEntry, State, Timestamp};
use tokio_util::sync::CancellationToken;

use super::format::{self, Codec, Writer, check};
use super::header::Header;
use super::read::read;
use super::write::{self, WriteLimits};
use super::{ARCHIVE, BackupService, Done, Error, HEADER, Options, STATE, Schedule};

fn state() -> State {
    let mut state = State::default();
    for n in 0..20 {
        let record = LogEntry { at: Timestamp(1_000 + n), commands: vec![submission_of(n, 10_000)] };
        assert!(state.apply(Position { index: n + 1, term: 3 }, &record)[0].is_ok());
    }
    state
}

fn pace(bytes_per_sec: u64) -> WriteLimits {
    WriteLimits::new(bytes_per_sec, CancellationToken::new())
}

fn written(state: &State) -> Vec<u8> {
    let header = Header::of_state(state, "ciro-test", Timestamp(9_000));
    write::write(state, &header, &[], &pace(u64::MAX), Vec::new()).unwrap().0
}

fn saved(dir: &Path, bytes: &[u8]) -> PathBuf {
    let path = dir.join("a.ciro-backup");
    fs::write(&path, bytes).unwrap();
    path
}

fn bytes_of(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.write_to(&mut bytes).unwrap();
    bytes
}

#[test]
fn a_backup_contains_the_exact_state_and_a_summary() {
    let (dir, state) = (tempfile::tempdir().unwrap(), state());
    let bytes = written(&state);
    let backup = read(&saved(dir.path(), &bytes)).unwrap();
    assert_eq!(bytes_of(&backup.state), bytes_of(&state));
    backup.restorable().unwrap();
    let header = &backup.header;
    assert_eq!((header.index, header.term, header.at_ms, header.taken_at_ms), (20, 3, 1_019, 9_000));
    assert_eq!((header.network.as_str(), header.jobs["pending"]), ("ciro-test", 20));
    assert_eq!(header.state_hash, hex::encode(state.hash().0));
    let section = backup.written.sections.iter().find(|section| section.name == STATE).unwrap();
    assert_eq!(section.raw, bytes_of(&state).len() as u64);
    assert_eq!(section.sha256, ciro_domain::Digest::of(&bytes_of(&state)));
    assert!(section.packed < section.raw / 4, "{section:?}");
    assert_eq!(written(&state), bytes, "the same view gives the same file");
}

#[test]
fn any_flipped_bit_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = written(&state());
    let step = (bytes.len() / 200).max(1);
    for at in (0..bytes.len()).step_by(step).chain([bytes.len() - 1, bytes.len() - 33, 8, 11]) {
        let mut bad = bytes.clone();
        bad[at] ^= 1 << (at % 8);
        let error = read(&saved(dir.path(), &bad)).unwrap_err();
        match error {
            Error::Foreign if at < 8 => {}
            Error::Damaged(_) | Error::CutShort(_) if at >= 8 => {}
            other => panic!("byte {at}: {other:?}"),
        }
    }
}

#[test]
fn any_truncation_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = written(&state());
    let step = (bytes.len() / 100).max(1);
    for end in (1..bytes.len()).step_by(step).chain([bytes.len() - 1, bytes.len() - 32, bytes.len() - 38]) {
        let error = read(&saved(dir.path(), &bytes[..end])).unwrap_err();
        assert!(matches!(error, Error::CutShort(at) if at == end as u64), "cut at {end}: {error:?}");
    }
    assert!(matches!(read(&saved(dir.path(), b"")).unwrap_err(), Error::Foreign));
    let long = [bytes.as_slice(), b"more"].concat();
    assert!(matches!(read(&saved(dir.path(), &long)).unwrap_err(), Error::Damaged(_)));
}

#[test]
fn other_files_and_newer_formats_have_their_own_errors() {
    let dir = tempfile::tempdir().unwrap();
    let error = read(&saved(dir.path(), b"#!/bin/sh\necho hello\n")).unwrap_err();
    assert!(matches!(error, Error::Foreign));
    let mut bytes = written(&state());
    bytes[11] = 9;
    seal(&mut bytes);
    let error = read(&saved(dir.path(), &bytes)).unwrap_err();
    assert!(error.to_string().contains("format 9, this build reads up to 1: use a newer version"), "{error}");

    let state = state();
    let header = Header { state_format: 99, ..Header::of_state(&state, "ciro-test", Timestamp(1)) };
    let (bytes, _) = write::write(&state, &header, &[], &pace(u64::MAX), Vec::new()).unwrap();
    let error = read(&saved(dir.path(), &bytes)).unwrap_err();
    assert!(matches!(error, Error::StateFormat { found: 99, .. }), "{error}");
}

/// Updates the digest at the end of a changed file.
fn seal(bytes: &mut [u8]) {
    let end = bytes.len() - 32;
    let digest = ciro_domain::Digest::of(&bytes[..end]);
    bytes[end..].copy_from_slice(&digest.0);
}

#[test]
fn a_backup_with_an_unknown_section_can_be_inspected_but_not_restored() {
    let (dir, state) = (tempfile::tempdir().unwrap(), state());
    let mut writer = Writer::new(Vec::new()).unwrap();
    let header = serde_json::to_vec(&Header::of_state(&state, "ciro-test", Timestamp(1))).unwrap();
    let archive = vec![7; 300_000];
    writer.section(HEADER, Codec::Stored, |out| out.write_all(&header)).unwrap();
    writer.section(STATE, Codec::Deflate, |out| state.write_to(&mut &mut *out).map_err(std::io::Error::other)).unwrap();
    writer.section("archive/0001", Codec::Stored, |out| out.write_all(&archive)).unwrap();
    let (bytes, _) = writer.finish().unwrap();

    let backup = read(&saved(dir.path(), &bytes)).unwrap();
    assert_eq!(backup.written.sections.len(), 3);
    let refused = backup.restorable().unwrap_err();
    assert!(refused.to_string().contains("\"archive/0001\""), "{refused}");
    let mut found = Vec::new();
    let mut raw = format::open(Cursor::new(&bytes), &backup.written.sections[2]).unwrap();
    raw.read_to_end(&mut found).unwrap();
    raw.end().unwrap();
    assert_eq!(found, archive);
}

#[test]
fn a_header_that_does_not_match_the_state_is_damage() {
    let (dir, state) = (tempfile::tempdir().unwrap(), state());
    let header = Header { index: 7, ..Header::of_state(&state, "ciro-test", Timestamp(1)) };
    let (bytes, written) = write::write(&state, &header, &[], &pace(u64::MAX), Vec::new()).unwrap();
    assert_eq!(check(&mut Cursor::new(&bytes)).unwrap(), written);
    let error = read(&saved(dir.path(), &bytes)).unwrap_err();
    assert!(error.to_string().contains("header does not match its content"), "{error}");
}

#[test]
fn the_rate_is_limited_and_a_backup_can_be_cancelled() {
    let mut state = State::default();
    for n in 0..8 {
        let record = LogEntry { at: Timestamp(1), commands: vec![submission_of(n, 200_000)] };
        state.apply(Position { index: n + 1, term: 1 }, &record);
    }
    let header = Header::of_state(&state, "ciro-test", Timestamp(1));
    let begun = clock::instant();
    write::write(&state, &header, &[], &pace(4 << 20), std::io::sink()).unwrap();
    // There is no pause after the last part.
    assert!(begun.elapsed().as_millis() >= 250, "{:?}", begun.elapsed());
    let stopped = pace(u64::MAX);
    stopped.stop.cancel();
    let error = write::write(&state, &header, &[], &stopped, std::io::sink()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionAborted);
    let late = WriteLimits { longest: Duration::ZERO, ..pace(u64::MAX) };
    let error = write::write(&state, &header, &[], &late, std::io::sink()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_ends_when_its_reader_disconnects() {
    let tasks = ciro_base::tasks::Tasks::new();
    let state = std::sync::Arc::new(state());
    let header = Header::of_state(&state, "ciro-test", Timestamp(1));
    let (out, parts) = tokio::sync::mpsc::channel(1);
    drop(parts);
    let (view, runtime) = (state.clone(), tokio::runtime::Handle::current());
    tasks.spawn_blocking(move || write::send(view, &header, &[], None, &pace(u64::MAX), out, runtime)).await.unwrap();
    assert_eq!(std::sync::Arc::strong_count(&state), 1, "the view is released");
}

#[test]
fn at_most_two_requested_backups_run_at_a_time() {
    let service = BackupService::new(Options::default());
    let places = (service.try_place(), service.try_place());
    assert!(places.0.is_some() && places.1.is_some() && service.try_place().is_none());
    drop(places);
    assert!(service.try_place().is_some());
}

#[test]
fn a_file_gets_its_name_only_when_it_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b");
    let failed = super::schedule::save(&path, |out| {
        out.write_all(b"half")?;
        Err(std::io::Error::from(std::io::ErrorKind::StorageFull))
    });
    assert!(failed.unwrap_err().to_string().contains("write "));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left behind");
}

fn only(dir: &Path, suffix: &str) -> PathBuf {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
    assert_eq!(paths.len(), 1, "{paths:?}");
    paths.remove(0)
}

fn scheduled(dir: &Path, every: Duration) -> BackupService {
    let schedule = Schedule { directory: dir.to_owned(), every, keep: 1, leave_free: 0 };
    BackupService::new(Options { schedule: Some(schedule), ..Options::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_can_read_backups() {
    let cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let (dir, tasks) = (tempfile::tempdir().unwrap(), ciro_base::tasks::Tasks::new());
    let directory = dir.path().join("backups");
    let service = scheduled(&directory, Duration::from_secs(1));
    super::schedule::take(&service, &cluster.client(leader), "ciro-test", "n-", &tasks).await.unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&directory), mode(&only(&directory, ".ciro-backup"))), (0o700, 0o600));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_archive_does_not_replace_good_backups() {
    let cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let cancel = |n| Command::Cancel { job: job(n), reason: String::new() };
    let hold = Command::Retain(Retain::Hold { hot: 1, batch: 1 });
    let end_two = vec![hold, submission(0), cancel(0), submission(1), cancel(1)];
    cluster.client(leader).submit_many(end_two, LIMIT).await.unwrap();
    cluster.converge().await;

    let (dir, id, tasks) = (tempfile::tempdir().unwrap(), cluster.follower().await, ciro_base::tasks::Tasks::new());
    let service = scheduled(dir.path(), Duration::from_secs(1));
    let client = cluster.client(id);
    let take = || super::schedule::take(&service, &client, "ciro-test", "n-", &tasks);
    take().await.unwrap();
    let good = only(dir.path(), ".ciro-backup");
    assert_eq!(read(&good).unwrap().state.archive().jobs(), 1);

    let segment = only(&cluster.dir(id).join("files/archive"), ".seg");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[60] ^= 1;
    fs::write(&segment, &bytes).unwrap();
    let error = take().await.unwrap_err();
    assert!(error.to_string().contains(segment.file_name().unwrap().to_str().unwrap()), "{error}");
    assert_eq!(only(dir.path(), ".ciro-backup"), good, "the last good backup is kept");

    // The missing segment is fetched from another member, and the next backup is complete.
    assert_eq!(in_the_end(take).await.lost_segments, 0);
    assert_eq!(read(&only(dir.path(), ".ciro-backup")).unwrap().state.archive().jobs(), 1);
    cluster.shutdown().await;
}

/// Retries until a backup succeeds.
async fn in_the_end(take: impl AsyncFn() -> std::io::Result<Done>) -> Done {
    let begun = clock::instant();
    loop {
        match take().await {
            Ok(done) => return done,
            Err(error) => assert!(begun.elapsed() < LIMIT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_segments_are_listed_and_do_not_prevent_a_backup() {
    let cluster = Cluster::new(1).await;
    let (id, _) = cluster.leader().await;
    let client = cluster.client(id);
    client.submit(Command::Retain(Retain::Hold { hot: 1, batch: 1 }), LIMIT).await.unwrap().1.unwrap();
    for n in 0..3 {
        let cancel = Command::Cancel { job: job(n), reason: String::new() };
        client.submit_many(vec![submission(n), cancel], LIMIT).await.unwrap();
    }
    client.submit(submission(3), LIMIT).await.unwrap().1.unwrap();

    let (dir, tasks) = (tempfile::tempdir().unwrap(), ciro_base::tasks::Tasks::new());
    let service = scheduled(dir.path(), Duration::from_secs(1));
    let take = || super::schedule::take(&service, &client, "ciro-test", "n-", &tasks);
    assert_eq!(take().await.unwrap().lost_segments, 0);
    let names: Vec<_> = client.read(|state| state.archive().segments().map(|segment| segment.name()).collect());
    assert_eq!(names.len(), 2);
    for lost in 1..=2 {
        fs::remove_file(cluster.dir(id).join("files/archive").join(&names[lost - 1])).unwrap();
        assert_eq!(in_the_end(take).await.lost_segments, lost);
        let file = only(dir.path(), ".ciro-backup");
        let backup = read(&file).unwrap();
        backup.restorable().unwrap();
        assert_eq!(backup.header.lost_segments, &names[..lost]);
        assert!(backup.state.job(job(3)).is_some(), "the backup contains the open job");
        let mut kept = Vec::new();
        let keep = |segment: &Segment, _: &[u8]| {
            kept.push(segment.name());
            Ok(())
        };
        backup.segments(&file, keep).unwrap();
        assert_eq!(kept, &names[lost..]);
    }
    cluster.shutdown().await;
}

/// A writer that records for each part whether the view still exists.
struct Onlooker {
    view: Weak<State>,
    held: Vec<bool>,
}

impl Write for Onlooker {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.held.push(self.view.strong_count() > 0);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_is_written_without_the_view_and_without_a_time_limit() {
    let cluster = Cluster::new(1).await;
    let client = cluster.client(cluster.leader().await.0);
    // If two jobs end at once, the one with the lower id is archived first. It fails, so its input is archived with it.
    let mut jobs = [0, 1];
    jobs.sort_by_key(|n| job(*n));
    let [cold, hot] = jobs;
    let Command::Submit(mut large) = submission_of(cold, 800_000) else { unreachable!() };
    large.spec.deadline = Some(Timestamp(1));
    let end_two = vec![
        Command::Retain(Retain::Hold { hot: 1, batch: 1 }),
        Command::Submit(large),
        Command::PassDeadline { job: job(cold) },
        submission(hot),
        Command::Cancel { job: job(hot), reason: String::new() },
    ];
    client.submit_many(end_two, LIMIT).await.unwrap();

    let state = Arc::new(State::clone(&client.view()));
    let segments = client.segment_files(&state).unwrap();
    let header = Header::of_state(&state, "ciro-test", Timestamp(1));
    // The time limit is zero, but is first checked after 256 KiB. Only the archive is that large.
    let pace = WriteLimits { longest: Duration::ZERO, ..pace(u64::MAX) };
    let onlooker = Onlooker { view: Arc::downgrade(&state), held: Vec::new() };
    let (onlooker, written) = write::write(state, &header, &segments, &pace, onlooker).unwrap();
    assert!(written.sections.iter().any(|section| section.name == ARCHIVE && section.raw > 800_000), "{written:?}");
    assert_eq!((onlooker.held.first(), onlooker.held.last()), (Some(&true), Some(&false)));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_a_new_cluster_with_an_old_key_are_kept() {
    let cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let (dir, tasks) = (tempfile::tempdir().unwrap(), ciro_base::tasks::Tasks::new());
    // Files of an old cluster with a higher index, one of them from a time when its clock was wrong.
    for at in [1, u64::MAX] {
        fs::write(dir.path().join(format!("n-{:020}-{at}.ciro-backup", 1_000_000)), b"old").unwrap();
    }
    let service = scheduled(dir.path(), Duration::from_secs(1));
    let taken = super::schedule::take(&service, &cluster.client(leader), "ciro-test", "n-", &tasks).await.unwrap();
    let kept = read(&only(dir.path(), ".ciro-backup")).unwrap();
    assert_eq!(kept.header.index, taken.index);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_can_not_be_removed_does_not_fail_a_backup() {
    let cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let (dir, tasks) = (tempfile::tempdir().unwrap(), ciro_base::tasks::Tasks::new());
    fs::create_dir(dir.path().join(format!("n-{:020}-1.ciro-backup", 1))).unwrap();
    let (service, client) = (scheduled(dir.path(), Duration::from_secs(1)), cluster.client(leader));
    for _ in 0..3 {
        super::schedule::take(&service, &client, "ciro-test", "n-", &tasks).await.unwrap();
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the file that cannot be removed, and the newest backup");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_readers_do_not_delay_the_schedule() {
    let cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let (dir, tasks) = (tempfile::tempdir().unwrap(), ciro_base::tasks::Tasks::new());
    let service = scheduled(dir.path(), Duration::from_millis(300));
    let _readers = (service.try_place().unwrap(), service.try_place().unwrap());
    let client = cluster.client(leader);
    tasks.spawn_until_stopped(
        "backup",
        super::schedule::run(service.clone(), client, "ciro-test".to_owned(), tasks.clone()),
    );
    wait_until("a backup", || service.view().taken > 0).await;
    tasks.cancel();
    assert!(tasks.join(LIMIT).await);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_can_not_start_or_does_not_end_has_failed() {
    // A single node of three never becomes ready.
    let mut cluster = Cluster::stopped(3, cluster::options());
    let id = cluster.ids[0];
    cluster.start(id).await.unwrap();
    let (dir, tasks) = (tempfile::tempdir().unwrap(), ciro_base::tasks::Tasks::new());
    let service = scheduled(dir.path(), Duration::from_millis(300));
    let run = super::schedule::run(service.clone(), cluster.client(id), "ciro-test".to_owned(), tasks.clone());
    tasks.spawn_until_stopped("backup", run);
    wait_until("a failure", || service.view().failed > 0).await;
    assert!(service.view().error.unwrap().contains("overdue"));
    tasks.cancel();
    assert!(tasks.join(LIMIT).await);

    let service = scheduled(dir.path(), Duration::from_secs(1));
    let done = Done { at: Timestamp(1), index: 1, bytes: 1, lost_segments: 0 };
    let slow = async {
        wait_until("a failure", || service.view().failed > 0).await;
        Ok(done.clone())
    };
    let ended = super::schedule::ended(&service, Duration::from_millis(20), slow).await;
    assert_eq!(ended.unwrap(), done);
    assert!(service.view().error.unwrap().contains("does not finish"));
    cluster.shutdown().await;
}
