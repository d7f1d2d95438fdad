//! The price that a job offers and the workers' bids, as far as this node knows.

use std::collections::BTreeMap;

use ciro_bodies::explanation::{LostBody, PriceBody, RoundBody};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::market::unplaced::{GoingPrice, LostBid, UnplacedRound, Why};
use ciro_domain::{Job, Timestamp};

use super::candidates::RankedWorker;
use super::price_wait::PriceWait;
use super::refusals;
use crate::{Context, json_format};

/// The last round in which this attempt was not assigned. Only the leader's copy is valid: another node may still have
/// one from an earlier term.
pub fn heard(context: &Context, job: &Job) -> Option<UnplacedRound> {
    let round = context.lost_bids.get(job.id)?;
    (round.attempt == job.attempt.saturating_add(1)).then_some(round)
}

/// Says how prices keep the job waiting, if they do.
pub fn price_wait(job: &Job, round: &UnplacedRound, now: Timestamp) -> Option<(PriceWait, String)> {
    let for_cheaper = round.going_price.map(|going| (PriceWait::ForCheaperWorker, awaits_cheaper(going)));
    for_cheaper.or_else(|| Some((PriceWait::TooLow, too_low(job, round, now)?)))
}

fn awaits_cheaper(GoingPrice { bill, factor_permille, lowest_left_out, waits_until }: GoingPrice) -> String {
    let factor = f64::from(factor_permille) / 1_000.0;
    let until = waits_until.map(|at| format!(", at most until {}", json_format::time(at))).unwrap_or_default();
    format!(
        "the job waits for a busy worker that is expected to cost {bill}{until}; a free one would cost {lowest_left_out} \
         or more, which is over {factor} times as much; max_price_factor sets that limit"
    )
}

/// Reports that the price is too low if nothing else prevents the assignment.
fn too_low(job: &Job, round: &UnplacedRound, now: Timestamp) -> Option<String> {
    let lacks_room = |bid: &LostBid| matches!(bid.why, Why::Refused(why) if kind_of(why) == "no_room");
    let price = round.enough().filter(|_| !round.cheapest.iter().any(lacks_room))?;
    let offered = job.ceiling(now).filter(|offered| *offered < price)?;
    let when = match (job.ceiling_reaches(price), job.spec.max_price) {
        (Some(at), _) => format!("it will offer that from {} on", json_format::time(at)),
        (None, Some(most)) => format!("it will never offer that, because its max_price is {most}"),
        (None, None) => return None,
    };
    Some(format!("the job offers {offered}, but has to offer at least {price} to be assigned; {when}"))
}

pub fn evidence(job: &Job) -> Option<ciro_domain::market::auction::Evidence> {
    job.leading_attempt()?.award.opened_evidence()
}

/// For each worker whose bid lost the job's award, the price at which it would have won.
pub fn winning_prices(job: &Job) -> BTreeMap<String, String> {
    let evidence = evidence(job);
    let weights = ciro_domain::market::score::weights(&job.spec);
    let prices = evidence.iter().flat_map(|evidence| evidence.winning_prices(&weights));
    prices.map(|(worker, price)| (worker.to_string(), price.to_string())).collect()
}

pub fn offer(job: &Job, round: Option<&UnplacedRound>, now: Timestamp) -> PriceBody {
    let most = job.spec.max_price;
    let enough = round.and_then(UnplacedRound::enough).filter(|price| job.ceiling(now).is_some_and(|c| c < *price));
    let rises = job.spec.price_escalation.is_some();
    PriceBody {
        offered: job.ceiling(now).map(|price| price.to_string()),
        max_price: most.map(|price| price.to_string()),
        reaches_max_at: most.filter(|_| rises).and_then(|most| job.ceiling_reaches(most)).map(json_format::time),
        would_do: enough.map(|price| price.to_string()),
        would_do_at: enough.and_then(|price| job.ceiling_reaches(price)).map(json_format::time),
    }
}

pub fn lost_round(job: &Job, round: &UnplacedRound, workers: &[RankedWorker]) -> RoundBody {
    RoundBody {
        at: json_format::time(round.at),
        attempt: round.attempt,
        offered: round.ceiling.map(|price| price.to_string()),
        answers: round.answers,
        bids: round.bids,
        lost: round.cheapest.iter().map(|bid| lost_bid(job, bid, workers)).collect(),
    }
}

fn lost_bid(job: &Job, bid: &LostBid, workers: &[RankedWorker]) -> LostBody {
    let (why, detail) = match &bid.why {
        Why::Unfit(lack) => ("unfit", lack.to_string()),
        Why::Refused(AwardRefusal::AboveOffer) => ("too_dear", too_dear(job, bid)),
        Why::Refused(refusal) => (kind_of(*refusal), refusals::describe(*refusal, bid.worker, workers)),
    };
    let (worker_id, price) = (bid.worker.to_string(), bid.price.to_string());
    LostBody { worker_id, price, expected_ms: bid.expected_ms, why: why.to_owned(), detail }
}

fn kind_of(refusal: AwardRefusal) -> &'static str {
    match refusal {
        AwardRefusal::AboveOffer
        | AwardRefusal::CannotBePaid
        | AwardRefusal::AboveGoingPrice
        | AwardRefusal::DearerBill
        | AwardRefusal::BilledMore => "too_dear",
        AwardRefusal::NoResources | AwardRefusal::Outbid | AwardRefusal::NoRoom => "no_room",
        AwardRefusal::NoPlaceInLot
        | AwardRefusal::SameOwner
        | AwardRefusal::KeepsFailing
        | AwardRefusal::HasTried
        | AwardRefusal::Unearned
        | AwardRefusal::RefusedByServer
        | AwardRefusal::LastAttempt
        | AwardRefusal::Comparison
        | AwardRefusal::LacksData
        | AwardRefusal::TrialOfAnother
        | AwardRefusal::Unsigned => "unfit",
    }
}

fn too_dear(job: &Job, bid: &LostBid) -> String {
    match job.ceiling_reaches(bid.price) {
        Some(at) => format!(
            "the price was above the job's offer; the job will offer that much from {} on",
            json_format::time(at)
        ),
        None => "the price is above the job's max_price".to_owned(),
    }
}
