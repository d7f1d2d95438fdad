//! Rounds in which each worker hears only of the jobs that it may win.
//!
//! A job for trusted or named workers must not be announced to others. A worker also bids for only some of many jobs,
//! and would waste those bids on checked or compared jobs that it cannot get.
//!
//! Such announcements reach only the workers that are connected to the leader. While there are others, every second
//! round is an ordinary one, without the private jobs.

use std::collections::BTreeSet;

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::feature_level::MARKET;
use ciro_domain::{Job, State, Worker, WorkerId};
use ciro_mesh::Audience;

use super::fanout::Recipients;
use super::round::Round;

#[derive(Default)]
pub(super) struct Tailor {
    /// The next round begins with the workers after this one.
    last: WorkerId,
    /// The last tailored round may not have reached some worker.
    pub left_workers_out: bool,
}

fn is_private(job: &Job) -> bool {
    job.spec.workers().is_some()
}

fn needs_tailoring(state: &State, job: &Job) -> bool {
    let is_compared = job.redundancy() > 1 && !job.runs.is_empty();
    let is_for_admitted = job.spec.secrets_file().is_some() && !state.access().is_closed();
    state.level() >= MARKET && (is_private(job) || job.spec.check().is_some() || is_compared || is_for_admitted)
}

impl Tailor {
    /// Addresses the round to up to `most` single workers, and as many for its private jobs, if its jobs need that.
    pub fn tailor(&mut self, round: &mut Round, state: &State, most: usize, connected: &dyn Fn(WorkerId) -> bool) {
        if !round.jobs.iter().any(|job| needs_tailoring(state, job)) {
            return;
        }
        if std::mem::take(&mut self.left_workers_out) && !round.jobs.iter().all(|job| is_private(job)) {
            round.jobs.retain(|job| !is_private(job));
            return;
        }
        self.left_workers_out = !round.free_workers.keys().all(|worker| connected(*worker));
        let for_private = self.next_workers(round, most, connected, is_private);
        let for_others = self.next_workers(round, most, connected, |job| !is_private(job));
        self.last = for_others.last().or(for_private.last()).copied().unwrap_or_default();
        let receivers: BTreeSet<WorkerId> = for_private.into_iter().chain(for_others).collect();
        round.free_workers.retain(|worker, _| receivers.contains(worker));
        round.asked = Recipients::each(receivers);
    }

    /// The workers whose turn it is among those that may win a job of one `sort`.
    fn next_workers(
        &self,
        round: &Round,
        most: usize,
        connected: &dyn Fn(WorkerId) -> bool,
        sort: fn(&Job) -> bool,
    ) -> Vec<WorkerId> {
        let jobs: Vec<_> = round.jobs.iter().filter(|job| sort(job)).collect();
        let in_turn = round.free_workers.range(self.last..).chain(round.free_workers.range(..self.last));
        let suitable =
            in_turn.filter(|(id, free)| jobs.iter().any(|job| round.offers(job, &free.worker)) && connected(**id));
        suitable.map(|(id, _)| *id).take(most).collect()
    }
}

/// The messages that announce a round, each with its audiences. `whole` has the round's jobs, in their order.
pub(crate) fn messages(round: &Round, mut whole: proto::Announcement) -> Vec<(Vec<Audience>, proto::Announcement)> {
    if !round.asked.is_tailored {
        return vec![(round.asked.audiences(), whole)];
    }
    let announced = std::mem::take(&mut whole.jobs);
    let message_for = |worker: &Worker| {
        let own: Vec<_> = round.jobs.iter().zip(&announced).filter(|(job, _)| round.offers(job, worker)).collect();
        let has_private = own.iter().any(|(job, _)| is_private(job));
        let audience = if has_private { Audience::Private(worker.id) } else { Audience::Worker(worker.id) };
        let jobs = own.into_iter().map(|(_, open)| open.clone()).collect();
        (vec![audience], proto::Announcement { jobs, ..whole.clone() })
    };
    let all = round.free_workers.values().map(|free| message_for(&free.worker));
    all.filter(|(_, message)| !message.jobs.is_empty()).collect()
}
