//! `GET /blockchain/status`: this node's connection to the chain, and the replicated state of settlement.

use ciro_chain::{self as chain, gas};
use ciro_domain::State;
use ciro_domain::access::Right;
use ciro_domain::money::chain::SettlementTarget;
use ciro_domain::state::LIMITS;
use ciro_submission::settlement::{NONE, POLICIES, confirmation_name};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::alarms::Alarm;
use super::contract_jobs::ContractJobs;
use super::summary::{LocalView, Summary};
use super::vault::VaultBody;
use super::{amount, chain_name, warnings};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            Right::Read,
            "/blockchain/status",
            "Status of the chain: connection and progress of settlement",
            status,
        )
        .fresh()
        .answers::<BlockchainStatus>(200, "The connection is this node's own; the rest is the same on all nodes"),
    ]
}

#[derive(Serialize, ToSchema)]
pub struct BlockchainStatus {
    /// State of this node's connection to the chain. paused: the chain answers, but the contract or the account does
    /// not allow settlement.
    #[schema(pattern = "^(connected|connecting|down|disabled|paused)$")]
    state: &'static str,
    /// The endpoint that answered last, without credentials.
    rpc_url: Option<String>,
    chain_id: Option<String>,
    /// Number of the newest closed block.
    block_number: Option<u64>,
    block_hash: Option<String>,
    job_manager_address: Option<String>,
    contract: ContractBody,
    /// The vault in this node's configuration.
    vault_address: Option<String>,
    /// The vault that the cluster uses.
    vault: Option<VaultBody>,
    account_address: Option<String>,
    /// The account's balance of the fee token, in the smallest unit.
    balance: Option<String>,
    /// The account's next nonce on chain; null if it is not known, or if the account is not deployed.
    nonce: Option<u64>,
    /// Whether this node's key belongs to the account; null if the node has no key or has not checked it yet.
    key_fits: Option<bool>,
    /// The account's balance of the payment token. `payment_allowance` is the part that the contract may take.
    payment_balance: Option<String>,
    payment_allowance: Option<String>,
    gas_prices: Option<GasPricesBody>,
    fees: FeesBody,
    contract_jobs: ContractJobs,
    /// Settlement of jobs that do not choose one; null while settlement is disabled.
    settlement: Option<SettlementDefaults>,
    /// The contract, account and chain with which the cluster settles; null before the first settlement.
    recorded: Option<TargetBody>,
    /// The leader's epoch. Transactions of leaders with an older epoch fail.
    epoch: u64,
    /// The nonce of the next transaction.
    next_nonce: Option<u64>,
    /// Number of prepared transactions that are not known to be in a block.
    pending_transactions: u64,
    #[schema(format = DateTime)]
    pending_since: Option<String>,
    /// Number of transactions in a block that are watched until they are final enough.
    watched_transactions: u64,
    /// Number of stages whose transaction failed and that are planned again.
    again: u64,
    /// Number of parked stages: see /blockchain/dead-letter-queue.
    parked: u64,
    /// Number of the newest event that settlement has processed.
    journal_cursor: Option<u64>,
    /// Number of events that settlement has not processed yet.
    unsettled: u64,
    /// Maximum of `unsettled`. Beyond it, new jobs are refused.
    unsettled_limit: u64,
    /// The next block from which the contract's events are read.
    events_next_block: Option<u64>,
    /// Problems that need an operator.
    alarms: Vec<Alarm>,
    /// Advice, such as that gas costs more than the jobs.
    warnings: Vec<String>,
    /// Why this node's connection is down or paused.
    last_error: Option<String>,
    /// When this node last got an answer from the chain.
    #[schema(format = DateTime)]
    as_of: Option<String>,
    applied_index: u64,
}

/// The contract, as seen by this node. Values that it does not know are null.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = Contract)]
struct ContractBody {
    class_hash: Option<String>,
    /// Functions of the contract that the cluster can use.
    capabilities: Vec<&'static str>,
    /// full, or submission_only: jobs are only registered, but not assigned or paid.
    generation: Option<&'static str>,
    paused: Option<bool>,
    /// The token in which jobs are paid.
    token: Option<String>,
    fee_recipient: Option<String>,
    /// The contract's fee, in hundredths of a percent of each payment.
    fee_bps: Option<u16>,
    min_payment: Option<String>,
    /// The sum of all jobs' escrow.
    escrow: Option<String>,
    /// The highest epoch that the cluster's account has used in the contract.
    epoch: Option<u64>,
    /// Whether the cluster's account is a coordinator of the contract.
    coordinator: Option<bool>,
    /// False for the class of earlier releases, which takes a payment above a client's limit from the cluster.
    enforces_charge_limit: Option<bool>,
}

/// Gas prices of the newest block, in the fee token's smallest unit.
#[derive(Serialize, ToSchema)]
#[schema(as = GasPrices)]
struct GasPricesBody {
    l1: String,
    l2: String,
    l1_data: String,
}

/// Amounts in the fee token's smallest unit; null means no limit.
#[derive(Serialize, ToSchema)]
#[schema(as = ChainFees)]
struct FeesBody {
    /// The highest fee of one transaction.
    max_fee: Option<String>,
    max_spend_per_hour: Option<String>,
    spent_this_hour: String,
    /// The tip for each unit of L2 gas.
    tip: Option<u64>,
    /// All fees that were paid so far.
    total: String,
    /// What a job costs from submission to payment at the current gas prices, in a transaction with many others.
    per_job: Option<String>,
    /// Number of such jobs in one transaction that `max_fee` allows at these prices.
    jobs_per_transaction: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct SettlementDefaults {
    policy: &'static str,
    confirmation: &'static str,
    default_max_price: Option<String>,
    /// The largest escrow of one job.
    max_escrow: Option<String>,
    /// Whether settled jobs can be charged to their `client_address`.
    charge_clients: bool,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ChainSite)]
pub struct TargetBody {
    pub chain_id: String,
    pub job_manager_address: String,
    pub account_address: String,
}

impl TargetBody {
    pub fn of(target: &SettlementTarget) -> Self {
        Self {
            chain_id: chain_name(target.chain_id),
            job_manager_address: target.contract.to_string(),
            account_address: target.account.to_string(),
        }
    }
}

impl ContractBody {
    fn of(contract: &chain::Contract) -> Self {
        Self {
            class_hash: Some(contract.class_hash.to_string()),
            capabilities: contract.capabilities.to_vec(),
            generation: Some(contract.generation.as_str()),
            paused: contract.paused,
            token: contract.token.map(|token| token.to_string()),
            fee_recipient: contract.fee_recipient.map(|recipient| recipient.to_string()),
            fee_bps: contract.fee_bps,
            min_payment: contract.min_payment.map(amount),
            escrow: contract.escrow.map(amount),
            epoch: contract.epoch,
            coordinator: contract.coordinator,
            enforces_charge_limit: contract.enforces_charge_limit,
        }
    }
}

impl FeesBody {
    fn of(summary: &Summary) -> Self {
        let options = summary.own.as_ref().map(|own| &own.options);
        let bound = |of: fn(&chain::Options) -> Option<u128>| options.and_then(of).map(|most| most.to_string());
        let priced = summary.own.as_ref().and_then(|own| Some((own.view.gas_prices?, &own.options)));
        let jobs = |(prices, options): (_, &chain::Options)| {
            gas::jobs_in(gas::calls_within(options.max_fee.unwrap_or(u128::MAX), prices, options.tip))
        };
        Self {
            max_fee: bound(|options| options.max_fee),
            max_spend_per_hour: bound(|options| options.max_spend_per_hour),
            spent_this_hour: summary.spent_this_hour.to_string(),
            tip: options.map(|options| options.tip),
            total: summary.totals.fees.to_string(),
            per_job: priced.map(|(prices, options)| gas::job_cost(prices, options.tip).to_string()),
            jobs_per_transaction: priced.map(jobs),
        }
    }
}

impl SettlementDefaults {
    fn of(own: &LocalView) -> Self {
        let name = |policy| POLICIES.iter().find(|(known, _)| *known == policy).map(|(_, name)| *name);
        Self {
            policy: own.options.policy.and_then(name).unwrap_or(NONE),
            confirmation: confirmation_name(own.options.confirmation),
            default_max_price: own.options.default_max_price.map(|price| price.to_string()),
            max_escrow: own.options.max_escrow.map(|most| most.to_string()),
            charge_clients: own.options.charge_clients,
        }
    }
}

async fn status(api: Api, _request: Request) -> Result<Response, Problem> {
    if let Some(chain) = &api.context.chain {
        chain.refresh().await;
    }
    respond::json(&status_of(&Summary::of(&api.context), &api.client().view()))
}

pub fn status_of(summary: &Summary, state: &State) -> BlockchainStatus {
    let own = summary.own.as_ref();
    let view = own.map(|own| &own.view);
    let account = view.and_then(|view| view.account.as_ref());
    let payment = account.and_then(|account| account.payment);
    let block = view.and_then(|view| view.block);
    BlockchainStatus {
        state: summary.state(),
        rpc_url: view.and_then(|view| view.rpc_url.clone()),
        chain_id: view.and_then(|view| view.chain_id).map(chain_name),
        block_number: block.map(|block| block.number),
        block_hash: block.map(|block| block.hash.to_string()),
        job_manager_address: own.map(|own| own.options.contract.to_string()),
        contract: view.and_then(|view| view.contract.as_ref()).map(ContractBody::of).unwrap_or_default(),
        vault_address: own.and_then(|own| own.options.vault).map(|vault| vault.address.to_string()),
        vault: VaultBody::of(&summary.vault),
        account_address: own.map(|own| own.options.account.to_string()),
        balance: account.map(|account| amount(account.balance)),
        nonce: account.and_then(|account| account.nonce),
        key_fits: account.and_then(|account| account.key_fits),
        payment_balance: payment.map(|payment| amount(payment.balance)),
        payment_allowance: payment.map(|payment| amount(payment.allowance)),
        gas_prices: view.and_then(|view| view.gas_prices).map(|prices| GasPricesBody {
            l1: prices.l1.to_string(),
            l2: prices.l2.to_string(),
            l1_data: prices.l1_data.to_string(),
        }),
        fees: FeesBody::of(summary),
        contract_jobs: ContractJobs::of(own.map(|own| &own.options), state),
        settlement: own.map(SettlementDefaults::of),
        recorded: summary.target.as_ref().map(TargetBody::of),
        epoch: summary.epoch,
        next_nonce: summary.next_nonce,
        pending_transactions: summary.waiting,
        pending_since: summary.waiting_since.map(json_format::time),
        watched_transactions: summary.watched,
        again: summary.again,
        parked: summary.parked,
        journal_cursor: summary.cursor,
        unsettled: summary.unsettled,
        unsettled_limit: LIMITS.journal_max as u64,
        events_next_block: summary.next_block,
        alarms: summary.alarms(),
        warnings: warnings::of(summary, state),
        last_error: view.and_then(|view| view.last_error.clone()),
        as_of: view.and_then(|view| view.as_of).map(json_format::time),
        applied_index: summary.applied_index,
    }
}
