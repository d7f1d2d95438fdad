//! Finds the item that makes a transaction revert.
//!
//! Calls are executed in order, and the first that fails reverts the transaction. So if the first n items fail, more of
//! them fail too, and a binary search finds the culprit. Estimates cost nothing.

use ciro_chain::{Estimate, EstimateError};
use ciro_domain::money::chain::JobStage;

/// What the estimates show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// All items succeed together.
    NoRevert(Estimate),
    Culprit(Culprit),
}

/// The first item that fails, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Culprit {
    /// Number and cost of the items before it. `None`: the calls before all items fail already.
    pub fine: Option<(usize, Estimate)>,
    /// The contract's error code, in lower case.
    pub code: String,
    pub reason: String,
}

/// Estimates what items cost together.
pub(super) trait Estimator {
    fn estimate(&mut self, items: &[JobStage]) -> impl Future<Output = Result<Estimate, EstimateError>> + Send;
}

/// Estimates `items`. If they revert, finds the first that fails, with at most 2 + log2(n) estimates.
///
/// # Errors
///
/// An estimate failed for another reason than a revert.
pub(super) async fn find(items: &[JobStage], estimator: &mut impl Estimator) -> Result<Found, EstimateError> {
    let (mut code, mut reason) = match estimator.estimate(items).await {
        Ok(found) => return Ok(Found::NoRevert(found)),
        Err(EstimateError::Reverted { code, reason }) => (code, reason),
        Err(error) => return Err(error),
    };
    let mut fine = match estimator.estimate(&[]).await {
        Ok(found) => (0, found),
        Err(EstimateError::Reverted { code, reason }) => {
            return Ok(Found::Culprit(Culprit { fine: None, code, reason }));
        }
        Err(error) => return Err(error),
    };
    let mut failing = items.len();
    while failing > fine.0 + 1 {
        let middle = fine.0 + (failing - fine.0) / 2;
        match estimator.estimate(items.get(..middle).unwrap_or(items)).await {
            Ok(found) => fine = (middle, found),
            Err(EstimateError::Reverted { code: said, reason: told }) => (failing, code, reason) = (middle, said, told),
            Err(error) => return Err(error),
        }
    }
    Ok(Found::Culprit(Culprit { fine: Some(fine), code, reason }))
}

#[cfg(test)]
#[path = "tests/bisect.rs"]
mod tests;
