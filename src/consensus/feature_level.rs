//! Raising the cluster's feature level, which requires that every member supports the next one.
//!
//! A new cluster is raised by its founders: each of them does so in its first run, once it knows the levels of all
//! others. So a founder that starts late completes the raise. Any other cluster is raised only by an operator.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::command::Applied;
use ciro_domain::{Command, NodeId, State};
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::time::sleep;

use super::context::Route;
use super::handle::Handle;
use super::membership::ALIVE;
use super::transport::jitter;
use super::{Error, Status};

/// Pause between two tries to raise a new cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Time limit of one such try.
const TRY_LIMIT: Duration = Duration::from_secs(10);

/// The outcome of a request to raise the level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Raised {
    /// The cluster is now at this level.
    To(u32),
    /// No member's build supports a higher level.
    Newest(u32),
    /// Some members support only lower levels, or (`None`) were not reached.
    Behind { next: u32, members: Vec<(NodeId, Option<u32>)> },
}

/// Raises the level of a cluster that this node has helped to form, then returns.
pub(super) async fn raise_new_cluster(client: Handle) {
    while client.context.is_founding.load(Ordering::Acquire) {
        client.context.route_changed(Route::Nowhere).await;
        if let Err(error) = client.raise_to_level_of_founders(TRY_LIMIT).await {
            tracing::debug!(%error, "the level of the new cluster was not raised");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

impl Handle {
    /// The cluster's feature level. If this node's is below `needed`, it first catches up with the cluster.
    ///
    /// # Errors
    ///
    /// As [`Handle::submit`].
    pub async fn reach_level(&self, needed: u32, limit: Duration) -> Result<u32, Error> {
        if self.read(State::level) < needed {
            // Boxed, because every write has this future and hardly any runs it.
            self.wait_linearizable(limit).boxed().await?;
            self.raise_to_level_of_founders(limit).boxed().await?;
        }
        Ok(self.read(State::level))
    }

    /// Raises a new cluster to the newest level that all its founders support. Does nothing while the level of one is unknown.
    async fn raise_to_level_of_founders(&self, limit: Duration) -> Result<(), Error> {
        let context = &self.context;
        let members = context.metrics().membership_config;
        let Some(written) = members.log_id().filter(|_| context.is_founding.load(Ordering::Acquire)) else {
            return Ok(());
        };
        if written.index > 0 || members.membership().get_node(&context.node).is_none() {
            context.is_founding.store(false, Ordering::Release);
            return Ok(());
        }
        let level_of = async |founder: NodeId| {
            if founder != context.node {
                context.peers.greet(&*context.transport, founder, ALIVE.min(limit)).await.ok()?;
            }
            context.newest_level_of(founder)
        };
        let levels = join_all(members.membership().nodes().map(|(founder, _)| level_of(*founder))).await;
        // An unknown level sorts first.
        let Some(common) = levels.into_iter().min().flatten() else { return Ok(()) };
        let steps: Vec<Command> = (self.read(State::level) + 1..=common).map(|to| Command::RaiseLevel { to }).collect();
        if !steps.is_empty() {
            self.submit_without_caller(steps, limit).await?;
        }
        context.is_founding.store(false, Ordering::Release);
        Ok(())
    }

    /// Raises the cluster's feature level by one, if every member supports the next one.
    ///
    /// A member that is replaced by an older build between the check and the commit stops with an explanation.
    ///
    /// # Errors
    ///
    /// As [`Handle::submit`].
    pub async fn raise_level(&self, limit: Duration) -> Result<Raised, Error> {
        let deadline = clock::instant() + limit;
        self.wait_linearizable(limit).await?;
        let status = self.status();
        let next = status.level.saturating_add(1);
        self.ask_levels(&status, limit / 2).await;
        let known = self.status().members.into_iter().map(|member| (member.id, member.newest_level));
        let behind: Vec<_> = known.filter(|(_, level)| level.is_none_or(|level| level < next)).collect();
        if behind.len() == status.members.len() && behind.iter().all(|(_, level)| level.is_some()) {
            return Ok(Raised::Newest(status.level));
        }
        if !behind.is_empty() {
            return Ok(Raised::Behind { next, members: behind });
        }
        let left = deadline.saturating_duration_since(clock::instant());
        match self.submit(Command::RaiseLevel { to: next }, left).await?.1 {
            Ok(Applied::Level(level)) => Ok(Raised::To(level)),
            other => Err(Error::Setup(format!("raise the feature level: {other:?}"))),
        }
    }

    /// Exchanges new hellos with all members, because a restarted member may run another build. A member that just
    /// restarted gets up to [`ALIVE`] to connect again before it counts as not reached.
    async fn ask_levels(&self, status: &Status, limit: Duration) {
        let others = status.members.iter().filter(|member| member.id != status.node);
        let asked = others.map(|member| async {
            self.context.peers.forget_level(member.id);
            let begun = clock::instant();
            let left = || limit.saturating_sub(begun.elapsed());
            while self.context.peers.greet(&*self.context.transport, member.id, left()).await.is_err()
                && begun.elapsed() < ALIVE.min(limit)
            {
                sleep(jitter()).await;
            }
        });
        join_all(asked).await;
    }
}
