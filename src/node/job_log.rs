//! Logs the events of jobs on this node.
//!
//! It reads the journal, and logs at level `debug` under a target of its own ([`telemetry::JOBS`]). So a job can be
//! followed by its id through the logs of all nodes. The id of the client's request is logged where the request
//! arrived. The task runs only if this target is enabled at the start.

use ciro_base::tasks::Tasks;
use ciro_base::telemetry;
use ciro_consensus as consensus;
use ciro_domain::journal::{Entry, Event};
use tracing::{Level, debug};

/// Events that are read from the journal at a time.
const AT_ONCE: usize = 256;

pub(super) fn start(client: consensus::Handle, tasks: &Tasks) {
    if tracing::enabled!(target: telemetry::JOBS, Level::DEBUG) {
        tasks.spawn_until_stopped("job_log", follow(client));
    }
}

async fn follow(client: consensus::Handle) {
    let mut applied = client.applied();
    let mut told = client.read(|state| state.journal().last_seq());
    loop {
        let news = client.read(|state| state.journal().after(told, AT_ONCE));
        news.iter().for_each(log_event);
        match news.last() {
            Some(last) => told = last.seq,
            None if applied.changed().await.is_err() => return,
            None => {}
        }
    }
}

fn log_event(entry: &Entry) {
    if let Event::Job { job, state, attempt, cause, worker } = &entry.event {
        let worker = worker.as_ref().map(tracing::field::display);
        let (state, cause) = (state.as_str(), cause.as_str());
        debug!(target: telemetry::JOBS, %job, attempt, state, cause, worker, event = entry.seq, "job changed");
    }
}
