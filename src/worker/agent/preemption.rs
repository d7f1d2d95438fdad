//! Makes room for a waiting job at the leader's request: the worker saves the named attempts, and only then stops them.
//!
//! Each repeat of an order takes one step, and is answered without waiting for a save. So nothing is stopped for an order
//! that the leader has given up, and a new leader needs to know nothing of an earlier order.
//!
//! Invariants
//!
//! * Attempts are stopped only by an order for whose job the worker would bid at that moment.
//! * They are stopped only when all of them are saved. An attempt that has ended, or was told to stop, counts as saved.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ciro_base::wire::proto::mesh::v1::{Announcement, Appraisal, Bids, OpenJob, Preempt, PreemptReply};
use ciro_base::{clock, wire};
use ciro_domain::PeerId;
use tracing::info;

use super::Agent;
use super::bidding::explain;
use crate::attempts::running_attempts::{Cause, Key};
use crate::bids::bid_hook::BidHook;
use crate::bids::bidder::{self, WorkerCapacity};
use crate::bids::skip::Skip;
use crate::executor::SaveState;
use crate::owner::activity::Preemptible;

/// The window of the round that a bid hook is told of. It has half of this time to answer.
const WINDOW_MS: u32 = 2_000;

const PREEMPTED: &str = "preempted to make room for another job";

/// A request that has passed the worker's own checks, or was refused by them.
pub(super) struct Preemption {
    /// A round with only the waiting job.
    round: Announcement,
    bids: Result<Bids, Appraisal>,
    bid_hook: Option<BidHook>,
    /// The attempts that an order has to save and stop. A question has none.
    attempts: Vec<(Key, Arc<Preemptible>)>,
}

impl Agent {
    /// Returns `None` if the request is malformed.
    pub(super) fn preemption(&mut self, leader: PeerId, request: Preempt) -> Option<Preemption> {
        let keys = request.attempts.iter().map(|attempt| wire::parse_attempt(Some(attempt)));
        let mut keys: Vec<Key> = keys.collect::<Option<_>>()?;
        keys.sort_unstable();
        keys.dedup();
        let waiting = request.waiting.filter(|job| wire::job_id(&job.id).is_some())?;
        let round = Announcement { jobs: vec![waiting.clone()], window_ms: WINDOW_MS, ..Announcement::default() };
        self.follow_reload();
        let (bids, attempts) = match self.preemptible(&keys) {
            Some(attempts) => (self.bids_without(leader, &keys, &waiting, &round), attempts),
            None => (Err(without_checkpoints()), vec![]),
        };
        let attempts = if request.is_order { attempts } else { vec![] };
        Some(Preemption { round, bids, bid_hook: self.bid_hook.clone(), attempts })
    }

    /// Stops the attempts that an order has found saved. They end as they do when the owner wants the machine back.
    pub(super) fn stop_preempted(&mut self) {
        let activity = self.parts.monitor.activity.lock();
        for (&key, running) in &activity.running {
            let is_due = running.preemptible.as_ref().is_some_and(|it| it.must_stop.load(Ordering::Relaxed));
            if is_due && self.parts.running_attempts.continues(key) {
                info!(job = %key.0, attempt = key.1, "{PREEMPTED}");
                running.log.tell(&format!("attempt {} is saved, and {PREEMPTED}", key.1));
                self.parts.running_attempts.stop(key, Cause::Stopping);
            }
        }
    }

    /// The named attempts that still continue. Returns `None` if one of them has no checkpoints.
    fn preemptible(&self, keys: &[Key]) -> Option<Vec<(Key, Arc<Preemptible>)>> {
        let activity = self.parts.monitor.activity.lock();
        let continuing = keys.iter().filter(|key| self.parts.running_attempts.continues(**key));
        continuing.map(|key| Some((*key, activity.running.get(key)?.preemptible.clone()?))).collect()
    }

    /// The answer to `round`, which announces only `job`, if these attempts had ended.
    fn bids_without(
        &self,
        leader: PeerId,
        gone: &[Key],
        job: &OpenJob,
        round: &Announcement,
    ) -> Result<Bids, Appraisal> {
        let pool = self.pool.without(gone);
        let disk = self.disk_room.without(gone, self.parts.disk.bytes_of(gone));
        let (free_slots, load_permille) = self.parts.running_attempts.room_and_load_without(gone);
        // A late order can name a job that has started here since.
        let has_started =
            wire::job_id(&job.id).is_some_and(|id| self.parts.running_attempts.continues((id, job.attempt)));
        self.with_capacity(leader, |capacity| {
            let capacity = WorkerCapacity { pool: &pool, disk: &disk, room: free_slots, load_permille, ..*capacity };
            let skip = match self.skip_of(job, &capacity) {
                None if self.is_stopping() || self.takes_none() => Some(Skip::Unavailable),
                None if free_slots == 0 || has_started => Some(Skip::Busy),
                skip => skip,
            };
            match skip {
                Some(skip) => Err(explain(skip, job, &capacity)),
                None => Ok(bidder::answer(round, &capacity)),
            }
        })
    }
}

impl Preemption {
    /// Asks the bid hook, takes the next step of an order, and returns the encoded reply.
    pub async fn carry_out(self) -> Bytes {
        let bids = match (self.bids, &self.bid_hook) {
            (Ok(bids), Some(bid_hook)) => Ok(bid_hook.appraise(&self.round, bids).await),
            (bids, _) => bids,
        };
        let bid = bids.and_then(|mut bids| bids.bids.pop().ok_or_else(|| Skip::BidHook.appraisal()));
        let reply = match bid {
            Ok(bid) => {
                let unsaved = save_or_stop(&self.attempts).into_iter().map(|key| wire::attempt_ref(key.0, key.1));
                PreemptReply { bid: Some(bid), refusal: None, unsaved: unsaved.collect() }
            }
            Err(refusal) => PreemptReply { refusal: Some(refusal), ..PreemptReply::default() },
        };
        wire::encode(&reply)
    }
}

/// Requests the saves, and marks the attempts for their stop if all are saved. Returns those whose save has failed.
fn save_or_stop(attempts: &[(Key, Arc<Preemptible>)]) -> Vec<Key> {
    let now = clock::instant();
    let states: Vec<(Key, SaveState)> = attempts.iter().map(|(key, it)| (*key, it.save.request(now))).collect();
    if states.iter().all(|(_, state)| *state == SaveState::Saved) {
        attempts.iter().for_each(|(_, it)| it.must_stop.store(true, Ordering::Relaxed));
    }
    states.into_iter().filter(|(_, state)| *state == SaveState::Failed).map(|(key, _)| key).collect()
}

fn without_checkpoints() -> Appraisal {
    Appraisal {
        code: "no_checkpoints".to_owned(),
        text: "would take the place of a job without checkpoints".to_owned(),
    }
}
