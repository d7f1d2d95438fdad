//! Judges an endpoint by the age of its newest block. A Starknet node that has stopped following the chain goes on
//! answering from its last block, and nothing else in its answers shows that.
//!
//! An endpoint is used only while that block is younger than [`Timing::block_age`](crate::Timing::block_age). So an
//! endpoint that answers has every block that is older, and a block that it lacks for that long was reorganised away.

use std::time::Duration;

use ciro_base::clock;
use serde::Deserialize;

#[derive(Deserialize)]
struct Answer {
    result: Header,
}

#[derive(Deserialize)]
pub(super) struct Header {
    block_number: u64,
    timestamp: u64,
}

impl Header {
    /// Reads the answer to a request for a block.
    pub(super) fn of(answer: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Answer>(answer).ok().map(|answer| answer.result)
    }

    /// For how long the block is young enough. The error tells an operator what to do.
    pub(super) fn time_left(&self, limit: Duration) -> Result<Duration, String> {
        let age = Duration::from_millis(clock::now().0).saturating_sub(Duration::from_secs(self.timestamp));
        limit.checked_sub(age).ok_or_else(|| {
            format!(
                "the endpoint's newest block, {}, is {} s old. Check that its Starknet node follows the chain, and \
                 this machine's clock. For a development chain that makes blocks only for transactions, set \
                 blockchain.max_block_age_secs = 0",
                self.block_number,
                age.as_secs()
            )
        })
    }
}
