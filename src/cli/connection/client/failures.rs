//! What a person reads if a node cannot be reached, is not trusted, or breaks off its answer.

use ciro_base::egress;

use super::Client;
use crate::connection::known_members::Follower;
use crate::connection::{advice, local, tls};
use crate::error::{Failure, Kind};

/// In the text of an error if the node's certificate was refused, and if the node has ended the handshake.
const UNTRUSTED: &str = "invalid peer certificate";
const ALERT: &str = "received fatal alert";

impl Client {
    pub(super) fn unreachable(&self, node: usize, error: &reqwest::Error) -> Failure {
        self.follower.iter().for_each(Follower::note_failure);
        // The error's own text would contain the URL, perhaps with credentials.
        let reason = match error {
            error if error.is_timeout() => "no answer in time".to_owned(),
            error => egress::innermost(error),
        };
        // The reason would show the peer id of an unknown server, and people would copy it.
        let is_other_server = self.has_peer_ids && reason.contains(UNTRUSTED);
        let reason = if is_other_server { UNTRUSTED.to_owned() } else { reason };
        let message = format!("{} is not reachable: {reason}", self.name(node));
        let failure = Failure::new(Kind::Unreachable, message);
        let url = &self.nodes[node % self.nodes.len()];
        let hint = match is_distrust(&failure) {
            true if failure.message.contains(ALERT) => tls::REFUSED.to_owned(),
            true if self.has_peer_ids => advice::OTHER_SERVER.to_owned(),
            true => advice::unknown_certificate(url),
            false if self.socket.is_some() => local::OTHERS.to_owned(),
            false => advice::unreachable(url),
        };
        let may_have_moved = self.follower.is_some() || is_other_server;
        failure.hint(if may_have_moved { format!("{hint}. {}", advice::MOVED) } else { hint })
    }

    pub(super) fn silent(&self, node: usize) -> Failure {
        self.follower.iter().for_each(Follower::note_failure);
        Failure::new(Kind::Unreachable, format!("{} does not answer", self.name(node)))
    }

    pub(super) fn broken(&self, node: usize, reason: &str) -> Failure {
        let message = format!("the answer of {} was interrupted: {reason}", self.name(node));
        Failure::new(Kind::Unreachable, message).doubtful()
    }
}

/// Whether the node's certificate was refused, or the node refused the client's. The library has no error type for
/// either.
pub(super) fn is_distrust(failure: &Failure) -> bool {
    failure.message.contains(UNTRUSTED) || failure.message.contains(ALERT)
}
