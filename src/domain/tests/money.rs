//! Tests that no money is lost, by a wrong settlement target, prices, or jobs from the contract.

use super::chain::{Cluster, felt, item, landed, target};
use super::fixture::{SMALL, complete, fail, job, register, spec, submit, worker};
use crate::basics::felt::U256;
use crate::basics::ids::{JobId, Price};
use crate::command::{Applied, Command, Rejection, Reply};
use crate::jobs::job::{Job, JobState, Source};
use crate::journal::Sink;
use crate::market::auction::{self, Bid, Bidder};
use crate::money::chain::{
    Block, Call, ChainCommand, Confirmation, ESCROW_LOW, JobStage, Payment, Policy, SettlementTarget, SettlementTerms,
    Stage, SubmittedJob,
};
use crate::state::State;
use crate::workers::matching::obstacles;

fn claim(cluster: &mut Cluster, target: SettlementTarget) -> Reply {
    cluster.act(ChainCommand::RaiseEpoch { target, least: 0 })
}

fn park(cluster: &mut Cluster, item: JobStage, code: &str) -> Reply {
    let through = cluster.last();
    cluster.act(ChainCommand::Park { parked: vec![item.parking(code, "why")], through })
}

fn award(id: JobId) -> Command {
    Command::Assign { job: id, attempt: 1, worker: worker(1), price: Price(1), lease_ms: 99, evidence: None }
}

fn read(from: u64, number: u64, jobs: Vec<SubmittedJob>, payments: Vec<Payment>) -> ChainCommand {
    ChainCommand::EventsRead { from, to: Block { number, hash: felt(number) }, jobs, payments }
}

/// Job `n`, submitted through the contract under the id `n`.
fn arrival(n: u8) -> SubmittedJob {
    let mut spec = spec(b"x");
    spec.settlement = Some(SettlementTerms { policy: Policy::SettleLater, confirmation: Confirmation::AcceptedL2 });
    let Command::Submit(mut submit) = submit(job(n), spec, b"x") else { unreachable!() };
    submit.source = Source::Chain;
    SubmittedJob { job: U256 { high: 0, low: n.into() }, submit: Some(submit) }
}

/// Payments without an address would stay parked for ever, and fill the limit on parked items.
#[test]
fn a_worker_without_a_payout_address_wins_no_settled_jobs() {
    let mut cluster = Cluster::new();
    cluster.submit(job(1), Policy::SettleLater);
    cluster.apply(submit(job(2), spec(b"x"), b"x")).unwrap();
    let says = |cluster: &mut Cluster, payout_address| {
        let mut command = register(worker(1), 4);
        let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
        capabilities.payout_address = payout_address;
        cluster.apply(command).unwrap();
        won(&cluster.0)
    };
    let nobodys = "0x800000000000000000000000000000000000000000000000000000000000000".parse().ok();
    for nowhere in [None, Some(felt(0)), nobodys] {
        assert_eq!(says(&mut cluster, nowhere), [job(2)], "{nowhere:?}");
    }
    let (state, spec) = (&cluster.0, &cluster.0.job(job(1)).unwrap().spec);
    let told = obstacles(spec, state.worker(worker(1)).unwrap(), None);
    assert_eq!(told.iter().map(|lack| lack.requirement.as_str()).collect::<Vec<_>>(), ["payout_address"]);
    assert_eq!(says(&mut cluster, Some(felt(5))), [job(1), job(2)]);
    // The address cannot be removed: jobs were awarded with it.
    assert_eq!(says(&mut cluster, nobodys), [job(1), job(2)]);
}

/// The jobs that the only worker wins if it bids for all.
fn won(state: &State) -> Vec<JobId> {
    let jobs: Vec<&Job> = state.open_jobs(state.now()).map(AsRef::as_ref).collect();
    let bid = |job: &&Job| Bid {
        job: job.id,
        attempt: 1,
        worker: worker(1),
        price: Price(1),
        hourly_part: Price(0),
        expected_ms: 0,
        load_permille: 0,
        rtt_us: None,
        bills: Default::default(),
    };
    let bids: Vec<Bid> = jobs.iter().map(bid).collect();
    let bidders = state.workers().map(|worker| (worker.id, Bidder { worker, room: 4 })).collect();
    let mut won: Vec<JobId> = auction::award(&jobs, &bids, &bidders).iter().map(|win| win.job).collect();
    won.sort_unstable();
    won
}

/// Each contract counts the submitted jobs from 1.
#[test]
fn ids_of_a_contract_are_forgotten_with_it() {
    let mut cluster = Cluster::new();
    cluster.apply(register(worker(1), 4)).unwrap();
    cluster.act(read(1, 2, vec![arrival(1), arrival(2)], vec![])).unwrap();
    let theirs = |cluster: &Cluster, n: u8| cluster.0.chain().arrived(arrival(n).job);
    assert_eq!(theirs(&cluster, 1), Some(job(1)));
    // A parked payment: in the next contract it would go to the job that has this id there.
    let call = Call { to: felt(1), selector: felt(2), calldata: vec![felt(2), felt(0), felt(9)] };
    let payment =
        JobStage { seq: cluster.last(), job: job(2), stage: Stage::Settle, calls: vec![call], payees: vec![] };
    park(&mut cluster, payment, "no_payout_address").unwrap();

    // Only the account changes: the ids stay valid.
    cluster.act(ChainCommand::Reset { target: SettlementTarget { account: felt(8), ..target(1) } }).unwrap();
    assert_eq!((theirs(&cluster, 1), cluster.0.chain().parked_len()), (Some(job(1)), 1));
    cluster.act(ChainCommand::Reset { target: target(2) }).unwrap();
    for n in [1, 2] {
        assert_eq!(theirs(&cluster, n), None);
        assert_eq!(cluster.0.job(job(n)).unwrap().state, JobState::Cancelled, "the job could not be paid");
        assert_eq!(cluster.0.chain().settlement(job(n)).unwrap().chain_job, None);
    }
    assert_eq!(cluster.0.chain().parked_len(), 0);
    // Another job has the first id in the new contract.
    cluster.act(read(1, 2, vec![SubmittedJob { job: arrival(1).job, ..arrival(3) }], vec![])).unwrap();
    assert_eq!(theirs(&cluster, 1), Some(job(3)));
}

/// After a reorganization the contract assigns ids again, so the payment of job 1 would go to another job.
#[test]
fn a_job_is_cancelled_if_the_contract_gave_its_id_to_another_job() {
    let mut cluster = Cluster::new();
    cluster.act(read(1, 2, vec![arrival(1)], vec![])).unwrap();
    cluster.act(ChainCommand::Rewind { to: 2 }).unwrap();
    cluster.act(read(2, 2, vec![arrival(1)], vec![])).unwrap();
    assert_eq!(cluster.0.job(job(1)).unwrap().state, JobState::Pending, "the same job, read again");
    cluster.act(ChainCommand::Rewind { to: 2 }).unwrap();
    cluster.act(read(2, 2, vec![SubmittedJob { job: arrival(1).job, ..arrival(3) }], vec![])).unwrap();
    assert_eq!(cluster.0.job(job(1)).unwrap().state, JobState::Cancelled);
    assert_eq!(cluster.0.chain().settlement(job(1)).unwrap().chain_job, None);
    assert_eq!(cluster.0.chain().arrived(arrival(1).job), Some(job(3)));
    assert_eq!(cluster.0.job(job(3)).unwrap().state, JobState::Pending);
}

#[test]
fn an_unused_settlement_target_is_replaced_without_a_reset() {
    let mut cluster = Cluster::new();
    let seq = cluster.submit(job(1), Policy::SettleLater);
    // The target's blocks were read, but had no events.
    cluster.act(read(10, 20, vec![], vec![])).unwrap();
    assert_eq!(claim(&mut cluster, target(2)), Ok(Applied::Epoch(2)));
    let chain = cluster.0.chain();
    assert_eq!((chain.target(), chain.next_block(), chain.tail().len()), (Some(&target(2)), None, 0));
    let back = SettlementTarget { chain_id: felt(9), ..target(1) };
    assert_eq!(claim(&mut cluster, back.clone()), Ok(Applied::Epoch(3)));
    // Earlier events are settled with the new target.
    assert_eq!(cluster.0.journal().cursor(Sink::Chain), Some(0));
    cluster.prepare(0, 1, vec![item(seq, job(1), Stage::Register)]).unwrap();
    assert!(matches!(claim(&mut cluster, target(1)), Err(Rejection::OtherChain { .. })));
    assert_eq!(cluster.0.chain().target(), Some(&back));
}

/// Changes a cluster, given the journal entry of its first job.
type Story<'a> = &'a dyn Fn(&mut Cluster, u64);

#[test]
fn a_settlement_target_in_use_is_not_replaced() {
    let prepared = |cluster: &mut Cluster, seq| {
        cluster.prepare(0, 1, vec![item(seq, job(1), Stage::Register)]).unwrap();
    };
    let stories: [(&str, Story); 6] = [
        ("in flight", &prepared),
        ("landed and closed", &|cluster, seq| {
            prepared(cluster, seq);
            cluster.land(0, landed(1, Confirmation::AcceptedL2, None)).unwrap();
            cluster.act(ChainCommand::Close { nonce: 0 }).unwrap();
        }),
        ("given up", &|cluster, seq| {
            prepared(cluster, seq);
            cluster.act(ChainCommand::Abandon { nonce: 0 }).unwrap();
        }),
        ("parked", &|cluster, seq| drop(park(cluster, item(seq, job(1), Stage::Register), "no_reward").unwrap())),
        ("taken from the chain", &|cluster, _| drop(cluster.act(read(1, 2, vec![arrival(9)], vec![])).unwrap())),
        ("refused from the chain", &|cluster, _| {
            let theirs = SubmittedJob { submit: None, ..arrival(9) };
            cluster.act(read(1, 2, vec![theirs], vec![])).unwrap();
        }),
    ];
    for (what, story) in stories {
        let mut cluster = Cluster::new();
        let seq = cluster.submit(job(1), Policy::SettleLater);
        story(&mut cluster, seq);
        assert!(matches!(claim(&mut cluster, target(2)), Err(Rejection::OtherChain { .. })), "{what}");
        assert!(claim(&mut cluster, target(1)).is_ok(), "{what}");
    }
}

#[test]
fn a_job_waits_for_a_registration_without_funds_and_fails_with_other_errors() {
    for (code, state) in [(ESCROW_LOW, JobState::Pending), ("spec_mismatch", JobState::Failed)] {
        let mut cluster = Cluster::new();
        let seq = cluster.submit(job(1), Policy::RegisterBeforeDistribution);
        park(&mut cluster, item(seq, job(1), Stage::Register), code).unwrap();
        let found = cluster.0.job(job(1)).unwrap();
        assert_eq!((found.state, found.awaits_chain), (state, true), "{code}");
    }
}

#[test]
fn a_job_that_waits_for_funds_runs_later_or_can_be_cancelled() {
    let waiting = || {
        let mut cluster = Cluster::new();
        let seq = cluster.submit(job(1), Policy::RegisterBeforeDistribution);
        park(&mut cluster, item(seq, job(1), Stage::Register), ESCROW_LOW).unwrap();
        cluster.apply(register(worker(1), 4)).unwrap();
        assert!(cluster.apply(award(job(1))).is_err(), "the job is not registered");
        (cluster, seq)
    };
    let (mut cluster, seq) = waiting();
    cluster.act(ChainCommand::Retry { seq }).unwrap();
    cluster.prepare(0, 1, vec![item(seq, job(1), Stage::Register)]).unwrap();
    cluster.land(0, landed(1, Confirmation::AcceptedL2, None)).unwrap();
    assert!(cluster.apply(award(job(1))).is_ok());

    let (mut cluster, seq) = waiting();
    cluster.apply(Command::Cancel { job: job(1), reason: String::new() }).unwrap();
    assert_eq!(cluster.0.job(job(1)).unwrap().state, JobState::Cancelled);
    cluster.act(ChainCommand::Drop { seq }).unwrap();
    assert_eq!(cluster.0.chain().parked_len(), 0);
}

#[test]
fn only_failed_or_cancelled_jobs_are_refunded() {
    let stories: [(&str, Vec<Command>, bool); 5] = [
        ("pending", vec![], false),
        ("assigned", vec![award(job(1))], false),
        ("completed", vec![award(job(1)), complete(job(1), 1, worker(1), b"y")], false),
        ("failed", vec![award(job(1)), fail(job(1), 1, worker(1), false)], true),
        ("cancelled", vec![Command::Cancel { job: job(1), reason: String::new() }], true),
    ];
    for (what, commands, goes_back) in stories {
        let mut cluster = Cluster::new();
        cluster.apply(register(worker(1), 4)).unwrap();
        let begin = cluster.submit(job(1), Policy::SettleLater);
        cluster.prepare(0, 1, vec![item(begin, job(1), Stage::Register)]).unwrap();
        for command in commands {
            cluster.apply(command).unwrap();
        }
        // Ensures that there is a later journal entry.
        cluster.submit(job(2), Policy::SettleLater);
        let refund = item(begin + 1, job(1), Stage::Refund);
        let before = cluster.0.clone();
        match cluster.prepare(1, 2, vec![refund]) {
            Ok(_) => assert!(goes_back, "{what}"),
            Err(Rejection::NotPlanned(why)) => {
                assert!(!goes_back && why.contains("reopened"), "{what}: {why}");
                assert_eq!(
                    (cluster.0.chain(), before.chain().pending().count()),
                    (before.chain(), 1),
                    "nothing is done"
                );
            }
            Err(other) => panic!("{what}: {other}"),
        }
    }
}

#[test]
fn jobs_from_the_chain_are_accepted_all_together_or_not_at_all() {
    let mut cluster = Cluster::new();
    let ours = cluster.submit(job(1), Policy::SettleLater);
    cluster.prepare(0, 1, vec![item(ours, job(1), Stage::Register)]).unwrap();
    cluster.land(0, landed(1, Confirmation::AcceptedL2, None)).unwrap();
    let paid = Payment { job: U256::of(job(1)), block: 5, payee: felt(3), amount: 70 };
    let room = SMALL.backlog - 1;
    let many: Vec<SubmittedJob> = (10..).take(room + 1).map(arrival).collect();
    let before = cluster.0.clone();
    let all = read(5, 6, many.clone(), vec![paid.clone()]);
    assert!(matches!(cluster.act(all.clone()), Err(Rejection::BacklogFull { .. })));
    assert_eq!(
        cluster.0.chain(),
        before.chain(),
        "no job and no payment was accepted, and the blocks will be read again"
    );
    assert_eq!(cluster.0.job(job(10)).map(|job| job.id), None);

    // There is room again: all jobs are accepted. Known jobs need no room.
    cluster.apply(Command::Cancel { job: job(1), reason: String::new() }).unwrap();
    assert_eq!(cluster.act(all), Ok(Applied::ChainUpdated));
    let chain = cluster.0.chain();
    assert_eq!((chain.totals().arrived, chain.next_block()), (room as u64 + 1, Some(7)));
    assert_eq!(chain.settlement(job(1)).unwrap().paid(), 70);
    assert_eq!(cluster.act(read(7, 8, many, vec![])), Ok(Applied::ChainUpdated), "the same jobs again need no room");
}
