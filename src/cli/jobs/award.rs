//! `job verify-award`: checks an award locally, from the data that any node returns.
//!
//! Only the job's terms are taken from the node without a check. The costs are computed again, the winner is compared
//! with the other bids, and the winner's signature is checked against its bid. Why a better bid was passed over is
//! known only from the leader, unless the job's history shows it. The command reports how many such bids there are.
//! The expected bills of a ranking are the leader's word too.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_api::award::score;
use ciro_domain::jobs::job::{Cause, HISTORY_MAX};
use ciro_domain::market::auction::{self, Evidence, Fate, ScoredBid};
use ciro_domain::market::bid_proof::{Head, Leaf, Proof};
use ciro_domain::market::price_limit::Escalation;
use ciro_domain::market::ranking::{BillScale, Bills, RankedBid, Ranking, units};
use ciro_domain::market::score::{BidTerms, Nearness, Policy, Scale, Weights};
use ciro_domain::state::LIMITS;
use ciro_domain::{JobId, Price, WorkerId};
use ciro_mesh as mesh;
use serde_json::{Value, json};

use crate::Remote;
use crate::connection::client::{Client, fresh, job_path};
use crate::error::{Failure, Kind};
use crate::terminal::output;

const COLUMNS: &[(&str, &str)] = &[
    ("worker", "worker_id"),
    ("fate", "fate"),
    ("score", "score"),
    ("price", "price"),
    ("expected ms", "expected_ms"),
    ("load", "load_permille"),
    ("reputation", "reputation"),
    ("rtt us", "rtt_us"),
];

const RANKING_COLUMNS: &[(&str, &str)] = &[
    ("worker", "worker_id"),
    ("fate", "fate"),
    ("rank cost", "rank_cost"),
    ("price", "price"),
    ("expected bill", "expected_bill"),
    ("scored bill", "scored_bill"),
    ("expected ms", "expected_ms"),
    ("load", "load_permille"),
    ("reputation", "reputation"),
];

pub(crate) async fn verify(client: &Client, id: &str, remote: &Remote) -> Result<(), Failure> {
    let job = client.call(&fresh(&job_path(id))).await?.body;
    let explained = client.call(&fresh(&format!("{}/explain", job_path(id)))).await?.body;
    let awards = explained["awards"].as_array().cloned().unwrap_or_else(|| vec![explained["award"].clone()]);
    if awards.iter().all(|award| award["evidence"].is_null()) {
        return Err(Failure::new(
            Kind::Failed,
            format!(
                "there is no evidence of an award of job {id}: the job was never awarded, or ended too long ago (only \
                 the newest finished jobs keep it, {} MiB in total)",
                LIMITS.evidence_bytes >> 20
            ),
        ));
    }
    let history = explained["history"].as_array().map_or(&[][..], Vec::as_slice);
    let mut trusted = Trusted { left_out: number(&explained["bids_left_out"]).unwrap_or(0), ..Trusted::default() };
    let judged = awards.iter().filter(|award| !award["evidence"].is_null()).try_for_each(|award| {
        let (deal, evidence) = shown(&job, award)?;
        trusted.add(&evidence, deal.attempt, history)
    });
    if remote.json {
        let verdict = judged.as_ref().err();
        let (award, awards) = (&explained["award"], &explained["awards"]);
        output::json(&json!({
            "job_id": id,
            "verified": verdict.is_none(),
            "reason": verdict,
            "on_the_leaders_word": trusted,
            "award": award,
            "awards": awards,
        }))?;
    } else {
        for award in &awards {
            output::list(award["evidence"]["offers"].as_array().map_or(&[], Vec::as_slice), COLUMNS)?;
            if let Some(places) = award["ranking"]["places"].as_array() {
                output::line("\nThe ranking by expected bills, which has decided:")?;
                output::list(places, RANKING_COLUMNS)?;
            }
        }
    }
    match judged {
        Ok(()) if remote.json => Ok(()),
        Ok(()) => {
            output::line("the award is valid: costs, winner and the winner's signature")?;
            trusted.lines().iter().try_for_each(|line| output::line(line))
        }
        Err(reason) => Err(Failure::new(Kind::Failed, format!("the award of job {id} is not valid: {reason}"))),
    }
}

/// What is needed to check an award, in addition to its own fields.
pub(crate) struct AwardTerms {
    pub job: JobId,
    pub attempt: u32,
    /// The highest price that the job offered at that time.
    pub max_price: Option<Price>,
    pub weights: Weights,
}

/// Number of better bids that did not win, by the reason that the leader gives. Nothing else confirms these reasons.
#[derive(Debug, Default, PartialEq, Eq, serde::Serialize)]
struct Trusted {
    elsewhere: usize,
    held_back: usize,
    let_down: usize,
    /// Bids that the award does not record, so they may have been better or not.
    left_out: usize,
    /// Bids whose expected bills the ranking records.
    bills: usize,
}

impl Trusted {
    /// Counts the better bids of the award that began `attempt`. `history` is the job's history.
    fn add(&mut self, evidence: &Evidence, attempt: u32, history: &[Value]) -> Result<(), String> {
        self.bills += evidence.ranking.as_ref().map_or(0, |ranking| ranking.bids.len());
        for (worker, fate) in auction::passed_over(evidence) {
            match fate {
                Fate::Elsewhere => self.elsewhere += 1,
                Fate::HeldBack => self.held_back += 1,
                Fate::LetDown if has_let_down(history, attempt, worker) => {}
                // A line that is no longer in the history may show it.
                Fate::LetDown if history.len() >= HISTORY_MAX => self.let_down += 1,
                Fate::LetDown => {
                    return Err(format!(
                        "the bid of {worker} was rejected for an earlier failure of this job, but there was none"
                    ));
                }
                Fate::Won | Fate::Lost => {}
            }
        }
        Ok(())
    }

    fn lines(&self) -> Vec<String> {
        let whys = [
            (self.elsewhere, "the worker's free slots were used for other jobs of the round"),
            (self.held_back, "the worker had never completed a job"),
            (self.let_down, "the worker had failed this job before"),
        ];
        let told = whys.iter().filter(|(count, _)| *count > 0);
        let told = told.map(|(count, why)| format!("not verifiable: {count} better bids were rejected because {why}"));
        let left_out =
            format!("not verifiable: the leader left out {} from the offers", output::counted(self.left_out, "bid"));
        let bills =
            "not verifiable: the expected bills are the leader's word; the ranking follows from them".to_owned();
        told.chain((self.left_out > 0).then_some(left_out)).chain((self.bills > 0).then_some(bills)).collect()
    }
}

/// Whether an attempt of the job had failed on `worker` before `attempt` was awarded.
fn has_let_down(history: &[Value], attempt: u32, worker: WorkerId) -> bool {
    let cause = |line: &Value| serde_json::from_value::<Cause>(line["cause"].clone()).ok();
    let awarded = |line: &&Value| cause(line) == Some(Cause::Awarded) && number(&line["attempt"]) == Some(attempt);
    let mut before = history.iter().take_while(|line| !awarded(line));
    before.any(|line| read(&line["worker_id"]) == Some(worker) && cause(line).is_some_and(Cause::counts_against_worker))
}

fn shown(job: &Value, award: &Value) -> Result<(AwardTerms, Evidence), String> {
    let unusable = |what: &str| format!("the node's answer has no valid {what}");
    let deal = AwardTerms {
        job: read(&job["id"]).ok_or_else(|| unusable("id"))?,
        attempt: number(&award["attempt"]).ok_or_else(|| unusable("attempt"))?,
        max_price: ceiling(job, award).ok_or_else(|| unusable("price_escalation"))?,
        weights: weights(job).ok_or_else(|| unusable("policy"))?,
    };
    let evidence = judge(&deal, award)?;
    Ok((deal, evidence))
}

/// Checks that an award follows from its evidence and that the winner signed its bid. Returns the evidence.
pub(crate) fn judge(deal: &AwardTerms, award: &Value) -> Result<Evidence, String> {
    let shown = |what: &str| format!("the node's answer has no valid {what}");
    let worker: WorkerId = read(&award["worker_id"]).ok_or_else(|| shown("worker_id"))?;
    let price: Price = read(&award["price"]).ok_or_else(|| shown("price"))?;
    let mut evidence = evidence(&award["evidence"]).ok_or_else(|| shown("evidence"))?;
    auction::verify(deal.max_price, &deal.weights, worker, price, &evidence)?;
    if !award["ranking"].is_null() {
        let ranking = ranking(&award["ranking"]).ok_or_else(|| shown("ranking"))?;
        ranking.verify(&deal.weights, &evidence)?;
        evidence.ranking = Some(ranking);
    }
    check_scores(&award["evidence"])?;
    let terms = evidence.offers.first().map(|offer| offer.terms).ok_or_else(|| shown("terms"))?;
    let leaf = Leaf { job: deal.job, attempt: deal.attempt, price: terms.price, expected_ms: terms.expected_ms };
    let proof = evidence.proof.as_deref().ok_or("the proof that the winner signed its bid is missing")?;
    let statement = proof.statement(&leaf).ok_or("the proof does not match the winner's bid")?;
    if mesh::verify(worker, &statement, &proof.signature) {
        return Ok(evidence);
    }
    Err("the winner did not sign this bid".to_owned())
}

/// The highest price that the job offered when it was awarded. `Some(None)` if it accepted any price.
pub(crate) fn ceiling(job: &Value, award: &Value) -> Option<Option<Price>> {
    let Some(most) = read(&job["max_price"]) else { return Some(None) };
    let shown = &job["price_escalation"];
    if shown.is_null() {
        return Some(Some(most));
    }
    let (start, step, every_secs) = (read(&shown["start"])?, read(&shown["step"])?, number(&shown["every_secs"])?);
    let at =
        |time: &Value| time::OffsetDateTime::parse(time.as_str()?, &time::format_description::well_known::Rfc3339).ok();
    let waited = at(&award["assigned_at"])? - at(&job["queued_at"])?;
    let waited_ms = u64::try_from(waited.whole_milliseconds()).ok()?;
    Some(Some(Escalation { start, step, every_secs }.ceiling(most, waited_ms)))
}

/// Checks that each score follows from the cost of its bid.
fn check_scores(evidence: &Value) -> Result<(), String> {
    let told = |offer: &Value| {
        let cost: u32 = number(&offer["cost"])?;
        Some(offer["score"].as_f64()? == score(cost))
    };
    let offers = evidence["offers"].as_array().map_or(&[][..], Vec::as_slice);
    if offers.iter().all(|offer| told(offer) == Some(true)) {
        Ok(())
    } else {
        Err("a score does not match the cost of its bid".to_owned())
    }
}

pub(crate) fn weights(job: &Value) -> Option<Weights> {
    let own = &job["weights"];
    if own.is_null() {
        let name = job["policy"].as_str()?;
        return Policy::ALL.into_iter().find(|policy| policy.as_str() == name).map(Policy::weights);
    }
    Some(Weights {
        price: number(&own["price"])?,
        time: number(&own["time"])?,
        reputation: number(&own["reputation"])?,
        load: number(&own["load"])?,
        distance: number(&own["distance"])?,
    })
}

fn evidence(shown: &Value) -> Option<Evidence> {
    let offers = shown["offers"].as_array()?.iter().map(offer).collect::<Option<Vec<_>>>()?;
    Some(Evidence {
        scale: Scale { price: read(&shown["scale"]["price"])?, expected_ms: number(&shown["scale"]["expected_ms"])? },
        bids: number(&shown["bids"])?,
        offers: offers.into(),
        proof: proof(&shown["proof"]).map(Box::new),
        ..Evidence::default()
    })
}

fn offer(shown: &Value) -> Option<ScoredBid> {
    let (worker, cost) = (read(&shown["worker_id"])?, number(&shown["cost"])?);
    Some(ScoredBid { worker, terms: terms(shown)?, cost, fate: fate(shown)? })
}

fn ranking(shown: &Value) -> Option<Ranking> {
    let scale =
        BillScale { lowest: read(&shown["lowest_millionths"])?, has_free_bid: shown["has_free_bid"].as_bool()? };
    Some(Ranking { scale, bids: shown["places"].as_array()?.iter().map(place).collect::<Option<_>>()? })
}

/// The expected bill decides nothing, so it is not read.
fn place(shown: &Value) -> Option<RankedBid> {
    let (worker, cost) = (read(&shown["worker_id"])?, number(&shown["rank_cost"])?);
    let scored = read(&shown["scored_millionths"]).filter(|it| read(&shown["scored_bill"]) == Some(units(*it)))?;
    Some(RankedBid { worker, terms: terms(shown)?, bills: Bills { expected: 0, scored }, cost, fate: fate(shown)? })
}

fn fate(shown: &Value) -> Option<Fate> {
    Fate::ALL.into_iter().find(|known| shown["fate"] == known.as_str())
}

fn terms(shown: &Value) -> Option<BidTerms> {
    Some(BidTerms {
        price: read(&shown["price"])?,
        expected_ms: number(&shown["expected_ms"])?,
        load_permille: number(&shown["load_permille"])?,
        reputation: number(&shown["reputation"])?,
        rtt_us: number(&shown["rtt_us"]),
        preferred: shown["preferred"].as_bool()?,
        near: Nearness::ALL.into_iter().find(|known| shown["near"] == known.as_str())?,
    })
}

fn proof(shown: &Value) -> Option<Proof> {
    let hash = |text: &Value| hex::decode(text.as_str()?.strip_prefix("0x")?).ok()?.try_into().ok();
    Some(Proof {
        head: Head {
            term: shown["term"].as_u64()?,
            seq: shown["seq"].as_u64()?,
            room: number(&shown["room"])?,
            load_permille: number(&shown["load_permille"])?,
            nonce: read(&shown["nonce"])?,
            count: number(&shown["count"])?,
        },
        place: number(&shown["place"])?,
        path: shown["path"].as_array()?.iter().map(hash).collect::<Option<Vec<_>>>()?,
        signature: BASE64.decode(shown["signature"].as_str()?).ok()?,
    })
}

pub(crate) fn read<T: std::str::FromStr>(value: &Value) -> Option<T> {
    value.as_str()?.parse().ok()
}

pub(crate) fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    T::try_from(value.as_u64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(n: u8) -> WorkerId {
        ciro_domain::PeerId([n; 32])
    }

    /// Worker 1 won with a cost of 500, although the others had lower costs.
    fn evidence(others: &[Fate]) -> Evidence {
        let offer = |n: u8, cost, fate| ScoredBid {
            worker: worker(n),
            terms: BidTerms {
                price: Price(1),
                expected_ms: 0,
                load_permille: 0,
                reputation: 500,
                rtt_us: None,
                preferred: true,
                near: Nearness::Apart,
            },
            cost,
            fate,
        };
        let others = (2..).zip(others).map(|(n, fate)| offer(n, 400, *fate));
        let offers = std::iter::once(offer(1, 500, Fate::Won)).chain(others).collect();
        Evidence { scale: Scale { price: Price(1), expected_ms: 1 }, bids: 4, offers, ..Evidence::default() }
    }

    fn line(cause: &str, attempt: u32, n: u8) -> Value {
        json!({ "cause": cause, "attempt": attempt, "worker_id": worker(n).to_string() })
    }

    #[test]
    fn better_bids_that_did_not_win_are_counted_by_reason() {
        let mut trusted = Trusted::default();
        assert_eq!(trusted.add(&evidence(&[]), 1, &[]), Ok(()));
        assert!(trusted.lines().is_empty(), "there was no better bid");
        let fates = [Fate::Elsewhere, Fate::HeldBack, Fate::Elsewhere];
        assert_eq!(trusted.add(&evidence(&fates), 1, &[]), Ok(()));
        assert_eq!(trusted, Trusted { elsewhere: 2, held_back: 1, ..Trusted::default() });
        assert!(trusted.lines()[0].contains("2 better bids were rejected"), "{:?}", trusted.lines());
    }

    #[test]
    fn an_earlier_failure_must_be_in_the_jobs_history() {
        let said = |attempt, history: &[Value]| {
            let mut trusted = Trusted::default();
            trusted.add(&evidence(&[Fate::LetDown]), attempt, history).map(|()| trusted.let_down)
        };
        let failed = [line("awarded", 1, 2), line("retry", 1, 2), line("awarded", 2, 1)];
        assert_eq!(said(2, &failed), Ok(0), "the history shows it");
        assert!(said(1, &failed).is_err(), "the worker failed only later");
        assert!(said(2, &[line("retry", 1, 3), line("awarded", 2, 1)]).is_err(), "a different worker failed");
        let long = vec![line("started", 9, 3); HISTORY_MAX];
        assert_eq!(said(9, &long), Ok(1), "the line may have been removed from the history");
    }
}
