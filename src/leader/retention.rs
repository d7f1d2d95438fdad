//! Retention of finished jobs: how many stay in memory, and which are removed.
//!
//! The leader compares its configuration with the replicated state and proposes a command where
//! they differ, so every node removes the same jobs at the same log index. Whole segments of the
//! archive are removed, oldest first, and never so many that fewer jobs are left than configured.
//!
//! Jobs that the history of jobs still needs are kept beyond these limits, up to its own limit ([`Needed`]).

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::state::archive::Retain;
use ciro_domain::{Applied, Command, State, Timestamp};
use tracing::info;

use super::{Options, PeriodicDuty, TermContext};

/// Jobs leave memory in batches: a fraction of those that stay, within bounds. Smaller batches would make many small
/// files.
const BATCH_PART: u32 = 32;
const BATCH_MIN: u32 = 256;
const BATCH_MAX: u32 = 1_024;

/// Limits for finished jobs. Zero: no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Jobs in memory.
    pub hot: u32,
    pub max_age: Duration,
    pub count: u64,
    /// Size of the archive on each node.
    pub bytes: u64,
}

/// With less than this many times the free space at which new jobs are refused, nothing is kept for the history.
const FREE_SPACE_FACTOR: u64 = 4;

/// The jobs that stay for the history: those that ended at or after `from`, while the archive has at most `bytes`.
#[derive(Clone, Copy, Debug)]
struct Needed {
    from: Timestamp,
    bytes: u64,
}

impl Needed {
    fn of(term: &TermContext) -> Option<Self> {
        let (database, disk) = (term.context.database.as_ref()?, term.context.client.storage());
        let has_room = disk.free_bytes >= disk.min_free_bytes.saturating_mul(FREE_SPACE_FACTOR);
        let bytes = if has_room { database.options().backlog_bytes } else { 0 };
        Some(Self { from: database.view().duty.needed_from, bytes })
    }
}

impl Retention {
    /// The number of jobs in memory, and the batch size.
    fn memory_limits(&self) -> (u32, u32) {
        let most = u32::try_from(self.count).unwrap_or(u32::MAX);
        let hot = if most > 0 { self.hot.min(most) } else { self.hot }.max(1);
        (hot, (hot / BATCH_PART).clamp(BATCH_MIN, BATCH_MAX))
    }

    /// Jobs that ended before this time are removed.
    fn oldest(&self, now: Timestamp) -> Option<Timestamp> {
        let age = u64::try_from(self.max_age.as_millis()).unwrap_or(u64::MAX);
        (age > 0).then(|| Timestamp(now.0.saturating_sub(age)))
    }

    /// The newest segment that must be removed; all older ones go with it.
    fn surplus(&self, state: &State, now: Timestamp, needed: Option<Needed>) -> Option<u64> {
        let (archive, oldest) = (state.archive(), self.oldest(now));
        let mut jobs = archive.jobs().saturating_add(state.hot_jobs() as u64);
        let mut bytes = archive.bytes();
        let mut through = None;
        for segment in archive.segments() {
            let left = jobs.saturating_sub(segment.count());
            let old = oldest.is_some_and(|oldest| segment.last < oldest);
            let many = self.count > 0 && left >= self.count;
            let large = self.bytes > 0 && bytes > self.bytes;
            let is_needed = needed.is_some_and(|needed| segment.last >= needed.from && bytes <= needed.bytes);
            if is_needed || !(old || many || large) {
                break;
            }
            through = Some(segment.number);
            (jobs, bytes) = (left, bytes.saturating_sub(segment.bytes));
        }
        through
    }

    /// The commands that are needed now.
    fn commands(&self, state: &State, now: Timestamp, needed: Option<Needed>) -> Vec<Command> {
        let (hot, batch) = self.memory_limits();
        let held = state.memory_limits();
        let differs = held != (hot as usize, batch as usize);
        let hold = differs.then_some(Retain::Hold { hot, batch });
        let drop = self.surplus(state, now, needed).map(|through| Retain::Drop { through });
        let old = self.oldest(now).map(|oldest| needed.map_or(oldest, |needed| oldest.min(needed.from)));
        let old = old.filter(|oldest| state.expires(*oldest));
        let expire = old.map(|before| Retain::Expire { before });
        hold.into_iter().chain(drop).chain(expire).map(Command::Retain).collect()
    }
}

pub(super) struct RetentionDuty;

impl PeriodicDuty for RetentionDuty {
    const NAME: &'static str = "retention";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_secs(1)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let (client, retention) = (&term.context.client, &term.context.options.retention);
        let (now, needed) = (client.deletion_time(), Needed::of(term));
        let commands = client.read(|state| retention.commands(state, now, needed));
        let replies = term.record(Self::NAME, commands).await?;
        let removed = replies.iter().map(|reply| match reply {
            Ok(Applied::Retained { removed }) => *removed,
            _ => 0,
        });
        let removed: u64 = removed.sum();
        if removed > 0 {
            let kept = client.read(|state| state.archive().jobs() + state.hot_jobs() as u64);
            info!(removed, kept, "finished jobs removed");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::jobs::job::Source;
    use ciro_domain::jobs::messages::Submit;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{Digest, JobId, LogEntry};

    use super::*;

    fn apply(state: &mut State, at: Timestamp, commands: Vec<Command>) {
        let position = Position { index: state.applied() + 1, term: 1 };
        let replies = state.apply(position, &LogEntry { at, commands });
        assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    }

    /// Five jobs that ended at 1 s to 5 s: each of the first three in a segment of its own, two in memory.
    fn five_jobs() -> State {
        let mut state = fixtures::empty();
        apply(&mut state, Timestamp(0), vec![Command::Retain(Retain::Hold { hot: 2, batch: 1 })]);
        for n in 1..=5 {
            let (id, fingerprint, spec) = (JobId([n; 16]), Digest::of(&[n]), fixtures::spec());
            let payload = Some(fixtures::INPUT.to_vec());
            let submit = Submit { id, spec, payload, fingerprint, source: Source::Api };
            let cancel = Command::Cancel { job: id, reason: String::new() };
            apply(&mut state, Timestamp(u64::from(n) * 1_000), vec![Command::Submit(Box::new(submit)), cancel]);
        }
        assert_eq!((state.archive().segment_count(), state.hot_jobs()), (3, 2));
        state
    }

    /// The commands that remove jobs.
    fn removals(retention: &Retention, state: &State, now: u64) -> Vec<Command> {
        let mut commands = retention.commands(state, Timestamp(now), None);
        commands.retain(|command| !matches!(command, Command::Retain(Retain::Hold { .. })));
        commands
    }

    fn drop_through(through: u64) -> Command {
        Command::Retain(Retain::Drop { through })
    }

    #[test]
    fn memory_holds_no_more_than_is_kept_and_leaves_no_small_segments() {
        let of = |hot, count| Retention { hot, count, ..Retention::default() }.memory_limits();
        assert_eq!(of(100_000, 1_000_000), (100_000, 1_024), "as a state without a word about it");
        assert_eq!(of(100_000, 0), (100_000, 1_024));
        assert_eq!(of(1_000, 640), (640, 256));
        assert_eq!(of(16, 1), (1, 256));
        assert_eq!(of(20_000, 0), (20_000, 625));
    }

    #[test]
    fn a_state_as_configured_asks_for_nothing() {
        let retention = Retention { hot: 100_000, ..Retention::default() };
        assert!(retention.commands(&fixtures::empty(), Timestamp(1), None).is_empty());
        let fewer = Retention { hot: 64, ..Retention::default() };
        let wanted = [Command::Retain(Retain::Hold { hot: 64, batch: 256 })];
        assert_eq!(fewer.commands(&fixtures::empty(), Timestamp(1), None), wanted);
    }

    #[test]
    fn jobs_go_when_they_are_too_old_wherever_they_are() {
        let mut state = five_jobs();
        let retention = Retention { hot: 2, max_age: Duration::from_secs(10), ..Retention::default() };
        assert_eq!(removals(&retention, &state, 11_000), [], "the oldest is just as old as it may be");
        assert_eq!(removals(&retention, &state, 11_001), [drop_through(1)]);
        assert_eq!(removals(&retention, &state, 13_000), [drop_through(2)]);
        let expire = Command::Retain(Retain::Expire { before: Timestamp(4_001) });
        let wanted = [drop_through(3), expire];
        assert_eq!(removals(&retention, &state, 14_001), wanted);
        apply(&mut state, Timestamp(14_001), wanted.to_vec());
        assert_eq!((state.archive().jobs(), state.hot_jobs()), (0, 1), "the fifth stays");
        assert_eq!(removals(&retention, &state, 14_001), []);
        assert_eq!(removals(&Retention { max_age: Duration::ZERO, ..retention }, &state, u64::MAX), [], "no bound");
    }

    #[test]
    fn the_oldest_segments_go_until_the_archive_is_small_enough() {
        let state = five_jobs();
        let sizes: Vec<u64> = state.archive().segments().map(|segment| segment.bytes).collect();
        let within = |bytes| removals(&Retention { hot: 2, bytes, ..Retention::default() }, &state, 6_000);
        assert_eq!(within(sizes.iter().sum()), []);
        assert_eq!(within(sizes.iter().sum::<u64>() - 1), [drop_through(1)]);
        assert_eq!(within(sizes[2]), [drop_through(2)]);
        assert_eq!(within(1), [drop_through(3)], "what is in memory is not counted");
        assert_eq!(within(0), [], "no bound");
    }

    #[test]
    fn jobs_that_the_history_needs_stay_within_its_own_limit() {
        let state = five_jobs();
        let sizes: Vec<u64> = state.archive().segments().map(|segment| segment.bytes).collect();
        let retention = Retention { hot: 2, max_age: Duration::from_secs(1), ..Retention::default() };
        let removals = |from, bytes| {
            retention.commands(&state, Timestamp(60_000), Some(Needed { from: Timestamp(from), bytes }))[1..].to_vec()
        };
        assert_eq!(removals(0, u64::MAX), [], "the database has nothing");
        assert_eq!(removals(2_000, u64::MAX), [drop_through(1)]);
        assert_eq!(removals(0, sizes[2]), [drop_through(2)], "the backlog is full");
        let expire = Command::Retain(Retain::Expire { before: Timestamp(5_000) });
        assert_eq!(removals(5_000, u64::MAX), [drop_through(3), expire]);
    }

    #[test]
    fn no_segment_goes_without_which_fewer_jobs_are_left_than_are_to_be_kept() {
        let state = five_jobs();
        let keeping = |count| removals(&Retention { hot: 2, count, ..Retention::default() }, &state, 6_000);
        assert_eq!(keeping(5), []);
        assert_eq!(keeping(4), [drop_through(1)]);
        assert_eq!(keeping(1), [drop_through(3)]);
        assert_eq!(keeping(0), [], "no bound");
    }
}
