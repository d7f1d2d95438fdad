//! Logs on a real disk.

use ciro_domain::JobId;
use proptest::prelude::*;

use super::ring_file::{HEAD, TAIL};
use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const LIMITS: LogLimits = LogLimits { store_bytes: 1 << 30, keep: DAY };

fn key(job: u8) -> Key {
    (JobId([job; 16]), 1)
}

async fn run(logs: &JobLogs, key: Key, printed: &[u8]) {
    let log = Arc::default();
    logs.record(key, &log, true, async { log.append(Stream::Stderr, printed) }).await;
    logs.end(key, &log, true).await;
}

async fn text(logs: &JobLogs, key: Key) -> Option<String> {
    let (_, data) = logs.read(key, Stream::Stderr, 0, 100).await.unwrap()?;
    Some(String::from_utf8(data).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_reader_gets_the_start_and_the_end_however_they_were_written(
        writes in prop::collection::vec((prop_oneof![0..70_000_usize, 0..5_000_000_usize], any::<bool>()), 1..6),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let (path, log) = (directory.path().join("log"), AttemptLog::default());
        let size: usize = writes.iter().map(|(length, _)| length).sum();
        // A period that divides neither the head nor the ring.
        let printed = (0..=250).collect::<Vec<u8>>().repeat(size / 251 + 1);
        let mut rest = &printed[..=size];
        for (length, is_flushed) in writes.into_iter().chain([(1, true)]) {
            log.append(Stream::Stdout, rest.split_off(..length).unwrap());
            if is_flushed {
                log.flush(Stream::Stdout, &path, false).unwrap();
            }
        }
        let (file, size, mut offset, mut kept) = (File::open(&path).unwrap(), size as u64 + 1, 0, 0);
        while offset < size {
            let (part, data) = ring_file::read(&file, offset, 100_000).unwrap();
            prop_assert!(part.size == size && (part.offset == offset || offset == HEAD));
            prop_assert!(!data.is_empty() && printed[part.offset as usize..].starts_with(&data));
            (offset, kept) = (part.offset + data.len() as u64, kept + data.len() as u64);
        }
        prop_assert_eq!(kept, size.min(HEAD + TAIL));
        prop_assert!(file.metadata().unwrap().len() < HEAD + TAIL + 100);
    }
}

#[tokio::test]
async fn a_running_log_can_be_read_and_ends_only_with_its_last_byte() {
    let directory = tempfile::tempdir().unwrap();
    let (logs, log) = (JobLogs::open(directory.path(), LIMITS).unwrap(), Arc::<AttemptLog>::default());
    let job = async {
        log.append(Stream::Stdout, b"one ");
        loop {
            let (part, data) = logs.read(key(1), Stream::Stdout, 0, 100).await.unwrap().unwrap();
            assert!(!part.ended);
            if data == b"one " {
                return log.append(Stream::Stdout, b"two");
            }
            tokio::time::sleep(WRITE_DELAY).await;
        }
    };
    logs.record(key(1), &log, true, job).await;
    logs.end(key(1), &log, true).await;
    let read = logs.read(key(1), Stream::Stdout, 4, 100).await.unwrap();
    assert_eq!(
        read,
        Some((LogPart { merged: false, offset: 4, size: 7, ended: true, is_result: true }, b"two".to_vec()))
    );
    assert_eq!((text(&logs, key(1)).await.as_deref(), text(&logs, key(2)).await), (Some(""), None));
}

#[tokio::test]
async fn logs_survive_a_restart_and_go_by_room_and_by_age() {
    let directory = tempfile::tempdir().unwrap();
    let limits = LogLimits { store_bytes: 2 * LOG_BYTES_MIN, ..LIMITS };
    let logs = JobLogs::open(directory.path(), limits).unwrap();
    for job in 1..=3 {
        run(&logs, key(job), b"said").await;
    }
    let logs = JobLogs::open(directory.path(), limits).unwrap();
    assert_eq!((text(&logs, key(1)).await, text(&logs, key(2)).await.as_deref()), (None, Some("said")));

    run(&logs, key(3), b"").await;
    assert_eq!(text(&logs, key(3)).await.as_deref(), Some(""), "an attempt does not show an earlier one's log");
    logs.sweep(clock::now().after_ms(86_400_001)).await;
    assert_eq!((text(&logs, key(2)).await, fs::read_dir(directory.path()).unwrap().count()), (None, 0));
}

#[tokio::test]
async fn a_log_that_cannot_be_written_ends_all_the_same() {
    let directory = tempfile::tempdir().unwrap();
    let logs = JobLogs::open(&directory.path().join("logs"), LIMITS).unwrap();
    fs::remove_dir(directory.path().join("logs")).unwrap();
    run(&logs, key(1), b"lost").await;
    assert!(logs.read(key(1), Stream::Stderr, 0, 100).await.unwrap().unwrap().0.ended);
}
