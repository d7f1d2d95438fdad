//! The schedule as its caller sees it: which notices are tried when, and how many at a time.

use super::*;

const OLD: Timestamp = Timestamp(1_000);

struct Story {
    plan: RetrySchedule,
    now: Instant,
    events: u64,
}

impl Story {
    fn new() -> Self {
        Self { plan: RetrySchedule::default(), now: ciro_base::clock::instant(), events: 0 }
    }

    fn add(&mut self, receiver: &str, count: u64) {
        for _ in 0..count {
            self.events += 1;
            self.plan.add(self.events, receiver, OLD, self.now);
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
    }

    /// All attempts that begin now.
    fn begun(&mut self) -> Vec<u64> {
        std::iter::from_fn(|| self.plan.next(self.now)).collect()
    }

    fn land(&mut self, event: u64, answer: &Answer) -> Option<CallbackOutcome> {
        let called = self.plan.landed(event, answer, self.now, 1.0);
        check(&self.plan);
        called
    }
}

/// Asserts the invariants of every schedule.
fn check(plan: &RetrySchedule) {
    let mut idle = 0;
    for (receiver, queue) in &plan.queues {
        let mine = || plan.items.iter().filter(|(_, item)| item.receiver == *receiver);
        assert_eq!(mine().filter(|(_, item)| item.in_flight_as.is_some()).count(), queue.in_flight);
        let waiting: BTreeSet<(Instant, u64)> =
            mine().filter(|(_, item)| item.in_flight_as.is_none()).map(|(event, item)| (item.due, *event)).collect();
        assert_eq!(waiting, queue.due);
        assert_eq!(queue.listed.map(|(_, at)| at), queue.next());
        let listed = plan.ready.iter().flatten().filter(|(_, of)| of == receiver).count();
        assert_eq!(listed, usize::from(queue.listed.is_some()));
        idle += usize::from(queue.due.is_empty() && queue.in_flight == 0);
    }
    assert_eq!((plan.idle, plan.ready.iter().map(BTreeSet::len).sum::<usize>() <= plan.queues.len()), (idle, true));
    for health in [ReceiverHealth::Answers, ReceiverHealth::New, ReceiverHealth::Silent] {
        let in_flight = plan.items.values().filter(|item| item.in_flight_as == Some(health)).count();
        assert_eq!(in_flight, plan.in_flight[health as usize]);
        assert!(in_flight <= AT_ONCE[health as usize]);
    }
}

fn refused() -> Answer {
    Answer::Refused { code: "http_500".to_owned(), after: None }
}

const SILENT: Answer = Answer::Silent { code: "timeout" };

#[test]
fn a_receiver_gets_a_few_notices_at_a_time_and_the_oldest_first() {
    let mut story = Story::new();
    story.add("a", 20);
    assert_eq!(story.begun(), (1..=8).collect::<Vec<_>>());
    assert_eq!(story.plan.wakes_at(), None, "nothing begins before something ends");
    assert_eq!(story.land(3, &Answer::Taken), Some(CallbackOutcome::Delivered { tries: 1 }));
    assert_eq!(story.begun(), [9]);
    assert_eq!(story.land(3, &Answer::Taken), None, "the notice was removed");
    assert_eq!(story.plan.len(), 19);
}

#[test]
fn a_refused_notice_is_retried_with_backoff_and_others_continue() {
    let mut story = Story::new();
    story.add("a", 1);
    for pause in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
        assert_eq!(story.begun(), [1]);
        assert_eq!(story.land(1, &refused()), None);
        assert_eq!(story.plan.wakes_at(), Some(story.now + Duration::from_secs(pause)));
        story.pass(Duration::from_secs(pause) - Duration::from_millis(1));
        assert!(story.begun().is_empty());
        story.add("a", 1);
        let newest = story.events;
        assert_eq!(story.begun(), [newest], "another path of the same host is served meanwhile");
        story.land(newest, &Answer::Taken);
        story.pass(Duration::from_millis(1));
    }
    assert_eq!(back_off(3, 0.0), Duration::from_secs(2), "half of the pause is jitter");
    assert_eq!((story.plan.refusals("a"), story.plan.silences("a")), (11, 0));
}

#[test]
fn retry_after_pauses_a_receiver_up_to_a_limit() {
    let busy = |secs| Answer::Refused { code: "http_429".to_owned(), after: Some(Duration::from_secs(secs)) };
    for (asked, pause) in [(0, 1), (40, 40), (86_400, 300)] {
        let mut story = Story::new();
        story.add("a", 1);
        assert_eq!(story.begun(), [1]);
        story.land(1, &busy(asked));
        story.add("a", 20);
        story.add("b", 1);
        assert_eq!(story.begun().last(), Some(&22), "another receiver is served");
        if asked > 0 {
            assert!(story.begun().is_empty(), "its later notices wait too");
            story.pass(Duration::from_secs(pause) - Duration::from_millis(1));
            assert!(story.begun().is_empty());
            story.pass(Duration::from_millis(1));
            assert_eq!(story.begun().len(), 8);
        }
    }
}

#[test]
fn a_silent_receiver_gets_one_attempt_at_a_time_and_delays_no_other() {
    let mut story = Story::new();
    story.add("dead", 5_000);
    story.add("fine", 3);
    let begun = story.begun();
    assert_eq!(begun.len(), 11, "eight for one receiver, three for the other");
    for event in begun.into_iter().filter(|event| *event <= 5_000) {
        story.land(event, &SILENT);
    }
    assert!(story.begun().is_empty(), "the receiver is paused");
    story.pass(SILENT_MAX);
    let [probe] = story.begun()[..] else { panic!("one try asks for all") };
    story.add("fine", 1);
    assert_eq!(story.begun(), [5_004]);
    assert_eq!(story.land(probe, &refused()), None);
    assert_eq!(story.begun().len(), 8, "any answer ends the limit of one attempt");
}

#[test]
fn receivers_that_answer_always_get_slots() {
    let mut story = Story::new();
    story.add("known", 1);
    assert_eq!(story.begun(), [1]);
    story.land(1, &Answer::Taken);
    for n in 0..200 {
        story.add(&format!("stranger-{n}"), 1);
    }
    assert_eq!(story.begun().len(), AT_ONCE[1], "new receivers get a part of the slots");
    story.add("known", 100);
    let known = story.events - 99..=story.events;
    assert!(story.begun().into_iter().all(|event| known.contains(&event)));
    assert_eq!(story.plan.in_flight, [8, 64, 0]);
    for event in story
        .plan
        .items
        .iter()
        .filter(|(_, item)| item.in_flight_as == Some(ReceiverHealth::New))
        .map(|(e, _)| *e)
        .collect::<Vec<_>>()
    {
        story.land(event, &SILENT);
    }
    story.pass(SILENT_MAX);
    story.begun();
    assert_eq!(story.plan.in_flight, [8, 64, 32], "silent receivers get the fewest slots");
}

#[test]
fn a_silent_host_with_many_ports_does_not_use_the_slots_of_new_receivers() {
    let mut story = Story::new();
    for port in 1..=200 {
        story.add(&format!("dead:{port}"), 1);
    }
    for event in story.begun() {
        story.land(event, &SILENT);
    }
    for n in 0..50 {
        story.add(&format!("new-{n}"), 1);
    }
    story.begun();
    assert_eq!(story.plan.in_flight, [0, 50, 32]);
    assert_eq!([host("a.org"), host("a.org:81"), host("[::1]"), host("[::1]:9")], ["a.org", "a.org", "[::1]", "[::1]"]);
}

#[test]
fn a_receiver_is_new_until_its_first_outcome_and_concurrent_silences_count_once() {
    let mut story = Story::new();
    story.add("slow", 20);
    assert!(story.plan.is_new("slow"));
    for event in story.begun() {
        story.land(event, &SILENT);
    }
    assert_eq!((story.plan.is_new("slow"), story.plan.silences("slow")), (false, 1));
    story.pass(BACKOFF_FIRST);
    assert_eq!(story.begun().len(), 1, "the pause is that after one silence");
}

#[test]
fn old_notices_are_given_up_after_failed_attempts() {
    let mut story = Story::new();
    story.add("slow", 1);
    story.add("dead", 50);
    let later = Timestamp(OLD.0 + 1);
    assert!(story.plan.expired(later).is_empty(), "a jump of the clock alone gives up nothing");
    for round in 0..TRIES_MIN {
        for event in story.begun() {
            let answer = if event == 1 { refused() } else { SILENT };
            assert_eq!(story.land(event, &answer), None);
        }
        assert_eq!(story.plan.expired(OLD), [], "round {round}: the notices are not old");
        story.pass(SILENT_MAX);
    }
    let expired = story.plan.expired(later);
    check(&story.plan);
    assert_eq!(expired.len(), 51);
    assert_eq!(expired[0], (1, CallbackOutcome::GivenUp { tries: 3, code: "http_500".into() }));
    assert_eq!(
        expired[50],
        (51, CallbackOutcome::GivenUp { tries: 0, code: "timeout".into() }),
        "failures of its receiver count for every notice"
    );
    assert_eq!((story.plan.len(), story.plan.queues.len()), (0, 1), "a receiver that never answered is forgotten");
}

#[test]
fn a_waiting_notice_shows_the_attempts_that_ended_and_the_last_error() {
    let mut story = Story::new();
    let shown = |story: &Story, event| story.plan.tries(event).map(|shown| (shown.tries, shown.error));
    let error = |code: &str| Some(code.to_owned());
    story.add("a", 1);
    assert_eq!(shown(&story, 1), Some((0, None)));
    assert_eq!(story.begun(), [1]);
    assert_eq!(shown(&story, 1), Some((0, None)), "the first attempt has not ended");
    story.land(1, &refused());
    assert_eq!(shown(&story, 1), Some((1, error("http_500"))));
    story.pass(BACKOFF_MAX);
    assert_eq!(story.begun(), [1]);
    assert_eq!(shown(&story, 1), Some((1, error("http_500"))));
    story.land(1, &SILENT);
    assert_eq!(shown(&story, 1), Some((2, error("timeout"))));
    story.add("a", 1);
    assert_eq!(shown(&story, 2), Some((0, error("timeout"))), "it waits because the receiver does not answer");
    story.pass(BACKOFF_MAX);
    assert_eq!(story.begun(), [2]);
    story.land(2, &Answer::Taken);
    assert_eq!((shown(&story, 2), shown(&story, 3)), (None, None));
}

#[test]
fn displaced_notices_are_forgotten_in_every_state() {
    let mut story = Story::new();
    story.add("a", 12);
    assert_eq!(story.begun().len(), 8);
    story.plan.forget(2);
    check(&story.plan);
    assert_eq!(story.begun(), [9]);
    assert_eq!(story.plan.retain(|event| event != 11), 1, "notices in flight are kept");
    check(&story.plan);
    assert_eq!((story.plan.len(), story.plan.seen()), (10, 12));
    assert_eq!(
        story.land(1, &Answer::Never { code: "gone" }),
        Some(CallbackOutcome::GivenUp { tries: 1, code: "gone".into() })
    );
}
