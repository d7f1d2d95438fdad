//! A stored backup of the first feature level, which must remain readable for ever.
//!
//! `formats/level1.ciro-backup` has a pending job, a finished job, and an archived job. `UPDATE_GOLDENFILES=1 cargo
//! test formats` writes it only if it is missing.

use std::path::Path;

use ciro_consensus::testing::cluster::{Cluster, LIMIT, job, submission};
use ciro_domain::state::archive::Retain;
use ciro_domain::{Command, JobState, Timestamp};
use tokio_util::sync::CancellationToken;

use crate::header::Header;
use crate::read::read;
use crate::write::{self, WriteLimits};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/formats/level1.ciro-backup");

/// Writes the sample if requested. Only a running node has archive segments.
async fn update() {
    if std::env::var_os("UPDATE_GOLDENFILES").is_none() || Path::new(FILE).exists() {
        return;
    }
    let cluster = Cluster::new(1).await;
    let client = cluster.client(cluster.leader().await.0);
    let cancel = |n| Command::Cancel { job: job(n), reason: "no longer needed".to_owned() };
    let hold = Command::Retain(Retain::Hold { hot: 1, batch: 1 });
    let commands = vec![hold, submission(0), cancel(0), submission(1), cancel(1), submission(2)];
    client.submit_many(commands, LIMIT).await.unwrap();
    let state = client.view();
    let header = Header::of(&state, &client.status(), "ciro-test", Timestamp(1_700_000_000_000));
    let (segments, pace) =
        (client.segment_files(&state).unwrap(), WriteLimits::new(u64::MAX, CancellationToken::new()));
    let (bytes, _) = write::write(state, &header, &segments, &pace, Vec::new()).unwrap();
    std::fs::write(FILE, bytes).unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_the_first_level_is_read_and_can_be_restored() {
    update().await;
    let backup = read(Path::new(FILE)).unwrap();
    backup.restorable().unwrap();
    let states = [1, 2].map(|n| backup.state.job(job(n)).unwrap().state);
    assert!(backup.state.is_below_floor());
    assert_eq!(states, [JobState::Cancelled, JobState::Pending]);
    let mut segments = 0;
    let counted = backup.segments(Path::new(FILE), |_, _| {
        segments += 1;
        Ok(())
    });
    counted.unwrap();
    assert_eq!((segments, backup.state.archive().jobs()), (1, 1));
}
