//! The id of the client request that a task works for.
//!
//! It is set where the request arrives, and sent along with requests to other nodes, so that it
//! appears in their logs too. It is local to the task: spawned tasks do not inherit it.

use std::future::Future;
use std::sync::Arc;

/// Longest id in bytes. Longer ones are clipped.
const LEN_MAX: usize = 128;

tokio::task_local! {
    static ID: Arc<str>;
}

/// Runs `future` for the request `id`.
pub fn scope<F: Future>(id: &str, future: F) -> impl Future<Output = F::Output> + use<F> {
    ID.scope(clip(id).into(), future)
}

/// The id of the request that this task works for.
pub fn current() -> Option<Arc<str>> {
    ID.try_with(Arc::clone).ok()
}

/// The part of `id` that is logged.
pub fn clip(id: &str) -> &str {
    &id[..id.floor_char_boundary(LEN_MAX)]
}

#[cfg(test)]
mod tests {
    use super::{clip, current, scope};

    #[tokio::test]
    async fn an_id_is_known_only_within_its_scope() {
        assert_eq!(current(), None);
        scope("outer", async {
            assert_eq!(scope("inner", async { current() }).await.as_deref(), Some("inner"));
            assert_eq!(current().as_deref(), Some("outer"));
        })
        .await;
        assert_eq!(current(), None);
    }

    #[test]
    fn long_ids_are_clipped_at_a_character_boundary() {
        assert_eq!(clip("short"), "short");
        assert_eq!(clip(&"x".repeat(200)).len(), 128);
        assert_eq!(clip(&"€".repeat(200)).len(), 126);
    }
}
