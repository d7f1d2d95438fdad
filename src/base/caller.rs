//! The caller whose request a task works for.
//!
//! The API sets it for each request. Commands that are written to the log within it carry the caller along, see
//! [`ciro_domain::access`]. The node's own duties have none. Spawned tasks do not inherit it.

use std::future::Future;

use ciro_domain::access::{Caller, Premises};

tokio::task_local! {
    static CALLER: (Caller, Option<Premises>);
}

/// Runs `future` for a request of `caller`.
pub fn scope<F: Future>(caller: Caller, future: F) -> impl Future<Output = F::Output> {
    CALLER.scope((caller, None), future)
}

/// As [`scope`], for a request that was decided from `premises`.
pub fn scope_with<F: Future>(caller: Caller, premises: Premises, future: F) -> impl Future<Output = F::Output> {
    CALLER.scope((caller, Some(premises)), future)
}

/// The caller whose request this task works for.
pub fn current() -> Option<Caller> {
    CALLER.try_with(|(caller, _)| *caller).ok()
}

/// The premises of the request that this task works for.
pub fn premises() -> Option<Premises> {
    CALLER.try_with(|(_, premises)| *premises).ok().flatten()
}
