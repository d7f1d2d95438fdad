//! Every kind of job with every end: histories from a seed keep the invariants, and those of released feature levels
//! keep their [recorded] hashes and amounts.
//!
//! `CIRO_SIM_SEED=17 cargo unit ciro-domain life_cycle::` replays one seed; `CIRO_SIM_SEEDS` tries more.

mod floor;
mod generator;
mod last_saves;
mod later;
mod recorded;
mod variables;
mod withdrawals;

use std::collections::BTreeSet;

pub(super) use self::generator::Dice;
use self::generator::Generator;
use crate::apply::Position;
use crate::apply::restore::Sinks;
use crate::basics::feature_level::{FIRST, NEWEST};
use crate::command::Reply;
use crate::testing::invariants;
use crate::{Digest, Job, LogEntry, State};

/// Log entries of one history.
const ENTRIES: u64 = 300;

/// Applies the entries that `draw` makes, with changes of leader and restores. `look` gets the states before and after
/// each entry.
fn play(
    mut generator: Generator,
    draw: fn(&mut Generator, &State) -> LogEntry,
    mut look: impl FnMut(&State, &State, &LogEntry, &[Reply]),
) -> State {
    let mut state = State::default();
    for _ in 0..ENTRIES {
        if state.applied() > 60 && generator.dice.one_in(600) {
            state = state.restored_at_its_level(&Sinks::new(), 0, Digest::default()).unwrap();
        }
        let term = state.applied_term() + u64::from(generator.dice.one_in(30));
        let entry = draw(&mut generator, &state);
        let was = state.clone();
        let replies = state.apply(Position { index: was.applied() + 1, term }, &entry);
        look(&was, &state, &entry, &replies);
    }
    state
}

/// The final states of a few histories. They are stored as samples of a level's format.
pub(super) fn samples(level: u32) -> Vec<State> {
    (0..4).map(|seed| play(Generator::new(level, seed), later::entry, |_, _, _, _| {})).collect()
}

pub(super) fn seeds(usual: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    number("CIRO_SIM_SEED").map_or(0..number("CIRO_SIM_SEEDS").unwrap_or(usual), |seed| seed..seed + 1)
}

#[test]
fn the_invariants_hold_for_every_kind_of_job_and_every_end() {
    for level in FIRST..=NEWEST {
        for seed in seeds(if level == NEWEST { 100 } else { 15 }) {
            println!("level {level}, seed {seed}");
            let end = play(Generator::new(level, seed), later::entry, |was, is, entry, replies| {
                invariants::check_step(was, is, entry, replies);
                invariants::check(is);
            });
            super::fixture::reread(&end);
        }
    }
}

fn kinds_of(job: &Job) -> impl Iterator<Item = &'static str> {
    let spec = &job.spec;
    let kinds = [
        ("checked", spec.check().is_some()),
        ("checked and metered", spec.check().is_some() && spec.is_metered()),
        ("check", spec.check_of().is_some()),
        ("metered", spec.is_metered()),
        ("saving", spec.saves()),
        ("not resumable", !job.may_start_again()),
        ("run", spec.is_run()),
        ("streamed", spec.is_streamed()),
        ("redundant", spec.redundancy > 1),
        ("child", !spec.parents().is_empty()),
        ("container", spec.container().is_some()),
        ("prepaid", spec.prepaid_by().is_some()),
        ("prepaid check", spec.prepaid_by().is_some() && spec.check_of().is_some()),
        ("prepaid and saving", spec.prepaid_by().is_some() && spec.saves()),
        ("prepaid and redundant", spec.prepaid_by().is_some() && spec.redundancy > 1),
    ];
    kinds.into_iter().filter(|(_, is_of_kind)| *is_of_kind).map(|(kind, _)| kind)
}

/// Ensures that the generator is useful.
#[test]
fn every_kind_of_job_meets_every_end() {
    let mut met = BTreeSet::new();
    for seed in 0..400 {
        let end = play(Generator::new(NEWEST, seed), later::entry, |_, _, _, _| {});
        for job in end.jobs_after(None) {
            let causes = job.history.iter().map(|line| line.cause.as_str());
            let ends: Vec<&str> = causes.chain(job.error.iter().map(|error| error.code.as_str())).collect();
            met.extend(kinds_of(job).flat_map(|kind| ends.iter().map(move |end| format!("{kind}: {end}"))));
        }
    }
    let kinds = ["checked", "checked and metered", "metered", "saving", "streamed", "redundant", "child", "container"];
    let ends = ["completed", "failed", "lease_expired", "worker_lost", "deadline_passed", "cancelled", "reopened"];
    let common = kinds.iter().flat_map(|kind| ends.map(|end| format!("{kind}: {end}")));
    let particular = [
        "checked: rejected",
        "checked and metered: held",
        "check: no_verdict",
        "saving: budget_used",
        "not resumable: worker_lost",
        "not resumable: worker_stopping",
        "run: completed",
        "redundant: no_quorum",
        "child: parent_failed",
        "prepaid: rejected",
        "prepaid: reopened",
        "prepaid check: completed",
        "prepaid and saving: budget_used",
        "prepaid and redundant: completed",
    ];
    let missing: Vec<String> = common.chain(particular.map(str::to_owned)).filter(|it| !met.contains(it)).collect();
    assert_eq!(missing, [""; 0]);
}
