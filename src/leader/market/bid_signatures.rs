//! Signed answers to announcements.
//!
//! The signature of a gossip message protects only its transport. The signatures here are stored:
//! an award keeps its winner's, so that anybody can verify the bid later.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::WorkerId;
use ciro_domain::market::auction::{self, Bid, Win};
use ciro_domain::market::bid_proof;
use ciro_domain::market::refusal::AwardRefusal;
use ciro_mesh as mesh;

use super::awards::Awards;
use super::round::Round;
use super::sieve::Sifted;

/// Awards the jobs, and attaches to each award the winner's signature of its bid. Only winners' signatures are checked;
/// a worker without a valid one is excluded, and the round is awarded again.
pub(super) fn award(
    round: &Round,
    bids: &mut Sifted,
    answers: &BTreeMap<WorkerId, proto::Bids>,
    blame: &mut dyn FnMut(WorkerId),
) -> Vec<Win> {
    let mut signed = BTreeMap::new();
    loop {
        let Awards { mut wins, dropped } = round.award(&bids.kept);
        let mut forgers = BTreeSet::new();
        for win in &mut wins {
            let answer = signed.entry(win.worker).or_insert_with(|| VerifiedBids::check(win.worker, answers));
            win.evidence.proof = answer.as_ref().and_then(|answer| answer.proof(win)).map(Box::new);
            if win.evidence.proof.is_none() {
                forgers.insert(win.worker);
            }
        }
        if forgers.is_empty() {
            bids.dropped = dropped;
            return wins;
        }
        let unsigned = bids.kept.extract_if(.., |bid| forgers.contains(&bid.worker));
        bids.refused.extend(unsigned.map(|bid| (bid, AwardRefusal::Unsigned)));
        forgers.into_iter().for_each(&mut *blame);
    }
}

/// The awards from which the log learns that jobs lack money. They take no room, but are valid if a credit comes first.
pub(super) fn unpayable(round: &Round, bids: &Sifted, answers: &BTreeMap<WorkerId, proto::Bids>) -> Vec<Win> {
    let signed = |bid: &Bid| {
        let job = round.jobs.iter().find(|job| job.id == bid.job)?;
        let mut win = auction::award(&[job], std::slice::from_ref(bid), &round.bidders()).pop()?;
        win.evidence.proof = Some(VerifiedBids::check(win.worker, answers)?.proof(&win)?.into());
        Some(win)
    };
    bids.unpayable.values().filter_map(signed).collect()
}

/// A worker's answer with a valid signature.
struct VerifiedBids<'a> {
    answer: &'a proto::Bids,
    tree: bid_proof::Tree,
}

impl<'a> VerifiedBids<'a> {
    /// `None`: there is no answer, or it is not signed by `worker`.
    pub fn check(worker: WorkerId, answers: &'a BTreeMap<WorkerId, proto::Bids>) -> Option<Self> {
        let answer = answers.get(&worker)?;
        let tree = wire::bids_tree(answer)?;
        let statement = wire::bids_head(answer).statement(&tree.root());
        mesh::verify(worker, &statement, &answer.signature).then_some(Self { answer, tree })
    }

    /// The proof that the winning bid is among those signed.
    pub fn proof(&self, win: &Win) -> Option<bid_proof::Proof> {
        let won = |bid: &proto::Bid| *bid.job == win.job.0 && bid.attempt == win.attempt;
        let place = self.answer.bids.iter().position(won)?;
        Some(bid_proof::Proof {
            head: wire::bids_head(self.answer),
            place: u32::try_from(place).ok()?,
            path: self.tree.path(place),
            signature: self.answer.signature.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::market::auction::Evidence;
    use ciro_domain::{JobId, Price};
    use ciro_mesh::Identity;

    use super::*;

    fn answer(signer: &Identity) -> proto::Bids {
        let bid = |n: u8| proto::Bid {
            job: bytes::Bytes::copy_from_slice(&[n; 16]),
            attempt: 1,
            price: wire::price_to_bytes(Price(n.into())),
            expected_ms: 3,
            ..Default::default()
        };
        let mut bids = proto::Bids { term: 1, seq: 2, room: 9, bids: (0..5).map(bid).collect(), ..Default::default() };
        bids.signature = signer.sign(&wire::signed_bids(&bids).unwrap()).into();
        bids
    }

    #[test]
    fn the_proof_of_a_win_is_what_its_worker_signed() {
        let worker = Identity::from_secret([1; 32]);
        let answers = BTreeMap::from([(worker.id(), answer(&worker))]);
        let signed = VerifiedBids::check(worker.id(), &answers).expect("it is signed");
        let evidence = Evidence::default();
        let win = Win {
            job: JobId([3; 16]),
            attempt: 1,
            worker: worker.id(),
            price: Price(3),
            hourly_part: Price(0),
            evidence,
        };
        let proof = signed.proof(&win).expect("it is among the bids");
        let leaf = bid_proof::Leaf { job: win.job, attempt: 1, price: Price(3), expected_ms: 3 };
        let holds = |leaf| mesh::verify(worker.id(), &proof.statement(leaf).unwrap(), &proof.signature);
        assert!(holds(&leaf));
        assert!(!holds(&bid_proof::Leaf { price: Price(2), ..leaf }), "another price");
    }

    #[test]
    fn an_answer_that_another_signed_is_none() {
        let (worker, other) = (Identity::from_secret([1; 32]), Identity::from_secret([2; 32]));
        assert!(VerifiedBids::check(worker.id(), &BTreeMap::from([(worker.id(), answer(&other))])).is_none());
        assert!(VerifiedBids::check(worker.id(), &BTreeMap::new()).is_none());
    }
}
