//! `balance deposit` and `balance withdraw`: a client's calls of the vault, sent with a keystore or printed for a wallet.
//!
//! The signed calls follow from the chain. A node only names the vault, and a deposit is refused if the node says anything
//! else about it than the chain.

use std::time::Duration;

use ciro_base::clock;
use ciro_chain::deploy::{deploy_account, invoke};
use ciro_chain::keys::ACCOUNT_CLASS;
use ciro_chain::vault::{self, Summary};
use ciro_chain::{Handle, calls};
use ciro_domain::Price;
use ciro_domain::access::ClientId;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::Call;
use ciro_domain::money::currency::{self, Currency};
use ciro_domain::money::vault::OnChain;
use serde::Deserialize;
use serde_json::{Value, json};

use super::args::{Chain, Deposit, Wallet, Withdraw};
use super::session::{Session, failed};
use crate::Remote;
use crate::connection::client::{Client, fresh};
use crate::error::{Failure, Kind};
use crate::terminal::output;
use crate::terminal::output::{duration, say};

/// How long the command waits for the cluster to see a deposit, and how often it asks.
const SEEN_LIMIT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The part of `GET /balance` that these commands use.
#[derive(Deserialize)]
struct Balance {
    client: String,
    credited: Price,
    vault: Option<Vault>,
}

#[derive(Deserialize)]
struct Vault {
    address: Felt,
    chain_id: String,
    token: Felt,
    min_deposit: Price,
    notice_secs: u64,
}

/// A call, and the name of its function.
type Named = (&'static str, Call);

/// Returns the client, unless the calls were only printed.
pub async fn deposit(args: &Deposit, nodes: &Client) -> Result<Option<String>, Failure> {
    let (Balance { client, credited, .. }, target) = ask(nodes, args.client.as_deref()).await?;
    if let Some(pinned) = args.vault.filter(|pinned| *pinned != target.address) {
        return Err(Failure::new(
            Kind::Refused,
            format!("the cluster uses the vault {}, not {pinned}", target.address),
        ));
    }
    let stated = crate::money::currency::fetch(nodes).await?;
    let can_check = args.wallet.rpc_url.is_some() || args.wallet.keystore.is_some();
    let wallet = Wallet {
        account: args.wallet.account.or(args.wallet.keystore.is_none().then_some(Felt::ZERO)),
        ..args.wallet.clone()
    };
    let chain = can_check.then(|| connect(&wallet, Some(&target.chain_id))).transpose()?;
    let currency = match &chain {
        Some((_, handle)) => checked_currency(handle, &target, stated.as_ref()).await?,
        None => stated,
    };
    let show = |amount| currency::show(amount, currency.as_ref());
    let amount = args.amount.resolve(currency.as_ref()).map_err(|why| Failure::usage(format!("amount: {why}")))?;
    if amount < target.min_deposit {
        return Err(Failure::usage(format!("the vault takes no less than {}", show(target.min_deposit))));
    }
    let calls = vec![
        ("approve", calls::approve(target.token, target.address, U256 { high: 0, low: amount.0 })),
        ("deposit", vault::deposit(target.address, ClientId::of(&client), amount)),
    ];
    warn_unless_prepaid(nodes, &client).await;
    let Vault { address, chain_id, notice_secs, .. } = &target;
    let notice = duration(*notice_secs);
    say(&format!(
        "depositing {} for {client} in vault {address} on {chain_id}; a withdrawal takes {notice}",
        show(amount)
    ));
    let Some((_session, handle)) = chain.filter(|_| args.wallet.keystore.is_some()) else {
        return print(&calls, can_check).map(|()| None);
    };
    let owned = handle.balance(target.token, handle.options().account).await.map_err(|error| failed(&error))?;
    if owned < (U256 { high: 0, low: amount.0 }) {
        return Err(too_poor(&args.wallet, handle.options().account, &show(Price(owned.low)), target.token));
    }
    let hash = send(&handle, calls).await?;
    say(&format!("deposited in transaction {hash}; waiting until the cluster has seen it"));
    wait_until_seen(nodes, &client, credited.plus(amount)).await;
    Ok(Some(client))
}

/// The currency of the vault's token, if the node has said the same about the vault as the chain does.
async fn checked_currency(
    handle: &Handle,
    target: &Vault,
    stated: Option<&Currency>,
) -> Result<Option<Currency>, Failure> {
    let (summary, currency) = handle.check_vault(target.address).await.map_err(|error| failed(&error))?;
    let name = |it: Option<&Currency>| {
        it.map_or("none".to_owned(), |it| format!("{} with {} decimals", it.symbol(), it.decimals()))
    };
    let facts = [
        ("token", target.token.to_string(), summary.token.to_string()),
        ("currency", name(stated.or(currency.as_ref())), name(currency.as_ref())),
        ("notice period in seconds", target.notice_secs.to_string(), summary.notice_secs.to_string()),
        ("smallest deposit", target.min_deposit.to_string(), summary.min_deposit.to_string()),
    ];
    let Some((what, said, real)) = facts.into_iter().find(|(_, said, real)| said != real) else { return Ok(currency) };
    let text = format!("the node says that the vault's {what} is {said}, but the chain says {real}");
    Err(Failure::new(Kind::Refused, text)
        .hint("nothing was signed. Do not deposit before the operator has explained this"))
}

async fn warn_unless_prepaid(nodes: &Client, client: &str) {
    let Ok(me) = nodes.call(&fresh("/access/me")).await else { return };
    if me.body["client"] == client && me.body["prepaid"] == false {
        say(
            "warning: your token is not prepaid, so its jobs will not use this deposit. Ask the operator for a prepaid one",
        );
    }
}

fn too_poor(wallet: &Wallet, account: Felt, owned: &str, token: Felt) -> Failure {
    let hint = match wallet.account {
        Some(_) => format!("send it more of the token {token}"),
        None => format!(
            "with an imported key, name your account with --account. Otherwise send this one more of the token {token}"
        ),
    };
    Failure::new(Kind::Refused, format!("account {account} has only {owned}")).hint(hint)
}

/// The money is deposited whatever happens here, so nothing is an error: a script might deposit again.
async fn wait_until_seen(nodes: &Client, client: &str, credited: Price) {
    let give_up = clock::instant() + SEEN_LIMIT;
    while clock::instant() < give_up {
        if ask(nodes, Some(client)).await.is_ok_and(|(balance, _)| balance.credited >= credited) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    say("warning: the cluster has not seen the deposit yet. Do not repeat it: `balance show` will have it later");
}

pub async fn withdraw(args: &Withdraw, remote: &Remote) -> Result<(), Failure> {
    let (client, address, chain_id) = match args.vault.zip(args.client.clone()) {
        Some((address, client)) => (client, address, None),
        None => {
            let asked = ask(&remote.client()?, args.client.as_deref()).await;
            let without = "to withdraw without the cluster, set --vault and --client";
            let (balance, target) = asked.map_err(|failure| failure.hint(without))?;
            (balance.client, target.address, Some(target.chain_id))
        }
    };
    let (_session, handle) = connect(&args.wallet, chain_id.as_deref())?;
    let (summary, currency) = handle.check_vault(address).await.map_err(|error| failed(&error))?;
    let at_most = args.at_most.as_ref().map_or(Ok(Price(u128::MAX)), |amount| amount.resolve(currency.as_ref()));
    let at_most = at_most.map_err(|why| Failure::usage(format!("--at-most: {why}")))?;
    let deposits = handle.own_deposits(address, ClientId::of(&client)).await.map_err(|error| failed(&error))?;
    let account = handle.options().account;
    let none = || Failure::new(Kind::Refused, format!("account {account} has no deposit for {client} in {address}"));
    let step = Step::next(&deposits, &summary, at_most, args.new_notice).ok_or_else(none)?;
    let (calls, text) = (step.calls(address), step.describe(currency.as_ref()));
    if calls.is_empty() {
        let has_newer = deposits.iter().any(|deposit| deposit.notice_end.is_none());
        let hint = has_newer.then(|| "to give notice for your newer deposit too, add --new-notice".to_owned());
        return Err(Failure { hint, ..Failure::new(Kind::Refused, text) });
    }
    say(&format!("vault {address} has a notice period of {}", duration(summary.notice_secs)));
    if args.wallet.keystore.is_none() {
        say(&text);
        return print(&calls, true);
    }
    let hash = send(&handle, calls).await?;
    match remote.json {
        true => output::json(&step.json(address, hash)),
        false => output::line(&format!("{text}\nvault {address}, client {client}, transaction {hash}")),
    }
}

/// A withdrawal takes two steps, with the notice period between them.
#[derive(Debug, PartialEq)]
enum Step {
    GiveNotice { deposit: Felt, rest: Price, secs: u64 },
    Wait { rest: Price, secs: u64 },
    Withdraw(Vec<(Felt, Price)>),
}

impl Step {
    /// A notice cannot be undone. So while one runs, a newer deposit gets one only with `new_notice`.
    fn next(deposits: &[OnChain], summary: &Summary, at_most: Price, new_notice: bool) -> Option<Self> {
        let rest = OnChain::rest;
        let is_ripe = |it: &&OnChain| it.notice_end.is_some_and(|end| end <= summary.time);
        let ripe: Vec<_> = deposits.iter().filter(is_ripe).map(|it| (it.id, rest(it).min(at_most))).collect();
        if !ripe.is_empty() {
            return Some(Self::Withdraw(ripe));
        }
        let first = deposits.iter().min_by_key(|it| (it.notice_end.is_some() == new_notice, it.notice_end))?;
        Some(match first.notice_end {
            None => Self::GiveNotice { deposit: first.id, rest: rest(first), secs: summary.notice_secs },
            Some(end) => Self::Wait { rest: rest(first), secs: end - summary.time },
        })
    }

    fn calls(&self, address: Felt) -> Vec<Named> {
        match self {
            Self::GiveNotice { deposit, .. } => {
                vec![("request_withdrawal", vault::request_withdrawal(address, *deposit))]
            }
            Self::Wait { .. } => vec![],
            Self::Withdraw(all) => {
                all.iter().map(|(id, most)| ("withdraw", vault::withdraw(address, *id, *most))).collect()
            }
        }
    }

    fn amount(&self) -> Price {
        match self {
            Self::GiveNotice { rest, .. } | Self::Wait { rest, .. } => *rest,
            Self::Withdraw(all) => all.iter().map(|(_, amount)| *amount).sum(),
        }
    }

    fn describe(&self, currency: Option<&Currency>) -> String {
        let amount = currency::show(self.amount(), currency);
        match self {
            Self::GiveNotice { secs, .. } => format!(
                "The deposit pays for no new jobs. Run this command again in {} to get up to {amount}",
                duration(*secs)
            ),
            Self::Wait { secs, .. } => format!("the notice period for {amount} ends in {}", duration(*secs)),
            Self::Withdraw(_) => format!("{amount} returns to the account"),
        }
    }

    fn json(&self, address: Felt, hash: Felt) -> Value {
        let (state, secs) =
            if let Self::GiveNotice { secs, .. } = self { ("under_notice", *secs) } else { ("withdrawn", 0) };
        json!({"state": state, "amount": self.amount(), "wait_secs": secs, "vault": address, "transaction_hash": hash})
    }
}

async fn ask(nodes: &Client, client: Option<&str>) -> Result<(Balance, Vault), Failure> {
    let call = client.into_iter().fold(fresh("/balance"), |call, client| call.query("client", client));
    let body = nodes.call(&call).await?.body;
    let mut balance: Balance =
        serde_json::from_value(body).map_err(|error| Failure::because("read the balance", &error))?;
    if let Some(asked) = client.filter(|asked| *asked != balance.client) {
        return Err(Failure::new(Kind::Refused, format!("the node answers for {}, not for {asked}", balance.client)));
    }
    let vault = balance.vault.take().ok_or_else(|| {
        Failure::new(Kind::Refused, "the cluster has no vault")
            .hint("an administrator adds to budgets: `balance credit`")
    })?;
    Ok((balance, vault))
}

/// The client has the key only if there is a keystore. It works as long as the session lives.
fn connect(wallet: &Wallet, chain_id: Option<&str>) -> Result<(Session, Handle), Failure> {
    let Wallet { rpc_url, account, keystore, password_file } = wallet.clone();
    if rpc_url.is_none() {
        return Err(Failure::usage("the Starknet endpoint is missing").hint("set --rpc-url or CIRO_RPC_URL"));
    }
    let set = chain_id.map(|id| ("blockchain.chain_id".to_owned(), id.to_owned())).into_iter().collect();
    let session = Session::new(&Chain { rpc_url, keystore, password_file, set, ..Chain::default() })?;
    let missing = || Failure::usage("the depositor is missing").hint("set --keystore, or --account to print the calls");
    let handle = match wallet.keystore {
        Some(_) => session.signing_for(account)?,
        None => session.watching(account.ok_or_else(missing)?)?,
    };
    Ok((session, handle))
}

/// Also deploys an account that `blockchain account new` has made.
async fn send(handle: &Handle, calls: Vec<Named>) -> Result<Felt, Failure> {
    let class = ACCOUNT_CLASS.parse().unwrap_or_default();
    if let Some(step) = deploy_account(handle, Some((class, Felt::ZERO))).await.map_err(|error| failed(&error))? {
        say(&format!("deployed the account {}", step.at));
    }
    invoke(handle, calls.into_iter().map(|(_, call)| call).collect()).await.map_err(|error| failed(&error))
}

/// In the form that `wallet_addInvokeTransaction` of Starknet's wallet API takes.
fn print(calls: &[Named], is_checked: bool) -> Result<(), Failure> {
    if !is_checked {
        say("warning: these calls are unchecked. The node has named the token and its decimals: --rpc-url checks them");
    }
    say("nothing was sent: use your browser wallet on the page Deposits of the web UI, or set --keystore");
    let call =
        |(name, call): &Named| json!({"contract_address": call.to, "entry_point": name, "calldata": call.calldata});
    output::json(&json!({"calls": calls.iter().map(call).collect::<Vec<_>>(), "checked": is_checked}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawal_leaves_a_newer_deposit_alone_unless_it_is_asked() {
        let mut vault = ciro_domain::testing::fixtures::vault();
        let step = |vault: &ciro_domain::money::vault::Contents, new_notice| {
            let (none, time) = (Felt::ZERO, vault.time);
            let (notice_secs, min_deposit) = (vault.terms.notice_secs, Price(1));
            let summary = Summary {
                token: none,
                coordinator: none,
                notice_secs,
                min_deposit,
                deposits: 0,
                payees: 0,
                digest: none,
                time,
            };
            Step::next(&vault.deposits, &summary, Price(60), new_notice)
        };
        let next = |vault: &ciro_domain::money::vault::Contents| step(vault, false);
        assert_eq!(next(&vault), None);
        vault.deposit(1, ClientId::of("lab"), 100);
        vault.settle(&[(1u64.into(), Price(30))], &[]);
        assert_eq!(next(&vault), Some(Step::GiveNotice { deposit: 1u64.into(), rest: Price(70), secs: 1_000 }));
        vault.request_withdrawal(1);
        vault.time = 999;
        vault.deposit(2, ClientId::of("lab"), 5);
        assert_eq!(next(&vault), Some(Step::Wait { rest: Price(70), secs: 1 }));
        assert_eq!(step(&vault, true), Some(Step::GiveNotice { deposit: 2u64.into(), rest: Price(5), secs: 1_000 }));
        vault.time = 1_000;
        assert_eq!(next(&vault), Some(Step::Withdraw(vec![(1u64.into(), Price(60))])));
    }
}
