//! Pauses a job, so that its files do not change while a checkpoint reads them.

pub(super) trait Pausable {
    /// Returns the ids of the job's processes, or why it was not paused.
    async fn pause(&mut self) -> Result<Vec<i32>, String>;
    async fn resume(&mut self);
}
