//! `/balance/statement`: one month of a client's balance, from the [books](ciro_domain::money::books).

use ciro_domain::access::ClientId;
use ciro_domain::money::books::Month;
use ciro_domain::money::books::statements::{Cause, Entry, Kind as EntryKind};
use ciro_domain::money::currency::Currency;
use ciro_domain::{State, Timestamp};
use ciro_submission::invalid;
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::balances::visible_client;
use super::fields::{books_since, month};
use crate::access::Need;
use crate::lists::csv::{self, Cell, Table};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};
use ciro_bodies::currency::CurrencyBody;

pub fn route() -> Route {
    let route = Route::get(Need::SeeJobs, "/balance/statement", "Get a client's statement for one month", get)
        .param(Param::new("client", Kind::Text(64), "By default the client of the caller's token."))
        .param(Param::new("month", Kind::Month, "In UTC. By default the current month."))
        .fresh()
        .problems(&[Code::UnknownClient, Code::NoStatement, Code::InvalidField]);
    csv::or_json::<Statement>(route, "The statement. It needs no job, so retention does not change it")
}

/// Amounts are in the smallest unit, and may be negative. opening + credits + deposits + corrections - withdrawals -
/// spent = closing. Both balances include reserved money.
#[derive(Serialize, ToSchema)]
struct Statement {
    client: String,
    month: String,
    /// The oldest month that has statements.
    first_month: String,
    /// The time of the opening balance, if the cluster began its statements in this month.
    #[schema(format = DateTime)]
    since: Option<String>,
    /// Whether the month is over.
    is_final: bool,
    /// Null if amounts are plain numbers.
    currency: Option<CurrencyBody>,
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    opening: i128,
    credits: String,
    deposits: String,
    corrections: String,
    withdrawals: String,
    /// The bills of the jobs that have ended in the month.
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    spent: i128,
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    closing: i128,
    entries: Vec<StatementEntry>,
    /// Set if a restore may have lost entries or spending of this month.
    warning: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct StatementEntry {
    #[schema(format = DateTime)]
    at: String,
    #[schema(pattern = "^(credit|correction|deposit|withdrawal)$")]
    kind: &'static str,
    /// The change of the balance, so that of a withdrawal is negative.
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = String)]
    amount: i128,
    note: String,
}

fn as_text<S: serde::Serializer>(amount: &i128, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(amount)
}

impl StatementEntry {
    fn of(entry: &Entry) -> Self {
        let note = match entry.count {
            _ if entry.cause == Cause::TakenBack => entry.note().to_owned(),
            1 => entry.note().to_owned(),
            count => format!("the sum of {count} entries from this time on"),
        };
        Self { at: json_format::time(entry.at), kind: entry.cause.kind().as_str(), amount: entry.amount, note }
    }
}

impl Statement {
    fn of(state: &State, client: &str, month: Month) -> Result<Self, Problem> {
        let since = books_since(state)?;
        let first = state.books().first_month().unwrap_or(month);
        let too_old = || Problem::new(Code::NoStatement, format!("statements begin with {first}")).field("month");
        let sheet = state.statement(ClientId::of(client), month).ok_or_else(too_old)?;
        Ok(Self {
            client: client.to_owned(),
            month: month.to_string(),
            first_month: first.to_string(),
            since: (Month::of(since) == month).then(|| json_format::time(since)),
            is_final: month < Month::of(state.now()),
            currency: state.currency_of_books().map(CurrencyBody::of),
            opening: sheet.opening,
            credits: sheet.total_of(EntryKind::Credit).to_string(),
            deposits: sheet.total_of(EntryKind::Deposit).to_string(),
            corrections: sheet.total_of(EntryKind::Correction).to_string(),
            withdrawals: sheet.total_of(EntryKind::Withdrawal).wrapping_neg().to_string(),
            spent: sheet.spent,
            closing: sheet.closing(),
            entries: sheet.entries.iter().map(StatementEntry::of).collect(),
            warning: super::lost_times::warning_of_month(state, month),
        })
    }

    /// The amount of the last row is the sum of the others.
    fn to_csv(&self, currency: Option<&Currency>, request: &Request) -> Response {
        let mut table = Table::new("client,month,at,kind,note,amount", currency);
        let mut add = |at: &str, kind: &str, note: &str, amount| {
            let texts = [self.client.as_str(), self.month.as_str(), at, kind, note].map(Cell::Text);
            table.add(&texts.into_iter().chain([Cell::Amount(amount)]).collect::<Vec<_>>());
        };
        add(self.since.as_deref().unwrap_or_default(), "opening", "", self.opening);
        self.entries.iter().for_each(|entry| add(&entry.at, entry.kind, &entry.note, entry.amount));
        add("", "spending", "", self.spent.wrapping_neg());
        add("", "closing", if self.is_final { "" } else { "the month is not over" }, self.closing);
        respond::with_warning(table.into_response(request), self.warning.clone())
    }
}

fn wanted_month(request: &Request, now: Timestamp) -> Result<Month, Problem> {
    let current = Month::of(now);
    match month(request).unwrap_or(current) {
        wanted if wanted > current => Err(invalid("month", format!("{wanted} has not begun: it is {current}")).into()),
        wanted => Ok(wanted),
    }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (client, view) = (visible_client(&api, &request)?, api.client().view());
    let statement = Statement::of(&view, client, wanted_month(&request, api.client().log_now())?)?;
    if csv::is_wanted(&request) {
        Ok(statement.to_csv(view.currency_of_books(), &request))
    } else {
        respond::json(&statement)
    }
}
