//! The agreed time, and the doubt after a start or a jump.

use ciro_domain::PeerId;

use super::*;

const HOUR: u64 = 3_600_000;
const MONTH: u64 = 720 * HOUR;
const NOON: u64 = 1_000 * HOUR;
const SETTLED: Duration = Duration::from_secs(60);

/// The agreed time when this node's clock shows `own`, and the others showed `others` a minute ago.
fn agreed(own: u64, others: &[u64]) -> u64 {
    let (begun, mut known) = (clock::instant(), Known::new(SETTLED));
    for (other, time) in (1..).map(|n| PeerId([n; 32])).zip(others) {
        known.record(other, Some((Timestamp(*time), begun)));
    }
    known.time(Timestamp(own), begun + Duration::from_secs(60)).0
}

#[test]
fn the_median_clock_counts_if_the_own_one_differs() {
    let before = NOON - 60_000;
    assert_eq!(agreed(NOON + 300, &[before, before]), NOON + 300, "a small difference does not matter");
    assert_eq!(agreed(NOON + HOUR, &[before, before + 7]), NOON + 7);
    assert_eq!(agreed(NOON - HOUR, &[before, before + 7]), NOON);
    assert_eq!(agreed(NOON, &[before + HOUR, before]), NOON, "another node's clock is wrong");
    assert_eq!(
        agreed(NOON + HOUR, &[before]),
        NOON,
        "with two clocks, the earlier one counts, because time cannot go back"
    );
    assert_eq!(agreed(NOON, &[before + HOUR]), NOON);
}

#[test]
fn a_log_that_is_far_ahead_does_not_tell_the_real_time() {
    let real_time = |log, agreed| {
        let RealTime { now, clock_skew_ms } = real_time(Timestamp(log), Timestamp(agreed));
        (now, clock_skew_ms)
    };
    assert_eq!(real_time(NOON + HOUR, NOON), (Timestamp(NOON), HOUR));
    assert_eq!(real_time(NOON + 2_000, NOON), (Timestamp(NOON + 2_000), 0), "an ordinary difference");
    assert_eq!(real_time(NOON, NOON + HOUR), (Timestamp(NOON + HOUR), 0), "the log's clock is behind");
}

#[test]
fn silent_voters_do_not_affect_the_time() {
    let (begun, mut known) = (clock::instant(), Known::new(SETTLED));
    let [wrong, right] = [1, 2].map(|n| PeerId([n; 32]));
    known.record(wrong, Some((Timestamp(NOON + HOUR), begun)));
    known.record(right, Some((Timestamp(NOON), begun)));
    assert_eq!(known.time(Timestamp(NOON), begun).0, NOON);
    known.record(wrong, None);
    known.record(right, Some((Timestamp(NOON + HOUR), begun)));
    assert_eq!(known.time(Timestamp(NOON), begun).0, NOON, "another node's clock is wrong now");
    known.record(right, None);
    assert_eq!(known.time(Timestamp(NOON + HOUR), begun).0, NOON, "there is no other clock to compare with");
}

#[test]
fn a_clock_is_confirmed_only_by_another_voter() {
    let (begun, mut known, other) = (clock::instant(), Known::new(SETTLED), PeerId([1; 32]));
    known.time(Timestamp(NOON + HOUR), begun);
    assert!(!known.is_confirmed(), "the node started alone");
    known.record(other, Some((Timestamp(NOON), begun)));
    assert_eq!(known.time(Timestamp(NOON + HOUR), begun).0, NOON);
    known.record(other, None);
    assert_eq!((known.time(Timestamp(NOON + HOUR), begun).0, known.is_confirmed()), (NOON, true));
    known.time(Timestamp(NOON + HOUR + 60_000), begun + SETTLED);
    assert!(!known.is_confirmed(), "the node accepted a jump while it was alone");
}

#[test]
fn a_single_node_accepts_a_lasting_clock_jump() {
    let begun = clock::instant();
    let mut known = Known::new(SETTLED);
    let mut time = |wall: u64, secs: u64| known.time(Timestamp(wall), begun + Duration::from_secs(secs)).0;
    assert_eq!(time(NOON, 0), NOON);
    assert_eq!(time(NOON + HOUR, 1), NOON + 1_000);
    assert_eq!(time(NOON + 2_000, 2), NOON + 2_000, "the clock was corrected");
    assert_eq!(time(NOON + HOUR, 3), NOON + 3_000);
    assert_eq!(time(NOON + HOUR + 59_000, 62), NOON + 62_000);
    assert_eq!(time(NOON + HOUR + 60_000, 63), NOON + HOUR + 60_000, "the clock was wrong before");
    assert_eq!(
        time(NOON, 64),
        NOON,
        "a clock that is set back counts at once, because the log's clock never goes back"
    );
}

/// What a node that started at 0 s makes of its clock, if the newest entry is from noon.
fn judge(known: &mut Known, begun: Instant, wall: u64, secs: u64) -> Time {
    known.judge(Timestamp(wall + secs * 1_000), Timestamp(NOON), begun + Duration::from_secs(secs))
}

#[test]
fn a_start_a_month_after_the_last_entry_holds_writes_until_the_clock_has_settled() {
    let (begun, mut known) = (clock::instant(), Known::new(SETTLED));
    let time = judge(&mut known, begun, NOON + MONTH, 0);
    assert!(time.hold.unwrap().to_string().contains("30 days ahead of the last write"));
    assert_eq!(time.doubted.unwrap().0, NOON + MONTH);
    assert_eq!(judge(&mut known, begun, NOON + MONTH, 59).hold.unwrap().left.as_secs(), 1);
    let time = judge(&mut known, begun, NOON + MONTH, 60);
    assert!(time.hold.is_none() && time.doubted.is_none());
    assert_eq!(time.agreed.0, NOON + MONTH + 60_000);
}

#[test]
fn a_hold_ends_when_the_clock_is_corrected_and_begins_again_at_a_jump() {
    let (begun, mut known) = (clock::instant(), Known::new(SETTLED));
    assert!(judge(&mut known, begun, NOON + MONTH, 0).hold.is_some());
    let time = judge(&mut known, begun, NOON, 5);
    assert_eq!((time.hold, time.agreed.0), (None, NOON + 5_000));
    assert!(judge(&mut known, begun, NOON + MONTH, 100).hold.is_some());
    assert!(judge(&mut known, begun, NOON + MONTH, 159).hold.is_some());
    assert!(judge(&mut known, begun, NOON + MONTH, 160).hold.is_none());
}

#[test]
fn writes_are_held_if_most_clocks_are_far_ahead() {
    let is_held = |own, others: [u64; 2]| {
        let (begun, mut known) = (clock::instant(), Known::new(SETTLED));
        for (other, time) in (1..).map(|n| PeerId([n; 32])).zip(others) {
            known.record(other, Some((Timestamp(time), begun)));
        }
        judge(&mut known, begun, own, 0).hold.is_some()
    };
    assert!(is_held(NOON + MONTH, [NOON + MONTH; 2]));
    assert!(is_held(NOON, [NOON + MONTH; 2]));
    assert!(!is_held(NOON + MONTH, [NOON; 2]));
    assert!(!is_held(NOON - MONTH, [NOON - MONTH; 2]));
}

#[test]
fn a_start_after_a_night_writes_at_once_and_deletes_later() {
    let (begun, mut known, morning) = (clock::instant(), Known::new(SETTLED), Timestamp(NOON + 20 * HOUR));
    let time = judge(&mut known, begun, morning.0, 0);
    assert_eq!((time.hold, time.agreed), (None, morning));
    let mut deletes_by =
        |wall, secs| known.judge(wall, morning, begun + Duration::from_secs(secs)).for_deletion(morning);
    assert!(deletes_by(morning.after_ms(59_000), 59).0 <= NOON, "the doubt outlasts the first entry");
    assert_eq!(deletes_by(morning.after_ms(60_000), 60), morning);
    assert_eq!(deletes_by(Timestamp(NOON), 61).0, NOON, "the clock was wrong");
    assert_eq!(deletes_by(Timestamp(NOON - MONTH), 62).0, morning.0 - LEAP_MS, "the delay has a limit");
}

#[test]
fn a_new_cluster_and_a_quick_restart_have_no_doubt() {
    for log in [0, NOON - 30_000] {
        let time = Known::new(SETTLED).judge(Timestamp(NOON), Timestamp(log), clock::instant());
        assert!(time.hold.is_none() && time.doubted.is_none(), "{time:?}");
    }
}
