//! Tests of each rule, and properties of all decisions.

use std::time::Duration;

use ciro_domain::Timestamp;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::{Block, Bounds, Transaction};
use proptest::prelude::*;

use super::*;

const RULES: Rules = Rules {
    resend: Duration::from_secs(10),
    retry: Duration::from_secs(1),
    replace: Duration::from_secs(60),
    patience: Duration::from_secs(3),
    long_patience: Duration::from_secs(30),
    lag: Duration::ZERO,
    watch_blocks: 10,
};

const NONCE: u64 = 7;

fn tracked_nonce(tries: u64) -> TrackedNonce {
    let try_ = |n: u64| Transaction {
        nonce: NONCE,
        hash: Felt::from(n),
        epoch: 1,
        lead: vec![],
        items: vec![],
        bounds: Bounds::default(),
    };
    let tries = (1..=tries).map(try_).collect();
    TrackedNonce {
        tries,
        prepared_at: Timestamp(0),
        prepared_index: 1,
        landed: None,
        landed_at: None,
        given_back: false,
    }
}

fn landed(confirmation: Confirmation, block: Option<u64>) -> Landed {
    let block = block.map(|number| Block { number, hash: Felt::from(number) });
    Landed { hash: Felt::from(1u64), block, confirmation, fee: 5, reverted: None, ids: vec![] }
}

fn reverted(landed: Landed) -> Landed {
    Landed { reverted: Some("SPEC_MISMATCH".into()), ..landed }
}

fn secs(secs: u64) -> Option<Duration> {
    Some(Duration::from_secs(secs))
}

fn answers(account_nonce: u64) -> ChainAnswers {
    ChainAnswers { account_nonce, ..ChainAnswers::default() }
}

/// A transaction that a node has, first and last sent this long ago.
fn sent(first: u64, last: u64) -> SendStatus {
    SendStatus { first_sent: secs(first), last_sent: secs(last), accepted: true, ..SendStatus::default() }
}

fn refused(refusal: TransactionRefusal, refusals: u32) -> SendStatus {
    SendStatus { accepted: false, refused: Some(refusal), refusals, ..sent(2, 2) }
}

#[test]
fn what_waits() {
    let never = SendStatus::default();
    let contradicted = |secs_: u64| SendStatus { contradicted: secs(secs_), ..sent(40, 2) };
    let unheard = |last| SendStatus { accepted: false, ..sent(last, last) };
    let gap = ChainAnswers { gap: true, ..answers(NONCE - 3) };
    let (orphan, unsent) = (ChainAnswers { orphan: true, ..answers(NONCE - 1) }, SendStatus { unsent: true, ..never });
    let there = ChainAnswers { found: Some(landed(Confirmation::Preconfirmed, None)), ..answers(NONCE + 1) };
    let arrived = Decision::Landed(Box::new(landed(Confirmation::Preconfirmed, None)));
    let most = TRIES_MAX as u64;
    let rows = [
        ("prepared, the sender died before it sent", 1, answers(NONCE), never, Decision::Send),
        ("its turn has not come, the others are in flight", 1, answers(NONCE - 1), never, Decision::Send),
        ("landed, and nobody told the log", 1, there.clone(), never, arrived.clone()),
        ("landed after all, whatever else", 1, there, contradicted(99), arrived),
        ("sent a moment ago", 1, answers(NONCE), sent(2, 2), Decision::Wait),
        ("transaction sent, but no answer received", 1, answers(NONCE), unheard(0), Decision::Wait),
        ("no answer heard for long, and it is not there", 1, answers(NONCE), unheard(1), Decision::Send),
        ("the mempool may have dropped it", 1, answers(NONCE), sent(12, 10), Decision::Send),
        ("does not land", 1, answers(NONCE), sent(60, 2), Decision::Replace),
        ("does not land, whatever it pays", most, answers(NONCE), sent(60, 2), Decision::Wait),
        ("does not land, and is dropped", most, answers(NONCE), sent(60, 10), Decision::Send),
        ("nobody took it, so paying more is no help", 1, answers(NONCE), unheard(60), Decision::Send),
        ("prices rose", 1, answers(NONCE), refused(TransactionRefusal::FeeTooLow, 1), Decision::Replace),
        ("prices rose again", 3, answers(NONCE), refused(TransactionRefusal::FeeTooLow, 1), Decision::Replace),
        (
            "prices rose again, before a block came",
            4,
            answers(NONCE),
            refused(TransactionRefusal::FeeTooLow, 1),
            Decision::Wait,
        ),
        (
            "prices rose for the last time",
            most,
            answers(NONCE),
            refused(TransactionRefusal::FeeTooLow, 1),
            Decision::Send,
        ),
        ("the account is empty", 1, answers(NONCE), refused(TransactionRefusal::Retryable, 9), Decision::Send),
        ("the nonce is said to be used", 1, answers(NONCE), refused(TransactionRefusal::NonceUsed, 1), Decision::Send),
        (
            "refused for good, perhaps by one node",
            1,
            answers(NONCE),
            refused(TransactionRefusal::Final, 2),
            Decision::Send,
        ),
        ("refused for good", 1, answers(NONCE), refused(TransactionRefusal::Final, 3), Decision::Abandon),
        ("another node may not have it yet", 1, answers(NONCE + 1), contradicted(2), Decision::Wait),
        ("somebody else used its nonce", 1, answers(NONCE + 1), contradicted(3), Decision::Abandon),
        (
            "somebody else used it before we sent",
            1,
            answers(NONCE + 1),
            SendStatus { contradicted: secs(3), ..never },
            Decision::Abandon,
        ),
        ("the chain went back behind the tracked nonces", 1, gap.clone(), contradicted(29), Decision::Wait),
        ("the chain stays behind the tracked nonces", 1, gap, contradicted(30), Decision::Abandon),
        ("never sent, and the one before it is given up", 1, orphan.clone(), unsent, Decision::Abandon),
        ("sent, and the one before it is given up", 1, orphan.clone(), sent(2, 2), Decision::Wait),
        ("one try of it was sent", 2, orphan, unsent, Decision::Send),
    ];
    for (what, tries, answers, status, decision) in rows {
        assert_eq!(RULES.for_pending(NONCE, &tracked_nonce(tries), &answers, &status), decision, "{what}");
    }
}

#[test]
fn what_landed() {
    use Confirmation::{AcceptedL1, AcceptedL2, Preconfirmed};
    let is = |landed: Landed| ChainAnswers { found: Some(landed), head: 100, ..answers(NONCE + 1) };
    let gone = |nonce| ChainAnswers { head: 100, ..answers(nonce) };
    let contradicted = |secs_: u64| SendStatus { contradicted: secs(secs_), ..SendStatus::default() };
    let (early, at_99, at_80) =
        (landed(Preconfirmed, None), landed(AcceptedL2, Some(99)), landed(AcceptedL2, Some(80)));
    let told = |landed: &Landed| Decision::Landed(Box::new(landed.clone()));
    let other_hash = Landed { hash: Felt::from(2u64), ..at_99.clone() };
    let final_ = landed(AcceptedL1, Some(99));
    let rows = [
        ("nothing new", &early, is(early.clone()), contradicted(0), Decision::Wait),
        ("its block is closed", &early, is(at_99.clone()), contradicted(0), told(&at_99)),
        ("another node lags", &at_99, is(early.clone()), contradicted(0), Decision::Wait),
        ("in another block now", &at_99, is(at_80.clone()), contradicted(0), Decision::Lost),
        ("accepted on L1", &at_99, is(final_.clone()), contradicted(0), told(&final_)),
        ("accepted on L1, and told", &final_, is(final_.clone()), contradicted(0), Decision::Close),
        ("deep enough", &at_80, is(at_80.clone()), contradicted(0), Decision::Close),
        ("not deep enough", &at_99, is(at_99.clone()), contradicted(0), Decision::Wait),
        ("another try landed after all", &at_99, is(other_hash), contradicted(0), Decision::Lost),
        ("came out otherwise the second time", &at_99, is(reverted(at_99.clone())), contradicted(0), Decision::Lost),
        ("its block was given up, or a node lags", &at_99, gone(NONCE), contradicted(2), Decision::Wait),
        ("its block was given up", &at_99, gone(NONCE), contradicted(3), Decision::Lost),
        ("unknown although its nonce is used", &at_99, gone(NONCE + 1), contradicted(3), Decision::Wait),
        ("another took its nonce in the new branch", &at_99, gone(NONCE + 1), contradicted(30), Decision::Lost),
    ];
    for (what, known, answers, status, decision) in rows {
        assert_eq!(RULES.for_landed(NONCE, known, &answers, &status), decision, "{what}");
    }
}

#[test]
fn a_closed_block_counts_as_lost_only_when_a_lagging_endpoint_would_have_it() {
    let rules = Rules { lag: Duration::from_secs(300), ..RULES };
    let (closed, open) = (landed(Confirmation::AcceptedL2, Some(9)), landed(Confirmation::Preconfirmed, None));
    for (known, since, decision) in
        [(&closed, 299, Decision::Wait), (&closed, 300, Decision::Lost), (&open, 3, Decision::Lost)]
    {
        let status = SendStatus { contradicted: secs(since), ..SendStatus::default() };
        assert_eq!(rules.for_landed(NONCE, known, &answers(NONCE), &status), decision);
    }
}

#[test]
fn a_reason_that_is_kept_cut_is_the_same() {
    let known = reverted(landed(Confirmation::Preconfirmed, None));
    let more = Landed { reverted: Some("longer: SPEC_MISMATCH".into()), ..landed(Confirmation::AcceptedL2, Some(9)) };
    let answers = ChainAnswers { found: Some(more), ..answers(NONCE + 1) };
    let Decision::Landed(told) = RULES.for_landed(NONCE, &known, &answers, &SendStatus::default()) else { panic!() };
    assert_eq!(told.reverted, known.reverted);
}

fn any_status() -> impl Strategy<Value = SendStatus> {
    let time = || proptest::option::of((0u64..200).prop_map(Duration::from_secs));
    let refusals = vec![
        TransactionRefusal::NonceUsed,
        TransactionRefusal::FeeTooLow,
        TransactionRefusal::Retryable,
        TransactionRefusal::Final,
    ];
    let refused = proptest::option::of(proptest::sample::select(refusals));
    (any::<bool>(), time(), time(), any::<bool>(), refused, 0u32..9, time()).prop_map(
        |(unsent, first_sent, last_sent, accepted, refused, refusals, contradicted)| SendStatus {
            unsent,
            first_sent,
            last_sent,
            accepted,
            refused,
            refusals,
            contradicted,
        },
    )
}

proptest! {
    #[test]
    fn what_is_there_is_never_given_up_and_what_is_not_is_never_told(
        tries in 1u64..9, nonce in 0u64..20, gap: bool, orphan: bool, there: bool, status in any_status(),
    ) {
        let found = there.then(|| landed(Confirmation::Preconfirmed, None));
        let answers = ChainAnswers { account_nonce: nonce, found, gap, orphan, head: 0 };
        let decision = RULES.for_pending(NONCE, &tracked_nonce(tries), &answers, &status);
        prop_assert_eq!(matches!(decision, Decision::Landed(_)), there);
        prop_assert!(!matches!(decision, Decision::Lost | Decision::Close));
        // Nothing is sent again for a used nonce, and a transaction that may still land is given up only for good
        // reasons.
        if nonce > NONCE {
            prop_assert!(!matches!(decision, Decision::Send | Decision::Replace));
        }
        if decision == Decision::Abandon && nonce <= NONCE && !gap && !(orphan && status.unsent) {
            prop_assert_eq!(status.refused, Some(TransactionRefusal::Final));
        }
        if decision == Decision::Replace {
            prop_assert!(tries < TRIES_MAX as u64);
        }
    }
}
