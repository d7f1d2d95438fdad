//! Checks the tracked transactions, and logs their outcome.
//!
//! The chain is asked for every pending transaction, each turn and by the hashes of all its versions. For transactions
//! that have landed, one question is usually enough: if the block with the highest nonce still has the same hash, the
//! chain has all lower nonces too. If it differs, blocks were reorganised, and the chain is asked for each landed
//! transaction. The oldest one is also asked for now and then, to learn that it was accepted on L1.
//!
//! The account's nonce is read before the hashes. Otherwise a transaction that lands in between would look as if
//! another sender had used its nonce.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::telemetry::metrics;
use ciro_chain::{self as chain, ContractVersion};
use ciro_domain::money::chain::{ChainCommand, Confirmation, Landed, TRIES_MAX, TrackedNonce};
use futures::future::try_join_all;
use tracing::{debug, info, warn};

use super::alarms::AlarmKind;
use super::nonce_decision::{ChainAnswers, Decision, Rules};
use super::{Environment, Error, Settler};

/// How often landed transactions are checked: those in no closed block yet, and those in closed blocks.
const RECENT_EVERY: Duration = Duration::from_millis(500);
const BLOCKS_EVERY: Duration = Duration::from_secs(2);

/// The oldest one is checked for acceptance on L1 once in so many checks of the closed blocks.
const L1_INTERVALS: u32 = 5;

/// The defaults.
pub(super) const RULES: Rules = Rules {
    resend: Duration::from_secs(10),
    retry: Duration::from_secs(1),
    replace: Duration::from_secs(60),
    patience: Duration::from_secs(3),
    long_patience: Duration::from_secs(30),
    lag: Duration::ZERO,
    watch_blocks: 20,
};

type Nonces = Vec<(u64, Arc<TrackedNonce>)>;

/// When landed transactions were last checked.
#[derive(Debug, Default)]
pub(super) struct Watched {
    any: bool,
    recent: Option<Instant>,
    blocks: Option<Instant>,
    l1: Option<Instant>,
}

impl Watched {
    pub fn is_empty(&self) -> bool {
        !self.any
    }
}

/// The pending transactions, and what to do for each.
#[derive(Default)]
pub(super) struct Pending {
    nonces: Nonces,
    decisions: Vec<Decision>,
}

impl<E: Environment> Settler<E> {
    /// Checks every tracked nonce and logs the outcomes. Returns the transactions that are still pending.
    pub(super) async fn check_transactions(&mut self) -> Result<Pending, Error> {
        // If an outcome was logged, checks again: the transactions after it can be sent at once.
        match self.check_once().await? {
            Some(pending) => Ok(pending),
            None => Ok(self.check_once().await?.unwrap_or_default()),
        }
    }

    /// `None` if an outcome was logged, which outdates the decisions.
    async fn check_once(&mut self) -> Result<Option<Pending>, Error> {
        let tracked = self.tracked();
        self.send_history.retain(|nonce| tracked.iter().any(|(known, _)| *known == nonce));
        let (landed, pending): (Nonces, Nonces) =
            tracked.into_iter().partition(|(_, tracked_nonce)| tracked_nonce.landed.is_some());
        self.watched.any = !landed.is_empty();
        let watched = self.check_landed(&landed).await;
        if watched.is_err() {
            // Without an answer the check has to be repeated, before any transaction is closed.
            self.watched.blocks = None;
        }
        watched?;
        if pending.is_empty() {
            self.alarms.note(AlarmKind::TransactionLate, None);
            return Ok(Some(Pending::default()));
        }
        let decisions = self.decide_pending(&landed, &pending).await?;
        let is_logged = self.log_outcomes(&pending, &decisions).await?;
        Ok((!is_logged).then_some(Pending { nonces: pending, decisions }))
    }

    fn tracked(&self) -> Nonces {
        self.read_chain(|chain| {
            chain.tracked().map(|(nonce, tracked_nonce)| (nonce, Arc::clone(tracked_nonce))).collect()
        })
    }

    pub(super) fn rules(&self) -> Rules {
        let options = &self.options;
        // The submission-only contract does not recognise a repeated submission, so an error costs more than waiting.
        let patience = match self.context().version {
            ContractVersion::SubmissionOnly => RULES.long_patience,
            _ => RULES.patience,
        };
        let lag = options.timing.lag_limit(RULES.lag);
        Rules { replace: options.replace_after, watch_blocks: options.watch_blocks, patience, lag, ..RULES }
    }

    // ------------------------------------------------------------ pending transactions

    /// Asks the chain for pending transactions, and decides what to do for each.
    async fn decide_pending(&mut self, landed: &Nonces, pending: &Nonces) -> Result<Vec<Decision>, Error> {
        let asked: Vec<bool> =
            pending.iter().map(|(nonce, tracked_nonce)| self.is_asked_for(*nonce, tracked_nonce)).collect();
        let account = if asked.contains(&true) { Some(self.env.nonce().await?) } else { None };
        let mut questions = Vec::with_capacity(pending.len());
        for ((_, tracked_nonce), ask) in pending.iter().zip(asked) {
            questions.push(find_on_chain(&*self.env, tracked_nonce, ask));
        }
        let found = try_join_all(questions).await?;
        let lowest = pending.first().map_or(0, |(nonce, _)| *nonce);
        // The chain waits for this nonce, which is not in the log.
        let missing = account.filter(|next| *next < lowest && !landed.iter().any(|(known, _)| known == next));
        let gap = missing.is_some();
        let (rules, now) = (self.rules(), self.env.now());
        let mut decisions = Vec::with_capacity(pending.len());
        for ((nonce, tracked_nonce), found) in pending.iter().zip(found) {
            let next = account.unwrap_or(*nonce);
            let answers = ChainAnswers {
                account_nonce: next,
                found,
                gap,
                orphan: decisions.last() == Some(&Decision::Abandon),
                head: 0,
            };
            let contradicted = answers.found.is_none() && (next > *nonce || gap);
            self.send_history.note_contradiction(*nonce, contradicted, now);
            decisions.push(rules.for_pending(*nonce, tracked_nonce, &answers, &self.send_history.status(*nonce, now)));
        }
        self.alarm_late(pending);
        if let Some(missing) = missing.filter(|_| decisions.contains(&Decision::Abandon)) {
            self.replan_vanished(missing..lowest).await?;
        }
        Ok(decisions)
    }

    /// False for a transaction that this leader has just prepared, since nobody can have sent it.
    fn is_asked_for(&self, nonce: u64, tracked_nonce: &TrackedNonce) -> bool {
        let unsent = tracked_nonce.newest().is_some_and(|newest| self.send_history.is_unsent(nonce, newest.hash));
        tracked_nonce.tries.len() > 1 || !unsent
    }

    /// Raises an alarm for a transaction that does not land although its last version was sent.
    fn alarm_late(&mut self, pending: &Nonces) {
        let late = pending.iter().find(|(_, tracked_nonce)| tracked_nonce.tries.len() >= TRIES_MAX);
        let text = late.map(|(nonce, tracked_nonce)| {
            let tries = tracked_nonce.tries.len();
            format!("the transaction with nonce {nonce} was sent {tries} times with rising fees, but is not in a block")
        });
        self.alarms.note(AlarmKind::TransactionLate, text);
    }

    /// Logs the outcomes. Returns whether there were any.
    async fn log_outcomes(&mut self, tracked: &Nonces, decisions: &[Decision]) -> Result<bool, Error> {
        let mut commands = vec![];
        for ((nonce, tracked_nonce), decision) in tracked.iter().zip(decisions) {
            match decision {
                Decision::Landed(landed) => {
                    self.note_landed(*nonce, tracked_nonce, landed);
                    commands.push(ChainCommand::Landed { nonce: *nonce, landed: landed.clone() });
                }
                Decision::Lost => {
                    warn!(nonce, "a transaction disappeared from the chain after a reorganisation");
                    self.send_history.forget(*nonce);
                    commands.push(ChainCommand::Lost { nonce: *nonce });
                }
                Decision::Abandon => {
                    warn!(nonce, "transaction given up: its stages are planned again");
                    self.send_history.forget(*nonce);
                    commands.push(ChainCommand::Abandon { nonce: *nonce });
                }
                Decision::Close => commands.push(ChainCommand::Close { nonce: *nonce }),
                Decision::Send | Decision::Replace | Decision::Wait => {}
            }
        }
        if commands.is_empty() {
            return Ok(false);
        }
        self.env.record(commands).await?;
        Ok(true)
    }

    fn note_landed(&mut self, nonce: u64, tracked_nonce: &TrackedNonce, landed: &Landed) {
        let (hash, block) = (landed.hash, landed.block.map(|block| block.number));
        if tracked_nonce.landed.is_some() {
            debug!(nonce, transaction = %hash, block, confirmation = ?landed.confirmation, "confirmation changed");
            return;
        }
        let Some(reason) = &landed.reverted else {
            info!(nonce, transaction = %hash, block, confirmation = ?landed.confirmation, "landed");
            self.count_landed(tracked_nonce);
            self.parking.reverts.retain(|seq, _| !tracked_nonce.items().iter().any(|item| item.seq == *seq));
            self.not_superseded();
            return;
        };
        warn!(nonce, transaction = %hash, block, reason, "transaction reverted: its stages are planned again");
        // The gas limit may have been too low.
        self.gas_estimates = None;
        for item in tracked_nonce.items() {
            let count = self.parking.reverts.entry(item.seq).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// Measures how long each stage took: from its journal entry, or if that is gone, from its transaction.
    fn count_landed(&self, tracked_nonce: &TrackedNonce) {
        let now = self.env.log_now();
        self.env.read(|state| {
            for item in tracked_nonce.items() {
                let entry = state.journal().after(item.seq.saturating_sub(1), 1).into_iter().next();
                let begun =
                    entry.filter(|entry| entry.seq == item.seq).map_or(tracked_nonce.prepared_at, |entry| entry.at);
                metrics::chain_settled(Duration::from_millis(now.since(begun)));
            }
        });
    }

    /// Sends what is due in order of nonces, up to the first one that no node has confirmed.
    pub(super) async fn send_due(&mut self, pending: Pending) -> Result<(), Error> {
        for ((nonce, tracked_nonce), decision) in pending.nonces.iter().zip(pending.decisions) {
            let there = match decision {
                Decision::Send => self.send(*nonce, tracked_nonce).await?,
                Decision::Replace => {
                    self.replace(*nonce, tracked_nonce).await?;
                    false
                }
                _ => self.send_history.status(*nonce, self.env.now()).accepted,
            };
            if !there {
                break;
            }
        }
        Ok(())
    }

    // ------------------------------------------------------------ landed transactions

    /// Checks the landed transactions that are due: they may have been lost, or have become final.
    async fn check_landed(&mut self, landed: &Nonces) -> Result<(), Error> {
        let due = self.due_landed(landed).await?;
        let head = self.env.view().block.map_or(0, |block| block.number);
        let (rules, now) = (self.rules(), self.env.now());
        let account = if due.is_empty() { 0 } else { self.env.nonce().await? };
        let mut questions = Vec::with_capacity(due.len());
        for (_, tracked_nonce) in &due {
            questions.push(find_on_chain(&*self.env, tracked_nonce, true));
        }
        let found = try_join_all(questions).await?;
        let mut found: BTreeMap<u64, Option<Landed>> = due.iter().map(|(nonce, _)| *nonce).zip(found).collect();
        let mut decisions = Vec::with_capacity(landed.len());
        for (nonce, tracked_nonce) in landed {
            let Some(known) = &tracked_nonce.landed else { continue };
            let decision = match found.remove(nonce) {
                Some(found) => {
                    self.send_history.note_contradiction(*nonce, found.is_none(), now);
                    let answers = ChainAnswers { account_nonce: account, found, head, ..ChainAnswers::default() };
                    rules.for_landed(*nonce, known, &answers, &self.send_history.status(*nonce, now))
                }
                // Not while the chain does not know the transaction: it may have to be sent again.
                None if rules.is_done(known, head) && self.send_history.status(*nonce, now).contradicted.is_none() => {
                    Decision::Close
                }
                None => Decision::Wait,
            };
            decisions.push(decision);
        }
        self.log_outcomes(landed, &decisions).await.map(drop)
    }

    /// The landed transactions to ask for now.
    async fn due_landed(&mut self, landed: &Nonces) -> Result<Nonces, Error> {
        let (closed, recent): (Nonces, Nonces) =
            landed.iter().cloned().partition(|(_, tracked_nonce)| in_block(tracked_nonce).is_some());
        let mut due = Nonces::new();
        let now = self.env.now();
        if elapsed(&mut self.watched.recent, RECENT_EVERY, now) {
            due.extend(recent);
        }
        let contradicted = closed.iter().any(|(nonce, _)| self.send_history.status(*nonce, now).contradicted.is_some());
        let interval = self.paced(BLOCKS_EVERY);
        if elapsed(&mut self.watched.blocks, interval, now) && (contradicted || !self.is_unchanged(&closed).await?) {
            self.env.note_work();
            due.extend(closed);
        } else if elapsed(&mut self.watched.l1, interval * L1_INTERVALS, self.env.now()) {
            // The oldest one, which is the first to be accepted on L1.
            due.extend(closed.into_iter().take(1));
        }
        Ok(due)
    }

    /// Whether the block with our highest nonce is still the same. That need not be the newest one: after a
    /// reorganisation a lower nonce may have landed again, while the log still has the removed block for a higher one.
    async fn is_unchanged(&self, closed: &Nonces) -> Result<bool, Error> {
        match closed.last().and_then(|(_, tracked_nonce)| in_block(tracked_nonce)) {
            Some(block) => Ok(self.env.block_hash(block.number).await? == Some(block.hash)),
            None => Ok(true),
        }
    }
}

/// The closed block that contains a nonce's transaction.
fn in_block(tracked_nonce: &TrackedNonce) -> Option<ciro_domain::money::chain::Block> {
    let landed = tracked_nonce.landed.as_ref()?;
    landed.block.filter(|_| landed.confirmation > Confirmation::Preconfirmed)
}

/// Whether `pause` has passed since the last time. If so, it starts again.
pub(super) fn elapsed(since: &mut Option<Instant>, pause: Duration, now: Instant) -> bool {
    let passed = since.is_none_or(|since| now.saturating_duration_since(since) >= pause);
    if passed {
        *since = Some(now);
    }
    passed
}

/// The newest version of a nonce's transaction that the chain knows.
async fn find_on_chain(
    env: &impl Environment,
    tracked_nonce: &TrackedNonce,
    ask: bool,
) -> Result<Option<Landed>, chain::Error> {
    for try_ in tracked_nonce.tries.iter().rev().filter(|_| ask) {
        if let Some(landed) = env.status(try_).await? {
            return Ok(Some(landed));
        }
    }
    Ok(None)
}
