//! Pauses a container through its engine. SIGSTOP would not do: a job can set a timer that sends it SIGCONT.

use ciro_base::tasks::Tasks;

use super::Engine;
use crate::executor::pausable::Pausable;
use crate::executor::procfs;
use crate::machine::cgroup;

pub(super) struct Freezer<'a> {
    pub engine: &'a Engine,
    pub container_id: String,
}

impl Pausable for Freezer<'_> {
    async fn pause(&mut self) -> Result<Vec<i32>, String> {
        self.engine.ask(["pause", &self.container_id]).await?;
        let id = self.container_id.clone();
        let find = move || procfs::pids().into_iter().filter(|pid| cgroup::of_process(*pid, &id).is_some()).collect();
        let pids: Vec<i32> = Tasks::new().spawn_blocking(find).await.unwrap_or_default();
        if pids.is_empty() { Err("the worker cannot see the container's processes".to_owned()) } else { Ok(pids) }
    }

    async fn resume(&mut self) {
        // Fails if the container has ended before its pause.
        let _ = self.engine.ask(["unpause", &self.container_id]).await;
    }
}
