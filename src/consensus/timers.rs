//! The times of leases and elections, derived from the configured ones.
//!
//! Raft's library fixes its lease when it starts, before any distance is known. So the lease is long enough for any two
//! places on earth, and the configured times are lower bounds. A leader whose process has ended is still replaced
//! quickly: see [`crate::leadership::election`].

use std::ops::Range;
use std::time::Duration;

use super::Options;

/// The shortest lease. One heartbeat is under way at a time, so the newest answer is up to two round trips old. This
/// covers round trips of 400 ms and a lost packet.
const LEASE_MIN: Duration = Duration::from_millis(1_400);

impl Options {
    /// A voter that heard the leader votes for nobody else during this time.
    pub(crate) fn lease(&self) -> Duration {
        self.configured_lease().max(LEASE_MIN)
    }

    /// The least lease that every voter keeps. Lease reads rely on no more than this.
    pub(crate) fn configured_lease(&self) -> Duration {
        (self.election_max / 2).max(self.heartbeat.max(Duration::from_millis(1)) + Duration::from_millis(2))
    }

    /// Silence after which a leader no longer counts as one, on itself and on its followers.
    pub(crate) fn leader_timeout(&self) -> Duration {
        self.election_max.max(LEASE_MIN)
    }

    /// Silence of a leader at this distance after which its host is asked whether the process has ended.
    pub(crate) fn missed_after(&self, round_trip: Duration) -> Duration {
        (self.configured_lease() / 2).max(self.heartbeat) + round_trip * 2
    }

    /// Range of the random delay between the end of the lease and a voter's candidacy. The configured lease and the
    /// delay together span `election_min` to `election_max`.
    pub(crate) fn draws(&self) -> Range<Duration> {
        let lease = self.configured_lease();
        let shortest = self.heartbeat.max(Duration::from_millis(1)) + Duration::from_millis(1);
        self.election_min.saturating_sub(lease).clamp(shortest, lease - Duration::from_millis(1))..lease
    }

    /// How long a member may take to make entries durable before they are sent again. Sending them again earlier does
    /// not help a slow disk or a node that is catching up.
    pub(crate) fn append_limit(&self) -> Duration {
        self.election_max * 4
    }
}
