//! Why a step of a duty that works with the chain failed.

use ciro_chain as chain;
use ciro_consensus as consensus;
use ciro_domain::command::Rejection;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("request to the chain")]
    Chain(#[from] chain::Error),
    #[error("write to the Raft log")]
    Log(#[from] consensus::Error),
    /// The state went on since the step was planned.
    #[error("command refused")]
    Refused(#[from] Rejection),
}
