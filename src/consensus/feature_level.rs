//! Raising the cluster's feature level, which requires that every member supports the next one.

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::command::Applied;
use ciro_domain::{Command, NodeId};
use tokio::time::sleep;

use super::handle::Handle;
use super::membership::ALIVE;
use super::transport::jitter;
use super::{Error, Status};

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

impl Handle {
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
        futures::future::join_all(asked).await;
    }
}
