//! The commands about jobs that were submitted: their state, their logs and their results.

pub(crate) mod awaited_end;
pub(crate) mod award;
pub(crate) mod batch;
pub(crate) mod checkpoint_warnings;
pub(crate) mod download;
pub(crate) mod explain;
pub(crate) mod groups;
pub(crate) mod job;
pub(crate) mod job_filters;
pub(crate) mod job_list;
pub(crate) mod large_outputs;
pub(crate) mod logs;
pub(crate) mod output_dir;
pub(crate) mod receipt;
pub(crate) mod rerun;
pub(crate) mod returned_files;
pub(crate) mod run;
pub(crate) mod saved;
pub(crate) mod wait;
pub(crate) mod watch;
