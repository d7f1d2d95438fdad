//! Clusters that require tokens from their first log entry on, and the sockets of their nodes.

use std::process::Command;

use super::Cluster;
use crate::harness::programs::{clean, coordinator, run};

/// The setting with which a new cluster requires tokens.
pub const WITH_TOKENS: (&str, &str) = ("CIRO__CLUSTER__TOKENS", "required");

impl Cluster {
    /// Nodes of a cluster that requires tokens. None of them runs yet.
    pub async fn prepare_with_tokens(nodes: usize) -> Self {
        let (name, value) = WITH_TOKENS;
        Self::prepare(nodes, nodes, None, vec![(name.to_owned(), value.to_owned())]).await
    }

    pub(super) fn requires_tokens(&self) -> bool {
        self.settings.iter().any(|(name, value)| (name.as_str(), value.as_str()) == WITH_TOKENS)
    }

    /// Creates an administrator's token through the socket of a node. The client and the command line show it from now
    /// on.
    pub async fn log_in(&mut self) {
        let node = self.running()[0];
        self.ready(node).await;
        self.client.set_token(&self.create_token(node, "ops", "admin"));
    }

    /// Creates a token through the socket of `node`.
    pub fn create_token(&self, node: usize, name: &str, rights: &str) -> String {
        run(&mut self.local(node, &["token", "create", "--name", name, "--can", rights])).trim().to_owned()
    }

    /// The command line through the socket of `node`.
    pub fn local(&self, node: usize, args: &[&str]) -> Command {
        let mut command = clean(coordinator());
        command.arg(format!("--local={}", self.nodes[node].dir.join("data").display())).args(args);
        command
    }
}
