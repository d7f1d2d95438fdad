//! Tests of the checker with valid and invalid histories: every rule can fail.
//!
//! These tests need no cluster and no clock: `cargo t --test cluster harness::history::`.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::model::{Answer, Call, Observed, Phase};
use super::{Consistency, History, NEVER, Op, Request, check_all};

/// Builds a history. Each call adds one request about one job.
#[derive(Default)]
struct HistoryBuilder {
    history: History,
}

const SUBMIT: Call = Call::Submit { body: 0 };

fn seen(phase: Phase, attempt: u32) -> Answer {
    Answer::Seen(Observed::new(phase, attempt))
}

impl HistoryBuilder {
    /// Client `session` sends a request about job 0 to node `session`, from `start` to `end` in milliseconds.
    fn op(mut self, session: usize, (start, end): (u64, u64), call: Call, answer: Answer) -> Self {
        let unknown = answer == Answer::Unknown;
        self.history.names = vec!["job".to_owned(), "other".to_owned()];
        self.history.requests.push(Request {
            session,
            node: session,
            incarnation: Some(1),
            consistency: Consistency::Linearizable,
            start: start * 1_000,
            end: if unknown { NEVER } else { end * 1_000 },
            applied: None,
            term: None,
            staleness: None,
            status: if unknown { 0 } else { 200 },
            code: String::new(),
            failure: None,
        });
        let request = self.history.requests.len() - 1;
        self.history.ops.push(Op { request, key: 0, call, answer, index: None, submitted: None, body: None });
        self
    }

    fn look(self, session: usize, times: (u64, u64), phase: Phase, attempt: u32) -> Self {
        self.op(session, times, Call::Look, seen(phase, attempt))
    }

    /// Sets the last answer's headers, and the index of the state that it shows.
    fn at(mut self, index: u64, staleness: u64) -> Self {
        let request = self.history.requests.last_mut().unwrap();
        (request.applied, request.staleness) = (Some(index), Some(staleness));
        let op = self.history.ops.last_mut().unwrap();
        op.index = (op.call == Call::Look).then_some(index);
        self
    }

    fn node(mut self, node: usize) -> Self {
        self.history.requests.last_mut().unwrap().node = node;
        self
    }

    fn consistency(mut self, consistency: Consistency) -> Self {
        self.history.requests.last_mut().unwrap().consistency = consistency;
        self
    }

    fn submitted(mut self, index: u64) -> Self {
        self.history.ops.last_mut().unwrap().submitted = Some(index);
        self
    }

    fn job(mut self, key: usize) -> Self {
        self.history.ops.last_mut().unwrap().key = key;
        self
    }

    fn code(mut self, code: &str) -> Self {
        code.clone_into(&mut self.history.requests.last_mut().unwrap().code);
        self
    }

    fn status(mut self, status: u16) -> Self {
        self.history.requests.last_mut().unwrap().status = status;
        self
    }

    /// The names of the broken rules.
    fn rules(&self) -> Vec<&'static str> {
        let mut rules: Vec<_> =
            check_all(&self.history).violations.into_iter().map(|violation| violation.rule).collect();
        rules.dedup();
        rules
    }

    fn holds(&self) {
        let violations = check_all(&self.history).violations;
        assert!(violations.is_empty(), "{}", violations[0]);
    }

    fn breaks(&self, rule: &str) {
        assert_eq!(self.rules(), [rule]);
    }
}

fn builder() -> HistoryBuilder {
    HistoryBuilder::default()
}

fn submitted() -> HistoryBuilder {
    builder().op(0, (0, 10), SUBMIT, Answer::Created)
}

#[test]
fn a_normal_job_is_accepted() {
    submitted()
        .look(1, (11, 12), Phase::Pending, 0)
        .look(1, (13, 14), Phase::Running, 1)
        .look(2, (15, 16), Phase::Pending, 1)
        .look(1, (17, 18), Phase::Assigned, 2)
        .look(2, (19, 20), Phase::Failed, 2)
        .op(0, (21, 22), Call::Retry, Answer::Done)
        .look(2, (23, 24), Phase::Pending, 2)
        .look(1, (25, 26), Phase::Completed, 3)
        .op(1, (27, 28), Call::Cancel, Answer::Ended(Phase::Completed))
        .op(1, (29, 30), SUBMIT, Answer::Existing)
        .op(1, (29, 30), Call::Submit { body: 1 }, Answer::Conflict)
        .holds();
}

#[test]
fn concurrent_operations_may_have_any_order() {
    builder()
        .op(0, (0, 100), SUBMIT, Answer::Existing)
        .op(1, (50, 60), SUBMIT, Answer::Created)
        .op(2, (10, 55), Call::Look, Answer::Absent)
        .op(3, (58, 200), Call::Cancel, Answer::Done)
        .look(2, (70, 90), Phase::Running, 1)
        .look(2, (91, 199), Phase::Cancelled, 1)
        .holds();
}

#[test]
fn a_lost_write_is_found() {
    submitted().op(1, (11, 12), Call::Look, Answer::Absent).breaks("linearizability");
    submitted().op(1, (11, 12), SUBMIT, Answer::Created).breaks("linearizability");
    let cancelled = submitted().op(0, (11, 12), Call::Cancel, Answer::Done);
    cancelled.look(1, (13, 14), Phase::Completed, 1).breaks("linearizability");
    // The client's own first submission can not be answered with "exists".
    builder().op(0, (0, 10), SUBMIT, Answer::Existing).breaks("linearizability");
}

#[test]
fn a_stale_linearizable_read_is_found() {
    let read = |start, end| submitted().look(1, (11, 12), Phase::Running, 2).look(2, (start, end), Phase::Running, 1);
    read(13, 14).breaks("linearizability");
    read(11, 14).holds();
    // Valid by time, but at a lower index than a client of another job has seen.
    let builder = || submitted().submitted(3).at(3, 0).op(1, (11, 12), SUBMIT, Answer::Created).job(1).at(9, 0);
    builder().look(2, (13, 14), Phase::Pending, 0).at(8, 0).breaks("read index");
    // Lease reads have the same guarantee.
    read(13, 14).consistency(Consistency::Lease).breaks("linearizability");
    builder().look(2, (13, 14), Phase::Pending, 0).at(8, 0).consistency(Consistency::Lease).breaks("read index");
}

#[test]
fn a_final_state_does_not_change() {
    let ended = || submitted().look(1, (11, 12), Phase::Completed, 1);
    ended().look(1, (13, 14), Phase::Completed, 1).holds();
    for (phase, attempt) in [(Phase::Pending, 1), (Phase::Running, 2), (Phase::Failed, 1), (Phase::Completed, 2)] {
        ended().look(2, (13, 14), phase, attempt).breaks("linearizability");
    }
    let failed = || submitted().look(1, (11, 12), Phase::Failed, 1);
    failed().look(2, (13, 14), Phase::Pending, 1).breaks("linearizability");
    failed().op(3, (0, 90), Call::Retry, Answer::Done).look(2, (13, 14), Phase::Pending, 1).holds();
    failed().op(3, (0, 0), Call::Retry, Answer::Unknown).look(2, (13, 14), Phase::Running, 2).holds();
    failed()
        .op(3, (0, 13), Call::Retry, Answer::Refused)
        .look(2, (13, 14), Phase::Running, 2)
        .breaks("linearizability");
}

#[test]
fn attempts_never_decrease() {
    submitted().look(1, (11, 12), Phase::Running, 3).look(2, (13, 14), Phase::Assigned, 3).breaks("linearizability");
    submitted().look(1, (11, 12), Phase::Pending, 3).look(2, (13, 14), Phase::Completed, 3).breaks("linearizability");
    submitted().look(1, (11, 12), Phase::Pending, 3).look(2, (13, 14), Phase::Completed, 4).holds();
}

#[test]
fn contradicting_answers_to_one_key_are_found() {
    let twice = submitted().submitted(3).op(1, (20, 30), SUBMIT, Answer::Existing);
    twice.submitted(4).breaks("log order");
    submitted().op(1, (11, 12), Call::Submit { body: 1 }, Answer::Existing).breaks("linearizability");
    submitted().op(1, (11, 12), SUBMIT, Answer::Conflict).breaks("linearizability");
}

#[test]
fn reads_without_a_common_order_are_found() {
    // Each read alone is possible with some order of the writes, but both together are not.
    let cycle = submitted()
        .look(3, (11, 12), Phase::Failed, 1)
        .op(0, (20, 40), Call::Retry, Answer::Done)
        .op(1, (20, 40), Call::Cancel, Answer::Ended(Phase::Failed))
        .look(2, (21, 22), Phase::Pending, 1)
        .look(2, (23, 24), Phase::Cancelled, 1);
    cycle.breaks("linearizability");
    let fine = submitted()
        .look(3, (11, 12), Phase::Failed, 1)
        .op(0, (20, 40), Call::Retry, Answer::Done)
        .op(1, (20, 40), Call::Cancel, Answer::Done)
        .look(2, (21, 22), Phase::Pending, 1)
        .look(2, (23, 24), Phase::Cancelled, 1);
    fine.holds();
}

#[test]
fn a_write_with_an_unknown_outcome_may_take_effect_late_or_never() {
    let doubt = || builder().op(0, (0, 0), SUBMIT, Answer::Unknown);
    doubt().op(1, (50, 51), Call::Look, Answer::Absent).holds();
    doubt().op(1, (50, 51), Call::Look, Answer::Absent).look(1, (52, 53), Phase::Pending, 0).holds();
    doubt().op(1, (50, 51), SUBMIT, Answer::Existing).holds();
    doubt().op(1, (50, 51), SUBMIT, Answer::Created).holds();
    // But only once, and the job can not disappear again.
    doubt()
        .look(1, (50, 51), Phase::Pending, 0)
        .op(1, (52, 53), Call::Look, Answer::Absent)
        .rules()
        .iter()
        .for_each(|rule| assert!(["linearizability", "session"].contains(rule)));
    let cancel = submitted().op(0, (11, 0), Call::Cancel, Answer::Unknown).look(1, (20, 21), Phase::Running, 1);
    cancel.look(1, (90, 91), Phase::Cancelled, 1).holds();
}

#[test]
fn a_refused_write_that_took_effect_is_found() {
    let refused = builder().op(0, (0, 10), SUBMIT, Answer::Refused);
    assert!(refused.look(1, (50, 51), Phase::Pending, 0).rules().contains(&"out of thin air"));
    let cancelled = submitted().op(0, (11, 12), Call::Cancel, Answer::Refused).look(1, (13, 14), Phase::Cancelled, 0);
    assert!(cancelled.rules().contains(&"linearizability"));
}

#[test]
fn reads_must_follow_the_order_of_the_log() {
    let stale = |builder: HistoryBuilder| builder.consistency(Consistency::Stale);
    let two = |first: (Phase, u32, u64), second: (Phase, u32, u64)| {
        let builder = stale(submitted().look(1, (11, 12), first.0, first.1).at(first.2, 0));
        stale(builder.look(2, (11, 12), second.0, second.1).at(second.2, 0))
    };
    // Nodes may be behind, if they show the same history.
    two((Phase::Completed, 1, 9), (Phase::Running, 1, 8)).holds();
    two((Phase::Completed, 1, 9), (Phase::Completed, 1, 9)).holds();
    two((Phase::Completed, 1, 9), (Phase::Running, 1, 9)).breaks("log order");
    two((Phase::Completed, 1, 9), (Phase::Running, 1, 10)).breaks("log order");
    let gone = stale(submitted().look(1, (11, 12), Phase::Pending, 0).submitted(5).at(7, 0));
    stale(gone.op(2, (13, 14), Call::Look, Answer::Absent).at(8, 0)).breaks("log order");
    let early = stale(submitted().submitted(5).look(1, (11, 12), Phase::Pending, 0).at(4, 0));
    early.breaks("log order");
    let early = stale(submitted().submitted(5).op(1, (11, 12), Call::Look, Answer::Absent).at(4, 0));
    early.holds();
    let again = |builder: HistoryBuilder| stale(builder.look(2, (23, 24), Phase::Pending, 1).at(9, 0));
    let failed = || stale(submitted().look(1, (11, 12), Phase::Failed, 1).at(8, 0));
    again(failed()).breaks("out of thin air");
    again(failed().op(0, (13, 0), Call::Retry, Answer::Unknown)).holds();
}

#[test]
fn a_session_reads_its_writes_and_nothing_older() {
    let session = |builder: HistoryBuilder| builder.consistency(Consistency::Session);
    let write = || submitted().at(7, 0);
    session(write().look(0, (11, 12), Phase::Pending, 0).at(7, 0)).holds();
    session(write().op(0, (11, 12), Call::Look, Answer::Absent)).breaks("session");
    // Another client has no guarantee for writes of this one.
    session(write().op(1, (11, 12), Call::Look, Answer::Absent)).holds();
    session(write().look(0, (11, 12), Phase::Pending, 0).at(6, 0).node(1)).breaks("session");
    session(write().op(0, (11, 12), Call::Look, Answer::Refused)).code("index_ahead").breaks("session");
    let read = || session(write().look(0, (11, 12), Phase::Running, 2).at(8, 0));
    session(read().look(0, (13, 14), Phase::Running, 2).node(2)).holds();
    session(read().look(0, (13, 14), Phase::Running, 1).node(2)).breaks("session");
    read().look(0, (13, 14), Phase::Running, 1).consistency(Consistency::Stale).node(2).holds();
    let cancelled = || write().op(0, (11, 12), Call::Cancel, Answer::Done);
    session(cancelled().look(0, (13, 14), Phase::Cancelled, 1)).holds();
    session(cancelled().look(0, (13, 14), Phase::Running, 1)).breaks("session");
    session(cancelled().op(0, (13, 14), Call::Look, Answer::Open)).breaks("session");
}

#[test]
fn the_applied_index_and_term_of_a_process_never_decrease() {
    let stale = |builder: HistoryBuilder| builder.consistency(Consistency::Stale);
    let two = |(index, term): (u64, u64), incarnation: u64| {
        let first = stale(builder().op(0, (0, 10), Call::Look, Answer::Absent).at(9, 0));
        let mut both = stale(first.op(1, (11, 12), Call::Look, Answer::Absent).node(0).at(index, 5_000));
        both.history.requests[0].term = Some(3);
        both.history.requests[1].term = Some(term);
        both.history.requests[1].incarnation = Some(incarnation);
        both
    };
    two((9, 3), 1).holds();
    two((8, 3), 1).breaks("applied index");
    two((9, 2), 1).breaks("term");
    two((8, 2), 2).holds();
}

#[test]
fn reported_staleness_is_never_too_low() {
    let answer = |staleness: u64| {
        let shown = builder().op(0, (0, 10), SUBMIT, Answer::Created).at(9, 0);
        shown.op(1, (4_000, 4_001), Call::Look, Answer::Absent).at(8, staleness).consistency(Consistency::Stale)
    };
    answer(0).breaks("staleness");
    answer(2_900).breaks("staleness");
    answer(4_000).holds();
    let verdict = check_all(&answer(3_500).history);
    assert_eq!((verdict.late.reported, verdict.late.behind, verdict.late.worst), (2, 1, 490_000));
}

#[test]
fn an_internal_error_is_found() {
    let mut builder = submitted().op(1, (11, 12), Call::Look, Answer::Refused).status(500);
    builder.history.requests[1].failure = Some("the node failed".to_owned());
    builder.breaks("failure");
    assert!(check_all(&builder.history).violations[0].detail.ends_with("answered 500 at 12 ms: the node failed"));
}

#[test]
fn only_answers_about_a_job_count_as_served() {
    let builder = submitted()
        .op(1, (11, 12), Call::Cancel, Answer::Ended(Phase::Completed))
        .status(409)
        .op(1, (13, 14), Call::Look, Answer::Refused)
        .status(503)
        .op(1, (15, 16), Call::Retry, Answer::Refused)
        .status(429)
        .op(1, (17, 0), Call::Look, Answer::Unknown);
    let verdict = check_all(&builder.history);
    assert_eq!((verdict.requests, verdict.answered, verdict.served), (5, 4, 2));
    assert_eq!((verdict.known, verdict.refused, verdict.unknown), (2, 2, 1));
}

#[test]
fn the_search_decides_many_concurrent_operations() {
    let mut builder = submitted();
    for client in 0..12 {
        builder = builder.op(client, (11, 0), Call::Cancel, Answer::Unknown);
        builder = builder.op(client, (12, 0), Call::Retry, Answer::Unknown);
    }
    for turn in 0..40 {
        builder = builder.look(20, (20 + turn, 21 + turn), Phase::Failed, 1);
        builder = builder.look(21, (20 + turn, 21 + turn), Phase::Failed, 1);
    }
    let verdict = check_all(&builder.look(22, (90, 91), Phase::Cancelled, 1).history);
    assert!(verdict.violations.is_empty(), "{}", verdict.violations[0]);
    println!("{} steps", verdict.steps);
}

/// A random history of a real register: every operation takes effect at one moment between its begin and its end. With
/// `invalid`, it ends with an impossible read.
fn random_history(rng: &mut StdRng, invalid: bool) -> HistoryBuilder {
    let mut state: Option<Observed> = None;
    let mut builder = builder();
    let mut last = None;
    for turn in 0..60u64 {
        let at = 100 + turn * 10;
        let times = (at - rng.random_range(0..40), at + rng.random_range(0..40));
        // Changes by workers, which clients do not see.
        if let Some(observed) = &mut state {
            *observed = match (observed.phase, rng.random_range(0..4)) {
                (Phase::Pending, 0) => Observed::new(Phase::Assigned, observed.attempt + 1),
                (Phase::Assigned, 0) => Observed::new(Phase::Running, observed.attempt),
                (Phase::Running, 0) => Observed::new(Phase::Failed, observed.attempt),
                (Phase::Running, 1) => Observed::new(Phase::Pending, observed.attempt),
                _ => *observed,
            };
        }
        let client = usize::try_from(turn).unwrap();
        let (call, answer) = match (rng.random_range(0..12), state) {
            (0, None) => (SUBMIT, Answer::Created),
            (0, Some(_)) => (SUBMIT, Answer::Existing),
            (1, Some(observed)) if observed.phase == Phase::Failed => (Call::Retry, Answer::Done),
            (2, Some(observed)) if turn > 50 && !observed.phase.is_final() => (Call::Cancel, Answer::Done),
            (_, Some(observed)) => (Call::Look, Answer::Seen(observed)),
            (_, None) => (Call::Look, Answer::Absent),
        };
        state = match (call, answer, state) {
            (SUBMIT, Answer::Created, _) => Some(Observed::new(Phase::Pending, 0)),
            (Call::Retry, _, Some(observed)) => Some(Observed::new(Phase::Pending, observed.attempt)),
            (Call::Cancel, _, Some(observed)) => Some(Observed::new(Phase::Cancelled, observed.attempt)),
            _ => state,
        };
        // Some clients get no answer.
        let effect = matches!((call, answer), (SUBMIT, Answer::Created) | (Call::Retry | Call::Cancel, _));
        let answer = if effect && rng.random_range(0..3) == 0 { Answer::Unknown } else { answer };
        builder = builder.op(client, times, call, answer);
        last = state;
    }
    match last {
        // A read of a much older state.
        Some(observed) if invalid && observed.rank() > 3 => builder.look(99, (900, 901), Phase::Pending, 0),
        _ => builder,
    }
}

#[test]
fn random_histories_are_accepted_and_impossible_reads_found() {
    let mut invalid_reads = 0;
    for seed in 0..300 {
        random_history(&mut StdRng::seed_from_u64(seed), false).holds();
        let invalid = random_history(&mut StdRng::seed_from_u64(seed), true);
        if invalid.history.ops.len() > 60 {
            invalid.breaks("linearizability");
            invalid_reads += 1;
        }
    }
    assert!(invalid_reads > 100, "only {invalid_reads} histories had an invalid read");
}
