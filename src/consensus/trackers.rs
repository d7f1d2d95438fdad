//! Records of recent events on this node, each behind a lock of its own.
//!
//! [`super::context::NodeContext`] holds the trackers. The tasks of this module write and read them.
//!
//! Deliberately absent: tasks, requests, and any use of the context. So no tracker depends on its users.

pub(super) mod clocks;
pub(super) mod disconnected;
pub(super) mod elections;
pub(super) mod file_copies;
pub(super) mod followers;
pub(super) mod formation;
pub(super) mod hand_over;
pub(super) mod pauses;
pub(super) mod snapshots;
pub(super) mod state_hashes;
pub(super) mod trusted;
