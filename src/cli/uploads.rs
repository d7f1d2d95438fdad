//! Files on their way into the cluster, and the commands about those that it stores.

mod ciroignore;
pub(crate) mod credentials;
pub(crate) mod git;
pub(crate) mod ignore;
pub(crate) mod known_digests;
mod runs;
pub(crate) mod stored;
pub(crate) mod tree;
pub(crate) mod upload;
pub(crate) mod verify;
