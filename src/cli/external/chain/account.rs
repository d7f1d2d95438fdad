//! `blockchain account …`: keys in keystores, and the accounts they are for.

use std::path::PathBuf;

use ciro_chain::keys::{self, ACCOUNT_CLASS, Key};
use ciro_chain::{Error, Handle, gas};
use ciro_domain::basics::felt::{Felt, U256};
use serde_json::{Map, Value, json};

use super::args::{Account, Import, Make, Origin, Show};
use super::deploy::chain_name;
use super::session::{Session, failed, type_secret};
use crate::Remote;
use crate::error::Failure;
use crate::terminal::output;

pub async fn run(command: Account, remote: &Remote) -> Result<(), Failure> {
    match command {
        Account::New(args) => new(&args, remote),
        Account::Import(args) => import(&args, remote),
        Account::Show(args) => show(&args, remote).await,
        Account::FundHint(args) => fund_hint(&args, remote).await,
    }
}

fn new(args: &Make, remote: &Remote) -> Result<(), Failure> {
    let session = Session::new(&args.chain)?;
    check_class(&session, &args.origin, false)?;
    let path = keystore(&session)?;
    let key = keys::create(&path, &session.password(true)?).map_err(|error| failed(&error))?;
    print(about(&session, &args.origin, &key, &path, false), remote)
}

fn import(args: &Import, remote: &Remote) -> Result<(), Failure> {
    let session = Session::new(&args.make.chain)?;
    check_class(&session, &args.make.origin, true)?;
    let path = keystore(&session)?;
    let text = match &args.key_file {
        Some(file) => keys::read_secret(file, "key file").map_err(|error| failed(&error))?,
        None => type_secret("private key: ")?,
    };
    let unfit = || Failure::usage("this is not a private key").hint("expected 0x and 1 to 64 hex digits");
    let secret: Felt = text.trim().parse().map_err(|_| unfit())?;
    let key = keys::import(&path, &session.password(true)?, secret).map_err(|error| failed(&error))?;
    print(about(&session, &args.make.origin, &key, &path, true), remote)
}

async fn show(args: &Show, remote: &Remote) -> Result<(), Failure> {
    let (session, mut about) = of_keystore(args)?;
    if !args.offline {
        let address = felt(&about["account_address"]);
        let handle = session.watching(address)?;
        about.extend(seen(&handle, address).await.map_err(|error| failed(&error))?);
    }
    print(about, remote)
}

async fn fund_hint(args: &Show, remote: &Remote) -> Result<(), Failure> {
    let (session, about) = of_keystore(args)?;
    let address = felt(&about["account_address"]);
    let mut hint = Map::from_iter([("account_address".to_owned(), json!(address))]);
    let mut costs = None;
    if !args.offline {
        let handle = session.watching(address)?;
        hint.extend(seen(&handle, address).await.map_err(|error| failed(&error))?);
        costs = current_costs(&handle).await.map_err(|error| failed(&error))?;
    }
    if let Some(Costs { deployment, job }) = costs {
        hint.insert("needed_to_deploy".to_owned(), json!(deployment.to_string()));
        hint.insert("cost_per_job".to_owned(), json!(job.to_string()));
    }
    let url = session.options.rpc.first().map(|rpc| rpc.shown.clone()).unwrap_or_default();
    hint.insert("how".to_owned(), json!(how(hint.get("chain_id").and_then(Value::as_str), &url, address, costs)));
    print(hint, remote)
}

/// At the gas prices of the newest block, in the fee token's smallest unit.
#[derive(Clone, Copy)]
struct Costs {
    /// The balance that a deployment needs.
    deployment: u128,
    job: u128,
}

async fn current_costs(handle: &Handle) -> Result<Option<Costs>, Error> {
    let (prices, tip) = (handle.gas_prices(handle.head().await?).await?, handle.options().tip);
    Ok(prices.map(|prices| Costs { deployment: gas::deployment_bound(prices, tip), job: gas::job_cost(prices, tip) }))
}

/// How much STRK to send.
fn how_much(costs: Option<Costs>) -> String {
    let strk = |fri: u128| fri.div_ceil(10_u128.pow(18));
    let Some(Costs { deployment, job }) = costs else {
        return "How much depends on the gas price, which this command reads without --offline".to_owned();
    };
    format!(
        "At the current gas price the account must have {} STRK to deploy the contract, of which a third is paid; a \
         thousand jobs in full transactions cost {} STRK",
        strk(deployment),
        strk(job.saturating_mul(1_000))
    )
}

/// How to get STRK for this account on this chain.
fn how(chain: Option<&str>, url: &str, address: Felt, costs: Option<Costs>) -> String {
    let local = ["//127.0.0.1", "//localhost", "//[::1]"].iter().any(|host| url.contains(host));
    match chain {
        _ if local => format!(
            "on a devnet: curl {url} -H 'content-type: application/json' -d '{{\"jsonrpc\":\"2.0\",\"id\":1,\
             \"method\":\"devnet_mint\",\"params\":{{\"address\":\"{address}\",\"amount\":1000000000000000000000,\
             \"unit\":\"FRI\"}}}}'"
        ),
        Some("SN_SEPOLIA") => format!(
            "send test STRK to {address}, for example from https://starknet-faucet.vercel.app. {}",
            how_much(costs)
        ),
        _ => format!("send STRK to {address}. {}", how_much(costs)),
    }
}

/// The account of the configured keystore; without a keystore, the one at the configured address.
fn of_keystore(args: &Show) -> Result<(Session, Map<String, Value>), Failure> {
    let session = Session::new(&args.make.chain)?;
    if let (Some(address), false) =
        (session.config.blockchain.account_address, session.config.blockchain.has_keystore())
    {
        return Ok((session, Map::from_iter([("account_address".to_owned(), json!(address))])));
    }
    check_class(&session, &args.make.origin, true)?;
    let path = keystore(&session)?;
    let key = keys::open(&path, &session.password(false)?).map_err(|error| failed(&error))?;
    let about = about(&session, &args.make.origin, &key, &path, true);
    Ok((session, about))
}

fn keystore(session: &Session) -> Result<PathBuf, Failure> {
    match session.config.blockchain.has_keystore() {
        true => Ok(session.config.blockchain.keystore.clone()),
        false => Err(Failure::usage("the keystore is missing").hint("set --keystore PATH or --config")),
    }
}

fn class(origin: &Origin) -> Felt {
    origin.account_class.or_else(|| ACCOUNT_CLASS.parse().ok()).unwrap_or_default()
}

/// Refuses an account class for which the computed address would be wrong. `known`: a configured address takes its
/// place, so that every class is accepted.
fn check_class(session: &Session, origin: &Origin, known: bool) -> Result<(), Failure> {
    if known && session.config.blockchain.account_address.is_some() {
        return Ok(());
    }
    keys::check_class(class(origin)).map_err(|error| failed(&error))
}

/// What is shown of a key and its account. `known`: a configured address is that of this key.
fn about(session: &Session, origin: &Origin, key: &Key, path: &std::path::Path, known: bool) -> Map<String, Value> {
    let class = class(origin);
    let computed = keys::account_address(key.public(), class, origin.account_salt);
    let address = session.config.blockchain.account_address.filter(|_| known).unwrap_or(computed);
    let mut about = Map::new();
    about.insert("account_address".to_owned(), json!(address));
    about.insert("public_key".to_owned(), json!(key.public()));
    if address == computed {
        about.insert("account_class".to_owned(), json!(class));
        about.insert("account_salt".to_owned(), json!(origin.account_salt));
    }
    about.insert("keystore".to_owned(), json!(path));
    about
}

/// What the chain knows of the account.
async fn seen(handle: &Handle, address: Felt) -> Result<Map<String, Value>, Error> {
    let head = handle.head().await?;
    let nonce = match handle.nonce().await {
        Ok(nonce) => Some(nonce),
        Err(Error::Unfit(_)) => None,
        Err(error) => return Err(error),
    };
    let balance = handle.balance(keys::fee_token(), address).await?;
    Ok(Map::from_iter([
        ("chain_id".to_owned(), json!(handle.chain_id().map(chain_name))),
        ("block".to_owned(), json!(head.number)),
        ("deployed".to_owned(), json!(nonce.is_some())),
        ("nonce".to_owned(), json!(nonce)),
        ("balance".to_owned(), json!(amount(balance))),
    ]))
}

/// An amount in the token's smallest unit.
fn amount(number: U256) -> String {
    if number.high == 0 { number.low.to_string() } else { number.to_string() }
}

fn felt(value: &Value) -> Felt {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn print(about: Map<String, Value>, remote: &Remote) -> Result<(), Failure> {
    if remote.json {
        return output::json(&Value::Object(about));
    }
    let rows = about.iter().map(|(name, value)| vec![name.replace('_', " "), output::cell(value)]).collect();
    output::table(&[], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_fits_the_chain() {
        let address = Felt::from(0xabcu64);
        assert!(how(Some("SN_SEPOLIA"), "http://127.0.0.1:5050", address, None).contains("devnet_mint"));
        assert!(how(Some("SN_SEPOLIA"), "https://rpc.example", address, None).contains("faucet"));
        assert!(how(Some("SN_MAIN"), "https://rpc.example", address, None).contains("STRK to 0xabc"));
        let costs = Costs { deployment: 207 * 10_u128.pow(18), job: 244 * 10_u128.pow(15) };
        let hint = how(Some("SN_MAIN"), "https://rpc.example", address, Some(costs));
        assert!(hint.contains("have 207 STRK") && hint.contains("cost 244 STRK"), "{hint}");
        assert_eq!(amount(U256 { high: 0, low: 7 }), "7");
    }
}
