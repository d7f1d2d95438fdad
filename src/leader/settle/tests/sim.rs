//! Settlement in simulated histories: the duty's own steps, with a log, a chain and a clock that are simulated.
//!
//! The chain answers questions at once. What is to be logged or sent is a [`Request`]: the simulation answers it later,
//! or never, and the duty waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::telemetry::alarms::{AlarmKind, Alarms};
use ciro_chain::testing::endpoint;
use ciro_chain::{
    ContractVersion, Error, Estimate, EstimateError, Options, RejectedTransaction, RejectionKind, SendError,
    State as Connection, Token, VaultOptions, View, calls,
};
use ciro_consensus as consensus;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::command::Reply;
use ciro_domain::money::chain::{Block, Bounds, Call, ChainCommand, JobStage, Landed, SettlementTarget, Transaction};
use ciro_domain::testing::fixtures;
use ciro_domain::{Digest, JobId, State, Timestamp};
use futures::executor::LocalPool;
use futures::task::LocalSpawnExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::Settler;
use super::environment::Environment;
use crate::sim_duties::DutyInput;

/// What a leader can see of the chain.
pub(crate) struct ChainSnapshot {
    /// The chain does not answer.
    pub down: bool,
    pub nonce: u64,
    pub epoch: u64,
    pub landed: BTreeMap<Felt, Landed>,
    /// The closed blocks from number 1 on.
    pub blocks: Vec<Block>,
    /// Jobs whose calls revert.
    pub poisoned: BTreeSet<JobId>,
}

pub(crate) enum Request {
    Record(Vec<ChainCommand>, oneshot::Sender<Result<Vec<Reply>, consensus::Error>>),
    Send(Transaction, oneshot::Sender<Sent>),
}

/// How sending ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sent {
    Accepted,
    /// The node has this very transaction.
    Known,
    NonceUsed,
    NoAnswer,
}

/// The epoch that the first call of a transaction asserts.
pub(crate) fn asserted(lead: &[Call]) -> Option<u64> {
    lead.first()?.calldata.first()?.to_u64()
}

/// The settlement duty of one leader.
pub(crate) struct Settlement {
    env: Arc<Simulated>,
    alarms: Alarms,
    duty: LocalPool,
}

impl Default for Settlement {
    fn default() -> Self {
        let options = Options {
            generation: ContractVersion::Full,
            batch_calls: 8,
            // Fees do not change here.
            replace_after: Duration::from_secs(100_000),
            // Few, so that histories also reach the end of a transaction's watch.
            watch_blocks: 3,
            vault: Some(VaultOptions {
                address: fixtures::vault().vault.address,
                min_payout: None,
                payout_interval_secs: 1,
            }),
            ..endpoint::options(&[])
        };
        let env =
            Arc::new(Simulated { options, view: Mutex::default(), requests: Mutex::default(), turn: Notify::new() });
        let (alarms, duty) = (Alarms::new("chain"), LocalPool::new());
        let mut settler = Settler::new(Arc::clone(&env), env.options.clone(), alarms.for_duty("settle"));
        let turns = async move {
            loop {
                settler.env.turn.notified().await;
                // After an error the next turn tries again.
                let _ = settler.step().await;
            }
        };
        duty.spawner().spawn_local(turns).unwrap();
        Self { env, alarms, duty }
    }
}

impl Settlement {
    /// Continues with what the leader sees now, until the turn ends or waits for an answer. Returns the new requests.
    pub fn advance(&mut self, input: &DutyInput<'_>, chain: ChainSnapshot) -> Vec<Request> {
        *self.env.view.lock() = Some(LeaderView { state: input.state.clone(), at: input.at, now: input.now, chain });
        self.env.turn.notify_one();
        self.duty.run_until_stalled();
        let lost = self.alarms.all().iter().any(|alarm| alarm.code == AlarmKind::EventsLost);
        assert!(!lost, "entries were dropped that are not settled");
        std::mem::take(&mut self.env.requests.lock())
    }
}

struct LeaderView {
    state: State,
    at: Timestamp,
    now: Instant,
    chain: ChainSnapshot,
}

struct Simulated {
    options: Options,
    view: Mutex<Option<LeaderView>>,
    requests: Mutex<Vec<Request>>,
    turn: Notify,
}

impl Simulated {
    fn with_view<R>(&self, look: impl FnOnce(&LeaderView) -> R) -> R {
        look(self.view.lock().as_ref().expect("a turn has begun"))
    }

    fn ask<R>(&self, look: impl FnOnce(&ChainSnapshot) -> R) -> Result<R, Error> {
        self.with_view(|view| if view.chain.down { Err(Error::Down(String::new())) } else { Ok(look(&view.chain)) })
    }

    async fn request<R>(&self, request: impl FnOnce(oneshot::Sender<R>) -> Request) -> R {
        let (answer, answered) = oneshot::channel();
        self.requests.lock().push(request(answer));
        answered.await.expect("a duty ends before its requests")
    }
}

impl Environment for Simulated {
    fn now(&self) -> Instant {
        self.with_view(|view| view.now)
    }

    fn log_now(&self) -> Timestamp {
        self.with_view(|view| view.at)
    }

    fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        self.with_view(|view| look(&view.state))
    }

    async fn record(&self, commands: Vec<ChainCommand>) -> Result<Vec<Reply>, consensus::Error> {
        self.request(|answer| Request::Record(commands, answer)).await
    }

    fn target(&self) -> Option<SettlementTarget> {
        let Options { chain_id, contract, account, .. } = self.options;
        Some(SettlementTarget { chain_id: chain_id?, contract, account })
    }

    fn view(&self) -> View {
        let block = self.with_view(|view| view.chain.blocks.last().copied());
        View { state: Connection::Connected, block, ..View::disabled() }
    }

    fn note_work(&self) {}

    /// Simulated histories are too short to become idle.
    fn is_busy(&self) -> bool {
        true
    }

    async fn nonce(&self) -> Result<u64, Error> {
        self.ask(|chain| chain.nonce)
    }

    async fn epoch(&self) -> Result<u64, Error> {
        self.ask(|chain| chain.epoch)
    }

    async fn status(&self, transaction: &Transaction) -> Result<Option<Landed>, Error> {
        self.ask(|chain| chain.landed.get(&transaction.hash).cloned())
    }

    async fn block_hash(&self, number: u64) -> Result<Option<Felt>, Error> {
        self.ask(|chain| chain.blocks.iter().find(|block| block.number == number).map(|block| block.hash))
    }

    /// Acceptance takes hours, so no simulated history reaches it.
    async fn accepted_on_l1(&self) -> Result<Option<Block>, Error> {
        Ok(None)
    }

    async fn payment_token(&self, _: Felt) -> Result<Token, Error> {
        unreachable!("the contract takes no token")
    }

    async fn charge_limit(&self, _: Felt) -> Result<U256, Error> {
        unreachable!("the contract takes no token")
    }

    async fn is_registered(&self, _: JobId) -> Result<bool, Error> {
        unreachable!("the contract takes no token")
    }

    async fn estimate(&self, _: u64, lead: &[Call], items: &[JobStage]) -> Result<Estimate, EstimateError> {
        let reverts = |chain: &ChainSnapshot| match () {
            () if asserted(lead) < Some(chain.epoch) => Some("stale_epoch"),
            () if items.iter().any(|item| chain.poisoned.contains(&item.job)) => Some("poisoned_call"),
            () => None,
        };
        match self.ask(reverts)? {
            Some(code) => Err(EstimateError::Reverted { code: code.to_owned(), reason: code.to_owned() }),
            None => Ok(Estimate { fee: 1, bounds: Bounds::default() }),
        }
    }

    fn with_hash(&self, transaction: Transaction) -> Result<Transaction, Error> {
        let Transaction { nonce, epoch, items, .. } = &transaction;
        let seqs: Vec<u64> = items.iter().map(|item| item.seq).collect();
        let calls: usize = items.iter().map(|item| item.calls.len()).sum();
        let totals = transaction.lead.get(1);
        let hash = calls::cut(Digest::of(format!("{nonce} {epoch} {seqs:?} {calls} {totals:?}").as_bytes()));
        Ok(Transaction { hash, ..transaction })
    }

    async fn send(&self, transaction: &Transaction) -> Result<(), SendError> {
        let refused = |kind| Err(SendError::Refused(RejectedTransaction { kind, detail: String::new() }));
        match self.request(|answer| Request::Send(transaction.clone(), answer)).await {
            Sent::Accepted => Ok(()),
            Sent::Known => refused(RejectionKind::Duplicate),
            Sent::NonceUsed => refused(RejectionKind::NonceUsed),
            Sent::NoAnswer => Err(SendError::Unknown(String::new())),
        }
    }
}
