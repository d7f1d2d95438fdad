//! The audit: who did what. Entries are written by the same commands that they tell of.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::TokenId;
use crate::basics::ids::NodeId;
use crate::basics::time::Timestamp;

/// Audit entries kept. Beyond this the oldest are dropped.
pub const AUDIT_MAX: usize = 50_000;

/// Who sent a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub identity: Identity,
    /// The address that the call came from; `None` for the socket.
    pub address: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    /// Without a token.
    Anonymous,
    Token(TokenId),
    /// A user of the node's machine who may open its socket, by number.
    Local {
        node: NodeId,
        user: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    pub number: u64,
    pub at: Timestamp,
    pub caller: Caller,
    /// A stable name, such as `token_create`.
    pub action: Box<str>,
    /// The token, worker, member or other thing concerned; may be empty.
    pub target: Box<str>,
    /// `done`, or the code of the error.
    pub outcome: Box<str>,
}
