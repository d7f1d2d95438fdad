//! Job types for which a worker does not bid at the moment. They are sent with heartbeats, and never enter the log.

use prost::Message;

use super::progress::printable;
use crate::wire::proto::mesh::v1 as proto;

/// Limit for the encoded types in one heartbeat.
const BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnavailableType {
    pub kind: String,
    /// Whether the worker has paused the type, after failures or for its owner. Otherwise its server is not ready.
    pub paused: bool,
    pub detail: String,
}

impl UnavailableType {
    /// A stable code for programs.
    pub fn reason(&self) -> &'static str {
        if self.paused { "paused" } else { "not_ready" }
    }

    /// The reason and its detail, for people.
    pub fn describe(&self) -> String {
        format!("{}: {}", self.reason().replace('_', " "), self.detail)
    }

    /// As many of the types as fit into a heartbeat.
    pub fn to_proto(types: Vec<Self>) -> Vec<proto::UnavailableType> {
        let encode =
            |it: Self| proto::UnavailableType { r#type: it.kind, paused: it.paused, detail: printable(&it.detail) };
        fitting(types.into_iter().map(encode)).collect()
    }

    /// Leaves out what a worker has sent beyond the limits.
    pub(super) fn from_proto(types: Vec<proto::UnavailableType>) -> Vec<Self> {
        let decode =
            |it: proto::UnavailableType| Self { kind: it.r#type, paused: it.paused, detail: printable(&it.detail) };
        fitting(types.into_iter()).map(decode).collect()
    }
}

fn fitting(types: impl Iterator<Item = proto::UnavailableType>) -> impl Iterator<Item = proto::UnavailableType> {
    let mut bytes = 0;
    types.take_while(move |it| {
        // Tag and length take at most 3 bytes.
        bytes += it.encoded_len() + 3;
        bytes <= BYTES_MAX
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_can_not_send_much_or_unprintable_text() {
        let sent = proto::UnavailableType { r#type: "a".to_owned(), paused: false, detail: "\u{1b}x".repeat(500) };
        let heard = UnavailableType::from_proto(vec![sent; 50]);
        assert_eq!(heard.len(), 4);
        assert!(heard[0].describe().starts_with("not ready: x x") && heard[0].detail.len() <= 128, "{heard:?}");
    }
}
