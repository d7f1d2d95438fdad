//! `job verify-award`: checks an award locally, from the data that any node returns.
//!
//! Only the job's terms are taken from the node without a check. The costs are computed again, the winner is compared
//! with the other bids, and the winner's signature is checked against its bid. Why a better bid was passed over is
//! known only from the leader, unless the job's history shows it. The command reports how many such bids there are.
//! The expected bills of a ranking are the leader's word too.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_bodies::award::{
    AwardBody, EvidenceBody, OfferBody, PlaceBody, ProofBody, RankingBody, TermsBody, WeightsBody, score,
};
use ciro_bodies::explanation::Explanation;
use ciro_bodies::job::JobBody;
use ciro_bodies::job_events::TransitionBody;
use ciro_domain::jobs::job::{Cause, HISTORY_MAX};
use ciro_domain::market::auction::{self, Evidence, Fate, ScoredBid};
use ciro_domain::market::bid_proof::{Head, Leaf, Proof};
use ciro_domain::market::price_limit::Escalation;
use ciro_domain::market::ranking::{BillScale, Bills, RankedBid, Ranking, units};
use ciro_domain::market::score::{BidTerms, Nearness, Policy, Scale, Weights};
use ciro_domain::state::LIMITS;
use ciro_domain::{JobId, Price, WorkerId};
use ciro_mesh as mesh;
use ciro_submission::escalation::EscalationBody;
use ciro_submission::json_format::parse_time;
use serde_json::json;

use crate::Remote;
use crate::connection::client::{Client, fresh, job_path};
use crate::connection::typed::Typed;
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
    let job = client.job(id).await?;
    let explained: Typed<Explanation> = client.read(&fresh(&format!("{}/explain", job_path(id)))).await?;
    let awards = explained.awards.as_deref().unwrap_or(explained.award.as_slice());
    if awards.iter().all(|award| award.evidence.is_none()) {
        return Err(Failure::new(
            Kind::Failed,
            format!(
                "there is no evidence of an award of job {id}: the job was never awarded, or ended too long ago (only \
                 the newest finished jobs keep it, {} MiB in total)",
                LIMITS.evidence_bytes >> 20
            ),
        ));
    }
    let mut trusted = Trusted { left_out: explained.bids_left_out.into(), ..Trusted::default() };
    let judged = awards
        .iter()
        .filter(|award| award.evidence.is_some())
        .try_for_each(|award| trusted.add(&judge(&terms_of(&job, award)?, award)?, award.attempt, &explained.history));
    if remote.json {
        let verdict = judged.as_ref().err();
        let (award, awards) = (&explained.raw["award"], &explained.raw["awards"]);
        output::json(&json!({
            "job_id": id,
            "verified": verdict.is_none(),
            "reason": verdict,
            "on_the_leaders_word": trusted,
            "award": award,
            "awards": awards,
        }))?;
    } else {
        for award in awards {
            output::list_of(award.evidence.as_ref().map_or(&[][..], |evidence| &evidence.offers), COLUMNS)?;
            if let Some(ranking) = &award.ranking {
                output::line("\nThe ranking by expected bills, which has decided:")?;
                output::list_of(&ranking.places, RANKING_COLUMNS)?;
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
    fn add(&mut self, evidence: &Evidence, attempt: u32, history: &[TransitionBody]) -> Result<(), String> {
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
fn has_let_down(history: &[TransitionBody], attempt: u32, worker: WorkerId) -> bool {
    let cause = |line: &TransitionBody| Cause::ALL.into_iter().find(|known| line.cause.0 == known.as_str());
    let mut before = history.iter().take_while(|line| cause(line) != Some(Cause::Awarded) || line.attempt != attempt);
    let worker = Some(worker.to_string());
    before.any(|line| line.worker_id == worker && cause(line).is_some_and(Cause::counts_against_worker))
}

fn invalid(what: &str) -> String {
    format!("the node's answer has no valid {what}")
}

fn terms_of(job: &JobBody, award: &AwardBody) -> Result<AwardTerms, String> {
    let most = job.max_price.as_deref().and_then(read);
    let max_price = ceiling(most, job.price_escalation.as_ref(), &job.queued_at, award);
    Ok(AwardTerms {
        job: read(&job.id).ok_or_else(|| invalid("id"))?,
        max_price: max_price.ok_or_else(|| invalid("price_escalation"))?,
        weights: weights(&job.policy, job.weights.as_ref()).ok_or_else(|| invalid("policy"))?,
    })
}

/// Checks that an award follows from its evidence and that the winner signed its bid. Returns the evidence.
pub(crate) fn judge(deal: &AwardTerms, award: &AwardBody) -> Result<Evidence, String> {
    let worker: WorkerId = read(&award.worker_id).ok_or_else(|| invalid("worker_id"))?;
    let price: Price = read(&award.price).ok_or_else(|| invalid("price"))?;
    let shown = award.evidence.as_ref().ok_or_else(|| invalid("evidence"))?;
    let mut evidence = evidence(shown).ok_or_else(|| invalid("evidence"))?;
    auction::verify(deal.max_price, &deal.weights, worker, price, &evidence)?;
    if let Some(shown) = &award.ranking {
        let ranking = ranking(shown).ok_or_else(|| invalid("ranking"))?;
        ranking.verify(&deal.weights, &evidence)?;
        evidence.ranking = Some(ranking);
    }
    if shown.offers.iter().any(|offer| offer.score != score(offer.cost)) {
        return Err("a score does not match the cost of its bid".to_owned());
    }
    let terms = evidence.offers.first().map(|offer| offer.terms).ok_or_else(|| invalid("terms"))?;
    let leaf = Leaf { job: deal.job, attempt: award.attempt, price: terms.price, expected_ms: terms.expected_ms };
    let proof = evidence.proof.as_deref().ok_or("the proof that the winner signed its bid is missing")?;
    let statement = proof.statement(&leaf).ok_or("the proof does not match the winner's bid")?;
    if mesh::verify(worker, &statement, &proof.signature) {
        return Ok(evidence);
    }
    Err("the winner did not sign this bid".to_owned())
}

/// The highest price that the job offered when it was awarded. `Some(None)` if it accepted any price.
pub(crate) fn ceiling(
    max_price: Option<Price>,
    escalation: Option<&EscalationBody>,
    queued_at: &str,
    award: &AwardBody,
) -> Option<Option<Price>> {
    let Some((most, shown)) = max_price.zip(escalation) else { return Some(max_price) };
    let escalation = Escalation { start: read(&shown.start)?, step: read(&shown.step)?, every_secs: shown.every_secs };
    let waited_ms = parse_time(&award.assigned_at)?.0.checked_sub(parse_time(queued_at)?.0)?;
    Some(Some(escalation.ceiling(most, waited_ms)))
}

pub(crate) fn weights(policy: &str, own: Option<&WeightsBody>) -> Option<Weights> {
    let Some(&WeightsBody { price, time, reputation, load, distance }) = own else {
        return Policy::ALL.into_iter().find(|known| known.as_str() == policy).map(Policy::weights);
    };
    Some(Weights { price, time, reputation, load, distance })
}

fn evidence(shown: &EvidenceBody) -> Option<Evidence> {
    Some(Evidence {
        scale: Scale { price: read(&shown.scale.price)?, expected_ms: shown.scale.expected_ms },
        bids: shown.bids,
        offers: shown.offers.iter().map(offer).collect::<Option<_>>()?,
        proof: shown.proof.as_ref().and_then(proof).map(Box::new),
        ..Evidence::default()
    })
}

fn offer(shown: &OfferBody) -> Option<ScoredBid> {
    let (worker, terms) = terms(&shown.terms)?;
    Some(ScoredBid { worker, terms, cost: shown.cost, fate: fate(&shown.fate)? })
}

fn ranking(shown: &RankingBody) -> Option<Ranking> {
    let scale = BillScale { lowest: read(&shown.lowest_millionths)?, has_free_bid: shown.has_free_bid };
    Some(Ranking { scale, bids: shown.places.iter().map(place).collect::<Option<_>>()? })
}

/// The expected bill decides nothing, so it is not read.
fn place(shown: &PlaceBody) -> Option<RankedBid> {
    let (worker, terms) = terms(&shown.terms)?;
    let scored = read(&shown.scored_millionths).filter(|it| read(&shown.scored_bill) == Some(units(*it)))?;
    let bills = Bills { expected: 0, scored };
    Some(RankedBid { worker, terms, bills, cost: shown.rank_cost, fate: fate(&shown.fate)? })
}

fn fate(shown: &str) -> Option<Fate> {
    Fate::ALL.into_iter().find(|known| known.as_str() == shown)
}

fn terms(shown: &TermsBody) -> Option<(WorkerId, BidTerms)> {
    let TermsBody { expected_ms, load_permille, reputation, rtt_us, preferred, .. } = *shown;
    let near = Nearness::ALL.into_iter().find(|known| shown.near == known.as_str())?;
    let price = read(&shown.price)?;
    Some((read(&shown.worker_id)?, BidTerms { price, expected_ms, load_permille, reputation, rtt_us, preferred, near }))
}

fn proof(shown: &ProofBody) -> Option<Proof> {
    let ProofBody { term, seq, room, load_permille, count, place, .. } = *shown;
    let hash = |text: &String| hex::decode(text.strip_prefix("0x")?).ok()?.try_into().ok();
    Some(Proof {
        head: Head { term, seq, room, load_permille, nonce: read(&shown.nonce)?, count },
        place,
        path: shown.path.iter().map(hash).collect::<Option<Vec<_>>>()?,
        signature: BASE64.decode(&shown.signature).ok()?,
    })
}

fn read<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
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

    fn line(cause: &str, attempt: u32, n: u8) -> TransitionBody {
        Typed::of(json!({ "cause": cause, "attempt": attempt, "worker_id": worker(n).to_string() })).unwrap().body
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
        let said = |attempt, history: &[TransitionBody]| {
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
