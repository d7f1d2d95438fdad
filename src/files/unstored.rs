//! The leader copies the outputs that only their workers have, as soon as the cluster can store them.
//!
//! It gives up on an output when its worker was removed or no longer has it, or when a stored file would have expired.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::files::{FileCommand, FileKey, FileRef, Kind, Unstored};
use ciro_mesh::fetch::{self, Source};
use futures::{StreamExt as _, stream};

use super::outputs::Failure;
use super::read::is_final;
use super::{Error, Files};

const PAUSE: Duration = Duration::from_secs(2);

/// Outputs that are looked at between two pauses, and at the same time.
const PORTION: usize = 64;
const AT_ONCE: usize = 4;

impl Files {
    pub(super) async fn copy_unstored(&self) {
        // `fetched`: the outputs that this node has downloaded, and too few others could take.
        let (mut cursor, mut fetched) = (None, BTreeSet::new());
        loop {
            clock::tick(PAUSE).await;
            let portion: Vec<_> =
                self.0.client.read(|state| state.files().unstored_after(cursor).take(PORTION).collect());
            cursor = portion.last().map(|(key, _)| *key).filter(|_| portion.len() == PORTION);
            let earlier = &fetched;
            let copy = |(key, output)| async move {
                let mut is_fetched = earlier.contains(&key);
                match self.copy_late(key, output, &mut is_fetched).await {
                    Ok(()) => return None,
                    Err(error) => tracing::debug!(sha256 = %key.sha256, %error, "output not stored yet"),
                }
                is_fetched.then_some(key)
            };
            let left: Vec<Option<FileKey>> = stream::iter(portion).map(copy).buffer_unordered(AT_ONCE).collect().await;
            fetched = left.into_iter().flatten().collect();
        }
    }

    async fn copy_late(&self, key: FileKey, output: Unstored, is_fetched: &mut bool) -> Result<(), Error> {
        let Unstored { job, worker, size, since } = output;
        let (client, file) = (&self.0.client, FileRef { sha256: key.sha256, size });
        let (is_registered, keep_ms) =
            client.read(|state| (state.worker(worker).is_some(), state.files().quotas().keep_ms));
        if !is_registered || since.after_ms(keep_ms) < client.deletion_time() {
            return self.give_up(key, output, "its worker was removed, or its time is over").await;
        }
        if !(*is_fetched && self.0.disk.confirm(file)) {
            match fetch::part(&self.0.mesh, Source::Worker(worker), &file.sha256, 0, 1).await {
                Ok(_) => {}
                Err(missed) if is_final(&missed) => return self.give_up(key, output, &missed.to_string()).await,
                Err(missed) => return Err(Error::Unavailable(missed.to_string())),
            }
            client.read(|state| state.room_for_file(key, size))?;
            match self.fetch_output(worker, file, || (), || false).await {
                Ok(()) => *is_fetched = true,
                Err(Failure::Attempt(_, why)) if self.0.mesh.is_connected(worker) => {
                    return self.give_up(key, output, &why).await;
                }
                Err(Failure::Attempt(_, why)) => return Err(Error::Unavailable(why)),
                Err(Failure::Store(error)) => return Err(error),
            }
        }
        self.store(file, |copies| FileCommand::Put { key, size, kind: Kind::Output, copies }).await?;
        tracing::info!(%job, %worker, "an output that only its worker had is stored now");
        Ok(())
    }

    async fn give_up(&self, key: FileKey, output: Unstored, why: &str) -> Result<(), Error> {
        tracing::warn!(job = %output.job, worker = %output.worker, why, "an output that was never stored is given up");
        self.commit(FileCommand::ForgetOutput(key)).await
    }
}
