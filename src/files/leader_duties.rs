//! What only the leader does about files: quotas, expiry, the bucket's garbage, outputs, and the count of copies.
//!
//! Each step is idempotent and checked by the log, so one of a deposed leader does no harm.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::files::{FileCommand, Object, Place};
use tokio::time::sleep;

use super::bucket::Bucket;
use super::{Error, Files};

const PERIOD: Duration = Duration::from_millis(500);

/// Files that one command removes.
const EXPIRED_MAX: usize = 1_000;

/// Interval of listing the bucket, and the age of an object without an entry at which it is deleted.
const LIST_EVERY: Duration = Duration::from_secs(3_600);
const ORPHAN_MS: u64 = 86_400_000;

impl Files {
    /// Runs the duties until `tasks`, those of a term as leader, are stopped.
    pub fn start_leader_duties(&self, tasks: &Tasks) {
        let (files, stop) = (self.clone(), tasks.token().clone());
        tasks.spawn("files", async move {
            stop.run_until_cancelled(files.lead()).await;
            files.0.without_room.lock().clear();
        });
    }

    async fn lead(&self) {
        tokio::join!(
            self.copy_outputs(),
            self.copy_unstored(),
            self.count_copies(),
            self.keep_limits(),
            self.collect_objects()
        );
    }

    async fn keep_limits(&self) {
        let leading_since = clock::instant();
        loop {
            if let Err(error) = self.step(leading_since.elapsed()).await {
                tracing::debug!(%error, "limits of files not applied, will be retried");
            }
            clock::tick(PERIOD).await;
        }
    }

    async fn step(&self, leading_for: Duration) -> Result<(), Error> {
        let client = &self.0.client;
        self.set_quotas(leading_for).await?;
        // `apply` takes the oldest files by the log's time, which may be later. So the count limits it.
        let now = client.deletion_time();
        let expired = client.read(|state| state.expired_files(now).take(EXPIRED_MAX).count());
        if let Ok(most @ 1..) = u32::try_from(expired) {
            self.commit(FileCommand::Expire { most }).await?;
        }
        Ok(())
    }

    /// Deletes the objects of entries that were removed. A listing finds those that an earlier leader left.
    async fn collect_objects(&self) {
        let Some(bucket) = &self.0.bucket else { return };
        let (mut known, mut listed_at) = (BTreeSet::new(), None);
        loop {
            if listed_at.is_none_or(|at: std::time::Instant| at.elapsed() > LIST_EVERY) {
                let cluster_id = self.0.client.read(|state| state.cluster_id());
                if let Ok(objects) = bucket.list(cluster_id).await {
                    let now = self.0.client.deletion_time();
                    known.extend(objects.into_iter().filter(|object| written_ms(*object) + ORPHAN_MS < now.0));
                    listed_at = Some(clock::instant());
                }
            }
            known = self.delete_removed(bucket, known).await;
            sleep(self.0.options.copy_grace / 4).await;
        }
    }

    /// Deletes those of `known` that have no entry. Returns the objects that may need that later.
    async fn delete_removed(&self, bucket: &Bucket, known: BTreeSet<Object>) -> BTreeSet<Object> {
        if self.catch_up().await.is_err() {
            return known;
        }
        let state = self.0.client.view();
        let own = |place| match place {
            Place::Bucket(object) if object.cluster_id == state.cluster_id() => Some(object),
            _ => None,
        };
        let mut named: BTreeSet<Object> = state.files().after(None).filter_map(|(_, file)| own(file.place)).collect();
        drop(state);
        let mut removed = known.difference(&named).copied().collect::<Vec<_>>();
        while let Some(object) = removed.last()
            && bucket.delete(*object).await.is_ok()
        {
            removed.pop();
        }
        named.extend(removed);
        named
    }
}

/// The time in an object's UUID, which is of version 7.
fn written_ms(object: Object) -> u64 {
    u64::try_from(u128::from_be_bytes(object.uuid) >> 80).unwrap_or(u64::MAX)
}
