//! `/payouts/corrections` and `/payouts/end-warning`: what an administrator does to the books after a restore.

use ciro_base::clock;
use ciro_domain::access::{AccessCommand, Right};
use ciro_domain::money::books::payouts::PaymentId;
use ciro_domain::money::books::repairs::{Correction, Repair};
use ciro_domain::{Command, Timestamp};
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::BODY_MAX;
use super::balances::IDEMPOTENCY_KEY;
use super::fields::note;
use crate::access::Need;
use crate::json_format::time;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, respond};
use ciro_bodies::currency::CurrencyBody;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Right::Read, "/payouts/corrections", "List the corrections of earnings", list)
            .fresh()
            .answers::<CorrectionList>(200, "The oldest first"),
        Route::post(Need::AlwaysAdmin, "/payouts/corrections", "Correct what a payee has earned", correct)
            .header(IDEMPOTENCY_KEY)
            .takes::<NewCorrection>(true, BODY_MAX)
            .answers::<CorrectionBody>(200, "The correction")
            .write()
            .problems(&[Code::AccessListFull]),
        Route::post(Need::AlwaysAdmin, "/payouts/end-warning", "End the payouts' warning of a restore", end_warning)
            .answers_raw(204, "Balances and the lists of payouts have no warning until the next restore", vec![])
            .write(),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewEarningsCorrection, example = json!({"payee": "0x4a1", "amount": "1000", "note": "lost in the restore"}))]
struct NewCorrection {
    /// A payout address, or the id of a worker without one. It is added to the list if it is not there.
    payee: String,
    /// The change of its earnings, in the smallest unit. At most what is owed can be subtracted.
    #[schema(pattern = "^-?[1-9][0-9]{0,37}$")]
    amount: String,
    #[schema(min_length = 1, max_length = 200)]
    note: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = EarningsCorrections)]
struct CorrectionList {
    corrections: Vec<CorrectionBody>,
    currency: Option<CurrencyBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = EarningsCorrection)]
struct CorrectionBody {
    #[schema(format = DateTime)]
    at: String,
    payee: String,
    amount: String,
    note: String,
}

impl CorrectionBody {
    fn of((at, it): &(Timestamp, Correction)) -> Self {
        Self { at: time(*at), payee: it.payee.to_string(), amount: it.amount.to_string(), note: it.note.to_string() }
    }
}

async fn list(api: Api, _: Request) -> Result<Response, Problem> {
    let view = api.client().view();
    let answer = move || {
        let mut corrections = Vec::from_iter(view.books().corrections());
        corrections.sort_by_key(|(at, _)| *at);
        let corrections = corrections.into_iter().map(CorrectionBody::of).collect();
        respond::json(&CorrectionList { corrections, currency: view.currency_of_books().map(CurrencyBody::of) })
    };
    api.run_blocking(answer).await?
}

async fn correct(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: NewCorrection = decode::json(&request.body)?;
    let payee = super::payouts::payee(&wish.payee)?;
    let amount = wish.amount.parse().ok().filter(|amount| *amount != 0);
    let amount = amount.ok_or_else(|| invalid("amount", "amount must be a whole number other than 0".to_owned()))?;
    if wish.note.trim().is_empty() {
        return Err(invalid("note", "note must say why the earnings are corrected".to_owned()).into());
    }
    let id = PaymentId::of(payee, &request.idempotency_key()?.unwrap_or_else(|| clock::uuid().to_string()));
    write(&api, Repair::Correct(Correction { id, payee, amount, note: note(Some(wish.note))? })).await?;
    let body = api.client().read(|state| state.books().correction(id).map(CorrectionBody::of));
    respond::json(&body.ok_or_else(|| Problem::new(Code::Conflict, "this node does not have the correction yet"))?)
}

async fn end_warning(api: Api, _: Request) -> Result<Response, Problem> {
    write(&api, Repair::EndWarning).await.map(|()| respond::empty())
}

async fn write(api: &Api, repair: Repair) -> Result<(), Problem> {
    api.write(Command::Access(AccessCommand::Repair(repair.into()))).await.map(drop)
}
