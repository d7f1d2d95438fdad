//! Takes the answers to a round into its [groups](super::going_price), and into the leader's [memory](super::price_memory).
//!
//! This is needed when a cheap worker holds no job of the type from which its price would follow. Without these notes,
//! a fleet of honest workers can bill several times as much.

use std::collections::BTreeMap;

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::market::auction::{self, Bid, Bidder, Win};
use ciro_domain::market::unplaced::GoingPrice;
use ciro_domain::{JobId, WorkerId};

use super::likeness::Key;
use super::price_memory::{PriceMemory, Terms};
use super::round::Round;
use super::track_record::TrackRecord;

/// An answer with this many bids may have had no room for more.
const FULL_ANSWER: usize = 16;

/// Each worker's highest bid for each group. The jobs of a group differ a little, and the highest leaves out no fair bid.
fn highest<'a>(round: &Round, bids: &'a [Bid]) -> BTreeMap<(Key, WorkerId), &'a Bid> {
    let mut highest = BTreeMap::<(Key, WorkerId), &Bid>::new();
    for (group, bid) in bids.iter().filter_map(|bid| Some((*round.groups.of_job.get(&bid.job)?, bid))) {
        let known = highest.entry((group, bid.worker)).or_insert(bid);
        if bid.price > known.price {
            *known = bid;
        }
    }
    highest
}

/// Notes the `answers`, whose bids for the round's jobs are `bids`.
pub(super) fn note(
    round: &mut Round,
    bids: &[Bid],
    answers: &BTreeMap<WorkerId, proto::Bids>,
    memory: &mut PriceMemory,
    record: &TrackRecord,
) {
    let highest = highest(round, bids);
    let mut groups = std::mem::take(&mut round.groups);
    let decided = |key: &Key| round.jobs.iter().any(|job| groups.of_job.get(&job.id) == Some(key));
    for (key, group) in groups.by_key.iter_mut().filter(|(key, _)| decided(key)) {
        let job = std::sync::Arc::clone(&group.example);
        for (free, answer) in answers.iter().filter_map(|(id, answer)| Some((round.free_workers.get(id)?, answer))) {
            let worker = &free.worker;
            let is_usable = |bid: &&Bid| {
                let for_example = Bid { attempt: job.attempt + 1, ..Bid::clone(bid) };
                auction::is_valid(&job, &for_example, &Bidder { worker, room: 1 })
                    && round.vetting.has_place(&job, worker)
            };
            let was_offered = !round.asked.is_tailored || round.offers(&job, worker);
            match highest.get(&(*key, worker.id)).copied().filter(is_usable) {
                Some(bid) => {
                    memory.note_bid(&job.spec, worker, (bid.price, bid.hourly_part), round.at);
                    memory.note_answer(*key, worker.id, true, round.at);
                    let terms = Terms::of(&job.spec, worker, bid.price, bid.hourly_part);
                    group.add(worker, terms, true, record, round.at);
                }
                None if was_offered
                    && (answer.bids.len() < FULL_ANSWER || highest.contains_key(&(*key, worker.id))) =>
                {
                    memory.note_answer(*key, worker.id, false, round.at);
                }
                None => {}
            }
        }
        group.find_going_price(memory, round.at);
    }
    round.groups = groups;
}

/// Notes the admitted workers for whose price jobs wait. Such a worker could otherwise stop all jobs with a low price and
/// free slots that it never fills.
pub(super) fn note_waits(round: &Round, waits: &BTreeMap<JobId, GoingPrice>, wins: &[Win], memory: &mut PriceMemory) {
    for job in round.jobs.iter().filter(|job| waits.contains_key(&job.id)) {
        let lowered = round.groups.of(job.id).and_then(|group| group.lowered_price(job, &round.vetting));
        if let Some((worker, _)) = lowered
            && wins.iter().all(|win| win.job != job.id)
        {
            memory.note_wait(worker, round.at);
        }
    }
    for win in wins {
        memory.note_win(win.worker);
    }
}
