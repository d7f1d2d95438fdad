//! What the steps of settlement read and act on: the replicated log, the chain and the clock.
//!
//! The leader's duty runs in [`Live`], simulated histories in `sim`. Both run the same steps.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_chain::{Error, Estimate, EstimateError, Handle, SendError, Token, View};
use ciro_consensus as consensus;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::command::Reply;
use ciro_domain::money::chain::{Block, Call, ChainCommand, JobStage, Landed, SettlementTarget, Transaction};
use ciro_domain::{Command, JobId, State, Timestamp};

use crate::TermContext;

/// The methods about the chain are those of [`Handle`].
pub(super) trait Environment: Send + Sync + 'static {
    fn now(&self) -> Instant;

    fn elapsed(&self, since: Instant) -> Duration {
        self.now().saturating_duration_since(since)
    }

    /// The log's clock.
    fn log_now(&self) -> Timestamp;

    fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R;

    /// Commits in this leader's term or not at all.
    fn record(&self, commands: Vec<ChainCommand>) -> impl Future<Output = Result<Vec<Reply>, consensus::Error>> + Send;

    fn target(&self) -> Option<SettlementTarget>;
    fn view(&self) -> View;
    fn note_work(&self);
    fn is_busy(&self) -> bool;

    fn nonce(&self) -> impl Future<Output = Result<u64, Error>> + Send;
    fn epoch(&self) -> impl Future<Output = Result<u64, Error>> + Send;
    fn status(&self, transaction: &Transaction) -> impl Future<Output = Result<Option<Landed>, Error>> + Send;
    fn block_hash(&self, number: u64) -> impl Future<Output = Result<Option<Felt>, Error>> + Send;
    fn accepted_on_l1(&self) -> impl Future<Output = Result<Option<Block>, Error>> + Send;
    fn payment_token(&self, token: Felt) -> impl Future<Output = Result<Token, Error>> + Send;
    fn charge_limit(&self, client: Felt) -> impl Future<Output = Result<U256, Error>> + Send;

    /// Whether the contract has this job of ours.
    fn is_registered(&self, job: JobId) -> impl Future<Output = Result<bool, Error>> + Send;

    fn estimate(
        &self,
        nonce: u64,
        lead: &[Call],
        items: &[JobStage],
    ) -> impl Future<Output = Result<Estimate, EstimateError>> + Send;

    /// [`Handle::transaction`].
    fn with_hash(&self, transaction: Transaction) -> Result<Transaction, Error>;

    fn send(&self, transaction: &Transaction) -> impl Future<Output = Result<(), SendError>> + Send;
}

/// A leader's log, and its connection to the chain.
pub(super) struct Live {
    pub term: TermContext,
    pub chain: Handle,
}

impl Environment for Live {
    fn now(&self) -> Instant {
        clock::instant()
    }

    fn log_now(&self) -> Timestamp {
        self.term.context.client.log_now()
    }

    fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        self.term.context.client.read(look)
    }

    async fn record(&self, commands: Vec<ChainCommand>) -> Result<Vec<Reply>, consensus::Error> {
        self.term.record("settle", commands.into_iter().map(Command::Chain).collect()).await
    }

    fn target(&self) -> Option<SettlementTarget> {
        self.chain.target()
    }

    fn view(&self) -> View {
        self.chain.view()
    }

    fn note_work(&self) {
        self.chain.note_work();
    }

    fn is_busy(&self) -> bool {
        self.chain.is_busy()
    }

    async fn nonce(&self) -> Result<u64, Error> {
        self.chain.nonce().await
    }

    async fn epoch(&self) -> Result<u64, Error> {
        self.chain.epoch().await
    }

    async fn status(&self, transaction: &Transaction) -> Result<Option<Landed>, Error> {
        self.chain.status(transaction).await
    }

    async fn block_hash(&self, number: u64) -> Result<Option<Felt>, Error> {
        self.chain.block_hash(number).await
    }

    async fn accepted_on_l1(&self) -> Result<Option<Block>, Error> {
        self.chain.accepted_on_l1().await
    }

    async fn payment_token(&self, token: Felt) -> Result<Token, Error> {
        self.chain.payment_token(token).await
    }

    async fn charge_limit(&self, client: Felt) -> Result<U256, Error> {
        self.chain.charge_limit(client).await
    }

    async fn is_registered(&self, job: JobId) -> Result<bool, Error> {
        Ok(self.chain.details(&[U256::of(job)]).await?.iter().any(|details| details.created_at > 0))
    }

    async fn estimate(&self, nonce: u64, lead: &[Call], items: &[JobStage]) -> Result<Estimate, EstimateError> {
        self.chain.estimate(nonce, lead, items).await
    }

    fn with_hash(&self, transaction: Transaction) -> Result<Transaction, Error> {
        let Transaction { nonce, epoch, lead, items, bounds, .. } = transaction;
        self.chain.transaction(nonce, epoch, lead, items, bounds)
    }

    async fn send(&self, transaction: &Transaction) -> Result<(), SendError> {
        self.chain.send(transaction).await
    }
}
