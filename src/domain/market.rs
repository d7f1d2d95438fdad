//! Who gets a job, and when: the order of the queue, the shares of clients, bids, and the [auction].
//! It may use `basics`, `access`, `jobs` and `workers`.

pub mod auction;
pub mod bid_proof;
pub mod clearing;
pub mod fair_queueing;
pub mod price_limit;
pub mod queue;
pub(crate) mod queue_key;
pub mod queue_position;
pub mod ranking;
pub mod refusal;
pub mod score;
pub mod shares;
pub mod unplaced;
pub mod waiting_slots;
pub(crate) mod winning_price;
