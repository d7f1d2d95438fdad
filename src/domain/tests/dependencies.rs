//! Jobs that wait for others.

use proptest::prelude::*;

use super::fixture::{check, complete, fail, job, keep, reread, spec, submit, worker};
use crate::access::ClientId;
use crate::apply::Position;
use crate::command::{Applied, Command, LogEntry, Rejection, Reply};
use crate::files::{AcceptedInputs, FileCommand};
use crate::jobs::dependencies::{ChildCommand, OutputsOf, PARENT_FAILED, PARENT_LOST, ParentOutput, Verdict};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::{JobSpec, JobState, Retry, Source};
use crate::testing::fixtures;
use crate::{Digest, JobId, Price, State, Timestamp};

fn start() -> State {
    let mut commands = State::default().raises_to(crate::basics::feature_level::EXTENSIONS);
    commands.push(fixtures::register_with_waiting_slots(worker(1), 16, 1));
    let mut state = fixtures::first_state(worker(1), 16, [], commands);
    let mut capabilities = Box::new(state.worker(worker(1)).unwrap().capabilities.clone());
    let accepted = AcceptedInputs { kind: "sha256".to_owned(), attachments: true, ..AcceptedInputs::default() };
    capabilities.extensions = [WorkerExtension::AcceptedInputs(vec![accepted])].into();
    let (location, version) = Default::default();
    apply(&mut state, Command::RegisterWorker { worker: worker(1), capabilities, location, version }).unwrap();
    state
}

fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    let reply = state.apply(position, &LogEntry { at: Timestamp(position.index), commands: vec![command] }).remove(0);
    check(state);
    reply
}

/// A job with one attempt that gets the outputs of these jobs, given in ascending order.
fn child(number: u8, parents: &[u8]) -> Command {
    let jobs: Box<[JobId]> = parents.iter().copied().map(job).collect();
    let outputs = OutputsOf { name: "parts".to_owned(), jobs: jobs.clone(), is_directory: true };
    let extensions = [JobExtension::After(jobs), JobExtension::OutputsOf([outputs].into())];
    let extensions = extensions.into_iter().filter(|_| !parents.is_empty()).collect();
    let retry = Retry { max_attempts: 1, ..Retry::default() }.into();
    submit(job(number), JobSpec { extensions, retry, ..spec(b"") }, b"")
}

fn assign(state: &mut State, id: JobId) -> Result<u32, Rejection> {
    let attempt = state.job(id).ok_or(Rejection::UnknownJob(id))?.attempt + 1;
    let award =
        Command::Assign { job: id, attempt, worker: worker(1), price: Price(1), lease_ms: 9_000, evidence: None };
    apply(state, award).map(|_| attempt)
}

fn run(state: &mut State, id: JobId, succeeds: bool) -> Reply {
    let attempt = assign(state, id)?;
    apply(
        state,
        if succeeds { complete(id, attempt, worker(1), &id.0[..1]) } else { fail(id, attempt, worker(1), false) },
    )
}

/// The command that the leader would send next.
fn due(state: &State) -> Option<Command> {
    state.all_children().find_map(|id| {
        let child = state.job(id)?;
        let output = |parent| ParentOutput::of(state.job(parent).unwrap());
        Some(match child.verdict(|parent| state.job(parent).map(|parent| parent.state)) {
            Verdict::Wait => return None,
            Verdict::Retry => Command::Retry { job: id },
            Verdict::Fail(parent, state) => Command::Child(ChildCommand::Fail { job: id, parent, state }),
            Verdict::Release => Command::Child(ChildCommand::Release {
                job: id,
                outputs: child.spec.output_parents().map(output).collect(),
            }),
        })
    })
}

fn lead(state: &mut State) {
    while let Some(command) = due(state) {
        assert!(matches!(apply(state, command), Ok(Applied::Job { .. })));
    }
}

fn error_of(state: &State, number: u8) -> Option<&str> {
    state.job(job(number))?.error.as_ref().map(|error| error.code.as_str())
}

#[test]
fn a_child_is_offered_only_after_its_parents_and_gets_their_outputs_in_order() {
    let mut state = start();
    for command in [child(1, &[]), child(2, &[]), child(3, &[1, 2])] {
        apply(&mut state, command).unwrap();
    }
    run(&mut state, job(2), true).unwrap();
    assert_eq!((due(&state), state.open_count()), (None, 1));
    assert_eq!(assign(&mut state, job(3)), Err(Rejection::NotOpen { job: job(3) }));
    let early = Command::Child(ChildCommand::Release { job: job(3), outputs: [].into() });
    assert!(matches!(apply(&mut state, early), Err(Rejection::Invalid(_))));

    let mut state = reread(&state);
    run(&mut state, job(1), true).unwrap();
    lead(&mut state);
    let files: Vec<_> =
        state.job(job(3)).unwrap().spec.output_attachments().map(|(_, it)| (it.name, it.file.sha256)).collect();
    assert_eq!(files, [("parts/0000".to_owned(), Digest::of(&[1])), ("parts/0001".to_owned(), Digest::of(&[2]))]);
    run(&mut reread(&state), job(3), true).unwrap();
}

#[test]
fn a_child_that_allows_failed_parents_lacks_only_outputs_that_do_not_exist() {
    let (mut state, mut table) = (start(), child(3, &[1, 2]));
    let Command::Submit(submit) = &mut table else { unreachable!() };
    submit.spec.set_extension(JobExtension::AllowsFailedParents);
    for command in [Command::RaiseLevel { to: 4 }, child(1, &[]), child(2, &[]), table] {
        apply(&mut state, command).unwrap();
    }
    run(&mut state, job(1), false).unwrap();
    assert_eq!(due(&state), None, "the second parent has not ended");
    run(&mut state, job(2), false).unwrap();
    let late = due(&state).unwrap();
    apply(&mut state, Command::Retry { job: job(2) }).unwrap();
    assert!(apply(&mut state, late.clone()).is_err(), "the second parent runs again");
    run(&mut state, job(2), true).unwrap();
    assert!(apply(&mut state, late).is_err(), "the second parent has an output now");

    lead(&mut state);
    let mut state = reread(&state);
    let names: Vec<_> = state.job(job(3)).unwrap().spec.output_attachments().map(|(_, it)| it.name).collect();
    assert_eq!(names, ["parts/0001"]);
    assert!(assign(&mut state, job(3)).is_err(), "this worker has not declared that it lays out such directories");
}

#[test]
fn a_failure_reaches_all_descendants_and_a_retry_revives_them() {
    let mut state = start();
    for command in [child(1, &[]), child(2, &[1]), child(3, &[2])] {
        apply(&mut state, command).unwrap();
    }
    run(&mut state, job(1), false).unwrap();
    let late = due(&state).unwrap();
    lead(&mut state);
    assert_eq!([error_of(&state, 2), error_of(&state, 3)], [Some(PARENT_FAILED); 2]);

    apply(&mut state, Command::Retry { job: job(1) }).unwrap();
    lead(&mut state);
    assert_eq!(apply(&mut state, late), Ok(Applied::Unchanged), "the parent has not failed any more");
    for number in 1..=3 {
        run(&mut state, job(number), true).unwrap();
        lead(&mut state);
    }
}

#[test]
fn only_known_jobs_of_the_same_owner_can_be_parents() {
    let mut state = start();
    assert_eq!(apply(&mut state, child(1, &[1])), Err(Rejection::UnknownParent(job(1))));
    apply(&mut state, child(1, &[])).unwrap();
    let Command::Submit(mut of_another) = child(2, &[1]) else { unreachable!() };
    of_another.source = Source::Client(ClientId::of("another"));
    assert_eq!(apply(&mut state, Command::Submit(of_another)), Err(Rejection::UnknownParent(job(1))));

    let Command::Submit(mut released) = child(2, &[1]) else { unreachable!() };
    released.spec.extensions = [JobExtension::After([job(1)].into()), JobExtension::Released([].into())].into();
    assert!(matches!(apply(&mut state, Command::Submit(released)), Err(Rejection::Invalid(_))));
}

#[test]
fn a_child_fails_if_only_the_worker_has_the_output_of_its_parent() {
    let mut state = start();
    for command in [child(1, &[]), child(2, &[1])] {
        apply(&mut state, command).unwrap();
    }
    let attempt = assign(&mut state, job(1)).unwrap();
    apply(&mut state, keep(job(1), attempt, worker(1), 1 << 20)).unwrap();
    apply(&mut state, FileCommand::AcceptOutput { job: job(1), attempt, copies: None }.into()).unwrap();
    lead(&mut state);
    assert_eq!(error_of(&state, 2), Some(PARENT_LOST));
}

proptest! {
    #[test]
    fn in_any_graph_a_job_runs_after_its_parents_and_none_waits_for_ever(
        parents in prop::collection::vec(any::<u8>(), 1..8),
        events in prop::collection::vec((1..8u8, 0..5u8), 0..40),
    ) {
        let mut state = start();
        for (number, bits) in (1..).zip(&parents) {
            let earlier: Vec<u8> = (1..number).filter(|parent| bits >> parent & 1 == 1).collect();
            apply(&mut state, child(number, &earlier)).unwrap();
        }
        for (number, event) in events {
            let _ = match event {
                0 | 1 => run(&mut state, job(number), event == 0),
                2 => apply(&mut state, Command::Retry { job: job(number) }),
                3 => apply(&mut state, Command::Cancel { job: job(number), reason: String::new() }),
                _ => due(&state).map_or(Ok(Applied::Unchanged), |command| apply(&mut state, command)),
            };
        }
        for number in (1..).take(parents.len()) {
            lead(&mut state);
            let _ = run(&mut state, job(number), true);
            let ended = state.job(job(number)).unwrap();
            let has_completed = |parent: &JobId| state.job(*parent).unwrap().state == JobState::Completed;
            prop_assert!(ended.state.is_final());
            prop_assert!(ended.attempt == 0 || ended.spec.parents().iter().all(has_completed));
        }
    }
}
