//! Tests of settlement: planning, outcomes, and what a new leader finds.

use super::fixture::{SMALL, check, complete, job, register, reread, spec, submit, worker};
use crate::apply::Position;
use crate::basics::feature_level::ACCESS;
use crate::basics::felt::{Felt, U256};
use crate::basics::ids::{JobId, Price};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Command, LogEntry, Rejection, Reply};
use crate::jobs::job::{JobState, Source};
use crate::journal::Sink;
use crate::money::chain::{
    Block, Bounds, Call, ChainCommand, Confirmation, FELTS_MAX, JobStage, Landed, PENDING_MAX, Payment, Policy,
    SettlementTarget, SettlementTerms, Stage, SubmittedJob, TRACKED_MAX, Transaction,
};
use crate::state::State;

pub(super) fn felt(n: u64) -> Felt {
    Felt::from(n)
}

pub(super) fn target(n: u64) -> SettlementTarget {
    SettlementTarget { chain_id: Felt::short(b"SN_TEST").unwrap(), contract: felt(n), account: felt(7) }
}

pub(super) fn item(seq: u64, job: JobId, stage: Stage) -> JobStage {
    let call = Call { to: felt(1), selector: felt(2), calldata: vec![felt(seq)] };
    JobStage { seq, job, stage, calls: vec![call], payees: vec![] }
}

pub(super) fn transaction(nonce: u64, hash: u64, epoch: u64, items: Vec<JobStage>) -> Transaction {
    Transaction { nonce, hash: felt(hash), epoch, lead: vec![], items, bounds: Bounds::default() }
}

pub(super) fn landed(hash: u64, confirmation: Confirmation, reverted: Option<&str>) -> Landed {
    let block = Some(Block { number: hash, hash: felt(1_000 + hash) });
    Landed { hash: felt(hash), block, confirmation, fee: 10, reverted: reverted.map(Into::into), ids: vec![] }
}

/// A state with settlement, to which commands are applied.
pub(super) struct Cluster(pub State);

impl Cluster {
    /// A cluster whose leader has claimed an epoch.
    pub fn new() -> Self {
        let mut cluster = Self(State::within(SMALL));
        assert_eq!(cluster.act(ChainCommand::RaiseEpoch { target: target(1), least: 0 }), Ok(Applied::Epoch(1)));
        cluster
    }

    pub fn apply(&mut self, command: Command) -> Reply {
        let position = Position { index: self.0.applied() + 1, term: 1 };
        let record = LogEntry { at: Timestamp(1_000 + position.index), commands: vec![command] };
        let reply = self.0.apply(position, &record).remove(0);
        check(&reread(&self.0));
        reply
    }

    pub fn act(&mut self, act: ChainCommand) -> Reply {
        self.apply(Command::Chain(act))
    }

    /// Submits a job with settlement. Returns the number of its journal entry.
    pub fn submit(&mut self, id: JobId, policy: Policy) -> u64 {
        self.submit_with(id, SettlementTerms { policy, confirmation: Confirmation::AcceptedL2 })
    }

    fn submit_with(&mut self, id: JobId, terms: SettlementTerms) -> u64 {
        let mut spec = spec(b"x");
        spec.max_price = Some(Price(100));
        spec.settlement = Some(terms);
        assert_eq!(self.apply(submit(id, spec, b"x")), Ok(Applied::Submitted { job: id, created: true }));
        self.last()
    }

    pub fn last(&self) -> u64 {
        self.0.journal().last_seq()
    }

    pub fn prepare(&mut self, nonce: u64, hash: u64, items: Vec<JobStage>) -> Reply {
        let (epoch, through) = (self.0.chain().epoch(), self.last());
        self.act(ChainCommand::Prepare { transaction: Box::new(transaction(nonce, hash, epoch, items)), through })
    }

    pub fn land(&mut self, nonce: u64, landed: Landed) -> Reply {
        self.act(ChainCommand::Landed { nonce, landed: Box::new(landed) })
    }

    fn link(&self, id: JobId, stage: Stage) -> Option<(Felt, Option<Confirmation>)> {
        let settlement = self.0.chain().settlement(id)?;
        settlement.links.iter().find(|link| link.stage == stage).map(|link| (link.hash, link.confirmation))
    }
}

#[test]
fn a_planned_transaction_is_found_by_the_next_leader_and_counted_once() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    assert!(cluster.prepare(5, 50, vec![item(seq, job(1), Stage::Register)]).is_ok());
    assert_eq!(cluster.0.journal().cursor(Sink::Chain), Some(seq), "the entry was planned");
    assert_eq!(cluster.link(job(1), Stage::Register), Some((felt(50), None)));
    // The leader dies. The next one claims an epoch and finds the transaction in flight.
    assert_eq!(cluster.act(ChainCommand::RaiseEpoch { target: target(1), least: 9 }), Ok(Applied::Epoch(9)));
    let (nonce, tracked_nonce) = cluster.0.chain().pending().next().unwrap();
    assert_eq!((nonce, tracked_nonce.newest().unwrap().hash, tracked_nonce.newest().unwrap().epoch), (5, felt(50), 1));
    for _ in 0..2 {
        assert!(cluster.land(5, landed(50, Confirmation::AcceptedL2, None)).is_ok());
    }
    let totals = cluster.0.chain().totals();
    assert_eq!((totals.succeeded, totals.calls, totals.fees), (1, 1, 10));
    assert_eq!(cluster.link(job(1), Stage::Register), Some((felt(50), Some(Confirmation::AcceptedL2))));
    let settlement = cluster.0.chain().settlement(job(1)).unwrap();
    assert_eq!(settlement.chain_job, Some(U256::of(job(1))));
}

#[test]
fn a_journal_entry_is_planned_once() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    let register = || vec![item(seq, job(1), Stage::Register)];
    assert!(cluster.prepare(0, 1, register()).is_ok());
    assert!(matches!(cluster.prepare(1, 2, register()), Err(Rejection::NotPlanned(_))));
    let beyond = item(cluster.last() + 1, job(1), Stage::Assign);
    assert!(matches!(cluster.prepare(1, 2, vec![beyond]), Err(Rejection::NotPlanned(_))));
}

#[test]
fn a_deposed_leader_cannot_plan_transactions() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    cluster.act(ChainCommand::RaiseEpoch { target: target(1), least: 0 }).unwrap();
    let old = Box::new(transaction(0, 1, 1, vec![item(seq, job(1), Stage::Register)]));
    let refused = cluster.act(ChainCommand::Prepare { transaction: old, through: seq });
    assert_eq!(refused, Err(Rejection::StaleEpoch { sent: 1, current: 2 }));
}

#[test]
fn nonces_are_planned_in_order_and_a_replacement_has_the_same_items() {
    let mut cluster = Cluster::new();
    let first = cluster.submit(job(1), Policy::SettleLater);
    let second = cluster.submit(job(2), Policy::SettleLater);
    let items = |seq, id| vec![item(seq, id, Stage::Register)];
    assert!(
        cluster
            .act(ChainCommand::Prepare {
                transaction: Box::new(transaction(3, 1, 1, items(first, job(1)))),
                through: first
            })
            .is_ok()
    );
    assert!(matches!(cluster.prepare(5, 2, items(second, job(2))), Err(Rejection::NotPlanned(_))), "4 is next");
    assert!(matches!(cluster.prepare(3, 2, items(second, job(2))), Err(Rejection::NotPlanned(_))), "3 is for job 1");
    assert!(cluster.prepare(3, 2, items(first, job(1))).is_ok());
    assert_eq!(cluster.0.chain().tracked_nonce(3).unwrap().tries.len(), 2);
    // The first of the two transactions lands after all.
    assert!(cluster.land(3, landed(1, Confirmation::AcceptedL2, None)).is_ok());
    assert_eq!(cluster.link(job(1), Stage::Register), Some((felt(1), Some(Confirmation::AcceptedL2))));
    assert!(matches!(cluster.land(3, landed(2, Confirmation::AcceptedL2, None)), Err(Rejection::NotPlanned(_))));
}

#[test]
fn a_job_that_requires_registration_waits_for_the_requested_confirmation() {
    let mut cluster = Cluster::new();
    cluster.apply(register(worker(1), 4)).unwrap();
    let award =
        |id| Command::Assign { job: id, attempt: 1, worker: worker(1), price: Price(1), lease_ms: 99, evidence: None };
    let (early, late) = (job(1), job(2));
    let asked = [(early, Confirmation::Preconfirmed), (late, Confirmation::AcceptedL2)];
    let items = asked.map(|(id, confirmation)| {
        let terms = SettlementTerms { policy: Policy::RegisterBeforeDistribution, confirmation };
        item(cluster.submit_with(id, terms), id, Stage::Register)
    });
    for id in [early, late] {
        assert!(matches!(cluster.apply(award(id)), Err(Rejection::NotOpen { .. })));
    }
    cluster.prepare(0, 1, items.to_vec()).unwrap();
    cluster.land(0, landed(1, Confirmation::Preconfirmed, None)).unwrap();
    assert!(cluster.apply(award(early)).is_ok(), "preconfirmation was requested");
    assert!(matches!(cluster.apply(award(late)), Err(Rejection::NotOpen { .. })), "preconfirmed is not enough");
    cluster.land(0, landed(1, Confirmation::AcceptedL2, None)).unwrap();
    assert!(cluster.apply(award(late)).is_ok());
}

/// Jobs 1 and 2 wait for acceptance on L1, job 3 does not. Each is registered in its own block, whose transaction
/// is not watched any more.
fn registered_long_ago() -> Cluster {
    let mut cluster = Cluster::new();
    for n in 1..=3 {
        let confirmation = if n < 3 { Confirmation::AcceptedL1 } else { Confirmation::AcceptedL2 };
        let terms = SettlementTerms { policy: Policy::RegisterBeforeDistribution, confirmation };
        let seq = cluster.submit_with(job(n), terms);
        let nonce = u64::from(n);
        cluster.prepare(nonce, nonce, vec![item(seq, job(n), Stage::Register)]).unwrap();
        cluster.land(nonce, landed(nonce, Confirmation::AcceptedL2, None)).unwrap();
        cluster.act(ChainCommand::Close { nonce }).unwrap();
    }
    cluster
}

fn block(number: u64) -> Block {
    Block { number, hash: felt(1_000 + number) }
}

#[test]
fn a_job_that_waits_for_l1_is_open_when_its_block_is_accepted_there() {
    let mut cluster = registered_long_ago();
    let waiting = |cluster: &Cluster| (1..=3).map(|n| cluster.0.job(job(n)).unwrap().awaits_chain).collect::<Vec<_>>();
    assert_eq!(waiting(&cluster), [true, true, false]);
    let awaited =
        |cluster: &Cluster| (cluster.0.chain().next_for_l1(None), cluster.0.chain().next_for_l1(Some(block(1))));
    assert_eq!(awaited(&cluster), (Some(block(1)), Some(block(2))), "job 3 does not wait for L1");

    assert_eq!(cluster.act(ChainCommand::AcceptedL1 { blocks: vec![block(1), block(3)] }), Ok(Applied::ChainUpdated));
    assert_eq!(waiting(&cluster), [false, true, false]);
    assert_eq!(cluster.link(job(1), Stage::Register), Some((felt(1), Some(Confirmation::AcceptedL1))));
    assert_eq!(cluster.link(job(2), Stage::Register), Some((felt(2), Some(Confirmation::AcceptedL2))));
    assert_eq!(awaited(&cluster), (Some(block(2)), Some(block(2))));
    assert_eq!(cluster.act(ChainCommand::AcceptedL1 { blocks: vec![block(1)] }), Ok(Applied::Unchanged));
}

#[test]
fn a_transaction_in_an_abandoned_block_is_not_accepted_with_the_block_that_replaced_it() {
    let mut cluster = registered_long_ago();
    let instead = Block { hash: felt(9), ..block(2) };
    assert_eq!(cluster.act(ChainCommand::AcceptedL1 { blocks: vec![instead] }), Ok(Applied::Unchanged));
    assert!(cluster.0.job(job(2)).unwrap().awaits_chain);

    // A transaction that was lost does not count until it is in a block again.
    let terms = SettlementTerms { policy: Policy::SettleLater, confirmation: Confirmation::AcceptedL1 };
    let seq = cluster.submit_with(job(4), terms);
    cluster.prepare(4, 4, vec![item(seq, job(4), Stage::Register)]).unwrap();
    cluster.land(4, landed(4, Confirmation::AcceptedL2, None)).unwrap();
    cluster.act(ChainCommand::Lost { nonce: 4 }).unwrap();
    assert_eq!(cluster.act(ChainCommand::AcceptedL1 { blocks: vec![block(4)] }), Ok(Applied::Unchanged));
    let again = Landed { block: Some(block(7)), ..landed(4, Confirmation::AcceptedL2, None) };
    cluster.land(4, again).unwrap();
    assert_eq!(cluster.act(ChainCommand::AcceptedL1 { blocks: vec![block(7)] }), Ok(Applied::ChainUpdated));
    assert_eq!(cluster.link(job(4), Stage::Register), Some((felt(4), Some(Confirmation::AcceptedL1))));
}

#[test]
fn a_transaction_counts_as_in_flight_until_its_block_is_closed() {
    let mut cluster = Cluster::new();
    let last = u8::try_from(TRACKED_MAX).unwrap();
    for n in 0..last {
        let (seq, nonce) = (cluster.submit(job(n), Policy::SettleLater), u64::from(n));
        cluster.prepare(nonce, nonce, vec![item(seq, job(n), Stage::Register)]).unwrap();
        cluster.land(nonce, landed(nonce, Confirmation::Preconfirmed, None)).unwrap();
        cluster.apply(Command::Cancel { job: job(n), reason: String::new() }).unwrap();
    }
    let (seq, nonce) = (cluster.submit(job(last), Policy::SettleLater), u64::from(last));
    let items = vec![item(seq, job(last), Stage::Register)];
    assert!(matches!(cluster.prepare(nonce, nonce, items.clone()), Err(Rejection::NotPlanned(_))));
    cluster.land(1, landed(1, Confirmation::AcceptedL2, None)).unwrap();
    cluster.prepare(nonce, nonce, items).unwrap();
    let open: Vec<u64> = cluster.0.chain().tracked().map(|(nonce, _)| nonce).take(2).collect();
    assert_eq!(open, [0, 2], "the first block may still be abandoned");
}

#[test]
fn reverted_items_are_planned_again_except_the_cause_which_is_parked() {
    let mut cluster = Cluster::new();
    let first = cluster.submit(job(1), Policy::SettleLater);
    let second = cluster.submit(job(2), Policy::RegisterBeforeDistribution);
    let items = vec![item(first, job(1), Stage::Register), item(second, job(2), Stage::Register)];
    cluster.prepare(0, 1, items.clone()).unwrap();
    cluster.land(0, landed(1, Confirmation::AcceptedL2, Some("… ('SPEC_MISMATCH')"))).unwrap();
    assert_eq!(cluster.0.chain().retries_len(), 2);
    assert_eq!(cluster.0.chain().totals().reasons.get("SPEC_MISMATCH"), Some(&1));
    let through = cluster.last();
    let parked = vec![items[1].clone().parking("spec_mismatch", "other arguments")];
    cluster.act(ChainCommand::Park { parked, through }).unwrap();
    // The job never ran, so nothing is owed.
    let failed = cluster.0.job(job(2)).unwrap();
    assert_eq!((failed.state, failed.error.as_ref().unwrap().code.as_str()), (JobState::Failed, "registration_failed"));
    assert!(cluster.0.chain().is_parked(job(2)));
    cluster.prepare(1, 2, items[..1].to_vec()).unwrap();
    cluster.land(1, landed(2, Confirmation::AcceptedL2, None)).unwrap();
    assert_eq!(cluster.0.chain().retries_len(), 0);
    assert_eq!(cluster.act(ChainCommand::Retry { seq: second }), Ok(Applied::Letter { letter: second }));
    assert_eq!((cluster.0.chain().retries_len(), cluster.0.chain().is_parked(job(2))), (1, false));
    assert_eq!(cluster.act(ChainCommand::Drop { seq: second }), Err(Rejection::UnknownLetter(second)));
}

#[test]
fn the_number_of_transactions_in_flight_is_limited() {
    let mut cluster = Cluster::new();
    for n in 0..=u8::try_from(PENDING_MAX).unwrap() {
        let seq = cluster.submit(job(n), Policy::SettleLater);
        let prepared = cluster.prepare(n.into(), n.into(), vec![item(seq, job(n), Stage::Register)]);
        assert_eq!(prepared.is_ok(), usize::from(n) < PENDING_MAX, "{prepared:?}");
        cluster.apply(Command::Cancel { job: job(n), reason: String::new() }).unwrap();
    }
}

#[test]
fn a_job_whose_registration_was_dropped_cannot_be_retried() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::RegisterBeforeDistribution);
    let register = item(seq, job(1), Stage::Register);
    cluster.prepare(0, 1, vec![register.clone()]).unwrap();
    cluster.land(0, landed(1, Confirmation::AcceptedL2, Some("… ('SPEC_MISMATCH')"))).unwrap();
    let through = cluster.last();
    cluster.act(ChainCommand::Park { parked: vec![register.parking("spec_mismatch", "why")], through }).unwrap();
    cluster.act(ChainCommand::Drop { seq }).unwrap();
    assert_eq!(cluster.0.chain().tracked().count(), 1, "the transaction that reverted is still known");
    assert!(matches!(cluster.apply(Command::Retry { job: job(1) }), Err(Rejection::NotPlanned(_))));
}

#[test]
fn transactions_of_an_aborted_block_are_in_flight_again() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    cluster.prepare(0, 1, vec![item(seq, job(1), Stage::Register)]).unwrap();
    cluster.land(0, landed(1, Confirmation::AcceptedL2, None)).unwrap();
    let counted = (cluster.0.chain().totals().clone(), cluster.0.chain().spent_in_hour(0));
    assert_eq!((counted.0.succeeded, counted.1), (1, 10));
    cluster.act(ChainCommand::Lost { nonce: 0 }).unwrap();
    assert_eq!(cluster.0.chain().pending().count(), 1);
    assert_eq!(cluster.link(job(1), Stage::Register), Some((felt(1), None)));
    cluster.land(0, landed(1, Confirmation::AcceptedL1, None)).unwrap();
    assert_eq!(
        (cluster.0.chain().totals().clone(), cluster.0.chain().spent_in_hour(0)),
        counted,
        "the transaction is counted once"
    );
    cluster.act(ChainCommand::Close { nonce: 0 }).unwrap();
    assert_eq!((cluster.0.chain().tracked().count(), cluster.0.chain().recent_after(None).count()), (0, 1));
}

#[test]
fn items_of_a_finished_transaction_are_planned_again_once_if_it_vanished() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    let items = vec![JobStage { payees: vec![(worker(1), felt(9))], ..item(seq, job(1), Stage::Register) }];
    cluster.prepare(0, 1, items.clone()).unwrap();
    cluster.land(0, landed(1, Confirmation::AcceptedL2, None)).unwrap();
    let replan = |hash| ChainCommand::Replan { transaction: felt(hash), items: items.clone() };
    assert!(matches!(cluster.act(replan(1)), Err(Rejection::Invalid(_))), "the feature level is too low");
    cluster.apply(Command::RaiseLevel { to: ACCESS }).unwrap();
    assert_eq!(cluster.act(replan(1)), Ok(Applied::Unchanged), "a tracked one is sent again as it is");
    cluster.act(ChainCommand::Close { nonce: 0 }).unwrap();
    let replies = [2, 1, 1].map(|hash| cluster.act(replan(hash)));
    assert_eq!(replies, [Applied::Unchanged, Applied::ChainUpdated, Applied::Unchanged].map(Ok));
    assert_eq!((cluster.0.chain().retries_len(), cluster.link(job(1), Stage::Register)), (1, Some((felt(1), None))));
    cluster.act(ChainCommand::ForgetPayees).unwrap();
    assert_eq!(cluster.0.chain().payee(worker(1)), None);
    assert!(cluster.prepare(0, 2, items).is_ok());
}

#[test]
fn items_are_planned_again_if_their_nonce_was_used_elsewhere() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    let items = vec![item(seq, job(1), Stage::Register)];
    cluster.prepare(0, 1, items.clone()).unwrap();
    cluster.act(ChainCommand::Abandon { nonce: 0 }).unwrap();
    assert_eq!(cluster.0.chain().totals().abandoned, 1);
    assert!(cluster.prepare(1, 2, items).is_ok());
    assert!(matches!(cluster.act(ChainCommand::Abandon { nonce: 0 }), Err(Rejection::NotPlanned(_))));
}

#[test]
fn a_refunded_job_cannot_be_retried_and_a_retried_one_not_refunded() {
    let mut cluster = Cluster::new();
    let begin = cluster.submit(job(1), Policy::SettleLater);
    cluster.apply(Command::PassDeadline { job: job(1) }).unwrap_err();
    cluster.apply(register(worker(1), 4)).unwrap();
    let award = |attempt| Command::Assign {
        job: job(1),
        attempt,
        worker: worker(1),
        price: Price(1),
        lease_ms: 99,
        evidence: None,
    };
    let fail = |attempt| super::fixture::fail(job(1), attempt, worker(1), false);
    cluster.apply(award(1)).unwrap();
    cluster.apply(fail(1)).unwrap();
    let failed = cluster.last();
    cluster.apply(Command::Retry { job: job(1) }).unwrap();
    let refund = |seq| vec![item(begin, job(1), Stage::Register), item(seq, job(1), Stage::Refund)];
    assert!(matches!(cluster.prepare(0, 1, refund(failed)), Err(Rejection::NotPlanned(_))), "the job was retried");
    cluster.apply(award(2)).unwrap();
    cluster.apply(fail(2)).unwrap();
    let failed = cluster.last();
    cluster.prepare(0, 1, refund(failed)).unwrap();
    assert_eq!(cluster.apply(Command::Retry { job: job(1) }), Err(Rejection::Refunded { job: job(1) }));
}

#[test]
fn another_contract_is_accepted_only_after_a_reset() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    cluster.prepare(0, 1, vec![item(seq, job(1), Stage::Register)]).unwrap();
    assert!(matches!(
        cluster.act(ChainCommand::RaiseEpoch { target: target(2), least: 0 }),
        Err(Rejection::OtherChain { .. })
    ));
    cluster.act(ChainCommand::Reset { target: target(2) }).unwrap();
    assert_eq!(cluster.0.chain().retries_len(), 1, "what was in flight is planned again");
    assert_eq!(cluster.act(ChainCommand::RaiseEpoch { target: target(2), least: 0 }), Ok(Applied::Epoch(2)));
}

#[test]
fn jobs_and_payments_in_blocks_that_are_read_twice_count_once() {
    let mut cluster = Cluster::new();
    let id = job(9);
    let mut spec = spec(b"x");
    spec.settlement =
        Some(SettlementTerms { policy: Policy::RegisterBeforeDistribution, confirmation: Confirmation::AcceptedL2 });
    let Command::Submit(mut submit) = submit(id, spec, b"x") else { unreachable!() };
    submit.source = Source::Chain;
    let theirs = U256 { high: 0, low: 4 };
    let unfit = SubmittedJob { job: U256 { high: 0, low: 5 }, submit: None };
    let jobs = vec![SubmittedJob { job: theirs, submit: Some(submit) }, unfit];
    let payment = Payment { job: theirs, block: 12, payee: felt(3), amount: 70 };
    let read = |from, number, jobs, payments| ChainCommand::EventsRead {
        from,
        to: Block { number, hash: felt(number) },
        jobs,
        payments,
    };
    cluster.act(read(10, 11, jobs.clone(), vec![])).unwrap();
    assert!(cluster.0.job(id).unwrap().awaits_chain, "the job is not reserved yet");
    assert_eq!((cluster.0.chain().totals().arrived, cluster.0.chain().totals().refused), (1, 1));
    cluster.act(read(12, 12, vec![], vec![payment.clone()])).unwrap();
    let paid = |cluster: &Cluster| cluster.0.chain().settlement(id).unwrap().paid();
    assert_eq!(paid(&cluster), 70);
    assert!(matches!(cluster.act(read(12, 12, vec![], vec![payment.clone()])), Err(Rejection::NotPlanned(_))));
    cluster.act(ChainCommand::Rewind { to: 11 }).unwrap();
    assert_eq!(paid(&cluster), 0);
    cluster.act(read(11, 12, jobs, vec![payment])).unwrap();
    assert_eq!((paid(&cluster), cluster.0.submitted_total()), (70, 1));
}

#[test]
fn a_registration_without_a_payout_address_keeps_the_known_one() {
    let mut cluster = Cluster::new();
    let register = |payout_address| {
        let Command::RegisterWorker { worker, mut capabilities, location, version } = register(worker(1), 4) else {
            unreachable!()
        };
        capabilities.payout_address = payout_address;
        Command::RegisterWorker { worker, capabilities, location, version }
    };
    let paid_to = |cluster: &Cluster| cluster.0.worker(worker(1)).unwrap().capabilities.payout_address;
    for (said, known) in
        [(None, None), (Some(felt(5)), Some(felt(5))), (None, Some(felt(5))), (Some(felt(6)), Some(felt(6)))]
    {
        cluster.apply(register(said)).unwrap();
        assert_eq!(paid_to(&cluster), known);
    }
}

#[test]
fn a_transaction_above_the_limits_of_the_network_is_refused() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    let mut long = item(seq, job(1), Stage::Register);
    long.calls[0].calldata = vec![felt(1); FELTS_MAX + 1];
    assert!(matches!(cluster.prepare(0, 1, vec![long.clone()]), Err(Rejection::Invalid(_))));
    let park = ChainCommand::Park { parked: vec![long.parking("no", "too long")], through: seq };
    assert!(matches!(cluster.act(park), Err(Rejection::Invalid(_))));
    assert!(matches!(cluster.prepare(0, 1, vec![]), Err(Rejection::Invalid(_))));
}

#[test]
fn settlement_data_is_removed_with_its_job() {
    let mut cluster = Cluster::new();
    cluster.apply(register(worker(1), 200)).unwrap();
    for n in 1..=40 {
        let seq = cluster.submit(job(n), Policy::SettleLater);
        cluster.prepare(n.into(), n.into(), vec![item(seq, job(n), Stage::Register)]).unwrap();
        cluster.land(n.into(), landed(n.into(), Confirmation::AcceptedL2, None)).unwrap();
        let (id, price) = (job(n), Price(1));
        cluster
            .apply(Command::Assign { job: id, attempt: 1, worker: worker(1), price, lease_ms: 99, evidence: None })
            .unwrap();
        cluster.apply(complete(job(n), 1, worker(1), b"out")).unwrap();
        let through = cluster.last();
        cluster.act(ChainCommand::Skip { through }).unwrap();
    }
    let forgotten = (1..=40).filter(|n| cluster.0.job(job(*n)).is_none()).count();
    let kept = (1..=40).filter(|n| cluster.0.chain().settlement(job(*n)).is_some()).count();
    assert!(forgotten > 0);
    assert_eq!(kept, 40 - forgotten);
}
