//! Detection of pauses of this process and of silent leaders, after which received messages may be outdated.
//!
//! A process that was stopped (SIGSTOP, a debugger, swapping) finds old messages in its sockets when it continues: a
//! follower would take an old heartbeat for a sign that the leader is alive now. So a periodic task notices when this
//! process did not run. After that, everything this node knows counts as old as the last run before the pause, until
//! a linearizable read that began after the pause has succeeded.
//!
//! A broken link has the same effect: messages that were stuck in it arrive when it is repaired. So the first message
//! from a leader after a silence is treated the same way. So is the very first one: it may have been sent to this
//! node's previous process.
//!
//! [`PauseDetector::possible_age`] also checks the time of the last run itself, so outdated messages do not count as
//! fresh in the moments before a pause is noticed. A process that lacks CPU time looks the same, and is treated the
//! same.
//!
//! The monotonic clock of Linux continues while a process is stopped. It stops while the whole machine is suspended,
//! which is not detected here.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// A longer interval counts as a pause. Reported staleness may be too low by this much.
const PAUSE_MIN: Duration = Duration::from_millis(300);

pub(crate) struct PauseDetector {
    seen: Mutex<Seen>,
    /// Notified after a pause or a silence.
    pub woke: Notify,
    /// After a longer silence, the leader's messages may be delayed ones.
    silence: Duration,
    /// How long a leader's message may wait for this node.
    wait: Duration,
}

struct Seen {
    beat: Instant,
    /// When the leader's newest message arrived.
    heard: Option<Instant>,
    /// Begin of a pause or silence, and when its end was noticed; `None` once a read has confirmed that this node is
    /// current.
    doubt: Option<(Instant, Instant)>,
}

impl Seen {
    fn note_pause(&mut self, since: Instant, now: Instant) {
        let since = self.doubt.map_or(since, |(earlier, _)| earlier);
        self.doubt = Some((since, now));
    }
}

impl PauseDetector {
    pub fn new(now: Instant, silence: Duration, wait: Duration) -> Self {
        Self { seen: Mutex::new(Seen { beat: now, heard: None, doubt: None }), woke: Notify::new(), silence, wait }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// Records that this process is running. True if it was paused before.
    pub fn record_running(&self, now: Instant) -> bool {
        let mut seen = self.seen();
        let last = std::mem::replace(&mut seen.beat, now);
        let paused = now.saturating_duration_since(last) > PAUSE_MIN;
        if paused {
            seen.note_pause(last, now);
        }
        paused
    }

    /// Records that a leader's message arrived at `at`. A far leader sends one in each round trip, or later after a lost
    /// packet.
    pub fn on_leader_message(&self, at: Instant, round_trip: Duration) {
        let mut seen = self.seen();
        // Requests that arrived one after the other may be processed in any order.
        let last = seen.heard;
        seen.heard = last.max(Some(at));
        let last = last.or(at.checked_sub(self.wait)).unwrap_or(at);
        if at.saturating_duration_since(last) > self.silence + round_trip * 2 {
            seen.note_pause(last, at);
            self.woke.notify_one();
        }
    }

    /// Records that this node leads, and a quorum answered it at `at`: that counts as hearing the leader.
    pub fn on_quorum(&self, at: Instant) {
        let mut seen = self.seen();
        seen.heard = seen.heard.max(Some(at));
    }

    /// The possible age of everything that this node heard; `None` if it is as fresh as it seems.
    pub fn possible_age(&self, now: Instant) -> Option<Duration> {
        let seen = self.seen();
        let unnoticed = now.saturating_duration_since(seen.beat) > PAUSE_MIN;
        let since = seen.doubt.map(|(since, _)| since).or(unnoticed.then_some(seen.beat))?;
        Some(now.saturating_duration_since(since))
    }

    /// Records that everything committed at `asked` is applied. False if there was a pause after that, so that it
    /// proves nothing.
    pub fn confirm(&self, asked: Instant) -> bool {
        let mut seen = self.seen();
        let proves = seen.doubt.is_none_or(|(_, woke)| asked >= woke);
        if proves {
            seen.doubt = None;
        }
        proves
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.seen().doubt.is_some()
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    fn pause_detector(start: Instant) -> PauseDetector {
        PauseDetector::new(start, Duration::from_secs(1), Duration::from_secs(3))
    }

    #[test]
    fn the_first_message_may_be_older_than_the_process() {
        let start = clock::instant() + Duration::from_secs(10);
        let at = |ms: u64| start + Duration::from_millis(ms);
        let pause_detector = pause_detector(start);
        pause_detector.on_leader_message(at(100), Duration::ZERO);
        assert_eq!(pause_detector.possible_age(at(150)), Some(Duration::from_millis(3_050)));
        assert!(pause_detector.confirm(at(110)));
        pause_detector.on_leader_message(at(200), Duration::ZERO);
        assert_eq!(pause_detector.possible_age(at(210)), None);
    }

    #[test]
    fn messages_from_before_a_pause_need_confirmation() {
        let start = clock::instant();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let pause_detector = pause_detector(start);
        assert!(!pause_detector.record_running(at(50)));
        assert_eq!(pause_detector.possible_age(at(100)), None);

        // Paused from 60 to 5060: checked before the periodic task runs, and after it.
        assert_eq!(pause_detector.possible_age(at(5_060)), Some(Duration::from_millis(5_010)));
        assert!(pause_detector.record_running(at(5_070)));
        assert!(!pause_detector.record_running(at(5_120)));
        assert_eq!(pause_detector.possible_age(at(5_120)), Some(Duration::from_millis(5_070)));

        assert!(!pause_detector.confirm(at(60)), "the question was sent before the pause");
        assert!(pause_detector.possible_age(at(5_130)).is_some());
        assert!(pause_detector.confirm(at(5_080)));
        assert_eq!(pause_detector.possible_age(at(5_130)), None);
    }

    #[test]
    fn a_second_pause_does_not_shorten_the_first() {
        let start = clock::instant();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let pause_detector = pause_detector(start);
        assert!(pause_detector.record_running(at(1_000)));
        assert!(pause_detector.record_running(at(3_000)));
        assert_eq!(pause_detector.possible_age(at(3_000)), Some(Duration::from_secs(3)));
        assert!(!pause_detector.confirm(at(1_500)), "the question was sent between the pauses");
    }

    #[test]
    fn messages_after_a_silence_may_have_been_delayed() {
        let start = clock::instant();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let pause_detector = pause_detector(start);
        pause_detector.on_leader_message(at(10), Duration::ZERO);
        pause_detector.confirm(at(10));
        pause_detector.on_leader_message(at(900), Duration::ZERO);
        pause_detector.record_running(at(5_000));
        pause_detector.confirm(at(5_000));
        assert_eq!(pause_detector.possible_age(at(5_000)), None, "a steady silence is reported as staleness already");
        pause_detector.on_leader_message(at(5_010), Duration::ZERO);
        assert_eq!(pause_detector.possible_age(at(5_010)), Some(Duration::from_millis(4_110)));
        pause_detector.on_leader_message(at(5_020), Duration::ZERO);
        assert_eq!(
            pause_detector.possible_age(at(5_020)),
            Some(Duration::from_millis(4_120)),
            "further delayed messages"
        );
        assert!(pause_detector.confirm(at(5_010)));
        pause_detector.on_leader_message(at(4_000), Duration::ZERO);
        pause_detector.on_leader_message(at(5_900), Duration::ZERO);
        assert!(!pause_detector.is_unconfirmed(), "only the processing was late, without a silence");
    }

    #[test]
    fn a_leadership_does_not_count_as_silence() {
        let start = clock::instant();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let pause_detector = pause_detector(start);
        pause_detector.on_leader_message(at(10), Duration::ZERO);
        pause_detector.confirm(at(10));
        for turn in 0..100 {
            pause_detector.on_quorum(at(turn * 50));
            pause_detector.record_running(at(turn * 50));
        }
        pause_detector.on_leader_message(at(5_500), Duration::ZERO);
        assert_eq!(pause_detector.possible_age(at(5_010)), None, "the node was the leader until then");
        pause_detector.on_leader_message(at(7_000), Duration::ZERO);
        assert_eq!(
            pause_detector.possible_age(at(7_000)),
            Some(Duration::from_millis(1_500)),
            "the node was disconnected"
        );
    }
}
