//! Names the rule by which the leader keeps a waiting job from a free worker.

use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::market::unplaced::{UnplacedRound, Why};
use ciro_domain::workers::matching::class;
use ciro_domain::{Job, WorkerId};

use super::candidates::RankedWorker;
use crate::Context;

/// Only the leader knows one. `heard` is the last round that announced the job.
pub fn note(context: &Context, job: &Job, heard: Option<&UnplacedRound>, workers: &[RankedWorker]) -> Option<String> {
    let unannounced = context.lost_bids.refusals().of_job(job.id, class(&job.spec), context.client.log_now());
    let (worker, why) = unannounced.map(|it| (it.worker, it.why)).or_else(|| refused_bid(heard?))?;
    Some(format!("the job is not given to worker {worker}, because {}", describe(why, worker, workers)))
}

/// The cheapest bid that a rule has refused. The job's own reason already covers a lack of room or of money.
fn refused_bid(round: &UnplacedRound) -> Option<(WorkerId, AwardRefusal)> {
    round.cheapest.iter().find_map(|bid| match bid.why {
        Why::Refused(AwardRefusal::NoRoom | AwardRefusal::Outbid | AwardRefusal::AboveOffer) | Why::Unfit(_) => None,
        Why::Refused(why) => Some((bid.worker, why)),
    })
}

pub fn describe(why: AwardRefusal, worker: WorkerId, workers: &[RankedWorker]) -> String {
    let known = workers.iter().find(|(known, _)| known.id == worker);
    why.describe(known.map(|(worker, _)| &**worker))
}
