//! The keys about membership: forming a cluster, joining one, elections, and the replacement of dead voters.

use ciro_domain::membership::MEMBERS_MAX;
use ciro_mesh::Host;

use super::key::{EMPTY, Key, OFF, flag, hidden, integer, list, word};
use super::{Config, rule};

/// Shortest `cluster.secret`. Whoever answers at a peer's address can try to guess the secret offline.
pub const SECRET_MIN: usize = 24;

pub(super) const PEERS: Key = list(
    "cluster.peers",
    host,
    &[],
    "Where the other nodes are: HOST or HOST:PORT, by default port 4001. A name may have several addresses, and this \
     node may be among them. Needs cluster.secret.",
);

pub(super) const EXPECT: Key = integer(
    "cluster.expect",
    0,
    MEMBERS_MAX as i64,
    0,
    "New nodes with cluster.secret form a cluster when this many have found each other, unless they find one that \
     runs. 0: this node only joins. Ignored once the node belongs to a cluster.",
);

pub(super) const SECRET: Key = hidden(word(
    "cluster.secret",
    secret,
    EMPTY,
    "The same on all nodes, such as the output of `openssl rand -hex 32`. Every node that has it becomes a voter. Do \
     not write it into the file: set CIRO__CLUSTER__SECRET, or use cluster.secret_file.",
));

pub(super) const SECRET_FILE: Key = word("cluster.secret_file", rule::path, EMPTY, "File with that secret.");

pub(super) const INITIAL_MEMBERS: Key = list(
    "cluster.initial_members",
    rule::peer_multiaddr,
    &[],
    "The voters of a new cluster, this node included: multiaddrs with /p2p/ and the node's id, which \
     `ciro-coordinator identity --data-dir DIR` prints. The same list on all nodes. Empty, and no cluster.secret: \
     a cluster of this node alone. Ignored once the node belongs to a cluster.",
);

pub(super) const JOIN: Key = list(
    "cluster.join",
    rule::peer_multiaddr,
    &[],
    "Members of a running cluster that this node should join: multiaddrs with /p2p/. Ignored once the node \
     belongs to a cluster.",
);

pub(super) const INVITATION: Key = hidden(word(
    "cluster.invitation",
    rule::invitation,
    EMPTY,
    "Token from `ciro-coordinator cluster invite`. Do not write it into the file: set CIRO__CLUSTER__INVITATION.",
));

pub(super) const INVITATION_FILE: Key = word("cluster.invitation_file", rule::path, EMPTY, "File with that token.");

pub(super) const AUTOPILOT: Key =
    flag("cluster.autopilot", OFF, "The leader replaces a dead voter by a learner that has caught up.");

pub(super) const AUTOPILOT_AFTER_SECS: Key =
    integer("cluster.autopilot_after_secs", 5, 86_400, 60, "How long a voter must have been silent to be replaced.");

pub(super) const ELECTION_MIN_MS: Key = integer(
    "cluster.election_min_ms",
    50,
    60_000,
    300,
    "Shortest election timeout. It is a lower bound: a follower waits for a silent leader at least 1.5 s, which \
     suits any distance. If the leader's host reports that the process has ended, it waits only a quarter of \
     election_max_ms, unless api.lease_reads is on.",
);

pub(super) const ELECTION_MAX_MS: Key = integer(
    "cluster.election_max_ms",
    60,
    120_000,
    600,
    "Longest election timeout, a lower bound too. Each timeout is random between the two. Must be the same on all \
     nodes with lease reads.",
);

fn host(text: &str) -> Result<(), &'static str> {
    text.parse::<Host>().map(drop)
}

/// The error never contains the value.
fn secret(text: &str) -> Result<(), &'static str> {
    let fits = text.is_empty() || (SECRET_MIN..=1_024).contains(&text.trim().len());
    rule::ensure(fits, "expected 24 to 1024 random characters, as from `openssl rand -hex 32`, or empty for none")
}

pub(super) fn problems(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let cluster = &config.cluster;
    let has_file = !cluster.secret_file.as_os_str().is_empty();
    if cluster.secret.is_some() && has_file {
        refuse("cluster.secret_file", "cannot be combined with cluster.secret: set one of them".to_owned());
    }
    for (key, is_set) in [("cluster.expect", cluster.expect > 0), ("cluster.peers", !cluster.peers.is_empty())] {
        if is_set && cluster.secret.is_none() && !has_file {
            refuse(key, "needs cluster.secret or cluster.secret_file, the same on all nodes".to_owned());
        }
    }
    let has_invitation = cluster.invitation.is_some() || !cluster.invitation_file.as_os_str().is_empty();
    if cluster.expect > 0 && (has_invitation || !cluster.join.is_empty() || !cluster.initial_members.is_empty()) {
        let reason = "cannot be combined with cluster.initial_members, cluster.join or an invitation: remove those";
        refuse("cluster.expect", reason.to_owned());
    }
}
