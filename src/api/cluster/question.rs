//! The questions that one node asks another on [`Lane::Ask`](ciro_mesh::Lane::Ask).
//!
//! The bytes are those of released versions. They have no tag: a question is known by its prefix or by its length, so a
//! new one needs a prefix and a length other than 8 and 24.

use std::time::Duration;

use bytes::Bytes;
use ciro_domain::{JobId, NodeId};

use crate::Context;

/// Time for the leader's answer, in addition to the network's. Including this node's own answer afterwards, a client of
/// near nodes waits at most 100 ms.
pub const LIMIT: Duration = Duration::from_millis(50);

const VIEW_PREFIX: &[u8] = b"the view of a member:";
const TOO_LOW: &[u8] = b"jobs whose price is too low";

#[derive(Clone, Debug, PartialEq)]
pub enum Question {
    /// Why a job waits. `applied` is the index that the asking node has applied.
    Job { id: JobId, applied: u64 },
    /// The tries of the callback with this event number.
    Callback { event: u64 },
    /// A member's view of itself. `own` is the asking node's view, in JSON.
    View { own: Bytes },
    /// The waiting jobs whose price is too low.
    TooLow,
}

impl Question {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Job { id, applied } => [&id.0[..], &applied.to_be_bytes()].concat().into(),
            Self::Callback { event } => Bytes::copy_from_slice(&event.to_be_bytes()),
            Self::TooLow => Bytes::from_static(TOO_LOW),
            Self::View { own } => [VIEW_PREFIX, own].concat().into(),
        }
    }

    pub fn decode(bytes: &Bytes) -> Option<Self> {
        if bytes == TOO_LOW {
            return Some(Self::TooLow);
        }
        if bytes.starts_with(VIEW_PREFIX) {
            return Some(Self::View { own: bytes.slice(VIEW_PREFIX.len()..) });
        }
        if let Ok(event) = bytes[..].try_into() {
            return Some(Self::Callback { event: u64::from_be_bytes(event) });
        }
        let (id, applied) = bytes.split_first_chunk()?;
        Some(Self::Job { id: JobId(*id), applied: u64::from_be_bytes(applied.try_into().ok()?) })
    }
}

/// The leader, and the time limit for its answer. `None` if this node leads or knows no leader.
pub fn other_leader(context: &Context) -> Option<(NodeId, Duration)> {
    let summary = context.client.summary();
    let leader = summary.leader.filter(|leader| *leader != summary.node)?;
    Some((leader, LIMIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_are_decoded_and_malformed_ones_refused() {
        let job = Question::Job { id: JobId([7; 16]), applied: 1 << 40 };
        assert_eq!(job.encode(), [&[7; 16][..], &[0, 0, 1, 0, 0, 0, 0, 0]].concat());
        let view = Question::View { own: "{}".into() };
        assert_eq!(view.encode(), "the view of a member:{}");
        for question in [job, view] {
            assert_eq!(Question::decode(&question.encode()), Some(question));
        }
        for length in [0, 7, 23, 25] {
            assert_eq!(Question::decode(&vec![7; length].into()), None, "{length} bytes");
        }
    }

    #[test]
    fn only_questions_about_callbacks_are_read() {
        let callback = Question::Callback { event: 1 << 40 };
        assert_eq!(callback.encode(), [0, 0, 1, 0, 0, 0, 0, 0][..]);
        assert_eq!(Question::decode(&callback.encode()), Some(callback));
        assert!(matches!(Question::decode(&vec![0; 24].into()), Some(Question::Job { .. })));
    }
}
