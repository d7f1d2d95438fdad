//! Warnings that tokens expire soon: for the operator in the node's health, and for a token's user in every answer.

use ciro_domain::access::Token;
use ciro_domain::basics::plural::counted_as;
use ciro_domain::{State, Timestamp};

use crate::json_format::time;
use crate::server::tls::WARN_MS;

/// `None` if no token ends soon.
pub fn for_operator(state: &State, now: Timestamp) -> Option<String> {
    let ending: Vec<_> = state.access().lasting_tokens(now).filter(|(end, _)| end.since(now) < WARN_MS).collect();
    let (end, first) = ending.iter().min_by_key(|(end, _)| *end)?;
    Some(format!(
        "{} soon, first {} ({}) at {}: run `token renew`, or `token revoke` if nobody needs it",
        counted_as(ending.len(), "token expires", "tokens expire"),
        first.id,
        first.name,
        time(*end)
    ))
}

/// `None` if the token does not end soon.
pub fn for_user(token: &Token, now: Timestamp) -> Option<String> {
    let end = token.announced_end(now).filter(|end| end.since(now) < WARN_MS)?;
    Some(format!("your token expires at {}: ask an administrator to run `token renew {}`", time(end), token.id))
}
