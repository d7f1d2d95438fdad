//! The threads of a node or a worker.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

/// Idle threads take blocking tasks in turn. With tokio's limit of 10 s, a few tasks per second would keep all threads
/// of the largest burst alive.
const IDLE_LIMIT: Duration = Duration::from_millis(100);

pub(crate) fn for_service() -> std::io::Result<Runtime> {
    Builder::new_multi_thread().enable_all().thread_name("ciro").thread_keep_alive(IDLE_LIMIT).build()
}
