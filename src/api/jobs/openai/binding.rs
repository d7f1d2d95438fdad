//! Tells the log that a client has received tokens of an attempt, and how many.
//!
//! The notes are sent beside the stream, which therefore needs no leader.

use std::time::Duration;

use ciro_domain::jobs::models::ModelCommand;
use ciro_domain::money::model_tokens::Delivered;
use ciro_domain::{Command, JobId, State};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::commit;
use crate::Api;

/// The time between two notes of a stream that is paid by its tokens. Those since the last note are free if something
/// other than this node ends the job.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Binding {
    latest: watch::Sender<Delivered>,
    task: JoinHandle<()>,
}

impl Binding {
    pub fn begin(api: &Api, job: JobId, attempt: u32, first: Delivered) -> Self {
        let (latest, changes) = watch::channel(first);
        Self { latest, task: api.tasks.spawn("stream", send_notes(api.clone(), job, attempt, changes)) }
    }

    pub fn note(&self, delivered: Delivered) {
        self.latest.send_if_modified(|known| std::mem::replace(known, delivered).tokens < delivered.tokens);
    }

    /// Completes when the last note is committed. A cancel must follow it.
    pub async fn finish(self) {
        drop(self.latest);
        drop(self.task.await);
    }
}

async fn send_notes(api: Api, job: JobId, attempt: u32, mut changes: watch::Receiver<Delivered>) {
    let is_counted = |state: &State| state.job(job).is_some_and(|it| it.spec.model().is_some());
    if !api.client().read(is_counted) {
        return commit(&api, Command::Streamed { job, attempt }).await;
    }
    let is_priced = api.client().read(|state| state.job(job).is_some_and(|it| it.token_prices(attempt).is_some()));
    while api.client().read(|state| state.job(job).is_some_and(|it| !it.state.is_final())) {
        let delivered = *changes.borrow_and_update();
        commit(&api, Command::Model(ModelCommand::Delivered { job, attempt, delivered })).await;
        if changes.changed().await.is_err() {
            return;
        }
        let finished = async { while changes.changed().await.is_ok() {} };
        drop(tokio::time::timeout(if is_priced { INTERVAL } else { Duration::MAX }, finished).await);
    }
}
