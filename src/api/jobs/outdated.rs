//! Recognizes a submission that this node has decided from an old state, so that the router decides it again.
//!
//! `apply` refuses a job whose [premises](ciro_domain::access::Premises) no longer hold. A refusal by this node never
//! reaches the log, so the node catches up before it answers with one.

use ciro_domain::Rejection;
use ciro_domain::command::Reply;

use crate::Api;
use crate::access::Authorized;
use crate::consistency::catch_up;
use crate::problem::{Code, Problem};

/// Whether a submission that was refused with `problem` may get another answer now.
pub async fn may_differ_now(api: &Api, caller: &Authorized, problem: &Problem) -> bool {
    match problem.code {
        Code::ModelNotFound | Code::ModelUnavailable => catch_up::after_miss(api, caller.premises.arrived_after).await,
        Code::NotCaughtUp => have_terms_changed(api, caller),
        code if matches!(code.status(), 401 | 403 | 422) => have_newest_terms_changed(api, caller).await,
        _ => false,
    }
}

/// Fails if a batch was decided from an old state, unless that would repeat jobs without a key. `replies` are those for
/// the items that were sent to the log.
pub(super) async fn check_batch(api: &Api, caller: &Authorized, keyed: bool, replies: &[Reply]) -> Result<(), Problem> {
    let is_outdated = |reply: &Reply| matches!(reply, Err(Rejection::Outdated));
    let must_repeat = match replies {
        [] => have_newest_terms_changed(api, caller).await,
        _ if keyed => replies.iter().any(is_outdated),
        _ => replies.iter().all(is_outdated),
    };
    if must_repeat { Err(Rejection::Outdated.into()) } else { Ok(()) }
}

async fn have_newest_terms_changed(api: &Api, caller: &Authorized) -> bool {
    catch_up::after_miss(api, caller.premises.arrived_after).await && have_terms_changed(api, caller)
}

fn have_terms_changed(api: &Api, caller: &Authorized) -> bool {
    !api.client().read(|state| caller.premises.hold_in(state))
}
