//! Histories of every old level are raised to the floor, by the log and by a restore, and hashes from level 9 on.

use super::generator::Generator;
use super::{later, play, seeds};
use crate::apply::Position;
use crate::apply::restore::Sinks;
use crate::basics::feature_level::{FIRST, FLOOR, LEVEL_9};
use crate::testing::fixtures::{self, bytes};
use crate::testing::invariants;
use crate::tests::fixture::reread;
use crate::{Command, Digest, JobId, JobState, LogEntry, Price, Rejection, State};

fn apply(state: &mut State, commands: Vec<Command>) -> Vec<crate::command::Reply> {
    let position = Position { index: state.applied() + 1, term: state.applied_term() };
    state.apply(position, &LogEntry { at: state.now(), commands })
}

fn jobs_and_bills(state: &State) -> Vec<(JobId, JobState, Option<Price>)> {
    let bill = |job: &crate::Job| job.total_owed().filter(|_| job.state.is_final());
    state.jobs_after(None).map(|job| (job.id, job.state, bill(job))).collect()
}

fn old_states() -> impl Iterator<Item = State> {
    let histories = (FIRST..FLOOR).flat_map(|level| seeds(10).map(move |seed| (level, seed)));
    histories.map(|(level, seed)| {
        println!("level {level}, seed {seed}");
        play(Generator::new(level, seed), later::entry, |_, _, _, _| {})
    })
}

/// One node has applied the whole log, and the other has started from a snapshot.
#[test]
fn one_entry_raises_any_old_state_and_changes_no_job_and_no_bill() {
    for old in old_states() {
        let mut nodes = [old.clone(), reread(&old)];
        for state in &mut nodes {
            let replies = apply(state, old.raises_to(FLOOR));
            assert!(replies.iter().all(Result::is_ok), "{replies:?}");
            assert_eq!((state.level(), jobs_and_bills(state)), (FLOOR, jobs_and_bills(&old)));
            invariants::check(state);
        }
        assert!(bytes(&nodes[0]) == bytes(&nodes[1]), "the nodes differ");
    }
}

#[test]
fn a_restore_raises_any_old_state_and_changes_no_job_and_no_bill() {
    for old in old_states() {
        let restored = reread(&old).restored(&Sinks::new(), 0, Digest::default()).unwrap();
        assert_eq!((restored.level(), jobs_and_bills(&restored)), (FLOOR, jobs_and_bills(&old)));
        invariants::check(&reread(&restored));
    }
}

#[test]
fn from_level_9_on_the_hash_has_the_code_of_a_refusal_and_not_its_text() {
    let hash_after = |level, command: Command| {
        let mut state = fixtures::empty();
        let raises = state.raises_to(level);
        apply(&mut state, raises);
        let refusal: Rejection = apply(&mut state, vec![command]).remove(0).unwrap_err();
        (state.hash(), refusal.to_string())
    };
    let retry = |number| Command::Retry { job: JobId([number; 16]) };
    for (level, is_hash_equal) in [(FLOOR, false), (LEVEL_9, true)] {
        let (one_hash, one_text) = hash_after(level, retry(1));
        let (other_hash, other_text) = hash_after(level, retry(2));
        assert_ne!(one_text, other_text);
        assert_eq!(one_hash == other_hash, is_hash_equal, "level {level}");
        assert_ne!(one_hash, hash_after(level, Command::Drain { worker: 1.into() }).0, "another code");
    }
}
