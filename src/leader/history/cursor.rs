//! The exact position of the writer among the finished jobs.
//!
//! The database knows only a time: all jobs that ended before it are there. Within that millisecond the position is in
//! memory, so that a log entry which ends more jobs than fit into a batch is passed. While the log's clock stands in
//! the millisecond, a job with a lower id may still end in it; then the millisecond is read again from its start.

use ciro_domain::state::ends::EndKey;
use ciro_domain::{State, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    next: EndKey,
    /// The number of ends at the last read, if the log's clock was in the millisecond of `next` then.
    open: Option<u64>,
}

impl Cursor {
    pub fn at(through: Timestamp) -> Self {
        Self { next: EndKey::first_at(through), open: None }
    }

    /// All jobs that ended before this time were passed.
    pub fn through(self) -> Timestamp {
        self.next.at
    }

    /// Whether jobs were passed that [`Self::through`] does not cover.
    pub fn is_within_millisecond(self) -> bool {
        self.next != EndKey::first_at(self.next.at)
    }

    /// Where to read in this state.
    pub fn start(self, state: &State) -> EndKey {
        let has_changed = self.open.is_some_and(|ends| ends != state.ends_total());
        if has_changed { EndKey::first_at(self.next.at) } else { self.next }
    }

    /// The cursor after the jobs up to `last`, read from [`Self::start`]. `is_all`: the state has no further ones.
    pub fn after(self, state: &State, last: Option<EndKey>, is_all: bool) -> Self {
        let next = last.map_or_else(|| self.start(state), EndKey::next);
        let next = if is_all { next.max(EndKey::first_at(state.now())) } else { next };
        Self { next, open: (next.at >= state.now()).then(|| state.ends_total()) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ciro_domain::apply::Position;
    use ciro_domain::jobs::job::Source;
    use ciro_domain::jobs::messages::Submit;
    use ciro_domain::state::ends::Order;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{Command, Digest, JobId, LogEntry};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// The table and its row `source`.
    #[derive(Clone, Default)]
    struct Database {
        rows: BTreeSet<EndKey>,
        batch: u64,
        through: Timestamp,
    }

    /// A leader: what it has applied, and what it believes of the database.
    struct Writer {
        state: State,
        batch: u64,
        cursor: Cursor,
    }

    impl Writer {
        /// Writes at most three rows. With `hears`, the answer arrives.
        fn step(&mut self, database: &mut Database, hears: bool) {
            if self.batch != database.batch {
                (self.batch, self.cursor) = (database.batch, Cursor::at(database.through));
            }
            let rows = ends(&self.state, self.cursor.start(&self.state)).into_iter().take(3).collect::<Vec<_>>();
            let cursor = self.cursor.after(&self.state, rows.last().copied(), rows.len() < 3);
            database.rows.extend(rows);
            (database.batch, database.through) = (rand::random(), cursor.through());
            if hears {
                (self.batch, self.cursor) = (database.batch, cursor);
            }
        }
    }

    fn ends(state: &State, from: EndKey) -> Vec<EndKey> {
        state.ended_in_memory(from..EndKey::MAX, Order::OldestFirst).map(|it| EndKey::of(&it.job)).collect()
    }

    /// Ends up to seven jobs in one log entry, often in the millisecond of the last entry.
    fn end_jobs(state: &mut State, rng: &mut StdRng) {
        let at = state.now().after_ms(rng.random_range(0..2));
        let job = |id| {
            let (payload, fingerprint) = (Some(fixtures::INPUT.to_vec()), Digest::default());
            let submit = Submit { id, spec: fixtures::spec(), payload, fingerprint, source: Source::Api };
            [Command::Submit(Box::new(submit)), Command::Cancel { job: id, reason: String::new() }]
        };
        let commands = (0..rng.random_range(0..8)).flat_map(|_| job(JobId(rng.random()))).collect();
        state.apply(Position { index: state.applied() + 1, term: 1 }, &LogEntry { at, commands });
    }

    #[test]
    fn no_end_is_missed_with_two_leaders_restores_lost_answers_and_equal_milliseconds() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let writer = || Writer { state: fixtures::empty(), batch: 0, cursor: Cursor::at(Timestamp(0)) };
            let (mut leader, mut deposed) = (writer(), writer());
            let (mut database, mut copy) = (Database::default(), Database::default());
            for _ in 0..100 {
                match rng.random_range(0..20) {
                    0..6 => end_jobs(&mut leader.state, &mut rng),
                    6..15 => leader.step(&mut database, rng.random_ratio(9, 10)),
                    15 | 16 => deposed.step(&mut database, true),
                    17 => deposed.state = leader.state.clone(),
                    18 => copy = database.clone(),
                    _ => database = copy.clone(),
                }
                let mut covered =
                    ends(&leader.state, EndKey::default()).into_iter().filter(|it| it.at < database.through);
                assert!(covered.all(|end| database.rows.contains(&end)), "seed {seed}: the cursor passed a job");
            }
            (0..150).for_each(|_| leader.step(&mut database, true));
            assert_eq!(Vec::from_iter(database.rows), ends(&leader.state, EndKey::default()), "seed {seed}");
        }
    }
}
