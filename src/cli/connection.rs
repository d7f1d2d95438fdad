//! How commands reach a cluster: its addresses, the login, and the HTTP client.

pub(crate) mod advice;
pub(crate) mod call;
pub(crate) mod client;
pub(crate) mod cluster_addresses;
pub(crate) mod credential;
pub(crate) mod known_members;
pub(crate) mod local;
pub(crate) mod login;
pub(crate) mod login_file;
pub(crate) mod moving;
pub(crate) mod names;
pub(crate) mod node_url;
pub(crate) mod pages;
pub(crate) mod pasted;
pub(crate) mod tls;
pub(crate) mod typed;
