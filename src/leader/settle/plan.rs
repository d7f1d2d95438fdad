//! Chooses the items of the next transaction.
//!
//! Items whose transaction failed come first, then the next entries of the journal. The state is read in slices so
//! short that `apply` does not have to wait. It may change meanwhile, so `apply` checks the plan again.
//!
//! Invariants:
//!
//! * Stages of one job keep the order of the journal. No item overtakes one of the same job that is to be planned
//!   again, and none is sent while another is parked.
//! * Skipped entries have nothing to settle. A plan ends before the first item that does not fit.
//! * The items fit into one transaction, and the account can pay for all jobs that they register. A job that is too
//!   expensive by itself is parked, so that the others need not wait.

use std::collections::{BTreeMap, BTreeSet};

use ciro_chain::{calls, gas};
use ciro_domain::journal::{Entry, Event, Sink};
use ciro_domain::money::chain::{Call, ChainState, ESCROW_LOW, JobStage, Stage, StageToPark, StageToRetry};
use ciro_domain::{Job, JobId, State, Timestamp};

use super::stage_calls::{SettlementContext, StageRequest, StageResult, id_was_reused};

/// Entries that are read under one lock of the state.
const READ_BATCH: usize = 256;

/// Most entries that are read for one plan. Most of them may have nothing to settle.
const ENTRIES: usize = 16_384;

/// Most items that are parked at once.
const PARKED: usize = 256;

/// Felts of a call in the transaction beside its calldata. A contract that takes one call at a time needs two more for
/// each, for which [`super::FELTS`] leaves room.
const CALL_FELTS: usize = 1;

/// Most items in a transaction with one that was in a reverted transaction although its estimate succeeded, by how
/// often that happened. After that, the item is sent alone. So the culprit is soon separated from the others.
const BATCH_LIMITS: [usize; 3] = [32, 8, 2];

/// An item is parked after this many reverted transactions in a term, although the estimates succeeded. It was alone in
/// the last ones, so no innocent item is parked.
pub(super) const TRIES: u32 = BATCH_LIMITS.len() as u32 + 5;

/// Codes of items that wait for an operator.
const BEHIND: &str = "behind";
const REOPENED: &str = "reopened";
const JOB_ENDED: &str = "job_ended";
const KEEPS_REVERTING: &str = "keeps_reverting";

/// Limits of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransactionLimits {
    pub calls: usize,
    pub felts: usize,
    /// L2 gas.
    pub gas: u64,
    /// Money that our account has left for escrow.
    pub escrow: u128,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Items of the next transaction, in the order of the journal.
    pub items: Vec<JobStage>,
    /// Items to park. Items from the journal are either planned or parked, never both in one plan.
    pub parked: Vec<StageToPark>,
    /// Parked items that are dropped at once, since their purpose has been fulfilled.
    pub idle: Vec<u64>,
    /// The last entry that is planned or has nothing to settle.
    pub through: u64,
    /// Time of the oldest item.
    pub oldest: Option<Timestamp>,
    /// A job waits for its registration before it is run.
    pub urgent: bool,
    /// Further items do not fit, or must wait.
    pub full: bool,
    /// The items failed before, and are planned again.
    pub is_retry: bool,
    /// Number of unplanned entries that the journal has dropped because it was full.
    pub lost: u64,
    /// Clients may be charged for some of the jobs.
    pub charged: bool,
    calls: usize,
    felts: usize,
    gas: u64,
    escrow: u128,
    entries: usize,
}

impl Plan {
    /// An empty plan that continues after the entry `seq`.
    pub fn after(seq: u64) -> Self {
        Self { through: seq, ..Self::default() }
    }

    /// A plan that only parks one item.
    pub fn parking(parked: StageToPark, idle: Vec<u64>, through: u64) -> Self {
        Self { parked: vec![parked], idle, ..Self::after(through) }
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty() && self.parked.is_empty()
    }

    /// There is nothing to settle up to this entry.
    pub fn idle_through(&self) -> u64 {
        let first = self.items.first().or(self.parked.first().map(|StageToPark { item, .. }| item));
        first.map_or(self.through, |first| first.seq.saturating_sub(1))
    }

    pub fn calls(&self) -> usize {
        self.calls
    }

    /// Keeps only the first items, and ends the plan before the next one.
    pub fn keep(&mut self, first: usize) {
        if let Some(next) = self.items.get(first) {
            if !self.is_retry {
                self.through = next.seq.saturating_sub(1);
            }
            self.full = true;
        }
        self.items.truncate(first);
        self.calls = calls_of(&self.items);
    }

    // ------------------------------------------------------------ retries

    /// Plans items whose transaction failed. `reverts` counts the reverted transactions of each item.
    pub fn retry(
        state: &State,
        context: &SettlementContext,
        limits: TransactionLimits,
        reverts: &BTreeMap<u64, u32>,
    ) -> Self {
        let chain = state.chain();
        let mut plan = Self { is_retry: true, ..Self::after(state.journal().cursor(Sink::Chain).unwrap_or(0)) };
        // Jobs with an item that can not be planned now.
        let mut waiting: BTreeSet<JobId> = BTreeSet::new();
        let mut most = usize::MAX;
        for retry in chain.retries() {
            let item = &retry.item;
            if waiting.contains(&item.job) {
                continue;
            }
            let reverted = reverts.get(&item.seq).copied().unwrap_or(0);
            let batch_limit = batch_limit(reverted).min(most);
            let result = match plan.repeats_refund(chain, item.stage, item.job, item.seq) {
                true => RetryResult::Idle(item.clone()),
                false => retry_item(state, context, retry, reverted),
            };
            match result {
                RetryResult::Item(item) if plan.items.len() < batch_limit && plan.fits(&item, context, limits) => {
                    most = batch_limit;
                    plan.push(item, context);
                }
                RetryResult::Item(_) => {
                    plan.full = true;
                    break;
                }
                RetryResult::Idle(item) => {
                    plan.idle.push(item.seq);
                    plan.parked.push(item.parking(JOB_ENDED, "its stage is behind it"));
                }
                RetryResult::Parked(parked) => {
                    waiting.insert(item.job);
                    plan.parked.push(parked);
                }
            }
            if plan.parked.len() >= PARKED {
                break;
            }
        }
        plan
    }

    // ------------------------------------------------------------ the journal

    /// Adds the next entries, as many as are read under one lock. Returns false if there are no more, or if the plan is
    /// full.
    pub fn extend(&mut self, state: &State, context: &SettlementContext, limits: TransactionLimits) -> bool {
        let entries = state.journal().after(self.through, READ_BATCH);
        let more = !entries.is_empty();
        let waiting: BTreeSet<JobId> = state.chain().retries().map(|retry| retry.item.job).collect();
        for entry in entries {
            self.full = self.full || self.entries >= ENTRIES || self.parked.len() >= PARKED;
            if self.full || !self.add_entry(state, context, limits, &waiting, &entry) {
                self.full = true;
                return false;
            }
        }
        more
    }

    /// Returns false if the entry has to wait.
    fn add_entry(
        &mut self,
        state: &State,
        context: &SettlementContext,
        limits: TransactionLimits,
        waiting: &BTreeSet<JobId>,
        entry: &Entry,
    ) -> bool {
        let result = match stage_request(state, entry) {
            Some(request) if !self.is_due(state.chain(), &request) => StageResult::Nothing,
            Some(request) => context.item(state, request),
            None => StageResult::Nothing,
        };
        let taken = match result {
            StageResult::Nothing => true,
            StageResult::Item(JobStage { job, .. }) | StageResult::Unfit { item: JobStage { job, .. }, .. }
                if waiting.contains(&job) =>
            {
                false
            }
            StageResult::Item(item) if state.chain().is_parked(item.job) || self.is_parking(item.job) => {
                self.park(item, BEHIND, behind())
            }
            StageResult::Unfit { item, code, reason } => self.park(item, code, reason),
            StageResult::Item(item) => match context.escrow_shortage(&item) {
                Some(reason) => self.park(item, ESCROW_LOW, reason),
                None => self.add_item(state, (context, limits), entry, item),
            },
        };
        if taken {
            self.lost += state.journal().count_between(self.through, entry.seq.saturating_sub(1));
            self.through = entry.seq;
            self.entries += 1;
        }
        taken
    }

    /// Whether the stage has anything to act on. A refund has not if the job was never registered, or is refunded already.
    fn is_due(&self, chain: &ChainState, request: &StageRequest) -> bool {
        if request.stage != Stage::Refund {
            return true;
        }
        let id = request.job.id;
        if self.repeats_refund(chain, request.stage, id, request.seq) {
            return false;
        }
        let of_plan = self.items.iter().any(|item| item.job == id && item.stage == Stage::Register);
        let settlement = chain.settlement(id);
        let on_chain = settlement.is_some_and(|settlement| settlement.chain_job.is_some());
        let sent = settlement.is_some_and(|settlement| {
            settlement.links.iter().any(|link| link.stage == Stage::Register && !settlement.parked.contains(&link.seq))
        });
        let retry = chain.retries().any(|retry| retry.item.job == id && retry.item.stage == Stage::Register);
        of_plan || on_chain || sent || retry
    }

    /// Whether this is a refund, and that of an earlier entry is planned or was sent. A job has two such entries if it
    /// fails, is retried, and fails again before its first end is planned.
    fn repeats_refund(&self, chain: &ChainState, stage: Stage, job: JobId, seq: u64) -> bool {
        let planned = self.items.iter().filter(|item| item.job == job).map(|item| (item.stage, item.seq));
        let sent = chain.settlement(job).into_iter().flat_map(|it| &it.links).map(|link| (link.stage, link.seq));
        stage == Stage::Refund && planned.chain(sent).any(|(other, at)| other == Stage::Refund && at < seq)
    }

    fn is_parking(&self, job: JobId) -> bool {
        self.parked.iter().any(|StageToPark { item, .. }| item.job == job)
    }

    /// Parking and sending are separate commands, so an item is parked only if none is planned.
    fn park(&mut self, item: JobStage, code: &str, reason: String) -> bool {
        if self.items.is_empty() {
            self.parked.push(item.parking(code, reason));
        }
        self.items.is_empty()
    }

    fn add_item(
        &mut self,
        state: &State,
        (context, limits): (&SettlementContext, TransactionLimits),
        entry: &Entry,
        item: JobStage,
    ) -> bool {
        if !self.parked.is_empty() || !self.fits(&item, context, limits) {
            return false;
        }
        self.oldest.get_or_insert(entry.at);
        self.urgent |= item.stage == Stage::Register && state.job(item.job).is_some_and(|job| job.awaits_chain);
        self.push(item, context);
        true
    }

    fn fits(&self, item: &JobStage, context: &SettlementContext, limits: TransactionLimits) -> bool {
        let escrow = context.escrow(item);
        if escrow > 0 && self.escrow.saturating_add(escrow) > limits.escrow {
            return false;
        }
        let (calls, felts) = (self.calls + item.calls.len(), self.felts + felts_of(&item.calls));
        let gas = self.gas.saturating_add(gas_of(&item.calls));
        self.items.is_empty() || (calls <= limits.calls && felts <= limits.felts && gas <= limits.gas)
    }

    fn push(&mut self, item: JobStage, context: &SettlementContext) {
        self.calls += item.calls.len();
        self.felts += felts_of(&item.calls);
        self.gas = self.gas.saturating_add(gas_of(&item.calls));
        self.escrow = self.escrow.saturating_add(context.escrow(&item));
        self.charged |= context.is_charged(&item);
        self.items.push(item);
    }
}

/// Most items in a transaction with one that was in so many reverted ones.
fn batch_limit(reverted: u32) -> usize {
    let Some(before) = reverted.checked_sub(1) else { return usize::MAX };
    BATCH_LIMITS.get(usize::try_from(before).unwrap_or(usize::MAX)).copied().unwrap_or(1)
}

/// What to do with an item whose transaction failed.
enum RetryResult {
    Item(JobStage),
    /// Nothing is left to do.
    Idle(JobStage),
    Parked(StageToPark),
}

fn retry_item(state: &State, context: &SettlementContext, retry: &StageToRetry, tries: u32) -> RetryResult {
    let item = context.with_contract(retry.item.clone());
    let park = |item: JobStage, code: &str, reason: String| RetryResult::Parked(item.parking(code, reason));
    let (chain, job) = (state.chain(), state.job(item.job).map(AsRef::as_ref));
    // A job that has ended need not be reserved.
    let reserves =
        item.stage == Stage::Register && item.calls.first().is_some_and(|call| calls::payment(call).is_none());
    if job.is_some_and(|job| id_was_reused(chain, job)) || reserves && job.is_none_or(Job::is_refundable) {
        return RetryResult::Idle(item);
    }
    if is_behind(chain, &item) {
        return park(item, BEHIND, behind());
    }
    if tries >= TRIES {
        let reason = format!("reverted {tries} times, finally alone, although the estimate succeeds: {}", retry.reason);
        return park(item, KEEPS_REVERTING, reason);
    }
    if item.stage == Stage::Refund && job.is_some_and(|job| !job.is_refundable()) {
        return park(item, REOPENED, "the job was retried, so its escrow is not refunded".to_owned());
    }
    if item.stage == Stage::Assign && is_settled(chain, item.job) {
        return RetryResult::Idle(item);
    }
    if item.stage == Stage::Register && retry.tries == 0 && job.is_some_and(|job| is_stranded(chain, job)) {
        let reason = "the job has ended, and its escrow would not be refunded: retry the job first".to_owned();
        return park(item, JOB_ENDED, reason);
    }
    if let Some(reason) = context.escrow_shortage(&item) {
        return park(item, ESCROW_LOW, reason);
    }
    if item.stage != Stage::Settle {
        return RetryResult::Item(item);
    }
    match context.with_payees(state, item) {
        StageResult::Item(item) => RetryResult::Item(item),
        StageResult::Unfit { item, code, reason } => park(item, code, reason),
        StageResult::Nothing => RetryResult::Idle(retry.item.clone()),
    }
}

fn is_behind(chain: &ChainState, item: &JobStage) -> bool {
    let parked = chain.settlement(item.job).map(|settlement| settlement.parked.as_slice()).unwrap_or_default();
    parked.iter().any(|seq| *seq < item.seq)
}

fn is_settled(chain: &ChainState, job: JobId) -> bool {
    let landed =
        |link: &ciro_domain::money::chain::StageTransaction| link.stage == Stage::Settle && link.confirmation.is_some();
    chain.settlement(job).is_some_and(|settlement| settlement.links.iter().any(landed))
}

/// Whether a registration would only lock escrow, because no refund would follow.
fn is_stranded(chain: &ChainState, job: &Job) -> bool {
    let refund = |retry: &StageToRetry| retry.item.job == job.id && retry.item.stage == Stage::Refund;
    job.is_refundable() && !chain.retries().any(|retry| refund(retry))
}

/// Whether entries after this one may have something to settle.
pub(super) fn may_have_items(state: &State, after: u64) -> bool {
    let entries = state.journal().after(after, READ_BATCH);
    let is_settled = |entry| stage_request(state, entry).is_some_and(|request| request.job.spec.settlement.is_some());
    entries.len() == READ_BATCH || entries.iter().any(is_settled)
}

fn stage_request<'a>(state: &'a State, entry: &Entry) -> Option<StageRequest<'a>> {
    let (job, stage) = Stage::of(&entry.event)?;
    let Event::Job { worker, attempt, .. } = entry.event else { return None };
    let job = state.job(job)?;
    // An earlier end of the job, before a retry by command, has a lower number than the metered attempt.
    let metered_attempt = job.bill().filter(|bill| bill.used_ms().is_some()).and_then(|bill| bill.main_attempt);
    let is_metered_end = metered_attempt.is_some_and(|it| it.number <= attempt);
    let stage = if stage == Stage::Refund && is_metered_end { Stage::Settle } else { stage };
    Some(StageRequest { seq: entry.seq, stage, job, worker })
}

fn behind() -> String {
    "an earlier stage of the job is parked: retry or drop that one".to_owned()
}

fn calls_of(items: &[JobStage]) -> usize {
    items.iter().map(|item| item.calls.len()).sum()
}

fn gas_of(calls: &[Call]) -> u64 {
    calls.iter().map(gas::of).fold(0, u64::saturating_add)
}

fn felts_of(calls: &[Call]) -> usize {
    calls.iter().map(|call| call.calldata.len() + CALL_FELTS).sum()
}
