//! Whether this worker bids for a job, and at what price.

pub mod bid_hook;
pub mod bidder;
pub(crate) mod held_results;
pub mod price_list;
pub mod pricing;
pub(crate) mod run_times;
pub(crate) mod skip;
pub mod unpaid;
