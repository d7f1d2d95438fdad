//! The SSH server that runs inside a job.
