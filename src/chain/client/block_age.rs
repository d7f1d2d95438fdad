//! Judges an endpoint by the age of its newest block. A Starknet node that has stopped following the chain goes on
//! answering from its last block, and nothing else in its answers shows that.
//!
//! An endpoint is used only while that block is younger than [`Timing::block_age`](crate::Timing::block_age). So an
//! endpoint that answers has every block that is older, and a block that it lacks for that long was reorganised away.

use std::time::Duration;

use ciro_base::clock;
use serde::Deserialize;

use super::transport::Fault;

#[derive(Deserialize)]
struct Answer {
    result: Header,
}

#[derive(Deserialize)]
struct Header {
    block_number: u64,
    timestamp: u64,
}

/// For how long the block in this answer is young enough.
pub(super) fn time_left(answer: &[u8], limit: Duration) -> Result<Duration, Fault> {
    let no_block = |_| Fault::NotSent("it does not report its newest block".to_owned());
    let Header { block_number, timestamp } = serde_json::from_slice::<Answer>(answer).map_err(no_block)?.result;
    let age = Duration::from_millis(clock::now().0).saturating_sub(Duration::from_secs(timestamp));
    limit.checked_sub(age).ok_or_else(|| {
        Fault::Lags(format!(
            "the endpoint's newest block, {block_number}, is {} s old. Check that its Starknet node follows the chain, \
             and this machine's clock. For a development chain that makes blocks only for transactions, set \
             blockchain.max_block_age_secs = 0",
            age.as_secs()
        ))
    })
}
