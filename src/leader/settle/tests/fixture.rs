//! A state to apply commands to, and short constructors for them.

use ciro_chain::ContractVersion;
use ciro_domain::apply::Position;
use ciro_domain::basics::felt::Felt;
use ciro_domain::command::LogEntry;
use ciro_domain::jobs::job::{JobSpec, Retry, Source};
use ciro_domain::jobs::messages::{Complete, Fail, Submit};
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{
    Block, Bounds, ChainCommand, Confirmation, JobStage, Landed, Policy, SettlementTarget, SettlementTerms, Stage,
    Transaction,
};
use ciro_domain::testing::fixtures;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, JobId, PeerId, Price, State, Timestamp, WorkerId};

use crate::settle::plan::{Plan, TransactionLimits};
use crate::settle::stage_calls::SettlementContext;

/// 2025-11-24T16:00:00Z. Each log entry adds a millisecond.
pub const START: u64 = 1_764_000_000_000;

pub const ROOMY: TransactionLimits = TransactionLimits { calls: 150, felts: 4_500, gas: u64::MAX, escrow: u128::MAX };

pub fn context() -> SettlementContext {
    SettlementContext {
        contract: Felt::from(0xc0u64),
        account: Felt::from(0xaau64),
        version: ContractVersion::Full,
        escrow_limit: u128::MAX,
    }
}

pub fn target() -> SettlementTarget {
    SettlementTarget {
        chain_id: Felt::short(b"SN_TEST").unwrap(),
        contract: context().contract,
        account: context().account,
    }
}

pub struct World {
    pub state: State,
    nonce: u64,
}

impl World {
    /// The state after the first leader raised the epoch.
    pub fn new() -> Self {
        let mut world = Self { state: fixtures::empty(), nonce: 0 };
        world.act(ChainCommand::RaiseEpoch { target: target(), least: 1 });
        world
    }

    pub fn after(commands: impl IntoIterator<Item = Command>) -> Self {
        let mut world = Self::new();
        commands.into_iter().for_each(|command| world.apply(command));
        world
    }

    /// Applies one log entry. The command must be accepted.
    pub fn apply(&mut self, command: Command) {
        let position = Position { index: self.state.applied() + 1, term: 1 };
        let record = LogEntry { at: Timestamp(START + position.index), commands: vec![command] };
        self.state.apply(position, &record).remove(0).unwrap();
    }

    pub fn act(&mut self, act: ChainCommand) {
        self.apply(Command::Chain(act));
    }

    /// A plan of the entries after the cursor.
    pub fn plan(&self, limits: TransactionLimits) -> Plan {
        self.plan_at(&context(), limits)
    }

    pub fn plan_at(&self, context: &SettlementContext, limits: TransactionLimits) -> Plan {
        let mut plan = Plan::after(self.state.journal().cursor(Sink::Chain).unwrap());
        while plan.extend(&self.state, context, limits) {}
        plan
    }

    pub fn retry_plan(&self) -> Plan {
        self.retry_plan_at(&context(), ROOMY)
    }

    pub fn retry_plan_at(&self, context: &SettlementContext, limits: TransactionLimits) -> Plan {
        Plan::retry(&self.state, context, limits, &Default::default())
    }

    /// Logs a plan as the next transaction, and returns its nonce.
    pub fn prepare(&mut self, plan: &Plan) -> u64 {
        let nonce = self.nonce;
        self.nonce += 1;
        let (epoch, items) = (self.state.chain().epoch(), plan.items.clone());
        let hash = Felt::from(1_000 + nonce);
        let transaction = Transaction { nonce, hash, epoch, lead: vec![], items, bounds: Bounds::default() };
        self.act(ChainCommand::Prepare { transaction: Box::new(transaction), through: plan.through });
        nonce
    }

    pub fn land(&mut self, nonce: u64, reverted: Option<&str>) {
        let block = Some(Block { number: nonce, hash: Felt::from(nonce) });
        let hash = Felt::from(1_000 + nonce);
        let reverted = reverted.map(Into::into);
        let landed = Landed { hash, block, confirmation: Confirmation::AcceptedL2, fee: 1, reverted, ids: vec![] };
        self.act(ChainCommand::Landed { nonce, landed: Box::new(landed) });
    }

    /// Plans everything that is left, and lets it land.
    pub fn settle(&mut self) {
        let plan = self.plan(ROOMY);
        assert!(plan.parked.is_empty() && !plan.items.is_empty());
        let nonce = self.prepare(&plan);
        self.land(nonce, None);
    }

    pub fn park(&mut self, plan: &Plan) {
        self.act(ChainCommand::Park { parked: plan.parked.clone(), through: plan.through });
    }
}

/// Each item as `seq stage job calls`.
pub fn shown(items: &[JobStage]) -> Vec<String> {
    let named = |item: &JobStage| {
        let job = (1..100).find(|n| job(*n) == item.job).unwrap();
        format!("{} {} j{job} {}", item.seq, item.stage.as_str(), item.calls.len())
    };
    items.iter().map(named).collect()
}

pub fn stages(plan: &Plan) -> Vec<Stage> {
    plan.items.iter().map(|item| item.stage).collect()
}

pub fn job(n: u64) -> JobId {
    JobId::from_key("test", &n.to_string())
}

pub fn worker(n: u8) -> WorkerId {
    PeerId([n; 32])
}

/// The payout address of worker `n`.
pub fn address(n: u8) -> Felt {
    Felt::short(&[n; 31]).unwrap()
}

pub fn terms(policy: Policy) -> Option<SettlementTerms> {
    Some(SettlementTerms { policy, confirmation: Confirmation::AcceptedL2 })
}

pub fn spec(settlement: Option<SettlementTerms>) -> JobSpec {
    JobSpec {
        max_price: Some(Price(100)),
        retry: Retry { max_attempts: 1, ..Retry::default() }.into(),
        settlement,
        ..fixtures::spec()
    }
}

pub fn submit_as(n: u64, spec: JobSpec, source: Source) -> Command {
    let fingerprint = Digest::of(&n.to_be_bytes());
    Command::Submit(Box::new(Submit { id: job(n), spec, payload: Some(b"in".to_vec()), fingerprint, source }))
}

/// A job with this escrow and policy.
pub fn submit_for(n: u64, price: u128, policy: Policy) -> Command {
    submit_as(n, JobSpec { max_price: Some(Price(price)), ..spec(terms(policy)) }, Source::Api)
}

/// A job that is settled after its run.
pub fn submit(n: u64) -> Command {
    submit_as(n, spec(terms(Policy::SettleLater)), Source::Api)
}

/// A job without settlement.
pub fn unsettled(n: u64) -> Command {
    submit_as(n, spec(None), Source::Api)
}

/// A worker, with or without a payout address.
pub fn register(n: u8, payout_address: Option<Felt>) -> Command {
    let capabilities = Capabilities {
        cpu_cores: 4,
        max_parallel_jobs: 100,
        job_types: vec!["sha256".to_owned()],
        input_schemes: vec!["https".to_owned()],
        payout_address,
        ..Capabilities::default()
    };
    let (location, version) = (Location::default(), "1.0.0".to_owned());
    Command::RegisterWorker { worker: worker(n), capabilities: Box::new(capabilities), location, version }
}

pub fn assign(n: u64, attempt: u32, to: u8) -> Command {
    let (job, worker) = (job(n), worker(to));
    Command::Assign { job, attempt, worker, price: Price(70), lease_ms: 60_000, evidence: None }
}

pub fn complete(n: u64, attempt: u32, by: u8) -> Command {
    Command::Complete(Box::new(Complete {
        job: job(n),
        attempt,
        worker: worker(by),
        output: b"out".to_vec(),
        kept_size: 0,
        output_sha256: Digest::of(b"out"),
        exit_code: 0,
        duration_ms: 12,
        signature: vec![7; 64],
    }))
}

pub fn fail(n: u64, attempt: u32, by: u8) -> Command {
    let (code, detail) = ("broken".to_owned(), "it did not work".to_owned());
    Command::Fail(Box::new(Fail { job: job(n), attempt, worker: worker(by), code, detail, retryable: false }))
}

pub fn cancel(n: u64) -> Command {
    Command::Cancel { job: job(n), reason: String::new() }
}

/// The commands of a job's whole life, run by one worker.
pub fn life(n: u64, by: u8) -> [Command; 3] {
    [submit(n), assign(n, 1, by), complete(n, 1, by)]
}
