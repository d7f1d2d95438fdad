//! Transactions that a reorganisation removed after they were closed.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::soft_state::Heartbeats;
use ciro_chain::calls;
use ciro_chain::testing::endpoint;
use ciro_domain::apply::Position;
use ciro_domain::basics::felt::Felt;
use ciro_domain::command::LogEntry;
use ciro_domain::money::chain::{Block, Confirmation, Landed, SettlementTarget, Stage, Transaction};
use ciro_domain::{Command, Timestamp};

use super::*;
use crate::settle::sim::{ChainSnapshot, Request, Sent, Settlement};
use crate::settle::tests::fixture::{START, World, address, job, life, register, worker};
use crate::sim_duties::DutyInput;

/// Three jobs, each settled in a transaction of its own. Only the last transaction is still tracked.
fn settled(mut world: World) -> World {
    world.apply(register(1, Some(address(1))));
    for n in 1..=3 {
        life(n, 1).into_iter().for_each(|command| world.apply(command));
        world.settle();
    }
    [0, 1].into_iter().for_each(|nonce| world.act(ChainCommand::Close { nonce }));
    world
}

#[test]
fn closed_transactions_are_found_by_their_nonces() {
    let world = settled(World::new());
    let found = |nonces| vanished(world.state.chain(), &nonces).iter().map(|known| known.nonce).collect::<Vec<_>>();
    assert_eq!(found(0..1), [0]);
    assert_eq!(found(0..9), [1, 0], "the third transaction is tracked, so it is sent again");
}

/// A chain that has lost everything. Each transaction lands at once, in a block of its own.
#[derive(Default)]
struct Chain {
    landed: BTreeMap<Felt, Landed>,
    sent: Vec<Transaction>,
}

impl Chain {
    fn block(number: u64) -> Block {
        Block { number, hash: Felt::from(500 + number) }
    }

    fn snapshot(&self) -> ChainSnapshot {
        let nonce = self.sent.len() as u64;
        let blocks = (0..=nonce).map(Self::block).collect();
        let landed = self.landed.clone();
        ChainSnapshot { down: false, nonce, epoch: 1, landed, blocks, poisoned: BTreeSet::new() }
    }

    fn send(&mut self, transaction: Transaction) -> Sent {
        assert_eq!(transaction.nonce, self.sent.len() as u64);
        let (hash, block) = (transaction.hash, Some(Self::block(transaction.nonce + 1)));
        let confirmation = Confirmation::AcceptedL2;
        self.landed.insert(hash, Landed { hash, block, confirmation, fee: 1, reverted: None, ids: vec![] });
        self.sent.push(transaction);
        Sent::Accepted
    }
}

/// Runs the duty for so many seconds.
fn lead(world: &mut World, chain: &mut Chain, seconds: u64) {
    let (mut duty, heartbeats, begun) = (Settlement::default(), Heartbeats::default(), clock::instant());
    for second in 0..seconds {
        let (at, now) = (world.state.now(), begun + Duration::from_secs(second));
        let input = DutyInput { state: &world.state, heartbeats: &heartbeats, at, now };
        for request in duty.advance(&input, chain.snapshot()) {
            match request {
                Request::Record(acts, answer) => {
                    let position = Position { index: world.state.applied() + 1, term: 1 };
                    let commands = acts.into_iter().map(Command::Chain).collect();
                    let record = LogEntry { at: Timestamp(START + position.index), commands };
                    let _ = answer.send(Ok(world.state.apply(position, &record)));
                }
                Request::Send(transaction, answer) => {
                    let _ = answer.send(chain.send(transaction));
                }
            }
        }
    }
}

#[test]
fn workers_are_paid_although_the_chain_lost_transactions_that_were_no_longer_tracked() {
    let options = endpoint::options(&[]);
    let (contract, account) = (options.contract, options.account);
    let target = SettlementTarget { chain_id: options.chain_id.unwrap(), contract, account };
    let mut world = World::new();
    world.act(ChainCommand::RaiseEpoch { target, least: 1 });
    world.act(ChainCommand::EventsRead { from: 0, to: Chain::block(0), jobs: vec![], payments: vec![] });
    let (mut world, mut chain) = (settled(world), Chain::default());
    lead(&mut world, &mut chain, 120);

    let items = chain.sent.iter().flat_map(|transaction| &transaction.items);
    let sent: Vec<(JobId, Stage)> = items.map(|item| (item.job, item.stage)).collect();
    let stages = [Stage::Register, Stage::Assign, Stage::Settle];
    assert_eq!(sent, (1..=3).flat_map(|n| stages.map(|stage| (job(n), stage))).collect::<Vec<_>>());
    let payee = calls::register_worker(contract, worker(1), address(1));
    assert!(chain.sent[0].calls().any(|call| *call == payee), "the contract has lost the worker's address, too");
    assert_eq!((world.state.chain().retries_len(), world.state.chain().parked_len()), (0, 0));
}
