//! Gets the leader's explanation of a job, whichever node is asked.
//!
//! Only the leader knows the bids and the round trips to the workers. Other nodes forward the question to it, over one
//! hop. If no answer arrives in time, the node answers by itself and lists what it does not know.
//!
//! The answer respects the client's session, which never goes back in time. The leader answers from a state that is at
//! least as new as that of the asking node, and the asking node returns the answer only after it has applied the same
//! index.

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::{JobId, JobState, State};
use ciro_mesh::Lane;
use tracing::debug;

use super::here;
use crate::Context;
use crate::cluster::question::{LIMIT, Question, other_leader};

/// The leader's answer to a node that has applied this index: the index of the state that it was made from, then JSON.
pub async fn answer(context: Context, tasks: &Tasks, id: JobId, applied: u64) -> Result<Bytes, String> {
    if !leads(&context.client) {
        return Err("this node does not lead".to_owned());
    }
    context.client.wait_applied(applied, LIMIT).await.map_err(|error| error.to_string())?;
    let explained = move || {
        let told = here(&context, id).map_err(|problem| problem.detail)?;
        let mut answer = told.applied_index.to_be_bytes().to_vec();
        serde_json::to_writer(&mut answer, &told).map_err(|error| error.to_string())?;
        Ok(Bytes::from(answer))
    };
    tasks.spawn_blocking(explained).await.map_err(|error| error.to_string())?
}

pub fn leads(client: &consensus::Handle) -> bool {
    let summary = client.summary();
    summary.leader == Some(summary.node)
}

/// The leader's explanation of a job that waits for workers, in JSON. `None` if this node leads or knows no leader, if
/// the job does not wait for workers, or if no answer arrived in time.
pub async fn explanation(context: &Context, id: JobId) -> Option<Bytes> {
    let (leader, limit) = other_leader(context)?;
    let applied = context.client.read(|state| waits(state, id).then(|| state.applied()))?;
    let whole = limit + context.mesh.network_time(leader, 0);
    let asked = async {
        let answer = context.mesh.request(leader, Lane::Ask, Question::Job { id, applied }.encode(), limit).await;
        let mut index = answer.inspect_err(|error| debug!(%leader, %error, "the leader does not explain")).ok()?;
        let json = index.split_off(size_of::<u64>().min(index.len()));
        let made_from = u64::from_be_bytes(index.as_ref().try_into().ok()?);
        context.client.wait_applied(made_from, whole).await.ok()?;
        Some(json)
    };
    tokio::time::timeout(whole, asked).await.ok().flatten()
}

/// Whether the job still needs a worker. Only then does the leader know more than other nodes.
fn waits(state: &State, id: JobId) -> bool {
    state.job(id).is_some_and(|job| job.state == JobState::Pending || job.needs_attempt())
}
