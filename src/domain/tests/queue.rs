//! Tests of the order of service: no job starves, and no client blocks another.

use proptest::prelude::{ProptestConfig, any, prop, prop_assert, prop_assert_eq, proptest};

use super::fixture::{check, complete, register, spec, submit, worker};
use crate::apply::Position;
use crate::basics::ids::{JobId, Price};
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry, Rejection};
use crate::jobs::job::{Job, JobSpec, Requirements, Source};
use crate::jobs::messages::Submit;
use crate::market::fair_queueing::EVEN_AWARDS;
use crate::market::queue::{ScanCursor, URGENT_EVERY};
use crate::market::queue_key::AGE_MS;
use crate::market::queue_position::{EXACT, QueuePosition};
use crate::money::chain::{Confirmation, Policy, SettlementTerms};
use crate::state::{LIMITS, Limits, State};
use crate::workers::matching::{class, count_obstacles, may_win, obstacles};

pub(super) fn id(n: u64) -> JobId {
    let mut id = [7; 16];
    id[..8].copy_from_slice(&n.to_be_bytes());
    JobId(id)
}

pub(super) fn apply(state: &mut State, at: u64, commands: Vec<Command>) {
    let position = Position { index: state.applied() + 1, term: 1 };
    let replies = state.apply(position, &LogEntry { at: Timestamp(at), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

fn of(client: &str, priority: u8) -> JobSpec {
    JobSpec { client_address: Some(client.into()), priority, ..spec(b"") }
}

fn some(jobs: std::ops::Range<u64>, spec: &JobSpec) -> Vec<Command> {
    jobs.map(|n| submit(id(n), spec.clone(), b"")).collect()
}

/// Awards and completes the first `count` jobs in the order of service.
pub(super) fn serve(state: &mut State, at: u64, count: usize) -> Vec<JobId> {
    let served: Vec<(JobId, u32)> =
        state.open_jobs(Timestamp(at)).take(count).map(|job| (job.id, job.attempt + 1)).collect();
    let commands = served.iter().flat_map(|(job, attempt)| {
        let (job, attempt, worker) = (*job, *attempt, worker(1));
        let assign = Command::Assign { job, attempt, worker, price: Price(1), lease_ms: 9_000, evidence: None };
        [assign, complete(job, attempt, worker, b"")]
    });
    let commands = commands.collect();
    apply(state, at, commands);
    served.into_iter().map(|(job, _)| job).collect()
}

#[test]
fn one_job_is_served_within_a_few_rounds_despite_20_000_of_another_client() {
    let mut state = State::default();
    apply(&mut state, 1_000, vec![register(worker(1), 32)]);
    for n in 0..20 {
        apply(&mut state, 2_000 + n, some(n * 1_000..(n + 1) * 1_000, &of("0xa", 9)));
    }
    for _ in 0..40 {
        serve(&mut state, 300_000, 32);
    }
    apply(&mut state, 400_000, some(30_000..30_001, &of("0xb", 1)));
    let rounds = (1..).find(|_| serve(&mut state, 400_000, 32).contains(&id(30_000)));
    assert!(rounds.unwrap() <= 2, "{rounds:?} rounds");
    check(&state);
}

/// A position is either exact or a lower bound.
#[test]
fn a_queue_position_is_exact_or_a_lower_bound() {
    let now = Timestamp(90_000);
    let walked = |state: &State, n: u64| state.open_jobs(now).position(|open| open.id == id(n)).unwrap();
    let told = |state: &State, n: u64| state.queue_position(state.job(id(n)).unwrap(), now);
    let mut state = State::default();
    let asks = |ram: u64, priority| {
        let requirements = Requirements { min_ram_mb: ram, ..Requirements::default() };
        JobSpec { requirements: requirements.into(), ..of("0xa", priority) }
    };
    for (turn, spec) in [asks(1, 5), asks(2, 7), asks(1, 9), asks(3, 5)].iter().enumerate() {
        let from = turn as u64 * 1_000;
        apply(&mut state, 1_000 + from * 20, some(from..from + 1_000, spec));
    }
    for n in [0, 1, 999, 1_000, 1_500, 2_047, 3_999] {
        assert_eq!(told(&state, n), QueuePosition { ahead: walked(&state, n), exact: true }, "job {n}");
    }
    // Another client waits as well.
    apply(&mut state, 80_000, some(9_000..9_600, &of("0xb", 5)));
    for n in [0, 500, 2_500, 3_999, 9_000, 9_599] {
        let (place, walked) = (told(&state, n), walked(&state, n));
        assert_eq!(place.exact, walked < EXACT, "job {n}");
        assert!(
            if place.exact { place.ahead == walked } else { place.ahead <= walked },
            "job {n}: {place:?}, {walked}"
        );
    }
    let last = told(&state, 999);
    assert!(last.ahead > EXACT, "{last:?}");
}

#[test]
fn the_number_of_different_requirements_is_limited_per_client_and_in_total() {
    let mut state = State::within(super::fixture::SMALL);
    let limits = state.limits;
    apply(&mut state, 1, vec![register(worker(1), 1)]);
    let asks = |client: &str, ram: u64| {
        let requirements = Requirements { min_ram_mb: ram, ..Requirements::default() };
        JobSpec { requirements: requirements.into(), ..of(client, 5) }
    };
    let mut submitted = 0;
    let mut may = |state: &mut State, spec: &JobSpec| {
        submitted += 1;
        let position = Position { index: state.applied() + 1, term: 1 };
        let record = LogEntry { at: Timestamp(2), commands: vec![submit(id(submitted), spec.clone(), b"")] };
        let taken = state.apply(position, &record)[0].is_ok();
        check(state);
        taken
    };
    assert_eq!((limits.classes, limits.classes_in_all), (4, 5));
    assert!((0..4).all(|ram| may(&mut state, &asks("0xa", ram))));
    assert!(!may(&mut state, &asks("0xa", 4)), "the limit per client");
    assert!(may(&mut state, &asks("0xb", 4)));
    assert!(!may(&mut state, &asks("0xb", 5)), "the limit of all clients together");
    assert!(may(&mut state, &asks("0xb", 0)), "requirements in use do not count again");
}

#[test]
fn a_single_client_gets_most_of_the_backlog_but_not_all() {
    let mut submitted = 0;
    let mut offer = |state: &mut State, client: &str, source| {
        submitted += 1;
        let Command::Submit(one) = submit(id(submitted), of(client, 5), b"") else { unreachable!() };
        let record =
            LogEntry { at: Timestamp(2), commands: vec![Command::Submit(Box::new(Submit { source, ..*one }))] };
        let position = Position { index: state.applied() + 1, term: 1 };
        state.apply(position, &record).remove(0)
    };
    let mut one = State::default();
    offer(&mut one, "0xa", Source::Api).unwrap();
    let jobs = Limits { backlog: 100, ..LIMITS };
    let bytes = Limits { backlog_bytes: one.index.backlog_bytes * 100, ..LIMITS };
    for limits in [jobs, bytes] {
        let mut state = State::within(limits);
        let alone = (0..100).take_while(|_| offer(&mut state, "0xa", Source::Api).is_ok()).count();
        assert_eq!(alone, 91);
        for source in [Source::Api, Source::Kafka] {
            let refused = offer(&mut state, "0xa", source);
            assert_eq!(refused, Err(Rejection::ClientFull { client: Some("0xa".into()) }), "by {source:?}");
        }
        assert!(offer(&mut state, "0xb", Source::Api).is_ok(), "another client's job is taken");
        assert!(offer(&mut state, "0xa", Source::Chain).is_ok(), "a job from the chain is accepted");
        check(&state);
        let done = state.active_jobs_after(None).take(20).map(|job| job.id);
        let done = done.map(|job| Command::Cancel { job, reason: String::new() }).collect();
        apply(&mut state, 3, done);
        assert!(offer(&mut state, "0xa", Source::Api).is_ok(), "some of its jobs have ended");
        check(&state);
    }
}

#[test]
fn the_lowest_priority_is_served_within_nine_minutes() {
    let mut state = State::default();
    apply(&mut state, 1, vec![register(worker(1), 1)]);
    apply(&mut state, 1, some(0..1, &of("0xa", 1)));
    // Jobs with a higher priority arrive faster than jobs are served.
    let served = (0..20).find(|minute| {
        let at = 1 + minute * AGE_MS;
        apply(&mut state, at, some(100 + minute * 2..102 + minute * 2, &of("0xa", 10)));
        serve(&mut state, at, 1) == [id(0)]
    });
    // Until then two jobs of the highest priority arrived per minute, and one was served.
    assert_eq!(served, Some(18));
    check(&state);
}

#[test]
fn a_near_deadline_of_a_busy_client_is_met() {
    let mut state = State::default();
    apply(&mut state, 1_000, vec![register(worker(1), 100)]);
    for client in ["0xa", "0xb", "0xc"] {
        apply(&mut state, 1_000, some(0..0, &of(client, 5)));
    }
    apply(&mut state, 1_000, some(0..1_000, &of("0xa", 10)));
    serve(&mut state, 1_000, 100);
    apply(&mut state, 1_000, some(2_000..3_000, &of("0xb", 10)));
    let dated = JobSpec { deadline: Some(Timestamp(30_000)), ..of("0xa", 1) };
    apply(&mut state, 1_000, some(5_000..5_001, &dated));
    let far = JobSpec { deadline: Some(Timestamp(3_000_000)), ..of("0xa", 1) };
    apply(&mut state, 1_000, some(6_000..6_001, &far));
    let place = |n| state.open_jobs(state.now()).position(|job| job.id == id(n)).unwrap() as u64;
    assert!(place(5_000) < URGENT_EVERY, "{}", place(5_000));
    assert!(place(6_000) > 900, "a job with a distant deadline waits: {}", place(6_000));
    check(&state);
}

#[test]
fn jobs_without_bids_do_not_block_another_client() {
    let mut state = State::default();
    apply(&mut state, 1_000, some(0..1_000, &of("0xa", 10)));
    apply(&mut state, 61_000, some(5_000..5_001, &of("0xb", 1)));
    let wanted = |job: &Job| job.id == id(5_000);
    let found = state.serving(state.now(), |_, _| true, wanted).within(2 * EVEN_AWARDS as usize).next();
    assert_eq!(found.map(|job| job.id), Some(id(5_000)));
    let none = state.serving(state.now(), |_, _| true, |_| false).within(100).next();
    assert_eq!(none, None, "the search is bounded");
}

#[test]
fn a_search_continues_after_jobs_without_bids_where_the_last_one_ended() {
    let mut state = State::default();
    apply(&mut state, 1_000, some(0..1_000, &of("0xa", 10)));
    apply(&mut state, 61_000, some(5_000..5_001, &of("0xa", 1)));
    let mut ended = ScanCursor::default();
    let found = (1..20).find(|_| {
        let wanted = |job: &Job| job.id == id(5_000);
        let mut look = state.serving(state.now(), |_, _| true, wanted).within(100).since(std::mem::take(&mut ended));
        let found = look.next().is_some();
        ended = look.cursor();
        found
    });
    assert_eq!(found, Some(11), "the last of 1001 jobs is found by the eleventh search of 100");
}

#[test]
fn jobs_without_bids_and_with_near_deadlines_do_not_hide_others() {
    let mut state = State::default();
    apply(&mut state, 1_000, vec![register(worker(1), 100)]);
    apply(&mut state, 1_000, some(0..1_000, &JobSpec { deadline: Some(Timestamp(30_000)), ..of("0xa", 10) }));
    // The next award is for the nearest deadline.
    serve(&mut state, 1_000, URGENT_EVERY as usize - 1);
    apply(&mut state, 1_000, some(5_000..5_001, &of("0xb", 1)));
    let wanted = |job: &Job| job.id == id(5_000);
    let found = state.serving(state.now(), |_, _| true, wanted).within(100).next();
    assert_eq!(found.map(|job| job.id), Some(id(5_000)));
}

#[test]
fn a_client_without_jobs_accumulates_no_turns() {
    let mut state = State::default();
    apply(&mut state, 1_000, vec![register(worker(1), 100)]);
    apply(&mut state, 1_000, some(0..2_000, &of("0xa", 5)));
    for _ in 0..10 {
        serve(&mut state, 1_000, 100);
    }
    apply(&mut state, 1_000, some(5_000..6_000, &of("0xb", 5)));
    let first = serve(&mut state, 1_000, 96);
    let mine = first.iter().filter(|job| **job >= id(5_000)).count() as u64;
    assert!((48 - EVEN_AWARDS..=48 + EVEN_AWARDS).contains(&mine), "{mine} of 96");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    /// While jobs are waiting, no client is more than two slices behind another.
    #[test]
    fn waiting_clients_are_served_equally(
        priorities in prop::collection::vec(1u8..=10, 2..6),
        rounds in prop::collection::vec(1usize..60, 1..6),
    ) {
        let mut state = State::default();
        apply(&mut state, 1_000, vec![register(worker(1), 100)]);
        for (n, priority) in (0u64..).zip(&priorities) {
            apply(&mut state, 1_000, some(n * 1_000..n * 1_000 + 200, &of(&format!("0x{n}"), *priority)));
        }
        let mut served = vec![0u64; priorities.len()];
        for count in rounds {
            for job in serve(&mut state, 1_000, count) {
                let n = u64::from_be_bytes(*job.0.first_chunk().unwrap()) / 1_000;
                served[n as usize] += 1;
            }
        }
        let (most, least) = (served.iter().max().unwrap(), served.iter().min().unwrap());
        prop_assert!(most - least <= 2 * EVEN_AWARDS, "{served:?}");
        check(&state);
    }

    /// If one job of a class suits no worker, none of the class does.
    #[test]
    fn jobs_of_one_class_fit_the_same_workers(needs in any::<[u8; 5]>(), other in any::<[u8; 5]>()) {
        let mut state = State::default();
        apply(&mut state, 1, vec![register(worker(1), 1)]);
        let with = |needs: [u8; 5], client: &str| JobSpec {
            kind: ["sha256", "wordcount"][usize::from(needs[4] % 2)].into(),
            requirements: Requirements {
                min_cpu_cores: u32::from(needs[0] % 8),
                min_ram_mb: u64::from(needs[1]) * 64,
                required_frameworks: (0..needs[2] % 3).map(|n| ["onnx", "torch"][usize::from(n)].into()).collect(),
                min_reputation: u32::from(needs[3]) * 4,
                ..Requirements::default()
            }.into(),
            settlement: (needs[4] % 4 > 1).then_some(SettlementTerms {
                policy: Policy::SettleLater,
                confirmation: Confirmation::AcceptedL2,
            }),
            ..of(client, 5)
        };
        let (one, two, three) = (with(needs, "0xa"), with(needs, "0xb"), with(other, "0xa"));
        prop_assert_eq!(class(&one), class(&two));
        let worker = state.worker(worker(1)).unwrap();
        let told = obstacles(&one, worker, None).len();
        prop_assert_eq!((count_obstacles(&one, worker, None), may_win(&one, worker, None)), (told, told == 0));
        if class(&one) == class(&three) {
            prop_assert_eq!(may_win(&one, worker, None), may_win(&three, worker, None));
        }
        let asked = |spec: &JobSpec| (spec.requirements.clone(), spec.kind.clone(), spec.settlement);
        prop_assert_eq!(asked(&one) == asked(&three), class(&one) == class(&three));
    }
}

#[test]
fn a_job_that_nobody_can_run_is_found_among_older_ones() {
    let mut state = State::default();
    apply(&mut state, 1, vec![register(worker(1), 1)]);
    apply(&mut state, 2, some(0..3, &spec(b"")));
    assert_eq!(state.unmatched_since(), None);
    apply(&mut state, 5, some(3..4, &JobSpec { kind: "render".to_owned(), ..spec(b"") }));
    assert_eq!(state.unmatched_since(), Some(Timestamp(5)));
}
