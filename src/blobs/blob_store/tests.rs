//! Tests with real files.

use ciro_base::tasks::Tasks;

use super::*;

const LONG: Duration = Duration::from_secs(3_600);

async fn put(blobs: &BlobStore, bytes: &[u8]) -> Result<Digest, Error> {
    let mut draft = blobs.draft().await?;
    for piece in bytes.chunks(100_000) {
        draft.write(piece).await?;
    }
    Ok(draft.keep().await?.0)
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|n| u8::try_from(n * 7 % 251).unwrap()).collect()
}

/// Number of files, without those that hold block digests.
fn files(directory: &Path) -> usize {
    let all = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|path| path.extension().is_none_or(|extension| extension != BLOCKS)).count()
}

#[tokio::test]
async fn stored_files_are_readable_in_parts_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let bytes = pattern(600_000);
    let digest = put(&BlobStore::open(directory.path(), 1 << 20, LONG).unwrap(), &bytes).await.unwrap();
    assert_eq!(digest, Digest::of(&bytes));

    let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    assert_eq!(blobs.size(&digest), Some(600_000));
    for (offset, length) in [(0, 600_000), (0, 1), (262_143, 2), (262_144, 262_144), (599_999, 1), (600_000, 0)] {
        let part = blobs.read(&digest, offset, length).await.unwrap();
        let offset = usize::try_from(offset).unwrap();
        assert_eq!(part, bytes[offset..offset + length as usize], "{length} bytes at {offset}");
    }
    assert!(matches!(blobs.read(&digest, 600_000, 1).await, Err(Missing::Range)));
    assert!(matches!(blobs.read(&digest, u64::MAX, 1).await, Err(Missing::Range)));
    assert!(matches!(blobs.read(&Digest([1; 32]), 0, 1).await, Err(Missing::Gone)));
}

#[tokio::test]
async fn a_block_that_is_sent_in_small_parts_is_read_once() {
    let (directory, bytes) = (tempfile::tempdir().unwrap(), pattern(200_000));
    let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    let digest = put(&blobs, &bytes).await.unwrap();
    assert_eq!(blobs.read(&digest, 0, 50_000).await.unwrap(), bytes[..50_000]);
    std::fs::write(blobs.path(&digest), vec![0; 200_000]).unwrap();
    assert!(matches!(blobs.verify(&digest).await, Err(Missing::Damaged)));
    assert_eq!(blobs.read(&digest, 50_000, 50_000).await.unwrap(), bytes[50_000..100_000]);
    assert_eq!(blobs.read(&digest, 100_000, 100_000).await.unwrap(), bytes[100_000..]);
    assert!(matches!(blobs.read(&digest, 50_000, 1).await, Err(Missing::Damaged)), "the block has left the memory");
}

#[tokio::test]
async fn a_write_that_is_cancelled_adds_nothing_and_the_file_goes_on() {
    let (directory, bytes) = (tempfile::tempdir().unwrap(), pattern(6_000_000));
    let blobs = BlobStore::open(directory.path(), u64::MAX, LONG).unwrap();
    let mut draft = blobs.draft().await.unwrap();
    for length in [300_000, 300_000, 1_000].into_iter().cycle() {
        let Some(piece) = bytes[usize::try_from(draft.size()).unwrap()..].chunks(length).next() else { break };
        tokio::select! {
            biased;
            written = draft.write_part(piece.to_vec().into()) => written.unwrap(),
            () = std::future::ready(()) => {}
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(draft.keep().await.unwrap(), (Digest::of(&bytes), 6_000_000));
    blobs.verify(&Digest::of(&bytes)).await.unwrap();
}

#[tokio::test]
async fn damaged_blocks_are_not_returned() {
    let directory = tempfile::tempdir().unwrap();
    let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    let digest = put(&blobs, &pattern(600_000)).await.unwrap();
    let path = blobs.path(&digest);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[300_000] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    assert!(blobs.read(&digest, 0, 1_000).await.is_ok(), "this block is undamaged");
    assert!(matches!(blobs.read(&digest, 299_000, 100).await, Err(Missing::Damaged)));
    std::fs::write(&path, &bytes[..300_000]).unwrap();
    assert!(matches!(blobs.read(&digest, 599_000, 100).await, Err(Missing::Damaged)));
    std::fs::remove_file(&path).unwrap();
    assert!(matches!(blobs.read(&digest, 0, 100).await, Err(Missing::Damaged)));
}

#[tokio::test]
async fn a_damaged_file_is_set_aside_and_its_intact_blocks_stay_until_a_whole_one_replaces_it() {
    let (directory, bytes) = (tempfile::tempdir().unwrap(), pattern(600_000));
    let blobs = BlobStore::open(directory.path(), 2 << 20, LONG).unwrap();
    let digest = put(&blobs, &bytes).await.unwrap();
    std::fs::write(blobs.path(&digest), [&bytes[..300_000], &[0; 300_000]].concat()).unwrap();
    assert!(blobs.suspect(&digest) && !blobs.suspect(&digest));
    blobs.examine(&digest, drop).await.unwrap();
    assert!(!blobs.path(&digest).exists());

    let blobs = BlobStore::open(directory.path(), 2 << 20, LONG).unwrap();
    assert_eq!(blobs.condition(&digest), Some(Condition::SetAside));
    assert_eq!(blobs.read(&digest, 0, 1_000).await.unwrap(), bytes[..1_000]);
    assert!(matches!(blobs.read(&digest, 300_000, 1).await, Err(Missing::Damaged)));
    put(&blobs, &bytes).await.unwrap();
    assert_eq!((blobs.condition(&digest), files(directory.path())), (Some(Condition::Sound), 1));
}

#[tokio::test]
async fn missing_or_damaged_digests_of_blocks_are_computed_again() {
    for sums in [None, Some(vec![]), Some(vec![7; 96])] {
        let (directory, bytes) = (tempfile::tempdir().unwrap(), pattern(600_000));
        let (digest, path) = (Digest::of(&bytes), directory.path().join(hex::encode(Digest::of(&bytes).0)));
        std::fs::write(&path, &bytes).unwrap();
        sums.iter().for_each(|sums| std::fs::write(path.with_extension(BLOCKS), sums).unwrap());
        let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
        assert!(matches!(blobs.verify(&digest).await, Err(Missing::Damaged)));
        blobs.suspect(&digest);
        blobs.examine(&digest, drop).await.unwrap();
        assert_eq!(blobs.condition(&digest), Some(Condition::Sound));
        assert_eq!(blobs.read(&digest, 0, 600_000).await.unwrap(), bytes);
    }
}

#[tokio::test]
async fn at_the_size_limit_the_oldest_unpinned_files_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let blobs = BlobStore::open(directory.path(), 120_000, LONG).unwrap();
    let mut kept = Vec::new();
    for n in 0..3u8 {
        kept.push(put(&blobs, &[n; 30_000]).await.unwrap());
        // Ages have millisecond resolution.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let pin = blobs.pin(&kept[0]).unwrap();
    kept.push(put(&blobs, &[3; 30_000]).await.unwrap());
    let there: Vec<bool> = kept.iter().map(|digest| blobs.size(digest).is_some()).collect();
    assert_eq!(there, [true, false, true, true]);
    assert!(matches!(put(&blobs, &[9; 90_000]).await, Err(Error::Full(120_000))), "a pinned file is not removed");
    drop(pin);
    assert!(put(&blobs, &[9; 90_000]).await.is_ok());
    assert_eq!((blobs.lock().used, files(directory.path())), (footprint(90_000), 1), "drafts leave nothing behind");
    assert!(matches!(put(&blobs, &[8; 121_000]).await, Err(Error::Full(120_000))));
}

#[tokio::test]
async fn a_restart_removes_drafts_and_old_files_but_no_foreign_name() {
    let directory = tempfile::tempdir().unwrap();
    let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    let digest = put(&blobs, b"whole").await.unwrap();
    let hex = hex::encode([0xab; 32]);
    let foreign = ["report.pdf", "report.draft", "notes.blocks", &hex.to_uppercase(), &format!("{hex}.tar"), "7"];
    for name in foreign.into_iter().chain(["7.draft", "7.blocks", &format!("{hex}.blocks")]) {
        std::fs::write(directory.path().join(name), b"x").unwrap();
    }
    let names = || std::fs::read_dir(directory.path()).unwrap().count();
    let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    assert_eq!((blobs.digests(), names()), (vec![digest], foreign.len() + 2));
    tokio::time::sleep(Duration::from_millis(5)).await;
    let blobs = BlobStore::open(directory.path(), 1 << 20, Duration::from_millis(1)).unwrap();
    assert!(blobs.size(&digest).is_some(), "a start deletes nothing for its age");
    blobs.sweep();
    assert_eq!((blobs.size(&digest), names()), (None, foreign.len()));
    assert!(foreign.iter().all(|name| directory.path().join(name).exists()));
}

#[test]
fn directories_in_the_store_are_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let found = directory.path().join("lost+found");
    std::fs::create_dir(&found).unwrap();
    BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    assert!(found.exists());
}

#[tokio::test]
async fn equal_content_is_stored_once() {
    let directory = tempfile::tempdir().unwrap();
    let blobs = BlobStore::open(directory.path(), 1 << 20, LONG).unwrap();
    let first = put(&blobs, b"same").await.unwrap();
    let pin = blobs.pin(&first).unwrap();
    assert_eq!(put(&blobs, b"same").await.unwrap(), first);
    assert_eq!((blobs.lock().used, files(directory.path())), (footprint(4), 1));
    drop(pin);
    blobs.discard(&first);
    assert_eq!((blobs.lock().used, files(directory.path())), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn indexed_files_exist_during_concurrent_writes_and_evictions() {
    let directory = tempfile::tempdir().unwrap();
    let blobs = BlobStore::open(directory.path(), 8 << 20, LONG).unwrap();
    let tasks = Tasks::new();
    let bytes = pattern(300_000);
    let writers: Vec<_> = (0..4)
        .map(|_| {
            let (blobs, bytes) = (blobs.clone(), bytes.clone());
            tasks.spawn("writer", async move {
                for _ in 0..50 {
                    let digest = put(&blobs, &bytes).await.unwrap();
                    // Another thread may have discarded the file; if it exists, it must be complete.
                    let read = blobs.read(&digest, 0, 300_000).await;
                    assert!(
                        read.as_ref().is_ok_and(|read| *read == bytes) || matches!(read, Err(Missing::Gone)),
                        "{read:?}"
                    );
                    blobs.discard(&digest);
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    assert_eq!((blobs.lock().used, std::fs::read_dir(directory.path()).unwrap().count()), (0, 0));
}

#[tokio::test]
async fn the_number_of_tiny_files_is_bounded() {
    let directory = tempfile::tempdir().unwrap();
    let blobs = BlobStore::open(directory.path(), 100_000, LONG).unwrap();
    for n in 0..50u8 {
        put(&blobs, &[n]).await.unwrap();
    }
    assert!(files(directory.path()) <= 12, "{} files of a byte", files(directory.path()));
    let nothing = BlobStore::open(&directory.path().join("small"), 8_000, LONG).unwrap();
    assert!(matches!(nothing.draft().await, Err(Error::Full(8_000))));
    assert_eq!((nothing.lock().used, files(&directory.path().join("small"))), (0, 0));
}
