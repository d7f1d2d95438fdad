//! Why an attempt has failed, and which other jobs would fail on this worker too.

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// Stable, in `snake_case`.
    pub code: &'static str,
    pub detail: String,
    pub exit_code: i32,
    /// Whether another attempt, here or on another worker, may succeed.
    pub retryable: bool,
    /// Which other jobs this worker could not run either.
    pub scope: FailureScope,
}

/// The jobs that a failure affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailureScope {
    /// Only this job is affected.
    #[default]
    Job,
    /// No other job of this type can be run either: its program is broken, or its server is down.
    JobType,
    /// No job at all can be run.
    Worker,
}

impl Failure {
    pub(crate) fn permanent(code: &'static str, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), ..Self::default() }
    }

    pub(crate) fn retryable(code: &'static str, detail: impl Into<String>) -> Self {
        Self { retryable: true, ..Self::permanent(code, detail) }
    }

    pub(super) fn outgrew_disk() -> Self {
        Self::retryable(
            "output_too_large",
            "the job's files have outgrown the disk space that this worker's owner offers; its ~/.cache counts too, and \
             a job that saves while it runs needs room for its files twice",
        )
    }

    /// The cause is this worker, which can run no other job either.
    pub(crate) fn of_worker(code: &'static str, detail: impl Into<String>) -> Self {
        Self { scope: FailureScope::Worker, ..Self::retryable(code, detail) }
    }

    /// The cause is this worker, which can run no other job of this type either.
    pub(crate) fn of_job_type(code: &'static str, detail: impl Into<String>) -> Self {
        Self { scope: FailureScope::JobType, ..Self::retryable(code, detail) }
    }
}
