//! `blockchain deploy`: deploys the contracts, and prints the configuration that belongs to them.

use ciro_chain::Handle;
use ciro_chain::deploy::{self, Deployed, Plan, Step, VaultPlan, deploy};
use ciro_chain::keys::ACCOUNT_CLASS;
use ciro_domain::basics::felt::{Felt, U256};
use serde_json::{Value, json};

use super::args;
use super::session::{Session, failed};
use crate::Remote;
use crate::error::Failure;
use crate::terminal::output;
use crate::terminal::output::say;

/// The default of `--min-deposit`, in whole tokens.
const MIN_DEPOSIT_TOKENS: u128 = 5;

type Tell<'a> = &'a mut (dyn FnMut(&Step) + Send);

pub async fn run(args: args::Deploy, remote: &Remote) -> Result<(), Failure> {
    let mut session = Session::new(&args.chain)?;
    let told = &session.config.blockchain;
    if told.account_address.is_none() {
        return Err(Failure::usage("the account is missing").hint("set --account or --config"));
    }
    let configured = told.job_manager_address.filter(|_| args.vault && told.enabled && args.token.is_none());
    let existing = args.job_manager.or(configured);
    let plan = existing.is_none().then(|| plan(&args)).transpose()?;
    session.options.contract = existing.unwrap_or(session.options.contract);
    let handle = session.signing()?;
    let mut steps = vec![];
    let mut tell = |step: &Step| {
        steps.push(about(step));
        if !remote.json {
            let done = step.transaction.map_or_else(|| "was there".to_owned(), |hash| format!("transaction {hash}"));
            say(&format!("{}: {} ({done})", step.what, step.at));
        }
    };
    let deployed = match plan {
        Some(plan) => deploy(&handle, &plan, &mut tell).await,
        None => deploy::existing(&handle).await,
    };
    let deployed = deployed.map_err(|error| failed(&error))?;
    if let Some(with) = args.share_with {
        tell(&deploy::share_token(&handle, deployed.token, with).await.map_err(|error| failed(&error))?);
    }
    let vault = if args.vault { Some(vault(&handle, &args, deployed.token, &mut tell).await?) } else { None };
    if remote.json {
        return output::json(&whole(&deployed, vault, steps));
    }
    output::bytes(section(&deployed, vault).as_bytes())
}

async fn vault(handle: &Handle, args: &args::Deploy, token: Felt, tell: Tell<'_>) -> Result<Felt, Failure> {
    let currency = handle.currency(token).await.map_err(|error| failed(&error))?;
    let usual = currency.as_ref().and_then(|it| 10_u128.checked_pow(it.decimals())?.checked_mul(MIN_DEPOSIT_TOKENS));
    let min_deposit = match &args.min_deposit {
        Some(amount) => amount.resolve(currency.as_ref()).map(|amount| amount.0),
        None => usual.ok_or_else(|| "set it, because the token's decimals are not known".to_owned()),
    };
    let min_deposit = min_deposit.map_err(|why| Failure::usage(format!("--min-deposit: {why}")))?.max(1);
    let plan = VaultPlan { token, notice_secs: args.notice_secs, min_deposit, salt: args.salt };
    deploy::deploy_vault(handle, plan, tell).await.map_err(|error| failed(&error))
}

fn plan(args: &args::Deploy) -> Result<Plan, Failure> {
    if let Some(recipient) = args.fee_recipient.filter(|recipient| args.fee_bps > 0 && !recipient.is_payable()) {
        let failure =
            Failure::usage(format!("--fee-recipient {recipient} is no account on Starknet: fees would be lost"));
        return Err(failure.hint("an address on Starknet has about 63 hex digits, one on Ethereum 40"));
    }
    if args.token.is_none() {
        // On a devnet the warning is needless, but neither its id nor its address shows that it is one.
        say("warning: jobs will be paid in a new, worthless token, and this cannot be changed later. To use another \
             token, set --token");
    }
    let class = args.origin.account_class.or_else(|| ACCOUNT_CLASS.parse().ok()).unwrap_or_default();
    let anything = U256 { high: u128::MAX, low: u128::MAX };
    Ok(Plan {
        token: args.token,
        fee_recipient: args.fee_recipient,
        fee_bps: args.fee_bps,
        min_payment: args.min_payment,
        allowance: args.allowance.map_or(anything, |low| U256 { high: 0, low }),
        salt: args.salt,
        account: Some((class, args.origin.account_salt)),
    })
}

fn about(step: &Step) -> Value {
    json!({ "what": step.what, "at": step.at, "transaction_hash": step.transaction })
}

fn whole(deployed: &Deployed, vault: Option<Felt>, steps: Vec<Value>) -> Value {
    json!({
        "chain_id": chain_name(deployed.chain_id),
        "account_address": deployed.account,
        "class_hash": deployed.class_hash,
        "job_manager_address": deployed.contract,
        "vault_address": vault,
        "token_address": deployed.token,
        "follow_from_block": deployed.block,
        "steps": steps,
    })
}

/// The configuration that all nodes have in common. The other keys of the section depend on the node.
fn section(deployed: &Deployed, vault: Option<Felt>) -> String {
    let vault = vault.map(|vault| format!("vault_address = \"{vault}\"\n")).unwrap_or_default();
    let block = deployed.block.map(|block| format!("follow_from_block = \"{block}\"\n")).unwrap_or_default();
    format!(
        "[blockchain]\nchain_id = \"{}\"\njob_manager_address = \"{}\"\naccount_address = \"{}\"\n{block}{vault}",
        chain_name(deployed.chain_id),
        deployed.contract,
        deployed.account,
    )
}

/// The chain's id as text, such as `SN_SEPOLIA`, or in hex if it is no name.
pub fn chain_name(chain: Felt) -> String {
    let text = String::from_utf8(chain.text().to_vec()).ok();
    let text = text.filter(|text| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    text.unwrap_or_else(|| chain.to_string())
}

#[cfg(test)]
mod tests {
    use ciro_config::{Config, Sources};

    use super::*;

    #[test]
    fn what_is_printed_is_a_configuration() {
        let deployed = Deployed {
            chain_id: Felt::short(b"SN_SEPOLIA").unwrap(),
            account: Felt::from(2u64),
            class_hash: Felt::from(3u64),
            contract: Felt::from(4u64),
            token: Felt::from(5u64),
            block: Some(6),
        };
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.toml");
        std::fs::write(&file, section(&deployed, Some(Felt::from(7u64)))).unwrap();
        let (config, _) = Config::load(&Sources { file: Some(file), ..Sources::default() }).unwrap();
        let told = config.blockchain;
        assert_eq!((told.chain_id, told.job_manager_address), (Some(deployed.chain_id), Some(deployed.contract)));
        assert_eq!((told.account_address, told.follow_from_block), (Some(deployed.account), Some(6)));
        assert_eq!(told.vault_address, Some(Felt::from(7u64)));
        assert_eq!(chain_name(Felt::from(1u64)), "0x1");
        assert_eq!(whole(&deployed, None, vec![])["chain_id"], "SN_SEPOLIA");
    }
}
