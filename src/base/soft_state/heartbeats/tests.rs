//! Heartbeats on a clock that the tests set.

use bytes::Bytes;
use ciro_domain::PeerId;

use super::*;
use crate::clock;

fn heard(instant: Instant, started: u64, seq: u64) -> LastHeartbeat {
    LastHeartbeat {
        at: Timestamp(0),
        instant,
        version: String::new(),
        started: Timestamp(started),
        seq,
        cpu_permille: 0,
        memory_permille: 0,
        gpu_permille: None,
        disk_permille: 0,
        load_permille: 0,
        room: 0,
        running: vec![],
        progress: Arc::default(),
        utilization: vec![],
        stopping: false,
        rests: false,
        paused: false,
        cannot_run: false,
        unavailable: vec![],
        terms: None,
    }
}

#[test]
fn an_answer_counts_as_a_heartbeat_from_the_time_of_its_request() {
    let (heartbeats, start) = (Heartbeats::default(), clock::instant());
    let at = |seconds| start + Duration::from_secs(seconds);
    let worker = PeerId([1; 32]);
    heartbeats.answered(worker, at(1));
    assert_eq!(heartbeats.silence(worker, at(1)), None, "an answer alone must not create a record");
    heartbeats.record(worker, heard(start, 1, 1), true);
    heartbeats.answered(worker, at(3));
    assert_eq!(heartbeats.silence(worker, at(4)), Some(Duration::from_secs(1)));
    heartbeats.record(worker, heard(at(4), 1, 2), true);
    heartbeats.answered(worker, at(3));
    assert_eq!(heartbeats.silence(worker, at(4)), Some(Duration::ZERO));
}

#[test]
fn an_older_heartbeat_does_not_replace_a_newer_one() {
    let (heartbeats, worker, now) = (Heartbeats::default(), WorkerId::default(), clock::instant());
    assert!(heartbeats.record(worker, heard(now, 1, 7), true));
    assert!(!heartbeats.record(worker, heard(now, 1, 6), true));
    assert!(!heartbeats.record(worker, heard(now, 0, 9), true), "a message of the worker's previous process");
    assert!(heartbeats.record(worker, heard(now, 2, 1), true), "a restarted worker begins with number 1");
}

#[test]
fn two_alternating_processes_share_a_key() {
    let (heartbeats, worker, now) = (Heartbeats::default(), WorkerId::default(), clock::instant());
    let beat = |started, sent| {
        let found = heartbeats.sharers(worker, Timestamp(started), Timestamp(sent));
        heartbeats.record(worker, heard(now, started, sent), true);
        found
    };
    assert_eq!([beat(10, 11), beat(20, 21), beat(10, 19), beat(20, 22), beat(10, 19)], [None; 5], "a restart");
    assert_eq!([beat(10, 23), beat(20, 24)], [None, Some([Timestamp(10), Timestamp(20)])]);
    assert_eq!(beat(30, 31), None, "another restart");
}

#[test]
fn a_worker_whose_clock_was_set_back_is_accepted_after_a_restart() {
    let (heartbeats, worker, now) = (Heartbeats::default(), WorkerId::default(), clock::instant());
    assert!(heartbeats.record(worker, heard(now, 7_200, 9), true));
    assert!(
        !heartbeats.record(worker, heard(now + Duration::from_secs(1), 0, 1), true),
        "this may be a delayed message"
    );
    assert!(heartbeats.record(worker, heard(now + STRAGGLER, 0, 2), true), "this must be a new process");
    assert!(heartbeats.record(worker, heard(now + STRAGGLER, 0, 3), true));
}

#[test]
fn silent_workers_are_removed_for_new_ones() {
    let (heartbeats, now) = (Heartbeats::default(), clock::instant());
    let id = |n: usize| {
        let mut id = WorkerId::default();
        id.0[..8].copy_from_slice(&n.to_be_bytes());
        id
    };
    for n in 0..WORKERS_MAX {
        assert!(heartbeats.record(id(n), heard(now, 1, 1), true));
    }
    assert!(!heartbeats.record(id(WORKERS_MAX), heard(now + SILENT, 1, 1), true), "no stored worker is silent");
    assert!(heartbeats.record(id(0), heard(now + SILENT, 1, 2), true));
    assert!(heartbeats.record(id(WORKERS_MAX), heard(now + SILENT + Duration::from_secs(1), 1, 2), true));
    assert!(heartbeats.get(id(0)).is_some() && heartbeats.get(id(1)).is_none());
}

#[test]
fn unregistered_workers_have_a_small_limit_of_their_own() {
    let (heartbeats, now) = (Heartbeats::default(), clock::instant());
    let id = |n: usize| {
        let mut id = WorkerId::default();
        id.0[..8].copy_from_slice(&n.to_be_bytes());
        id
    };
    let heard_at = |at| heard(at, 1, 1);
    assert!((0..STRANGERS_MAX).all(|n| heartbeats.record(id(n), heard_at(now), false)));
    assert!(!heartbeats.record(id(STRANGERS_MAX), heard_at(now), false));
    assert!(heartbeats.record(id(STRANGERS_MAX), heard_at(now), true), "there must be room for a registered worker");
    assert!(heartbeats.record(id(0), heard(now, 1, 2), true), "the worker has registered meanwhile");
    assert!(
        heartbeats.record(id(STRANGERS_MAX + 1), heard_at(now), false),
        "its place among the strangers must be free"
    );
    let later = now + SILENT + Duration::from_secs(1);
    assert!(heartbeats.record(id(STRANGERS_MAX + 2), heard_at(later), false), "the silent strangers must be removed");
    assert!(heartbeats.get(id(1)).is_none());
}

#[test]
fn pauses_of_this_process_do_not_count_as_silence() {
    let (heartbeats, worker, start) = (Heartbeats::default(), WorkerId::default(), clock::instant());
    heartbeats.record(worker, heard(start, 1, 1), true);
    assert_eq!(heartbeats.note_running(start), None);
    let woken = start + Duration::from_secs(5);
    assert_eq!(heartbeats.note_running(woken), Some(Duration::from_secs(5)));
    assert_eq!(heartbeats.silence(worker, woken), Some(Duration::ZERO));
    let later = woken + Duration::from_millis(400);
    assert_eq!(heartbeats.note_running(later), None);
    assert_eq!(heartbeats.silence(worker, later), Some(Duration::from_millis(400)));
}

#[test]
fn the_connected_time_restarts_after_an_interruption_or_a_pause() {
    let (heartbeats, worker, start) = (Heartbeats::default(), WorkerId::default(), clock::instant());
    let (at, secs) = (|millis| start + Duration::from_millis(millis), Duration::from_secs);
    let hear = |seq, millis, registered| heartbeats.record(worker, heard(at(millis), 1, seq), registered);
    assert_eq!(heartbeats.connected_for(start), Duration::ZERO);
    assert!(hear(1, 0, true) && hear(2, 2_000, true) && hear(3, 4_000, true));
    assert_eq!((heartbeats.connected_for(at(6_000)), heartbeats.connected_for(at(7_000))), (secs(6), Duration::ZERO));
    assert!(hear(4, 7_000, false), "an unregistered worker");
    assert_eq!(heartbeats.connected_for(at(7_000)), Duration::ZERO);
    assert!(hear(5, 8_000, true) && hear(6, 10_000, true));
    assert_eq!(heartbeats.connected_for(at(10_000)), secs(2), "the break is over");
    heartbeats.note_running(at(10_000));
    heartbeats.note_running(at(11_500));
    assert_eq!(heartbeats.connected_for(at(11_500)), Duration::ZERO, "this process was paused");
}

#[test]
fn a_heartbeat_with_an_invalid_attempt_is_refused() {
    let broken = proto::Heartbeat {
        running: vec![proto::AttemptRef { job: Bytes::from_static(b"short"), attempt: 1 }],
        ..Default::default()
    };
    assert!(LastHeartbeat::from_proto(broken, Timestamp(0), clock::instant()).is_none());
}
