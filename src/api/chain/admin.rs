//! Changes by an operator: accept another contract, account or chain, and give settling up.
//!
//! A change is refused if this node can see that it is a mistake: the node is configured for another contract, or has
//! not seen the chain yet, or the chain is enabled here and needs its events.

use ciro_domain::Command;
use ciro_domain::access::Right;
use ciro_domain::basics::felt::Felt;
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{ChainCommand, SettlementTarget};
use ciro_domain::money::vault::{VaultCommand, VaultId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::alarms::shown;
use super::disabled;
use super::status::TargetBody;
use super::summary::{LocalView, Summary};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, respond};

const BODY_MAX: usize = 4 << 10;

pub fn routes() -> Vec<Route> {
    vec![
        Route::post(
            Right::Admin,
            "/blockchain/reset",
            "Accept another contract, account or chain for settlement",
            reset,
        )
        .takes::<Reset>(true, BODY_MAX)
        .answers::<WasReset>(200, "Accepted. Stages whose transactions were in flight are planned again")
        .write()
        .problems(&[Code::NotAvailable]),
        Route::delete(
            Right::Admin,
            "/blockchain/cursor",
            "Stop keeping events for settlement; unsettled ones are dropped",
            forget,
        )
        .answers::<Forgotten>(200, "No events are kept for settlement until the chain is enabled again")
        .write(),
    ]
}

/// The configured contract, account and chain. They must be repeated here to prevent mistakes.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ChainReset, example = json!({"chain_id": "SN_SEPOLIA", "job_manager_address": "0x1a2b", "account_address": "0x3c4d"}))]
pub struct Reset {
    /// The chain id, as shown by /blockchain/status.
    #[schema(pattern = "^[!-~]{1,66}$")]
    chain_id: String,
    #[schema(pattern = "^0x[0-9a-fA-F]{1,64}$")]
    job_manager_address: String,
    #[schema(pattern = "^0x[0-9a-fA-F]{1,64}$")]
    account_address: String,
    /// Also accepts this vault, or none with `0x0`. All balances are given up, and all that the earlier vault owes.
    #[schema(pattern = "^0x[0-9a-fA-F]{1,64}$")]
    vault_address: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ChainWasReset)]
struct WasReset {
    chain_id: String,
    job_manager_address: String,
    account_address: String,
    /// False if the cluster already settled with this contract.
    changed: bool,
    applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ChainForgotten)]
struct Forgotten {
    /// False if no events were kept for settlement.
    changed: bool,
    applied_index: u64,
}

async fn reset(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Reset = decode::json(&request.body)?;
    let target = wish.check()?;
    let summary = Summary::of(&api.context);
    may_reset(&summary, &target)?;
    let has_new_vault = match &wish.vault_address {
        Some(address) => api.write(Command::Vault(VaultCommand::Use(vault(&api, &summary, address).await?))).await?.1,
        None => false,
    };
    let TargetBody { chain_id, job_manager_address, account_address } = TargetBody::of(&target);
    let (applied_index, changed) = api.write(Command::Chain(ChainCommand::Reset { target })).await?;
    let changed = changed || has_new_vault;
    respond::json(&WasReset { chain_id, job_manager_address, account_address, changed, applied_index })
}

/// The vault of this node's configuration, if it has this address, and is a vault.
#[cfg_attr(not(feature = "chain"), allow(unused_variables, reason = "without a client nothing is asked"))]
async fn vault(api: &Api, summary: &Summary, address: &str) -> Result<Option<VaultId>, Problem> {
    let conflict = |detail: String| Problem::new(Code::Conflict, detail).field("vault_address");
    let configured = summary.own.as_ref().and_then(LocalView::vault);
    let known = configured.map(|vault| vault.address).unwrap_or_default();
    if address.parse() != Ok(known) {
        return Err(conflict(format!("this node is configured for the vault {known}")));
    }
    #[cfg(feature = "chain")]
    if let Some(chain) = api.context.chain.as_ref().filter(|_| configured.is_some()) {
        chain.check_vault(known).await.map_err(|error| conflict(error.to_string()))?;
    }
    Ok(configured)
}

impl Reset {
    /// # Errors
    ///
    /// A field that is not an address, or not the id of a chain.
    pub fn check(&self) -> Result<SettlementTarget, Problem> {
        let refuse = |field: &'static str, what: &str| {
            Problem::new(Code::InvalidField, format!("{field} must be {what}")).field(field)
        };
        let address = |field, text: &str| {
            text.parse::<Felt>().map_err(|_| refuse(field, "0x and 1 to 64 hex digits, below the field's prime"))
        };
        let chain_id = if self.chain_id.starts_with("0x") {
            self.chain_id.parse().ok()
        } else {
            Felt::short(self.chain_id.as_bytes()).filter(|_| self.chain_id.bytes().all(|byte| byte.is_ascii_graphic()))
        };
        let named = chain_id.filter(|id| *id != Felt::ZERO);
        Ok(SettlementTarget {
            chain_id: named.ok_or_else(|| refuse("chain_id", "a name such as SN_SEPOLIA, or 0x and hex digits"))?,
            contract: address("job_manager_address", &self.job_manager_address)?,
            account: address("account_address", &self.account_address)?,
        })
    }
}

/// Refuses a target that this node is not configured for, and any target while the node has not seen the chain.
pub fn may_reset(summary: &Summary, wanted: &SettlementTarget) -> Result<(), Problem> {
    let Some(own) = &summary.own else { return Err(disabled("it cannot check that contract")) };
    let hint = "GET /blockchain/status shows chain_id, job_manager_address and account_address.";
    match own.target() {
        Some(target) if target == *wanted => Ok(()),
        Some(target) => {
            let detail = format!("this node is configured for {}", shown(&target));
            Err(Problem::new(Code::Conflict, detail).hint(hint))
        }
        None => {
            let detail = "this node has not connected to the chain yet, so it cannot check that contract";
            Err(Problem::new(Code::Conflict, detail)
                .hint("Send the request to a node whose GET /blockchain/status shows a connection."))
        }
    }
}

async fn forget(api: Api, _request: Request) -> Result<Response, Problem> {
    if api.context.chain.is_some() {
        let problem = Problem::new(Code::Conflict, "the chain is enabled on this node, which needs its events");
        return Err(problem.hint("Set blockchain.enabled = false on every node first, or repair the connection."));
    }
    let (applied_index, changed) = api.write(Command::ForgetSink { sink: Sink::Chain }).await?;
    respond::json(&Forgotten { changed, applied_index })
}
