//! Finds the other nodes by the host names in `cluster.peers`, and reads the secret that they share.
//!
//! Names are resolved while this node has no cluster, or is not connected to all members. So members also find each
//! other after all their addresses have changed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use ciro_base::operator_files;
use ciro_base::tasks::Tasks;
use ciro_config::{CLUSTER_SECRET_MIN, Config};
use ciro_consensus::Formation;
use ciro_domain::NodeId;
use ciro_domain::membership::Secret;
use ciro_mesh::{self as mesh, Host, PeerView};
use tokio::sync::watch;

/// Interval of lookups.
const INTERVAL: Duration = Duration::from_secs(1);

/// Connected coordinators that are asked besides those of the names. Anybody can connect.
const CONNECTED_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read cluster.secret_file {}", .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    #[error(
        "cluster.secret_file {} has no valid secret: its first line needs at least {CLUSTER_SECRET_MIN} characters",
        .0.display()
    )]
    Short(PathBuf),
    #[error("read cluster.worker_secret_file {}", .0.display())]
    WorkerSecret(PathBuf, #[source] std::io::Error),
}

/// The invitation that admits the operator's own workers. `None`: there is no such secret.
pub(super) fn shared_invitation(config: &Config) -> Result<Option<ciro_domain::access::WorkerInvitation>, Error> {
    let path = &config.cluster.worker_secret_file;
    operator_files::read_worker_secret(path).map_err(|error| Error::WorkerSecret(path.clone(), error))
}

/// The key of the cluster's secret. `None`: there is no secret.
pub(super) fn key(config: &Config) -> Result<Option<Secret>, Error> {
    let path = &config.cluster.secret_file;
    let secret = match &config.cluster.secret {
        Some(secret) => secret.expose().to_owned(),
        None if path.as_os_str().is_empty() => return Ok(None),
        None => {
            operator_files::read_secret(path, "secret of the cluster").map_err(|it| Error::Read(path.clone(), it))?
        }
    };
    // The same secret may come from a file on one node, and from a variable with its line break on another.
    let secret = secret.trim();
    if secret.len() < CLUSTER_SECRET_MIN {
        Err(Error::Short(path.clone()))
    } else {
        Ok(Some(Formation::key_of(secret)))
    }
}

/// Starts the lookups.
pub(super) fn start(config: &Config, key: Secret, mesh: &mesh::Handle, tasks: &Tasks) -> Formation {
    let hosts = config.cluster.peers.iter().filter_map(|host| host.parse().ok()).collect();
    let (found, peers) = watch::channel(BTreeSet::new());
    tasks.spawn_until_stopped("peers", look_up(hosts, mesh.clone(), found));
    Formation { expect: config.cluster.expect, key, peers }
}

async fn look_up(hosts: Vec<Host>, mesh: mesh::Handle, found: watch::Sender<BTreeSet<NodeId>>) {
    let mut logged = vec![];
    loop {
        let members = mesh.members();
        let is_missing = |member: &NodeId| *member != mesh.id() && !mesh.is_connected(*member);
        if !members.contains(&mesh.id()) || members.iter().any(is_missing) {
            let named = mesh::find(&hosts).await;
            mesh.learn(&named);
            let connected = mesh.peers().into_iter().filter(PeerView::is_connected_coordinator).take(CONNECTED_MAX);
            found.send_replace(named.iter().map(|(id, _)| *id).chain(connected.map(|peer| peer.id)).collect());
            let silent = mesh::unanswered(&hosts, &named).await;
            for reason in silent.iter().filter(|reason| !logged.contains(*reason)) {
                tracing::warn!("cluster.peers: {reason}");
            }
            logged = silent;
        }
        ciro_base::clock::tick(INTERVAL).await;
    }
}
