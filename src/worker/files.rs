//! The files of jobs: where they come from, where they lie, and how much room they get.

pub(crate) mod checkpoints;
pub mod client_caches;
pub(crate) mod disk;
pub mod disk_room;
pub mod inputs;
pub mod job_logs;
pub(crate) mod shared_files;
pub(crate) mod stored_files;
pub(crate) mod stores;
