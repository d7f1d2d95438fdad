//! The duty's decisions on a state, without a log.

use ciro_domain::apply::Position;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::{Complete, Fail, Submit};
use ciro_domain::testing::fixtures;
use ciro_domain::{Digest, JobSpec, LogEntry, PeerId, Price};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const WORKER: PeerId = PeerId([1; 32]);

fn start() -> State {
    fixtures::state(WORKER, 4, [], vec![])
}

fn id(number: usize) -> JobId {
    JobId((number as u128 + 1).to_be_bytes())
}

fn apply(state: &mut State, command: Command) {
    let position = Position { index: state.applied() + 1, term: 1 };
    state.apply(position, &LogEntry { at: state.now().after_ms(1), commands: vec![command] });
}

fn submit(state: &mut State, number: usize, parents: impl Iterator<Item = usize>) {
    let parents: Box<[JobId]> = parents.map(id).collect();
    let extensions = Some(parents).filter(|ids| !ids.is_empty()).map(JobExtension::After).into_iter().collect();
    let spec = JobSpec { extensions, ..fixtures::spec() };
    let (payload, fingerprint) = (Some(fixtures::INPUT.to_vec()), Digest::default());
    apply(state, Command::Submit(Box::new(Submit { id: id(number), spec, payload, fingerprint, source: Source::Api })));
}

/// Applies the duty's commands until it has none. Returns the number of parents that it looked up.
fn settle(duty: &mut Children, state: &mut State) -> usize {
    let looked = Cell::new(0);
    while duty.read_events(state) || !duty.unchecked.is_empty() {
        let portion = duty.next_portion(state, |parent| {
            looked.set(looked.get() + 1);
            state.job(parent).map(|parent| parent.state)
        });
        portion.checked.iter().for_each(|job| _ = duty.unchecked.remove(job));
        for (child, verdict) in portion.due {
            let job = child.id;
            let command = match verdict {
                Verdict::Wait => continue,
                Verdict::Retry => Command::Retry { job },
                Verdict::Fail(parent, state) => Command::Child(ChildCommand::Fail { job, parent, state }),
                Verdict::Release => Command::Child(ChildCommand::Release { job, outputs: [].into() }),
            };
            apply(state, command);
        }
    }
    looked.get()
}

fn run(state: &mut State, job: JobId, succeeds: bool) {
    let (attempt, worker) = (state.job(job).unwrap().attempt + 1, WORKER);
    apply(state, Command::Assign { job, attempt, worker, price: Price(0), lease_ms: 9_000, evidence: None });
    let (output, output_sha256, signature) = (vec![], Digest::of(b""), vec![]);
    let result =
        Complete { job, attempt, worker, output, kept_size: 0, output_sha256, exit_code: 0, duration_ms: 0, signature };
    let failure =
        Fail { job, attempt, worker, code: "input_refused".to_owned(), detail: String::new(), retryable: false };
    apply(state, if succeeds { Command::Complete(Box::new(result)) } else { Command::Fail(Box::new(failure)) });
}

#[test]
fn a_stage_that_waits_for_a_stage_costs_a_few_lookups_for_each_link() {
    for size in [20, 60] {
        let (mut state, mut duty) = (start(), Children::default());
        (0..size).for_each(|parent| submit(&mut state, parent, 0..0));
        (size..2 * size).for_each(|child| submit(&mut state, child, 0..size));
        let mut lookups = settle(&mut duty, &mut state);
        for parent in 0..size {
            run(&mut state, id(parent), true);
            lookups += settle(&mut duty, &mut state);
        }
        assert_eq!(state.all_children().count(), 0, "all children are released");
        assert!(lookups <= 5 * size * size, "{lookups} lookups for {size} times {size} links");
    }
}

#[test]
fn nothing_stays_due_whatever_happens_to_the_parents() {
    let mut revived = 0;
    for seed in 0..40 {
        println!("seed {seed}");
        let (mut rng, mut state, mut duty) = (StdRng::seed_from_u64(seed), start(), Children::default());
        for number in 0..12 {
            let parents: Vec<usize> = (0..number).filter(|_| rng.random_bool(0.3)).collect();
            submit(&mut state, number, parents.into_iter());
        }
        for _ in 0..80 {
            let job = (0..12).map(id).choose(&mut rng).unwrap();
            match rng.random_range(0..40) {
                0 => apply(&mut state, Command::Cancel { job, reason: String::new() }),
                1..15 => apply(&mut state, Command::Retry { job }),
                outcome => run(&mut state, job, outcome < 30),
            }
            let has_failed =
                |state: &State| state.all_children().filter(|it| state.job(*it).unwrap().state.is_final()).count();
            if rng.random_bool(0.6) {
                let failed = has_failed(&state);
                settle(&mut duty, &mut state);
                revived += usize::from(has_failed(&state) < failed);
                for child in state.all_children() {
                    let verdict = state.job(child).unwrap().verdict(|parent| Some(state.job(parent)?.state));
                    assert_eq!(verdict, Verdict::Wait, "{child}");
                }
            }
        }
    }
    assert!(revived > 10, "children were retried with their parents only {revived} times");
}
