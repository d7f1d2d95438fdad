//! Files on their way into the cluster, and the commands about those that it stores.

pub(crate) mod ignore;
pub(crate) mod known_digests;
mod runs;
pub(crate) mod stored;
pub(crate) mod tree;
pub(crate) mod upload;
pub(crate) mod verify;
