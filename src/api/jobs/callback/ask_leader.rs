//! Gets the tries of a waiting callback from the leader, whichever node is asked.
//!
//! Jobs are read often, and the leader may be slow. So a node asks with a short limit and a few questions at a time;
//! beyond that, and without an answer, the tries are unknown.

use bytes::Bytes;
use ciro_base::soft_state::CallbackTries;
use ciro_mesh::Lane;
use tracing::debug;

use crate::cluster::question::{Question, other_leader};
use crate::{Api, Context};

/// Questions at a time. The leader serves twice as many of one node, so questions about jobs do not wait for these.
pub const QUESTIONS_MAX: usize = 4;

/// The tries of the callback with this event number. `None`: unknown.
pub async fn tries(api: &Api, event: u64) -> Option<CallbackTries> {
    let context = &api.context;
    if let Some(known) = (context.callback_tries)(event) {
        return Some(known);
    }
    let (leader, limit) = other_leader(context)?;
    let _permit = api.callback_questions.try_acquire().ok()?;
    let answer = context.mesh.request(leader, Lane::Ask, Question::Callback { event }.encode(), limit).await;
    let told = answer.inspect_err(|error| debug!(%leader, %error, "the leader does not tell the tries of a callback"));
    serde_json::from_slice(&told.ok()?).ok()
}

/// This node's answer to another node.
pub fn answer(context: &Context, event: u64) -> Result<Bytes, String> {
    encode(&(context.callback_tries)(event).ok_or("no such callback waits at this node")?)
}

fn encode(tries: &CallbackTries) -> Result<Bytes, String> {
    serde_json::to_vec(tries).map(Bytes::from).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_newer_versions_with_more_fields_are_read() {
        let tries = CallbackTries { tries: 2, error: Some("http_308".to_owned()) };
        assert_eq!(encode(&tries).unwrap(), r#"{"tries":2,"error":"http_308"}"#);
        let newer = br#"{"tries":2,"error":"http_308","next":"soon"}"#;
        assert_eq!(serde_json::from_slice::<CallbackTries>(newer).unwrap(), tries);
    }
}
