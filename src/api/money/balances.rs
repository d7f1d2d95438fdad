//! `/balance` and `/balances`: what clients have for their prepaid jobs, and changes by administrators.

use ciro_base::clock;
use ciro_domain::access::{AccessCommand, ClientId};
use ciro_domain::jobs::job::Source;
use ciro_domain::money::books::{BalanceChange, BooksCommand};
use ciro_domain::money::ledger::Balance;
use ciro_domain::money::vault::{OnChain, Vault};
use ciro_domain::{Command, Digest, Price, State, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::BODY_MAX;
use super::fields::{note, positive_amount};
use super::lost_times::warning_of_balances;
use crate::access::{Need, name};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::{Header, Route};
use crate::{Api, decode, json_format, respond};
use ciro_bodies::settlement::chain_name;

const DEPOSITS_MAX: usize = 100;

pub(super) const IDEMPOTENCY_KEY: Header = Header {
    name: "Idempotency-Key",
    pattern: "^[!-~]{1,255}$",
    about: "Names this change for its client or payee. A repeated request with the same key changes nothing.",
};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::SeeJobs, "/balance", "Get the balance of a client", get)
            .param(Param::new("client", Kind::Text(64), "By default the client of the caller's token."))
            .fresh()
            .answers::<BalanceBody>(200, "The balance; all amounts are 0 until the first credit or deposit")
            .problems(&[Code::UnknownClient]),
        Route::get(Need::SeeJobs, "/balances", "List the balances that the caller may see", list)
            .fresh()
            .answers::<BalanceList>(200, "Those that have had a credit or a deposit, by client"),
        Route::post(Need::AlwaysAdmin, "/balances/credit", "Add to the balance of a client", credit)
            .header(IDEMPOTENCY_KEY)
            .takes::<Credit>(true, BODY_MAX)
            .answers::<BalanceBody>(200, "The new balance")
            .write(),
        Route::post(Need::AlwaysAdmin, "/balances/set", "Set the unspent credit of a client", set)
            .header(IDEMPOTENCY_KEY)
            .takes::<Correction>(true, BODY_MAX)
            .answers::<BalanceBody>(200, "The new balance")
            .write(),
    ]
}

/// Amounts are in the payment token's smallest unit. credited + missing = available + reserved + spent + withdrawing +
/// withdrawn.
#[derive(Serialize, ToSchema)]
#[schema(as = Balance)]
pub(super) struct BalanceBody {
    client: String,
    available: String,
    /// For the bids of running jobs, for held results, and for their checks.
    reserved: String,
    spent: String,
    /// All credits and corrections, or with a vault all deposits.
    credited: String,
    /// In deposits under notice, which pay for no new jobs.
    withdrawing: String,
    withdrawn: String,
    /// Spent or reserved, although its deposit is gone.
    missing: String,
    /// The part of `reserved` beyond the amount of the last `POST /balances/set`. It is taken back when jobs release it.
    excess: String,
    /// Whether the balance pays for the jobs of all the client's tokens.
    bound: bool,
    /// If it is bound: the highest price of jobs that name none.
    max_price: Option<String>,
    /// Set if the balance does not limit the client, or after a restore. Lists leave it null.
    warning: Option<String>,
    /// Where to deposit. Null if the balance is only a budget.
    vault: Option<BalanceVault>,
}

#[derive(Serialize, ToSchema)]
struct BalanceVault {
    address: String,
    chain_id: String,
    token: String,
    min_deposit: String,
    /// The time between the request of a withdrawal and the withdrawal.
    notice_secs: u64,
    /// The client's name in the vault's calls.
    client_id: String,
    /// The client's deposits that hold something, the oldest first. At most 100.
    deposits: Vec<VaultDeposit>,
}

#[derive(Serialize, ToSchema)]
struct VaultDeposit {
    id: String,
    /// The account that can withdraw it.
    depositor: String,
    /// The amount that is neither charged nor withdrawn.
    rest: String,
    /// Null until it is given notice.
    #[schema(format = DateTime)]
    notice_ends_at: Option<String>,
}

impl VaultDeposit {
    fn of(deposit: &OnChain) -> Option<Self> {
        (deposit.rest().0 > 0).then(|| Self {
            id: deposit.id.to_string(),
            depositor: deposit.depositor.to_string(),
            rest: deposit.rest().to_string(),
            notice_ends_at: deposit.notice_end.map(|end| json_format::time(Timestamp(end.saturating_mul(1_000)))),
        })
    }
}

impl BalanceVault {
    fn of(vault: &Vault, client: ClientId) -> Option<Self> {
        let (id, terms) = vault.id().filter(|id| vault.wanted() == Some(*id)).zip(vault.terms())?;
        let deposits = vault.deposits_of(client).into_iter().filter_map(|it| VaultDeposit::of(&it.on_chain));
        Some(Self {
            address: id.address.to_string(),
            chain_id: chain_name(id.chain_id),
            token: terms.token.to_string(),
            min_deposit: terms.min_deposit.to_string(),
            notice_secs: terms.notice_secs,
            client_id: ciro_chain::vault::client_felt(client).to_string(),
            deposits: deposits.take(DEPOSITS_MAX).collect(),
        })
    }
}

#[derive(Serialize, ToSchema)]
struct BalanceList {
    balances: Vec<BalanceBody>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BalanceCredit, example = json!({"client": "alice", "amount": "1000"}))]
struct Credit {
    /// The client of a token.
    #[schema(min_length = 1, max_length = 64)]
    client: String,
    /// In the payment token's smallest unit.
    #[schema(pattern = "^[1-9][0-9]{0,37}$")]
    amount: String,
    /// For the statement and the audit.
    #[schema(max_length = 200)]
    note: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BalanceCorrection, example = json!({"client": "alice", "amount": "1000"}))]
struct Correction {
    #[schema(min_length = 1, max_length = 64)]
    client: String,
    /// The new sum of `available` and `reserved`. What is reserved beyond it is taken back when jobs release it.
    #[schema(pattern = "^[0-9]{1,38}$")]
    amount: String,
    /// For the statement and the audit.
    #[schema(max_length = 200)]
    note: Option<String>,
}

impl BalanceBody {
    fn of(state: &State, client: &str) -> Self {
        let Balance { available, reserved, spent, credited, withdrawing, withdrawn, missing } =
            state.balance(ClientId::of(client));
        let [available, reserved, spent, credited, withdrawing, withdrawn, missing] =
            [available, reserved, spent, credited, withdrawing, withdrawn, missing].map(|it| it.to_string());
        let id = ClientId::of(client);
        Self {
            client: client.to_owned(),
            available,
            reserved,
            spent,
            credited,
            withdrawing,
            withdrawn,
            missing,
            excess: state.excess(id).to_string(),
            bound: state.binding(id).is_some(),
            max_price: state.binding(id).and_then(|terms| terms.max_price).map(|price| price.to_string()),
            warning: None,
            vault: BalanceVault::of(state.vault(), id),
        }
    }
}

/// A client's name for a header.
fn plain_name(client: &str) -> &str {
    let is_plain = client.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte));
    if is_plain { client } else { "CLIENT" }
}

/// The text fits into a header.
pub(super) fn warning_of_tokens(state: &State, client: &str) -> Option<String> {
    let name = plain_name(client);
    state.can_ignore_balance(client).then(|| {
        format!(
            "the client has a token or an invitation whose jobs no balance limits, and for which owners earn \
             nothing. To change that, an administrator runs `balance bind {name} --max-price AMOUNT`"
        )
    })
}

fn may_see(request: &Request, client: &str) -> bool {
    request.caller.scope.lists(Source::Client(ClientId::of(client)))
}

/// The client that the request names, or else the caller's own.
pub(super) fn visible_client<'r>(api: &Api, request: &'r Request) -> Result<&'r str, Problem> {
    let own = request.caller.token.as_ref().map(|token| &*token.client);
    let unknown = |detail: String| Problem::new(Code::UnknownClient, detail);
    let client = request.text("client").or(own).ok_or_else(|| unknown("without a token, name a client".to_owned()))?;
    let is_known = api.client().read(|state| state.access().client_name(ClientId::of(client)).is_some());
    if !is_known || !may_see(request, client) {
        return Err(unknown(format!("the client {client:?} is not known")));
    }
    Ok(client)
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    answer(&api, visible_client(&api, &request)?)
}

pub(super) fn answer(api: &Api, client: &str) -> Result<Response, Problem> {
    let view = api.client().view();
    let warnings = Vec::from_iter(warning_of_tokens(&view, client).into_iter().chain(warning_of_balances(&view)));
    let warning = Some(warnings.join(". Also, ")).filter(|text| !text.is_empty());
    respond::json(&BalanceBody { warning, ..BalanceBody::of(&view, client) })
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    let view = api.client().view();
    let seen = view.balances().filter(|(client, _)| may_see(&request, client));
    let mut balances: Vec<_> = seen.map(|(client, _)| BalanceBody::of(&view, client)).collect();
    balances.sort_by(|a, b| a.client.cmp(&b.client));
    Ok(respond::with_warning(respond::json(&BalanceList { balances })?, warning_of_balances(&view)))
}

async fn credit(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Credit = decode::json(&request.body)?;
    let change = change(&request, &wish.client, positive_amount(&wish.amount)?, wish.note)?;
    if change.note.is_empty() {
        let BalanceChange { client, amount, key, .. } = change;
        api.write(Command::Access(AccessCommand::Credit { client, amount, key })).await?;
    } else {
        write(&api, BooksCommand::Credit(change)).await?;
    }
    answer(&api, &wish.client)
}

async fn set(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Correction = decode::json(&request.body)?;
    let amount = ciro_submission::price("amount", &wish.amount)?;
    write(&api, BooksCommand::Set(change(&request, &wish.client, amount, wish.note)?)).await?;
    answer(&api, &wish.client)
}

fn change(request: &Request, client: &str, amount: Price, text: Option<String>) -> Result<BalanceChange, Problem> {
    let key = request.idempotency_key()?.unwrap_or_else(|| clock::uuid().to_string());
    let key = Digest::of(format!("{client}\0{key}").as_bytes());
    Ok(BalanceChange { client: name("client", client)?, amount, key, note: note(text)? })
}

pub(super) async fn write(api: &Api, command: BooksCommand) -> Result<(), Problem> {
    api.write(Command::Access(AccessCommand::Books(command.into()))).await.map(drop)
}
