//! The state hashes and amounts that the releases compute for 200 histories at each feature level.
//!
//! Each line of `recorded.txt` has a level, a seed, and the beginnings of the final hash and of a digest of all amounts.
//! Version 0.3.0 wrote those of levels 1 to 4, and each later version those of its own level. A line is never written
//! again: a difference means that this build and a released one disagree in one cluster. With `UPDATE_GOLDENFILES=1`,
//! the test adds the missing ones.

use std::fs::File;
use std::io::Write as _;

use super::generator::Generator;
use super::{later, play};
use crate::basics::feature_level::{BILLS, LEVEL_9};
use crate::{Digest, Job, State};

/// Everything that a job says about money.
fn amounts(job: &Job) -> String {
    let attempts: Vec<_> = job.attempts.iter().map(|it| job.owed(it).map(|owed| owed.0)).collect();
    let bill = job.bill().map(|bill| {
        let shares: Vec<_> = bill.shares().iter().map(|(worker, amount)| (worker.0[0], amount.0)).collect();
        (bill.used_ms(), bill.main_attempt.map(|it| it.number), shares)
    });
    format!("{attempts:?} {bill:?} {:?} {}", job.total_owed().map(|owed| owed.0), job.is_refundable())
}

fn amounts_of_changed_jobs(state: &State) -> impl Iterator<Item = String> {
    let has_changed = |job: &Job| job.history.last().is_some_and(|line| line.index == state.applied());
    state.jobs_after(None).filter(move |job| has_changed(job)).map(|job| amounts(job))
}

fn line(level: u32, seed: u64) -> String {
    let mut all = String::new();
    let draw = if level < BILLS { Generator::entry } else { later::entry };
    let end = play(Generator::new(level, seed), draw, |_, state, _, _| {
        all.extend(amounts_of_changed_jobs(state));
    });
    let [hash, amounts] = [end.hash(), Digest::of(all.as_bytes())].map(|digest| hex::encode(&digest.0[..8]));
    format!("{level} {seed} {hash} {amounts}")
}

#[test]
fn hashes_and_amounts_are_those_of_the_releases() {
    let histories = (1..=LEVEL_9).flat_map(|level| (0..200).map(move |seed| (level, seed)));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/life_cycle/recorded.txt");
    let text = std::fs::read_to_string(path).unwrap();
    let mut recorded = text.lines();
    for (level, seed) in histories {
        let (made, known) = (line(level, seed), recorded.next());
        if known.is_none() && std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            writeln!(File::options().append(true).open(path).unwrap(), "{made}").unwrap();
        } else {
            assert_eq!(Some(made.as_str()), known);
        }
    }
}
