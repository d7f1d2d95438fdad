//! What a job costs, and who pays whom.
//! It may use `basics`, `access`, `jobs`, `journal`, `trust` and `workers`.
//!
//! A job has a [bill]. The [ledger] takes it from a balance, the [books] record that for statements, and the [vault] backs
//! balances with deposits. Other jobs are settled on the [chain]. Each worker has its [earnings].

pub mod bill;
pub mod books;
pub mod chain;
pub mod currency;
pub mod earnings;
pub mod hourly;
pub mod known_time;
pub mod ledger;
pub mod metering;
pub mod model_tokens;
pub mod vault;
