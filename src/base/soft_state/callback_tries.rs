//! How often a waiting callback was tried, and why it was not delivered.
//!
//! Only the leader knows: its schedule of callbacks counts the tries, and the API of any node asks for them. They are
//! not replicated, because no decision depends on them, and a new leader begins to count again.

use serde::{Deserialize, Serialize};

/// Nodes send this to each other as JSON. Fields may be added; older nodes ignore them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallbackTries {
    /// Tries that have ended.
    pub tries: u32,
    /// Code of the last error. `None` before the first one.
    pub error: Option<String>,
}
