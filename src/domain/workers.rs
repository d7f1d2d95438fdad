//! What a worker has declared, how it has behaved, and whether it meets the requirements of a job.
//! It may use `basics`, `files`, `jobs`, `market`, `money` and `trust`.

mod accepted_inputs;
pub mod gpus;
pub mod matching;
pub mod reputation;
pub mod worker;
pub mod worker_health;
pub(crate) mod worker_view;
