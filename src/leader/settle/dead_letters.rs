//! Parks items that can not be settled now, and retries those whose obstacle is gone.
//!
//! The number of parked items is limited. At the limit, some jobs lose their parked items to make room
//! ([`EvictionClass`]): first jobs that nobody has to be paid for, then jobs whose obstacle somebody else should have
//! removed. Jobs that have run and wait for money on our own account are never evicted.
//!
//! Chain nodes may lag behind each other. So if the contract seems to lack a job or a worker that the replicated state
//! has seen there, the item is parked only if that answer persists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use ciro_domain::command::Rejection;
use ciro_domain::jobs::job::JobState;
use ciro_domain::money::chain::{ChainCommand, ChainState, ESCROW_LOW, JobStage, ParkedStage, Stage, StageToPark};
use ciro_domain::{JobId, State};
use tracing::{debug, info, warn};

use super::alarms::AlarmKind;
use super::escrow_budget::payment;
use super::plan::Plan;
use super::stage_calls::{NO_PAYOUT_ADDRESS, can_be_paid};
use super::{BLOCKED_PAUSE, Environment, Error, Pause, Settler};

/// Parked items that are read under one lock of the state.
const SCAN_BATCH: usize = 256;

/// Most items that are retried or dropped at once.
const RETRIED: usize = 256;

/// Counts and times by which this leader decides when a stage is parked, and when it is tried again.
#[derive(Default)]
pub(super) struct ParkingState {
    /// How often each stage was in a reverted transaction in this term.
    pub reverts: BTreeMap<u64, u32>,
    /// Since when the chain's answers contradict what the replicated state knows of the contract.
    pub doubtful_since: Option<Instant>,
    /// Whether registrations waited for funds at the last scan.
    pub awaits_funds: bool,
    unparked_at: Option<Instant>,
}

impl<E: Environment> Settler<E> {
    /// Parks the items of a plan. Those whose purpose has been fulfilled meanwhile are dropped. Returns false if there
    /// is no room and nothing can be evicted; then all items stay where they were.
    pub(super) async fn park(&mut self, plan: &Plan) -> Result<bool, Error> {
        for StageToPark { item, code, reason } in &plan.parked {
            let stage = item.stage.as_str();
            debug!(job = %item.job, stage, entry = item.seq, %code, %reason, "stage parked");
        }
        let parked = ChainCommand::Park { parked: plan.parked.clone(), through: plan.through };
        let dropped = plan.idle.iter().map(|seq| ChainCommand::Drop { seq: *seq });
        let replies = self.env.record(std::iter::once(parked).chain(dropped).collect()).await?;
        match replies.into_iter().next() {
            Some(Err(Rejection::LettersFull { limit })) => self.make_room(plan, limit).await,
            Some(Err(refusal)) => Err(refusal.into()),
            _ => {
                self.alarms.note(AlarmKind::ParkedFull, None);
                Ok(true)
            }
        }
    }

    /// Ends a plan before an item that must not be sent. If it is the first one, parks it and returns the pause.
    pub(super) async fn cut_or_park(
        &mut self,
        plan: &mut Plan,
        index: usize,
        code: &str,
        reason: String,
    ) -> Result<Option<Pause>, Error> {
        let Some(item) = plan.items.first().filter(|_| index == 0).cloned() else {
            plan.keep(index);
            return Ok(None);
        };
        let through = if plan.is_retry { plan.through } else { item.seq };
        let parked = self.park(&Plan::parking(item.parking(code, reason), vec![], through)).await?;
        Ok(Some(if parked { Pause::None } else { Pause::Fixed(BLOCKED_PAUSE) }))
    }

    /// Evicts parked items to make room for those of a plan. Returns whether there were any to evict.
    async fn make_room(&mut self, plan: &Plan, limit: u64) -> Result<bool, Error> {
        let parked = self.read_chain(ChainState::parked_len) + plan.parked.len();
        let wanted = parked.saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
        let Some((class, given_up)) = self.env.read(|state| to_evict(state, wanted)) else {
            let text = format!(
                "settlement waits: {limit} stages are parked, all of completed jobs that cannot be paid until the \
                 account has funds (`blockchain account fund-hint`). Nothing is lost"
            );
            self.alarms.note(AlarmKind::ParkedFull, Some(text));
            return Ok(false);
        };
        if class == EvictionClass::Theirs {
            warn!(stages = given_up.len(), limit, "dropped parked stages to make room: their causes were not removed");
        } else {
            info!(stages = given_up.len(), limit, "dropped parked stages to make room: no payment depends on them");
        }
        self.env.record(given_up.into_iter().map(|seq| ChainCommand::Drop { seq }).collect()).await?;
        Ok(true)
    }

    /// Whether the chain's answer about an item may come from a node that lags behind.
    pub(super) fn is_doubtful(&mut self, item: &JobStage, code: &str) -> bool {
        if !self.env.read(|state| is_known(state, item, code)) {
            return false;
        }
        let since = *self.parking.doubtful_since.get_or_insert_with(|| self.env.now());
        let doubtful = self.env.elapsed(since) < self.rules().long_patience;
        if !doubtful {
            // This item is parked, and the next one gets the same time.
            self.parking.doubtful_since = None;
        }
        doubtful
    }

    /// Retries payments whose workers have named an address by now, and registrations that can be paid for by now.
    pub(super) async fn unpark(&mut self) -> Result<(), Error> {
        if self.parking.unparked_at.is_some_and(|at| self.env.elapsed(at) < BLOCKED_PAUSE) {
            return Ok(());
        }
        if self.read_chain(|chain| chain.parked_len()) == 0 {
            self.alarms.note(AlarmKind::EscrowLow, None);
            return Ok(());
        }
        self.parking.unparked_at = Some(self.env.now());
        let reserved = self.read_chain(escrow_of_retries);
        let mut scan = ParkedScan { left: self.limits().escrow.saturating_sub(reserved), ..ParkedScan::default() };
        while self.env.read(|state| scan.read_next(state)) {
            tokio::task::yield_now().await;
        }
        self.parking.awaits_funds = scan.short > 0;
        let text = self.funds.filter(|_| scan.short > 0).map(|funds| funds.alarm(scan.short, scan.cheapest));
        self.alarms.note(AlarmKind::EscrowLow, text);
        if scan.due.len() >= RETRIED {
            // There are more, so the next look follows without a pause.
            self.parking.unparked_at = None;
        }
        if !scan.due.is_empty() {
            info!(stages = scan.due.len(), "the cause of parked stages is gone: settling them again");
        }
        let commands: Vec<ChainCommand> = scan.commands().collect();
        if !commands.is_empty() {
            self.env.record(commands).await?;
        }
        Ok(())
    }
}

/// Whether the contract says that it lacks something which, by the replicated state, it has.
fn is_known(state: &State, item: &JobStage, code: &str) -> bool {
    let chain = state.chain();
    match code {
        "no_such_job" => chain.settlement(item.job).is_some_and(|known| known.chain_job.is_some()),
        "worker_unknown" => {
            let outcome = state.job(item.job).and_then(|job| job.outcome.as_ref());
            outcome.is_some_and(|outcome| chain.payee(outcome.worker).is_some())
        }
        _ => false,
    }
}

/// How much a job needs its parked items. The lowest class is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionClass {
    /// The job is over and was never on chain: no escrow, and nobody to pay.
    Idle,
    /// The job waits for money on our account and has not run. It fails.
    Unowed,
    /// Somebody else could have removed the obstacle: a worker without an address, or a client that does not pay.
    Theirs,
    /// The job has run, or may run at any moment, and waits for money on our account.
    Owed,
}

impl EvictionClass {
    fn of(state: &State, id: JobId, parked: &[&ParkedStage]) -> Self {
        let (chain, job) = (state.chain(), state.job(id));
        let is_owed = parked.iter().any(|parked| matches!(parked.item.stage, Stage::Settle | Stage::Refund));
        let is_on_chain = chain.settlement(id).is_some_and(|known| known.chain_job.is_some());
        let is_gone = job.is_none_or(|job| {
            let overdue = job.spec.deadline.is_some_and(|deadline| deadline <= state.now());
            job.state == JobState::Cancelled || job.state == JobState::Failed && overdue
        });
        if is_gone && !is_owed && !is_on_chain {
            return Self::Idle;
        }
        if parked.iter().all(|parked| &*parked.code != ESCROW_LOW) {
            return Self::Theirs;
        }
        let has_not_run = job.is_some_and(|job| job.state == JobState::Failed || job.awaits_chain);
        if has_not_run { Self::Unowed } else { Self::Owed }
    }
}

/// Chooses parked items to evict: at least `wanted`, from the lowest class, oldest first, and all items of each job.
fn to_evict(state: &State, wanted: usize) -> Option<(EvictionClass, Vec<u64>)> {
    let mut jobs: BTreeMap<JobId, Vec<&ParkedStage>> = BTreeMap::new();
    for parked in state.chain().parked_after(None) {
        jobs.entry(parked.item.job).or_default().push(parked);
    }
    let classes = jobs.iter().map(|(job, parked)| (EvictionClass::of(state, *job, parked), parked));
    let mut classes: Vec<(EvictionClass, &Vec<&ParkedStage>)> =
        classes.filter(|(class, _)| *class < EvictionClass::Owed).collect();
    classes.sort_by_key(|(class, parked)| (*class, parked.first().map(|parked| parked.item.seq)));
    let first = classes.first()?.0;
    // Evicting these has no cost.
    let wanted = if first == EvictionClass::Idle { RETRIED } else { wanted };
    let mut given_up = vec![];
    for (_, parked) in classes.into_iter().take_while(|(class, _)| *class == first) {
        if given_up.len() >= wanted {
            break;
        }
        given_up.extend(parked.iter().map(|parked| parked.item.seq));
    }
    Some((first, given_up))
}

/// Escrow for registrations that are to be planned again.
fn escrow_of_retries(chain: &ChainState) -> u128 {
    chain.retries().map(|retry| amount(&retry.item)).fold(0, u128::saturating_add)
}

/// Escrow of a registration. Only those that our account pays for are parked for lack of money.
fn amount(item: &JobStage) -> u128 {
    payment(item).map_or(0, |(amount, _)| amount)
}

/// A scan of the parked items.
#[derive(Debug, Default)]
struct ParkedScan {
    cursor: Option<u64>,
    /// Money left for escrow.
    left: u128,
    /// Items to retry.
    due: Vec<u64>,
    /// Jobs that were never registered and never will be. `dropped` has their parked items.
    gone: BTreeSet<JobId>,
    dropped: Vec<u64>,
    /// Number of registrations that can not be paid for, and the escrow of the cheapest.
    short: usize,
    cheapest: u128,
}

impl ParkedScan {
    /// Reads the next items. Returns whether there may be more.
    fn read_next(&mut self, state: &State) -> bool {
        let mut last = None;
        for parked in state.chain().parked_after(self.cursor).take(SCAN_BATCH) {
            last = Some(parked.item.seq);
            if self.gone.contains(&parked.item.job) {
                self.dropped.push(parked.item.seq);
            } else if &*parked.code == ESCROW_LOW {
                self.registration(state, &parked.item);
            } else if &*parked.code == NO_PAYOUT_ADDRESS && can_be_paid(state, &parked.item) {
                self.due.push(parked.item.seq);
            }
        }
        self.cursor = last.or(self.cursor);
        last.is_some() && self.due.len() + self.dropped.len() < RETRIED
    }

    /// Older registrations come first, but a cheap one need not wait for an expensive one.
    fn registration(&mut self, state: &State, item: &JobStage) {
        let escrow = amount(item);
        match registration_need(state, item) {
            RegistrationNeed::Obsolete => {
                self.gone.insert(item.job);
                self.dropped.push(item.seq);
            }
            RegistrationNeed::AfterRetry => {}
            RegistrationNeed::Needed if escrow <= self.left => {
                self.left -= escrow;
                self.due.push(item.seq);
            }
            RegistrationNeed::Needed => {
                self.cheapest = if self.short == 0 { escrow } else { self.cheapest.min(escrow) };
                self.short += 1;
            }
        }
    }

    fn commands(self) -> impl Iterator<Item = ChainCommand> {
        let retried = self.due.into_iter().map(|seq| ChainCommand::Retry { seq });
        retried.chain(self.dropped.into_iter().map(|seq| ChainCommand::Drop { seq }))
    }
}

/// Whether a registration that waits for money is still needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RegistrationNeed {
    Needed,
    /// The job has failed, but may be retried.
    AfterRetry,
    /// There is nothing to pay for.
    Obsolete,
}

fn registration_need(state: &State, item: &JobStage) -> RegistrationNeed {
    let Some(job) = state.job(item.job) else {
        let mut behind = state.chain().parked_after(Some(item.seq));
        let owed = behind.any(|parked| parked.item.job == item.job && parked.item.stage == Stage::Settle);
        return if owed { RegistrationNeed::Needed } else { RegistrationNeed::Obsolete };
    };
    let overdue = job.spec.deadline.is_some_and(|deadline| deadline <= state.now());
    match job.state {
        JobState::Cancelled => RegistrationNeed::Obsolete,
        JobState::Failed if overdue => RegistrationNeed::Obsolete,
        JobState::Failed => RegistrationNeed::AfterRetry,
        _ => RegistrationNeed::Needed,
    }
}

#[cfg(test)]
#[path = "tests/dead_letters.rs"]
mod tests;
