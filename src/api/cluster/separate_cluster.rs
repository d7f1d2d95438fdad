//! Warns if this node forms a cluster of its own although its operator may expect it to belong to another one.
//!
//! Such a node works, so nobody notices that the other nodes do not know the jobs submitted to it. Its health is
//! therefore degraded, and each answer to a submission carries a warning in the header `X-Ciro-Warning`.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_mesh::PeerView;
use parking_lot::Mutex;
use warp::http::HeaderValue;
use warp::reply::Response;

use crate::{Context, respond};

/// For a node that is alone although it expects others.
pub const IGNORED_EXPECT_WARNING: &str = "\
this node is a cluster of its own, although cluster.expect is above 1: the key counts only at the first start. New \
nodes with the same secret will join it. To make it join them instead, stop it, and move its data directory away \
including node.key. Its jobs stay in the old directory";

/// How long submissions reuse a result, because the check looks at all peers.
const REUSE_FOR: Duration = Duration::from_secs(5);

/// How long a connected coordinator may be a non-member before it counts as a stranger: it may be joining.
const JOINING_MS: u64 = 10_000;

/// The latest result, and when it was determined.
#[derive(Default)]
pub struct WarningCache(Mutex<Option<(Instant, Option<HeaderValue>)>>);

impl WarningCache {
    /// Adds the warning, if there is one, to the answer to an accepted submission.
    pub fn add_to(&self, context: &Context, response: Response) -> Response {
        respond::with_warning(response, self.read(context))
    }

    fn read(&self, context: &Context) -> Option<HeaderValue> {
        let now = clock::instant();
        let mut known = self.0.lock();
        match &*known {
            Some((at, warning)) if now.saturating_duration_since(*at) < REUSE_FOR => warning.clone(),
            _ => {
                let warning = warning(context).and_then(|text| HeaderValue::try_from(text).ok());
                *known = Some((now, warning.clone()));
                warning
            }
        }
    }
}

/// Why this node is alone, and what to do about it. `None` if it is not alone, or is meant to be.
pub fn warning(context: &Context) -> Option<String> {
    if !context.client.status().is_alone() {
        return None;
    }
    if let Some(member) = context.info.ignored_join.first() {
        return Some(ignored_join_warning(*member));
    }
    if context.info.expected_nodes > 1 {
        return Some(IGNORED_EXPECT_WARNING.to_owned());
    }
    let strangers: Vec<PeerView> = context.mesh.peers().into_iter().filter(is_strange_coordinator).collect();
    let first = strangers.first()?;
    Some(format!(
        "this node is a cluster of its own, but {} other coordinators of network {} are connected, such as {}. They do \
         not share jobs. To form one cluster, see `ciro-coordinator cluster invite --help`; to keep them separate, \
         give each cluster another network.name",
        strangers.len(),
        context.network,
        first.id
    ))
}

/// Why a node that already has jobs of its own does not join the cluster of `member`, and what to do about it.
pub fn ignored_join_warning(member: NodeId) -> String {
    format!(
        "this node is a cluster of its own, because it was first started without joining {member}; its invitation has \
         no effect. To join, stop it, move its data directory away including node.key, and start it with --join and a \
         new invitation (`ciro-coordinator cluster invite` on a member). Its jobs stay in the old directory"
    )
}

fn is_strange_coordinator(peer: &PeerView) -> bool {
    let long_here = peer.connected_since.is_some_and(|since| since.after_ms(JOINING_MS) <= clock::now());
    !peer.member && long_here && peer.is_connected_coordinator()
}
