//! The cluster's feature level: the floor, and an operator's raise.
//!
//! A node serves nothing while its state is below the floor. That ends with the first entry of a leader of this build:
//! see [`super::preamble`]. Only behind a leader of the floor's own release does it last until an operator acts.

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::basics::feature_level::FLOOR;
use ciro_domain::{NodeId, State};
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::context::Route;
use super::handle::Handle;
use super::membership::ALIVE;
use super::transport::jitter;
use super::{Error, Status};

/// Pause between two tries to raise a cluster to the floor.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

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

/// Writes an entry whenever this node leads a cluster below the floor. Returns when the floor is reached.
pub(super) async fn raise_to_floor(client: Handle) {
    while client.read(State::is_below_floor) {
        let route = client.context.route();
        if let Route::Here { term } = route
            && let Err(error) = client.append_tick(term, TRY_LIMIT).await
        {
            tracing::debug!(%error, "the feature level was not raised");
        }
        let _ = timeout(RETRY_INTERVAL, client.context.route_changed(route)).await;
    }
}

impl Handle {
    /// Waits until this node's state is at the floor or above it. Everything that serves a client or a worker calls this
    /// first. A level never falls, so the result holds from then on.
    ///
    /// # Errors
    ///
    /// [`Error::BelowFloor`] at once if only an operator can end the wait. After `limit`, the reason why no leader has.
    pub async fn reach_floor(&self, limit: Duration) -> Result<(), Error> {
        if !self.read(State::is_below_floor) {
            return Ok(());
        }
        if self.context.waits_for_raise() {
            return Err(Error::BelowFloor(self.read(State::level)));
        }
        // Boxed, because every request has this future and hardly any runs it.
        let reached = timeout(limit, self.wait_until(|state| !state.is_below_floor())).boxed().await;
        reached.map_err(|_| match self.context.time().hold {
            _ if !self.context.has_leader() => Error::NoLeader,
            Some(hold) => Error::ClockInDoubt(hold),
            None => Error::Timeout,
        })
    }

    /// The cluster's feature level, which is at least the floor. If this node's is below `needed`, it first catches up
    /// with the cluster.
    ///
    /// # Errors
    ///
    /// As [`Handle::reach_floor`] and [`Handle::wait_linearizable`].
    pub async fn reach_level(&self, needed: u32, limit: Duration) -> Result<u32, Error> {
        self.reach_floor(limit).await?;
        if self.read(State::level) < needed {
            self.wait_linearizable(limit).boxed().await?;
        }
        Ok(self.read(State::level))
    }

    /// Raises the cluster's feature level by one, and at least to the floor, if every member supports that level.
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
        let next = status.level.saturating_add(1).max(FLOOR);
        self.ask_levels(&status, limit / 2).await;
        let known = self.status().members.into_iter().map(|member| (member.id, member.newest_level));
        let behind: Vec<_> = known.filter(|(_, level)| level.is_none_or(|level| level < next)).collect();
        if behind.len() == status.members.len() && behind.iter().all(|(_, level)| level.is_some()) {
            return Ok(Raised::Newest(status.level));
        }
        if !behind.is_empty() {
            return Ok(Raised::Behind { next, members: behind });
        }
        let raises = self.read(|state| state.raises_to(next));
        let left = deadline.saturating_duration_since(clock::instant());
        let committed = match status.level < FLOOR {
            true => self.submit_below_floor(&raises, left).await?,
            false => self.submit_many(raises, left).await?,
        };
        match committed.replies.into_iter().find_map(Result::err) {
            None => Ok(Raised::To(next)),
            Some(refusal) => Err(Error::Setup(format!("raise the feature level: {refusal}"))),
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
