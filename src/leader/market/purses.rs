//! Keeps the awards of prepaid jobs within their [balances](ciro_domain::ledger).
//!
//! The log decides what can be paid. An award that it cannot pay tells every node what is needed, and takes like jobs
//! off the market until that changes. So a round proposes one such award for each class, at the lowest bid.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_domain::access::ClientId;
use ciro_domain::auction::Win;
use ciro_domain::matching::class;
use ciro_domain::refusal::Refusal;
use ciro_domain::{Job, JobId, Price, State, WorkerId};

use super::job_bids::{Candidate, JobBids};
use super::room::FreeWorker;

type Workers = BTreeMap<WorkerId, FreeWorker>;

/// The prepaid jobs of a round, and what their clients had available when it was planned.
#[derive(Default)]
pub(crate) struct Purses {
    jobs: BTreeMap<JobId, (Arc<Job>, ClientId)>,
    available: BTreeMap<ClientId, Price>,
}

impl Purses {
    pub(super) fn of(state: &State, jobs: &[Arc<Job>]) -> Self {
        let prepaid = |job: &Arc<Job>| Some((job.id, (Arc::clone(job), job.spec.reserves_from()?)));
        let jobs: BTreeMap<_, _> = jobs.iter().filter_map(prepaid).collect();
        let available = jobs.values().map(|(_, client)| (*client, state.spendable(*client))).collect();
        Self { jobs, available }
    }

    /// Leaves out the bids that cannot be paid. If that is all valid ones of a job, the lowest of them stays.
    pub(super) fn prefer_payable(&self, bids: &mut JobBids<'_>) {
        let Some((job, client)) = self.jobs.get(&bids.job.id) else { return };
        let needed = |it: &Candidate<'_>| job.needed_for_award(it.bid.price, !it.is_trusted());
        let Some(lowest) = bids.kept.iter().filter(|it| it.is_valid(job)).map(needed).min() else { return };
        bids.refuse_if(Refusal::CannotBePaid, |it| needed(it) > self.available[client].max(lowest));
    }

    /// Leaves out the awards beyond the first of each class that cannot be paid.
    pub(super) fn limit(&self, workers: &Workers, wins: &mut Vec<Win>) {
        let (mut available, mut short) = (self.available.clone(), BTreeSet::new());
        wins.retain(|win| {
            let Some((job, client)) = self.jobs.get(&win.job) else { return true };
            let rest = available[client].0.checked_sub(needed(job, workers, win.worker, win.price).0);
            available.extend(rest.map(|rest| (*client, Price(rest))));
            rest.is_some() || short.insert(class(&job.spec))
        });
    }
}

fn needed(job: &Job, workers: &Workers, worker: WorkerId, price: Price) -> Price {
    job.needed_for_award(price, workers.get(&worker).is_none_or(|free| !free.worker.standing.is_trusted))
}
