//! The failure detector in virtual time, with scripted heartbeats.

use ciro_base::soft_state::LastHeartbeat;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::testing::fixtures;
use ciro_domain::workers::worker::Capabilities;
use ciro_domain::{JobId, PeerId, Price};

use super::*;

const LIMIT: Duration = Duration::from_secs(4);
const WORKER: WorkerId = PeerId([1; 32]);
const OTHER: WorkerId = PeerId([2; 32]);

/// A failure detector, the heartbeats that it reads, and the start of its process.
struct DetectorHarness {
    verdicts: FailureDetector,
    heartbeats: Heartbeats,
    start: Instant,
}

impl DetectorHarness {
    fn new() -> Self {
        Self { verdicts: FailureDetector::default(), heartbeats: Heartbeats::default(), start: clock::instant() }
    }

    fn at(&self, millis: u64) -> Instant {
        self.start + Duration::from_millis(millis)
    }

    fn hear(&self, worker: WorkerId, millis: u64, beat: proto::Heartbeat) {
        let beat = proto::Heartbeat { seq: millis + 1, ..beat };
        assert!(self.heartbeats.record(
            worker,
            LastHeartbeat::from_proto(beat, Timestamp(0), self.at(millis)).unwrap(),
            true
        ));
    }

    /// The other worker sends a heartbeat every second.
    fn hear_other(&self, from: u64, to: u64) {
        (from..=to).step_by(1_000).for_each(|millis| self.hear(OTHER, millis, proto::Heartbeat::default()));
    }

    fn judge(&mut self, millis: u64, old: Liveness) -> Need {
        let now = self.at(millis);
        self.verdicts.judge(
            &self.heartbeats,
            LIMIT,
            now,
            Case { worker: WORKER, old, holds_for: None, may_rest: false, is_too_old: false },
        )
    }
}

#[test]
fn a_worker_that_died_with_the_leader_is_gone_as_soon_as_one_that_died_alone() {
    let mut detector = DetectorHarness::new();
    detector.hear(WORKER, 0, proto::Heartbeat::default());
    detector.hear_other(0, 4_000);
    assert_eq!(detector.judge(1_000, Liveness::Online), Need::Nothing, "the first look of this leader");
    assert_eq!(detector.judge(2_500, Liveness::Online), Need::Ask);
    assert_eq!(detector.judge(4_200, Liveness::Online), Need::Ask, "it may have spoken to the old leader only");
    detector.verdicts.unanswered.insert(WORKER);
    assert_eq!(detector.judge(4_000, Liveness::Online), Need::Ask, "it still has time");
    assert_eq!(detector.judge(4_200, Liveness::Online), Need::Tell(Liveness::Offline));
}

#[test]
fn a_leader_that_was_cut_off_itself_does_not_blame_the_workers_for_that() {
    let mut detector = DetectorHarness::new();
    detector.hear(WORKER, 0, proto::Heartbeat::default());
    detector.hear_other(0, 0);
    // The partition ends at 10 s, and this node is elected. This worker reconnects later than others.
    detector.verdicts.unanswered.insert(WORKER);
    assert_eq!(detector.judge(10_000, Liveness::Online), Need::Ask);
    detector.hear_other(10_500, 14_500);
    assert_eq!(detector.judge(14_000, Liveness::Online), Need::Ask);
    assert_eq!(detector.judge(14_100, Liveness::Online), Need::Tell(Liveness::Offline), "it has led for long enough");
}

#[test]
fn a_worker_that_says_for_long_that_its_memory_is_full_is_unfit_until_it_says_otherwise_for_as_long() {
    let mut detector = DetectorHarness::new();
    let memory = |memory_usage_permille| proto::Heartbeat { memory_usage_permille, ..Default::default() };
    let mut verdict = Liveness::Online;
    let mut changes = Vec::new();
    for millis in (0..40_000).step_by(500) {
        let used = match millis {
            2_000 => 999,
            10_000..20_000 => 970,
            20_000..30_000 => 940,
            _ => 500,
        };
        detector.hear(WORKER, millis, memory(used));
        if let Need::Tell(told) = detector.judge(millis, verdict) {
            verdict = told;
            changes.push((millis, told));
        }
    }
    assert_eq!(changes, [(15_000, Liveness::Unhealthy), (35_000, Liveness::Online)]);
    detector.hear(WORKER, 50_000, proto::Heartbeat { cannot_run: true, ..Default::default() });
    let back = detector.judge(50_000, Liveness::Offline);
    assert_eq!(back, Need::Tell(Liveness::Unhealthy), "it comes back as it is");
}

/// Otherwise an attempt on a worker that is cut off would be given up for a worker that never takes it.
#[test]
fn a_worker_before_the_floor_is_unhealthy_until_it_is_upgraded() {
    let mut detector = DetectorHarness::new();
    let mut verdict = Liveness::Online;
    let mut changes = Vec::new();
    for millis in (0..20_000).step_by(500) {
        let version = if millis < 10_000 { "0.6.0" } else { "0.7.0" }.to_owned();
        let capabilities = Capabilities { max_parallel_jobs: 1, ..Capabilities::default() }.into();
        let register = Command::RegisterWorker { worker: WORKER, capabilities, location: Default::default(), version };
        let state =
            fixtures::state(WORKER, 1, [], vec![register, Command::SetLiveness { worker: WORKER, liveness: verdict }]);
        detector.hear(WORKER, millis, proto::Heartbeat::default());
        let now = detector.at(millis);
        for case in detector.verdicts.cases(&state, &detector.heartbeats, LIMIT, (now, Timestamp(millis))) {
            if let Need::Tell(told) = detector.verdicts.judge(&detector.heartbeats, LIMIT, now, case) {
                verdict = told;
                changes.push((millis, told));
            }
        }
    }
    assert_eq!(changes, [(5_000, Liveness::Unhealthy), (15_000, Liveness::Online)]);
}

/// A worker rests, and dies. Returns when it is marked offline, and how many steps have judged it.
fn death_during_a_rest(after: Vec<Command>) -> (u64, usize) {
    let state = fixtures::state(WORKER, 1, [JobId([1; 16])], after);
    let mut detector = DetectorHarness::new();
    detector.hear(WORKER, 0, proto::Heartbeat { rests: true, ..Default::default() });
    let mut judged = 0;
    for millis in (0..60_000).step_by(200) {
        let now = detector.at(millis);
        for case in detector.verdicts.cases(&state, &detector.heartbeats, LIMIT, (now, Timestamp(millis))) {
            judged += 1;
            match detector.verdicts.judge(&detector.heartbeats, LIMIT, now, case) {
                Need::Nothing => {}
                Need::Ask => drop(detector.verdicts.unanswered.insert(WORKER)),
                Need::Tell(_) => return (millis, judged),
            }
        }
    }
    panic!("the worker stays online");
}

#[test]
fn a_resting_worker_costs_no_steps_and_a_job_ends_its_rest() {
    assert_eq!(death_during_a_rest(vec![]), (24_200, 10));
    let award = Command::Assign {
        job: JobId([1; 16]),
        attempt: 1,
        worker: WORKER,
        price: Price(0),
        lease_ms: 9,
        evidence: None,
    };
    assert_eq!(death_during_a_rest(vec![award]).0, 4_200);
}

#[test]
fn an_answer_that_is_under_way_is_waited_for_but_not_for_long() {
    let gone = |millis, asked| is_gone(Duration::from_millis(millis), asked, LIMIT);
    assert!(gone(4_001, false) && !gone(4_000, false), "a worker may be as slow as that");
    assert!(!gone(4_500, true) && gone(4_501, true));
}

#[test]
fn who_is_nearly_gone_is_asked() {
    let doubtful = |millis, limit| is_doubtful(Duration::from_millis(millis), Duration::from_millis(limit));
    assert!(!doubtful(2_400, 4_000) && doubtful(2_401, 4_000));
    assert!(!doubtful(500, 1_000) && doubtful(501, 1_000), "not before the next heartbeat");
}

#[test]
fn the_question_is_one_that_workers_understand() {
    let request: proto::CoordinatorRequest = wire::decode(wire::ping()).unwrap();
    assert!(matches!(request.body, Some(proto::coordinator_request::Body::Renew(renew)) if renew.renewals.is_empty()));
}
