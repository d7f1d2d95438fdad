//! Checks that the other members accept connections at their recorded addresses.
//!
//! A member behind a router without a forwarded port takes part over the connections that it dials, so nothing else
//! shows the fault. But workers and new members can not reach it.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_base::soft_state::UnreachableMembers;
use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::NodeId;
use ciro_mesh as mesh;
use futures::future::join_all;
use tracing::warn;

/// Pause before a check: after a failed one or the start, and otherwise.
const SOON: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn start(client: consensus::Handle, mesh: &mesh::Handle, tasks: &Tasks) -> UnreachableMembers {
    let unreachable = UnreachableMembers::default();
    tasks.spawn_until_stopped("reachability", watch(client, mesh.clone(), unreachable.clone()));
    unreachable
}

/// Reports the connected members that have failed two checks in a row.
async fn watch(client: consensus::Handle, mesh: mesh::Handle, unreachable: UnreachableMembers) {
    let (mut before, mut pause) = (BTreeSet::new(), SOON);
    loop {
        tokio::time::sleep(pause).await;
        let failed = check(&client, &mesh).await;
        let twice: BTreeSet<_> = failed.intersection(&before).cloned().collect();
        for (member, address) in twice.difference(&unreachable.get()) {
            warn!(%member, address, "a member is connected, but {}", UnreachableMembers::ADVICE);
        }
        unreachable.set(twice);
        pause = if failed.is_empty() { INTERVAL } else { SOON };
        before = failed;
    }
}

async fn check(client: &consensus::Handle, mesh: &mesh::Handle) -> BTreeSet<(NodeId, String)> {
    let connected = client.status().members.into_iter().filter(|member| mesh.is_connected(member.id));
    let checks = connected.map(async |member| {
        let answers = mesh::answers_at(&member.address).await?;
        (!answers && mesh.is_connected(member.id)).then_some((member.id, member.address))
    });
    join_all(checks).await.into_iter().flatten().collect()
}
