//! Takes the heartbeats of workers.
//!
//! In a small cluster every node gets every heartbeat by gossip. In a [crowd](ciro_domain::State::is_crowd) a worker
//! sends them to one node, without a signature, and that node passes them on to the other members in batches. So it does
//! with a heartbeat from gossip whose worker does not reach all members.
//!
//! A lost batch is not repeated: the leader pings a silent worker, which then sends its heartbeats to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::soft_state::heartbeats::DIRECT_BYTES_MAX;
use ciro_base::soft_state::{Heartbeats, LastHeartbeat};
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_domain::{NodeId, PeerId, State, Timestamp, WorkerId};
use ciro_mesh::{Handle, Lane, Topic};
use tokio::sync::{Semaphore, mpsc};
use tracing::{debug, warn};

const BATCH_EVERY: Duration = Duration::from_millis(200);

/// Heartbeats that wait for the next batch. When the queue is full, workers use gossip.
const QUEUED_MAX: usize = 8_192;

/// Heartbeats in one message, which then has less than 1 MiB.
const MESSAGE_ITEMS: usize = 200;

/// Messages that are under way to one member. A slower member misses some.
const UNANSWERED_MAX: usize = 64;
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// A node that has not heard a leader for this long may not reach it, and refuses heartbeats.
const LEADERLESS_MS: u64 = 1_500;

/// Pauses between notices of a shared key: a worker that was disconnected is back after a few seconds.
const NOTICE_PAUSES: [Duration; 3] = [Duration::from_secs(3), Duration::from_secs(7), Duration::ZERO];

pub(super) struct HeartbeatIntake {
    heartbeats: Heartbeats,
    client: ciro_consensus::Handle,
    mesh: Handle,
    queue: mpsc::Sender<(WorkerId, Bytes)>,
    tasks: Tasks,
}

impl HeartbeatIntake {
    pub fn start(heartbeats: Heartbeats, client: ciro_consensus::Handle, mesh: Handle, tasks: &Tasks) -> Self {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        tasks.spawn_until_stopped("heartbeats", pass_on(queued, mesh.clone(), tasks.clone()));
        Self { heartbeats, client, mesh, queue, tasks: tasks.clone() }
    }

    /// Stores a heartbeat. Returns whether it was new, or `None` if it is invalid.
    pub fn record(&self, worker: WorkerId, beat: proto::Heartbeat) -> Option<bool> {
        let registered = self.client.read(|state| state.worker(worker).is_some());
        if registered {
            self.mesh.protect_peer(worker);
            self.notify_key_sharers(worker, &beat);
        }
        let heard = LastHeartbeat::from_proto(beat, clock::now(), clock::instant())?;
        Some(self.heartbeats.record(worker, heard, registered))
    }

    /// Takes a heartbeat that only this node gets. False if the worker must send it in another way.
    pub fn take_direct(&self, worker: WorkerId, body: Bytes) -> bool {
        let has_leader = self.client.summary().staleness_ms.is_some_and(|ms| ms < LEADERLESS_MS);
        has_leader
            && body.len() <= DIRECT_BYTES_MAX
            && wire::decode(body.clone()).and_then(|beat| self.record(worker, beat)).is_some()
            && self.enqueue(worker, &body)
    }

    /// Takes a recorded heartbeat from gossip that other members may lack. False if gossip must forward it.
    pub fn passes_on(&self, worker: WorkerId, body: &[u8]) -> bool {
        body.len() <= DIRECT_BYTES_MAX && self.client.read(State::is_crowd) && self.enqueue(worker, body)
    }

    fn enqueue(&self, worker: WorkerId, body: &[u8]) -> bool {
        // A slice would keep the whole request in memory.
        self.queue.try_send((worker, Bytes::copy_from_slice(body))).is_ok()
    }

    /// Takes the heartbeats that another member has passed on. `None` if they are malformed.
    pub fn take_batch(&self, body: Bytes) -> Option<()> {
        for item in wire::decode::<proto::HeartbeatBatch>(body)?.items {
            self.record(PeerId(*item.worker.first_chunk()?), wire::decode(item.heartbeat)?)?;
        }
        Some(())
    }

    /// If two processes use a worker's key, tells both that the one that started first continues. They are connected
    /// alternately, to any member, so the notice is sent by gossip, and repeated.
    fn notify_key_sharers(&self, worker: WorkerId, beat: &proto::Heartbeat) {
        let both = self.heartbeats.sharers(worker, Timestamp(beat.started_ms), Timestamp(beat.sent_ms));
        let Some([Timestamp(goes_on_ms), Timestamp(ends_ms)]) = both else { return };
        warn!(%worker, goes_on_ms, ends_ms, "two processes use this key: the first one continues");
        let shared_key = Some(proto::SharedKey { worker: worker.0.to_vec().into(), goes_on_ms, ends_ms });
        let (mesh, mut notice) = (self.mesh.clone(), proto::Announcement { shared_key, ..Default::default() });
        self.tasks.spawn_until_stopped("shared key", async move {
            for (seq, pause) in (1..).zip(NOTICE_PAUSES) {
                // Gossip drops duplicates, so each repetition needs its own number.
                notice.seq = seq;
                if let Err(error) = mesh.publish(Topic::Announcements, wire::encode(&notice)) {
                    debug!(%error, "notice of a shared key not sent");
                }
                tokio::time::sleep(pause).await;
            }
        });
    }
}

/// Sends the last queued heartbeat of each worker to the other members.
async fn pass_on(mut queued: mpsc::Receiver<(WorkerId, Bytes)>, mesh: Handle, tasks: Tasks) {
    let mut windows: BTreeMap<NodeId, Arc<Semaphore>> = BTreeMap::new();
    let mut batch = Vec::new();
    while queued.recv_many(&mut batch, QUEUED_MAX).await > 0 {
        let messages = encode(batch.drain(..).collect());
        for &member in mesh.members().iter().filter(|member| mesh.is_connected(**member)) {
            let window = windows.entry(member).or_insert_with(|| Arc::new(Semaphore::new(UNANSWERED_MAX)));
            for message in &messages {
                let Ok(permit) = Arc::clone(window).try_acquire_owned() else { break };
                let (mesh, message) = (mesh.clone(), message.clone());
                tasks.spawn_until_stopped("heartbeat batch", async move {
                    if let Err(error) = mesh.request(member, Lane::Heartbeats, message, ANSWER_LIMIT).await {
                        debug!(%error, "heartbeats not passed on");
                    }
                    drop(permit);
                });
            }
        }
        clock::tick(BATCH_EVERY).await;
    }
}

fn encode(latest: BTreeMap<WorkerId, Bytes>) -> Vec<Bytes> {
    let items: Vec<_> = latest
        .into_iter()
        .map(|(worker, heartbeat)| proto::PassedHeartbeat { worker: worker.0.to_vec().into(), heartbeat })
        .collect();
    items.chunks(MESSAGE_ITEMS).map(|items| wire::encode(&proto::HeartbeatBatch { items: items.to_vec() })).collect()
}
