//! `/audit`: who did what.

use ciro_bodies::access::AuditBody;
use ciro_domain::access::{AuditEntry, Identity};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::Need;
use crate::lists::pagination::{self, Page};
use crate::problem::Problem;
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::AlwaysAdmin, "/audit", "List who did what", list)
            .param(Param::new("order", Kind::Choice(vec!["oldest", "newest"]), "By default the oldest is first."))
            .params(pagination::params(&[8]))
            .fresh()
            .answers::<AuditList>(200, "A page of the audit. The newest 50 000 entries are kept"),
    ]
}

#[derive(Serialize, ToSchema)]
struct AuditList {
    entries: Vec<AuditBody>,
    next_cursor: Option<String>,
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    let after = pagination::after::<8>(&request).map(u64::from_be_bytes);
    let mut page = Page::<AuditBody, 8>::of(&request);
    api.client().read(|state| {
        let entries: Box<dyn Iterator<Item = _>> = match request.text("order") {
            Some("newest") => Box::new(state.access().audit_before(after)),
            _ => Box::new(state.access().audit_after(after)),
        };
        for entry in entries {
            if !page.push(entry.number.to_be_bytes(), || body(entry)) {
                break;
            }
        }
    });
    let (entries, next_cursor) = page.finish();
    respond::json(&AuditList { entries, next_cursor })
}

fn body(entry: &AuditEntry) -> AuditBody {
    AuditBody {
        number: entry.number,
        at: json_format::time(entry.at),
        caller: match entry.caller.identity {
            Identity::Anonymous => "anonymous".to_owned(),
            Identity::Token(id) => id.to_string(),
            Identity::Local { node, user } => format!("local user {user} on {node}"),
        },
        address: entry.caller.address.map(|address| address.to_string()),
        action: entry.action.to_string(),
        target: entry.target.to_string(),
        outcome: entry.outcome.to_string(),
    }
}
