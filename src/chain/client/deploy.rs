//! Deploys the contracts to a chain: account, classes, token, Job Manager, allowance, vault.
//!
//! Every step first checks whether it was done before, and addresses follow from what is deployed. So after a failure,
//! the same command continues where it stopped.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::Call;
use serde_json::Value;
use starknet_accounts::{Account as _, AccountError, AccountFactory, AccountFactoryError, OpenZeppelinAccountFactory};
use starknet_core::types::contract::SierraClass;
use starknet_core::types::{
    ExecutionResult, FlattenedSierraClass, ReceiptBlock, StarknetError, TransactionReceipt, TransactionStatus,
};
use starknet_core::utils::{UdcUniqueness, get_udc_deployed_address};
use starknet_providers::{Provider as _, ProviderError};

use super::convert::{from_starknet, to_starknet};
use super::{NOW, errors, keys};
use crate::{Error, EstimateError, Handle, SendError, calls, fees, selectors};

/// Class hashes of the artifacts, by name.
const CLASSES: &str = include_str!("../../../contracts/artifacts/classes.json");
const JOB_MANAGER: &str = include_str!("../../../contracts/artifacts/job_manager.sierra.json");
const VAULT: &str = include_str!("../../../contracts/artifacts/vault.sierra.json");
const TOKEN: &str = include_str!("../../../contracts/artifacts/token.sierra.json");

/// The contract that deploys other contracts. It has the same address on public networks and on development nodes.
const DEPLOYER: &str = "0x41a78e741e5af2fec34b695679bc6891742439f7afb8484ecd7766661ad02bf";

/// The account's balance of a new token: 10^9 tokens with 18 decimals.
const SUPPLY: u128 = 1_000_000_000 * 1_000_000_000_000_000_000;

/// How long to wait for a transaction.
const CONFIRM_LIMIT: Duration = Duration::from_secs(600);

/// Interval between checks of a transaction.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// What to deploy.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The payment token; `None`: a new token for development, all of which the account gets.
    pub token: Option<Felt>,
    /// Who receives the fee; `None`: the account.
    pub fee_recipient: Option<Felt>,
    /// The fee, in hundredths of a percent of each payment.
    pub fee_bps: u16,
    /// The minimum payment for a job, in the token's smallest unit.
    pub min_payment: u128,
    /// The amount that the contract may take from the account.
    pub allowance: U256,
    /// Determines the contract's address: another salt deploys another contract.
    pub salt: Felt,
    /// Class and salt from which to deploy the account, if it does not exist. They must result in its address.
    pub account: Option<(Felt, Felt)>,
}

/// The settings of a vault, which cannot be changed later.
#[derive(Clone, Copy, Debug)]
pub struct VaultPlan {
    pub token: Felt,
    pub notice_secs: u64,
    pub min_deposit: u128,
    pub salt: Felt,
}

/// One step: done now, or found done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub what: &'static str,
    /// The class hash or address.
    pub at: Felt,
    /// `None` if the step was done before.
    pub transaction: Option<Felt>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deployed {
    pub chain_id: Felt,
    pub account: Felt,
    pub class_hash: Felt,
    pub contract: Felt,
    pub token: Felt,
    /// The block in which the contract was deployed; `None` if it existed before.
    pub block: Option<u64>,
}

/// Executes the missing steps of `plan`, and reports each step to `tell`.
///
/// # Errors
///
/// The error of the step that failed. Calling it again with the same plan continues there.
pub async fn deploy(handle: &Handle, plan: &Plan, tell: &mut (dyn FnMut(&Step) + Send)) -> Result<Deployed, Error> {
    handle.head().await?;
    let account = handle.options().account;
    if let Some(step) = deploy_account(handle, plan.account).await? {
        tell(&step);
    }
    let token = match plan.token {
        Some(token) => token,
        None => {
            let class = Class::of("token", TOKEN)?;
            tell(&declare(handle, &class).await?);
            let (step, _) = instance(handle, "token", &class, plan.salt, &token_arguments(account)).await?;
            tell(&step);
            step.at
        }
    };
    let class = Class::of("job manager", JOB_MANAGER)?;
    tell(&declare(handle, &class).await?);
    let arguments = [
        account,
        token,
        plan.fee_recipient.unwrap_or(account),
        Felt::from(u64::from(plan.fee_bps)),
        plan.min_payment.into(),
        Felt::ZERO,
    ];
    let (step, block) = instance(handle, "job manager", &class, plan.salt, &arguments).await?;
    tell(&step);
    tell(&allow(handle, token, step.at, plan.allowance).await?);
    let chain_id = handle.chain_id().unwrap_or_default();
    Ok(Deployed { chain_id, account, class_hash: class.hash, contract: step.at, token, block })
}

/// Describes the configured Job Manager, as if it had been deployed now.
///
/// # Errors
///
/// [`Error::Unfit`]: it is not this project's contract. [`Error::Down`] and the like.
pub async fn existing(handle: &Handle) -> Result<Deployed, Error> {
    let (account, contract) = (handle.options().account, handle.options().contract);
    let (class_hash, token) = (handle.class_hash(contract).await?, handle.settings().await?.token);
    Ok(Deployed { chain_id: handle.chain_id().unwrap_or_default(), account, class_hash, contract, token, block: None })
}

/// Deploys a vault whose admin and coordinator is the account, unless it exists. Returns its address.
///
/// # Errors
///
/// Like [`deploy`].
pub async fn deploy_vault(
    handle: &Handle,
    plan: VaultPlan,
    tell: &mut (dyn FnMut(&Step) + Send),
) -> Result<Felt, Error> {
    let class = Class::of("vault", VAULT)?;
    tell(&declare(handle, &class).await?);
    let arguments = [handle.options().account, plan.token, plan.notice_secs.into(), plan.min_deposit.into()];
    let (step, _) = instance(handle, "vault", &class, plan.salt, &arguments).await?;
    tell(&step);
    Ok(step.at)
}

pub(super) fn vault_class() -> Result<Felt, Error> {
    Ok(Class::hashes("vault")?.0)
}

/// Gives another account a thousandth of a new development token, unless it has some.
///
/// # Errors
///
/// Like [`deploy`].
pub async fn share_token(handle: &Handle, token: Felt, with: Felt) -> Result<Step, Error> {
    let mut step = Step { what: "tokens for", at: with, transaction: None };
    if handle.balance(token, with).await? == U256::default() {
        let share = U256 { high: 0, low: SUPPLY / 1_000 };
        step.transaction = Some(invoke(handle, vec![calls::transfer(token, with, share)]).await?);
    }
    Ok(step)
}

/// Name, symbol, decimals, supply and owner.
fn token_arguments(account: Felt) -> [Felt; 6] {
    let short = |text: &[u8]| Felt::short(text).unwrap_or_default();
    [short(b"CIRO development"), short(b"CIRO"), Felt::from(18u64), SUPPLY.into(), Felt::ZERO, account]
}

/// A contract class to declare.
pub(super) struct Class {
    what: &'static str,
    pub(super) hash: Felt,
    /// Blake2s, which networks now require. The `starknet` crate would compute another hash.
    compiled: Felt,
    sierra: Arc<FlattenedSierraClass>,
}

impl Class {
    /// The class hash and the compiled one. `name`, with underscores for spaces, is the name of the artifact.
    fn hashes(name: &str) -> Result<(Felt, Felt), Error> {
        let classes: Value = serde_json::from_str(CLASSES).map_err(|error| damaged(name, &error.to_string()))?;
        let said = &classes[name.replace(' ', "_")];
        let felt = |key: &str| said[key].as_str().and_then(|text| text.parse().ok());
        felt("class_hash").zip(felt("compiled_class_hash")).ok_or_else(|| damaged(name, "it has no hashes"))
    }

    pub(super) fn of(name: &'static str, sierra: &str) -> Result<Self, Error> {
        let damaged = |why: String| damaged(name, &why);
        let (hash, compiled) = Self::hashes(name)?;
        let class: SierraClass = serde_json::from_str(sierra).map_err(|error| damaged(error.to_string()))?;
        let sierra = class.flatten().map_err(|error| damaged(error.to_string()))?;
        let found = from_starknet(sierra.class_hash());
        if found != hash {
            return Err(damaged(format!("its hash is {found}, not {hash}")));
        }
        Ok(Self { what: name, hash, compiled, sierra: Arc::new(sierra) })
    }
}

fn damaged(name: &str, why: &str) -> Error {
    Error::Unfit(format!("the contract class of the {name} is damaged: {why}"))
}

/// Declares a class on chain.
pub(super) async fn declare(handle: &Handle, class: &Class) -> Result<Step, Error> {
    let step = |transaction| Step {
        what: match class.what {
            "token" => "token class",
            "vault" => "vault class",
            _ => "job manager class",
        },
        at: class.hash,
        transaction,
    };
    let provider = handle.provider_for_classes();
    match provider.get_class(NOW, to_starknet(class.hash)).await {
        Ok(_) => return Ok(step(None)),
        Err(ProviderError::StarknetError(StarknetError::ClassHashNotFound)) => {}
        Err(error) => return Err(errors::asking(error)),
    }
    let (owner, nonce) = (handle.owner_with(provider)?, handle.nonce().await?);
    let declaration = owner
        .declare_v3(Arc::clone(&class.sierra), to_starknet(class.compiled))
        .nonce(nonce.into())
        .gas_price_estimate_multiplier(2.0)
        .tip(handle.options().tip);
    let sent = match declaration.send().await {
        Ok(sent) => sent,
        Err(AccountError::Provider(ProviderError::StarknetError(StarknetError::ClassAlreadyDeclared))) => {
            return Ok(step(None));
        }
        Err(AccountError::Provider(error)) => return Err(refusal(error)),
        Err(other) => return Err(Error::Refused(other.to_string())),
    };
    let hash = from_starknet(sent.transaction_hash);
    wait(handle, hash).await?;
    Ok(step(Some(hash)))
}

/// Deploys a class unless that was done before. Returns the block, too.
pub(super) async fn instance(
    handle: &Handle,
    what: &'static str,
    class: &Class,
    salt: Felt,
    arguments: &[Felt],
) -> Result<(Step, Option<u64>), Error> {
    let calldata: Vec<_> = arguments.iter().copied().map(to_starknet).collect();
    let at = from_starknet(get_udc_deployed_address(
        to_starknet(salt),
        to_starknet(class.hash),
        &UdcUniqueness::NotUnique,
        &calldata,
    ));
    match handle.provider().get_class_hash_at(NOW, to_starknet(at)).await {
        Ok(_) => return Ok((Step { what, at, transaction: None }, None)),
        Err(ProviderError::StarknetError(StarknetError::ContractNotFound)) => {}
        Err(error) => return Err(errors::asking(error)),
    }
    let length = Felt::from(u64::try_from(arguments.len()).unwrap_or(u64::MAX));
    let head = [class.hash, salt, Felt::ZERO, length];
    let deployer = DEPLOYER.parse().unwrap_or_default();
    let calldata = head.into_iter().chain(arguments.iter().copied()).collect();
    let call = Call { to: deployer, selector: selectors::DEPLOY_CONTRACT.felt(), calldata };
    let hash = invoke(handle, vec![call]).await?;
    let block = block_of(handle, hash).await?;
    Ok((Step { what, at, transaction: Some(hash) }, block))
}

/// Allows the contract to take at least this amount from the account.
async fn allow(handle: &Handle, token: Felt, contract: Felt, amount: U256) -> Result<Step, Error> {
    let what = "allowance";
    let allowed = handle.allowance(token, handle.options().account, contract).await?;
    if allowed >= amount {
        return Ok(Step { what, at: token, transaction: None });
    }
    let hash = invoke(handle, vec![calls::approve(token, contract, amount)]).await?;
    Ok(Step { what, at: token, transaction: Some(hash) })
}

/// Deploys the account, unless it exists. `from` is its class and its salt.
///
/// # Errors
///
/// [`Error::Unfit`]: they do not give the account's address. Otherwise like [`deploy`].
pub async fn deploy_account(handle: &Handle, from: Option<(Felt, Felt)>) -> Result<Option<Step>, Error> {
    let missing = match handle.nonce().await {
        Ok(_) => return Ok(None),
        Err(Error::Unfit(missing)) => missing,
        Err(error) => return Err(error),
    };
    let (class, salt) = from.ok_or(Error::Unfit(missing))?;
    keys::check_class(class)?;
    let account = handle.options().account;
    let key =
        handle.0.client.key.clone().ok_or_else(|| Error::Key("this node has no key for the account".to_owned()))?;
    let made = keys::account_address(key.public(), class, salt);
    if made != account {
        let text = format!("this key, class {class} and salt {salt} give account {made}, not {account}");
        return Err(Error::Unfit(text));
    }
    let chain = to_starknet(handle.chain_id().unwrap_or_default());
    let factory = OpenZeppelinAccountFactory::new(to_starknet(class), chain, key, handle.provider().clone()).await;
    let mut factory = factory.map_err(|never| match never {})?;
    factory.set_block_id(NOW);
    let deployment = factory.deploy_v3(to_starknet(salt)).nonce(0_u64.into()).gas_price_estimate_multiplier(2.0);
    let sent = deployment.tip(handle.options().tip).send().await.map_err(|error| match error {
        AccountFactoryError::Provider(error) => refusal(error),
        other => Error::Refused(other.to_string()),
    })?;
    let hash = from_starknet(sent.transaction_hash);
    wait(handle, hash).await?;
    Ok(Some(Step { what: "account", at: account, transaction: Some(hash) }))
}

/// Sends calls with the next nonce, and waits until the transaction is accepted.
///
/// # Errors
///
/// [`Error::Refused`]: the calls revert, or the fee cannot be paid. [`Error::Down`] and the like.
pub async fn invoke(handle: &Handle, calls: Vec<Call>) -> Result<Felt, Error> {
    let nonce = handle.nonce().await?;
    let estimate = handle.estimate(nonce, &calls, &[]).await.map_err(|error| match error {
        EstimateError::Failed(error) => error,
        told => Error::Refused(told.to_string()),
    })?;
    if let Some(limit) = handle.options().max_fee.filter(|limit| fees::max_cost(&estimate.bounds) > *limit) {
        let most = fees::max_cost(&estimate.bounds);
        return Err(Error::Refused(format!("it can cost {most}, but blockchain.max_fee is {limit}")));
    }
    let transaction = handle.transaction(nonce, 0, calls, vec![], estimate.bounds)?;
    match handle.send(&transaction).await {
        // If the outcome is unknown, `wait` finds out.
        Ok(()) | Err(SendError::Unknown(_)) => {}
        Err(SendError::NotSent(error)) => return Err(error),
        Err(told @ SendError::Refused(_)) => return Err(Error::Refused(told.to_string())),
    }
    wait(handle, transaction.hash).await?;
    Ok(transaction.hash)
}

/// Waits until a transaction is in a closed block. Before that, public networks neither find its class nor take a
/// declaration with the next nonce. A development chain may not close its block at all.
async fn wait(handle: &Handle, hash: Felt) -> Result<(), Error> {
    let closes_blocks = handle.options().timing.block_age.is_some();
    let give_up = clock::instant() + CONFIRM_LIMIT;
    while clock::instant() < give_up {
        let done = match handle.provider().get_transaction_status(to_starknet(hash)).await {
            Ok(TransactionStatus::PreConfirmed(ExecutionResult::Succeeded)) if closes_blocks => None,
            Ok(TransactionStatus::PreConfirmed(done) | TransactionStatus::AcceptedOnL2(done)) => Some(done),
            Ok(TransactionStatus::AcceptedOnL1(done)) => Some(done),
            Ok(TransactionStatus::Received | TransactionStatus::Candidate) => None,
            Err(ProviderError::StarknetError(StarknetError::TransactionHashNotFound)) => None,
            Err(error) => match errors::asking(error) {
                error if error.is_retryable() => None,
                error => return Err(error),
            },
        };
        match done {
            Some(ExecutionResult::Succeeded) => return Ok(()),
            Some(ExecutionResult::Reverted { reason }) => {
                return Err(Error::Refused(format!("transaction {hash} reverted: {}", errors::revert_code(&reason))));
            }
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    Err(Error::Down(format!("transaction {hash} was not included in a block within {} s", CONFIRM_LIMIT.as_secs())))
}

async fn block_of(handle: &Handle, hash: Felt) -> Result<Option<u64>, Error> {
    let found = handle.provider().get_transaction_receipt(to_starknet(hash)).await.map_err(errors::asking)?;
    let TransactionReceipt::Invoke(_) = found.receipt else { return Ok(None) };
    Ok(Some(match found.block {
        ReceiptBlock::Block { block_number, .. } | ReceiptBlock::PreConfirmed { block_number } => block_number,
    }))
}

fn refusal(error: ProviderError) -> Error {
    match errors::sending(error) {
        SendError::Refused(refused) => Error::Refused(refused.to_string()),
        SendError::Unknown(text) => Error::Down(text),
        SendError::NotSent(error) => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_artifacts_have_the_listed_hashes() {
        for (name, sierra) in [("job manager", JOB_MANAGER), ("token", TOKEN), ("vault", VAULT)] {
            assert!(Class::of(name, sierra).is_ok(), "{name}");
        }
        assert!(matches!(Class::of("token", JOB_MANAGER), Err(Error::Unfit(_))));
        assert!(matches!(Class::of("nothing", TOKEN), Err(Error::Unfit(_))));
    }
}
