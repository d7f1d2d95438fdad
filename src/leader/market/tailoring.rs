//! Rounds in which each worker hears only of the jobs that it may win.
//!
//! A job for trusted or named workers must not be announced to others. A worker also bids for only some of many jobs,
//! and would waste those bids on checked or compared jobs that it cannot get.
//!
//! Such announcements reach only the workers that are connected to the leader. While there are others, every second
//! round is an ordinary one, without the private jobs.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::{Job, State, WorkerId};
use ciro_mesh::Audience;

use super::fanout::Recipients;
use super::round::Round;

#[derive(Default)]
pub(super) struct Tailor {
    /// The last tailored round may not have reached some worker.
    pub left_workers_out: bool,
}

fn is_private(job: &Job) -> bool {
    job.spec.workers().is_some()
}

fn needs_tailoring(state: &State, job: &Job) -> bool {
    let is_compared = job.redundancy() > 1 && !job.attempts.is_empty();
    let is_for_admitted = job.spec.secrets_file().is_some() && !state.access().is_closed();
    is_private(job) || job.spec.check().is_some() || is_compared || is_for_admitted
}

impl Tailor {
    /// Tailors the round, if its jobs need that.
    pub fn tailor(&mut self, round: &mut Round, state: &State, connected: &dyn Fn(WorkerId) -> bool) {
        if !round.jobs.iter().any(|job| needs_tailoring(state, job)) {
            return;
        }
        if std::mem::take(&mut self.left_workers_out) && !round.jobs.iter().all(|job| is_private(job)) {
            round.jobs.retain(|job| !is_private(job));
            return;
        }
        self.left_workers_out = !round.free_workers.keys().all(|worker| connected(*worker));
        let suitable =
            round.free_workers.values().filter(|free| round.jobs.iter().any(|job| round.offers(job, &free.worker)));
        let receivers: BTreeSet<WorkerId> = suitable.map(|free| free.worker.id).filter(|id| connected(*id)).collect();
        round.free_workers.retain(|worker, _| receivers.contains(worker));
        round.asked = Recipients { workers: Some(receivers), is_tailored: true };
    }
}

/// The messages that announce a round, each with its audience. `whole` has the round's jobs, in their order.
pub(crate) fn messages(round: &Round, mut whole: proto::Announcement) -> Vec<(Audience, proto::Announcement)> {
    if !round.asked.is_tailored {
        return vec![(round.asked.audience(), whole)];
    }
    let announced = std::mem::take(&mut whole.jobs);
    // Workers that are offered the same jobs share a message.
    let mut by_offer: BTreeMap<Vec<bool>, Vec<WorkerId>> = BTreeMap::new();
    for (id, free) in &round.free_workers {
        let offer = round.jobs.iter().map(|job| round.offers(job, &free.worker)).collect();
        by_offer.entry(offer).or_default().push(*id);
    }
    let all = by_offer.into_iter().map(|(offer, workers)| {
        let jobs =
            announced.iter().zip(offer).filter(|(_, is_offered)| *is_offered).map(|(job, _)| job.clone()).collect();
        (Audience::Chosen(workers), proto::Announcement { jobs, ..whole.clone() })
    });
    all.filter(|(_, message)| !message.jobs.is_empty()).collect()
}
