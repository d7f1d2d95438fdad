//! `GET /jobs/{id}/receipt`: signs the [receipt](ciro_bodies::receipt) of a job.

use ciro_bodies::receipt::{Issuer, Receipt, SignedReceipt, statement};
use ciro_domain::{Job, State};
use ciro_mesh::Identity;
use warp::reply::Response;

use super::read::{read_job, read_result};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::{Api, json_format, respond};

pub(super) async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let receipt = match read_job(&api, id, Receipt::of).await {
        Ok(Some(receipt)) => Some(receipt),
        // The error of this read says why there is none.
        _ => read_result(&api, id, |state, job, _| Receipt::of(state, job)).await?,
    };
    let receipt = receipt.ok_or_else(|| Problem::new(Code::NoResult, format!("job {id} has no result")))?;
    respond::json(&signed(receipt, &api.context.identity))
}

/// A receipt that `issuer` has signed. `None` if the job is not billed.
pub fn issue(state: &State, job: &Job, issuer: &Identity) -> Option<SignedReceipt> {
    Receipt::of(state, job).map(|receipt| signed(receipt, issuer))
}

fn signed(receipt: Receipt, issuer: &Identity) -> SignedReceipt {
    let signature = json_format::base64(&issuer.sign(&statement(&serde_json::json!(receipt))));
    SignedReceipt { receipt, issuer: Issuer { node_id: issuer.id().to_string(), signature } }
}
