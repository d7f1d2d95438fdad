//! Keeps the awards of prepaid jobs within their [balances](ciro_domain::money::ledger).
//!
//! A bid that the balance cannot pay is refused like one above the job's limit, so it takes no slot from another job.
//! Only the log tells every node that a job lacks money, and it does so when it gets an award that it cannot pay. So
//! if no worker is affordable, a round proposes one such award for the class, at the lowest bid.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::access::ClientId;
use ciro_domain::market::auction::Bid;
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::{Job, JobId, Price, State, WorkerId};

use super::awards::Awards;
use super::going_price::Group;
use super::job_bids::{Candidate, JobBids};
use super::room::FreeWorker;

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

    /// Returns the lowest bid if none can be paid, and no busy worker needs less.
    pub(super) fn refuse_unpayable(&self, bids: &mut JobBids<'_>, group: Option<&Group>) -> Option<Bid> {
        let (job, client) = self.jobs.get(&bids.job.id)?;
        let needed = |it: &Candidate<'_>| job.needed_for_award(it.bid.price, !it.is_trusted());
        let lowest = bids.kept.iter().filter(|it| it.is_valid(job)).min_by_key(|it| needed(it))?;
        let (least, bid, available) = (needed(lowest), lowest.bid.clone(), self.available[client]);
        let mut others = group.iter().flat_map(|group| &group.sellers).filter(|(worker, _)| !bids.has(**worker));
        let has_cheaper = others.any(|(_, seller)| seller.is_working && seller.needed < least);
        bids.refuse_if(AwardRefusal::CannotBePaid, |it| needed(it) > available);
        (least > available && !has_cheaper).then_some(bid)
    }

    /// Leaves out the awards that cannot be paid together with the earlier ones.
    pub(super) fn limit(&self, workers: &BTreeMap<WorkerId, FreeWorker>, awards: &mut Awards) {
        let mut available = self.available.clone();
        awards.drop_by(|win| {
            let (job, client) = self.jobs.get(&win.job)?;
            let is_stranger = workers.get(&win.worker).is_none_or(|free| !free.worker.standing.is_trusted);
            let rest = available[client].0.checked_sub(job.needed_for_award(win.price, is_stranger).0);
            available.extend(rest.map(|rest| (*client, Price(rest))));
            rest.is_none().then_some(AwardRefusal::CannotBePaid)
        });
    }
}
