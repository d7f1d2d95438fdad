//! Lets a running worker turn to other coordinators, after its owner has written them into the configuration.
//!
//! Its jobs continue. It forgets the coordinators that it knew, because they may belong to the cluster before a restore.

use ciro_domain::PeerId;
use ciro_mesh::{self as mesh, Host};
use tokio::sync::watch;

use super::coordinators::Coordinators;

/// The file in the data directory with the coordinators that the worker has learned.
pub const LEARNED_FILE: &str = "coordinators.json";

pub(crate) const ADVICE: &str = "Check the network. If the cluster has moved or was restored, run \
                                 `ciro-coordinator move ADDRESS…` with the addresses from its administrator";

/// The coordinators of the last move, or none.
pub(crate) type Destination = Vec<(PeerId, String)>;

/// Completes with the destination of the next move, or of one that the receiver has not seen.
pub(crate) async fn next(moves: &mut watch::Receiver<Destination>) -> Destination {
    if moves.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
    moves.borrow_and_update().clone()
}

/// Follows the configured host names until the first move, and then the moves.
pub(crate) async fn follow(
    coordinators: Coordinators,
    mut hosts: Vec<Host>,
    mut moves: watch::Receiver<Destination>,
    mesh: mesh::Handle,
) {
    loop {
        let destination = tokio::select! {
            destination = next(&mut moves) => destination,
            () = coordinators.clone().follow_hosts(std::mem::take(&mut hosts), mesh.clone()) => return,
        };
        tracing::info!(?destination, "turning to other coordinators");
        coordinators.replace(&destination);
        mesh.add_peers(destination.into_iter().map(|(_, address)| address).collect());
    }
}
