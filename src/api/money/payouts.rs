//! `/payouts`: what jobs paid from credit owe to owners, and the payments that administrators have made by hand.

use ciro_base::clock;
use ciro_domain::access::Right;
use ciro_domain::money::books::payouts::{Earned, NO_WORKER, NewPayment, Payee, Payment, PaymentId};
use ciro_domain::money::books::{BooksCommand, Month};
use ciro_domain::{Price, State};
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::BODY_MAX;
use super::balances::{IDEMPOTENCY_KEY, write};
use super::fields::{books_since, month, note, positive_amount};
use super::lost_times::warning_of_payouts;
use crate::access::Need;
use crate::json_format::time;
use crate::lists::csv::{self, Cell, Table};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, decode, respond};
use ciro_bodies::currency::CurrencyBody;

pub fn routes() -> Vec<Route> {
    let payees = Route::get(Right::Read, "/payouts", "List what jobs paid from credit owe to each payee", list_payees);
    let payments = Route::get(Right::Read, "/payouts/payments", "List the payments that were noted", list_payments)
        .param(Param::new("payee", Kind::Text(66), "Only those to this payout address or worker."))
        .param(Param::new("month", Kind::Month, "Only those that were noted or reversed in this month, in UTC."))
        .fresh()
        .problems(&[Code::NoStatement, Code::InvalidField]);
    vec![
        csv::or_json::<Payouts>(payees.fresh().problems(&[Code::NoStatement]), "The largest debt first"),
        csv::or_json::<Payments>(payments, "The oldest first"),
        Route::post(Need::AlwaysAdmin, "/payouts/payments", "Note a payment that was made by hand", record)
            .header(IDEMPOTENCY_KEY)
            .takes::<Record>(true, BODY_MAX)
            .answers::<PaymentBody>(200, "The payment")
            .write(),
        Route::post(
            Need::AlwaysAdmin,
            "/payouts/reverse",
            "Reverse a noted payment, so that it is owed again",
            reverse,
        )
        .takes::<Reversal>(true, BODY_MAX)
        .answers::<PaymentBody>(200, "The payment")
        .write(),
    ]
}

/// Amounts are in the smallest unit.
#[derive(Serialize, ToSchema)]
struct Payouts {
    payees: Vec<PayeeBody>,
    /// Jobs that ended before this time are not counted.
    #[schema(format = DateTime)]
    since: String,
    /// Earned by payees beyond the limit of the list.
    unassigned: String,
    currency: Option<CurrencyBody>,
    /// Set after a restore, until `POST /payouts/end-warning`.
    warning: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Payee)]
struct PayeeBody {
    /// A payout address, or the id of a worker without one.
    payee: String,
    earned: String,
    paid: String,
    owed: String,
    /// The last worker that has earned something for the payee, or empty if there is only a correction. Its owner chooses
    /// the name, which proves nothing.
    worker_id: String,
    worker_name: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = NotedPayments)]
struct Payments {
    payments: Vec<PaymentBody>,
    currency: Option<CurrencyBody>,
    /// Set after a restore, until `POST /payouts/end-warning`.
    warning: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = NotedPayment)]
struct PaymentBody {
    id: String,
    #[schema(format = DateTime)]
    at: String,
    payee: String,
    amount: String,
    note: String,
    #[schema(format = DateTime)]
    reversed_at: Option<String>,
    reversal_note: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewNotedPayment, example = json!({"payee": "0x4a1", "amount": "1000", "note": "invoice 17"}))]
struct Record {
    /// As in `GET /payouts`.
    payee: String,
    /// At most what is owed.
    #[schema(pattern = "^[1-9][0-9]{0,37}$")]
    amount: String,
    #[schema(max_length = 200)]
    note: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PaymentReversal)]
struct Reversal {
    #[schema(pattern = "^[0-9a-f]{16}$")]
    id: String,
    #[schema(max_length = 200)]
    note: Option<String>,
}

impl PayeeBody {
    fn of(&(payee, earned): &(Payee, &Earned)) -> Self {
        Self {
            payee: payee.to_string(),
            earned: earned.earned.to_string(),
            paid: earned.paid.to_string(),
            owed: earned.owed().to_string(),
            worker_id: if earned.worker == NO_WORKER { String::new() } else { earned.worker.to_string() },
            worker_name: earned.worker_name.as_deref().map(str::to_owned),
        }
    }
}

impl PaymentBody {
    fn of(Payment { noted, at, reversal }: &Payment) -> Self {
        Self {
            id: noted.id.to_string(),
            at: time(*at),
            payee: noted.payee.to_string(),
            amount: noted.amount.to_string(),
            note: noted.note.to_string(),
            reversed_at: reversal.as_ref().map(|(at, _)| time(*at)),
            reversal_note: reversal.as_ref().map(|(_, note)| note.to_string()),
        }
    }
}

fn amount(price: Price) -> Cell<'static> {
    Cell::Amount(price.0.try_into().unwrap_or(i128::MAX))
}

/// CSV has no place for the warning, so a header has it.
fn csv_response(table: Table<'_>, state: &State, request: &Request) -> Response {
    respond::with_warning(table.into_response(request), warning_of_payouts(state))
}

fn payees(state: &State, request: &Request) -> Result<Response, Problem> {
    let (since, currency) = (time(books_since(state)?), state.currency_of_books());
    let mut payees: Vec<_> = state.books().payees().collect();
    payees.sort_by_key(|(_, earned)| std::cmp::Reverse(earned.owed()));
    let bodies: Vec<_> = payees.iter().map(PayeeBody::of).collect();
    if !csv::is_wanted(request) {
        let (unassigned, currency) = (state.books().unassigned().to_string(), currency.map(CurrencyBody::of));
        return respond::json(&Payouts {
            payees: bodies,
            since,
            unassigned,
            currency,
            warning: warning_of_payouts(state),
        });
    }
    let mut table = Table::new("payee,worker_id,worker_name,earned,paid,owed", currency);
    for (body, (_, it)) in bodies.iter().zip(payees) {
        let name = Cell::Text(body.worker_name.as_deref().unwrap_or_default());
        let [earned, paid, owed] = [it.earned, it.paid, it.owed()].map(amount);
        table.add(&[Cell::Text(&body.payee), Cell::Text(&body.worker_id), name, earned, paid, owed]);
    }
    Ok(csv_response(table, state, request))
}

fn payments(state: &State, request: &Request) -> Result<Response, Problem> {
    books_since(state)?;
    let (to, month) = (request.text("payee").map(payee).transpose()?, month(request));
    let is_wanted =
        |it: &&Payment| to.is_none_or(|to| to == it.noted.payee) && month.is_none_or(|month| is_of_month(it, month));
    let mut payments: Vec<_> = state.books().payments().filter(is_wanted).collect();
    payments.sort_by_key(|payment| payment.at);
    let bodies: Vec<_> = payments.iter().copied().map(PaymentBody::of).collect();
    if !csv::is_wanted(request) {
        let currency = state.currency_of_books().map(CurrencyBody::of);
        return respond::json(&Payments { payments: bodies, currency, warning: warning_of_payouts(state) });
    }
    let mut table = Table::new("id,at,payee,note,reversed_at,reversal_note,amount", state.currency_of_books());
    for (body, payment) in bodies.iter().zip(payments) {
        let [id, at, payee, note] = [&body.id, &body.at, &body.payee, &body.note].map(|it| Cell::Text(it));
        let [reversed_at, why] = [&body.reversed_at, &body.reversal_note].map(|it| it.as_deref().unwrap_or_default());
        table.add(&[id, at, payee, note, Cell::Text(reversed_at), Cell::Text(why), amount(payment.noted.amount)]);
    }
    Ok(csv_response(table, state, request))
}

fn is_of_month(payment: &Payment, month: Month) -> bool {
    Month::of(payment.at) == month || payment.reversal.as_ref().is_some_and(|(at, _)| Month::of(*at) == month)
}

async fn list_payees(api: Api, request: Request) -> Result<Response, Problem> {
    let view = api.client().view();
    api.run_blocking(move || payees(&view, &request)).await?
}

async fn list_payments(api: Api, request: Request) -> Result<Response, Problem> {
    let view = api.client().view();
    api.run_blocking(move || payments(&view, &request)).await?
}

pub(super) fn payee(text: &str) -> Result<Payee, Problem> {
    text.parse().map_err(|wrong: &str| invalid("payee", wrong.to_owned()).into())
}

async fn record(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Record = decode::json(&request.body)?;
    let (payee, amount, note) = (payee(&wish.payee)?, positive_amount(&wish.amount)?, note(wish.note)?);
    let id = PaymentId::of(payee, &request.idempotency_key()?.unwrap_or_else(|| clock::uuid().to_string()));
    write(&api, BooksCommand::RecordPayment(NewPayment { id, payee, amount, note })).await?;
    answer(&api, id)
}

async fn reverse(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Reversal = decode::json(&request.body)?;
    let id = wish.id.parse().map_err(|wrong: &str| invalid("id", wrong.to_owned()))?;
    write(&api, BooksCommand::ReversePayment { id, note: note(wish.note)? }).await?;
    answer(&api, id)
}

fn answer(api: &Api, id: PaymentId) -> Result<Response, Problem> {
    let body = api.client().read(|state| state.books().payment(id).map(PaymentBody::of));
    respond::json(&body.ok_or_else(|| Problem::new(Code::Conflict, "the payment was dropped from the list meanwhile"))?)
}
