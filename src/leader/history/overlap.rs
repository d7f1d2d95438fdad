//! Which jobs the nodes keep although the database has them.
//!
//! A standby that is promoted may lack the last rows. They are written again only if the nodes still have the jobs.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ciro_domain::Timestamp;

/// The cursor is noted this many times during the overlap.
const NOTES: u32 = 60;

/// The database's cursor at recent moments, oldest first.
#[derive(Default)]
pub(super) struct Overlap {
    notes: VecDeque<(Instant, Timestamp)>,
    /// The cursor of the newest note that is older than the overlap.
    settled: Timestamp,
}

impl Overlap {
    /// Notes that the cursor is at `through`. Returns where it was at least `length` ago.
    pub fn needed_from(&mut self, through: Timestamp, now: Instant, length: Duration) -> Timestamp {
        // A cursor that was set back is not where the notes say.
        self.settled = self.settled.min(through);
        self.notes.retain(|(_, noted)| *noted <= through);
        if self.notes.back().is_none_or(|(at, _)| now.duration_since(*at) >= length / NOTES) {
            self.notes.push_back((now, through));
        }
        while let Some((_, noted)) = self.notes.front().filter(|(at, _)| now.duration_since(*at) >= length) {
            self.settled = *noted;
            self.notes.pop_front();
        }
        self.settled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_are_needed_until_the_database_has_had_them_for_a_while() {
        let (begun, mut overlap) = (ciro_base::clock::instant(), Overlap::default());
        let mut needed = |secs, through| {
            overlap.needed_from(Timestamp(through), begun + Duration::from_secs(secs), Duration::from_secs(600)).0
        };
        assert_eq!([needed(0, 100), needed(300, 200), needed(599, 300)], [0, 0, 0]);
        assert_eq!([needed(600, 400), needed(900, 400)], [100, 200]);
        assert_eq!([needed(901, 150), needed(1_300, 500)], [150, 150], "the database was set back");
        assert_eq!(needed(1_900, 500), 500);
    }
}
