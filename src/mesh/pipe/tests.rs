//! Tests of credits and frames, without a network.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use proptest::prelude::{Just, Strategy, any, prop, prop_assert, prop_assert_eq, prop_oneof, proptest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::time::{Instant, sleep};

use super::Pipe;
use super::flow::{CREDIT, Flow, Stage, Step, URGENT_MAX};
use super::frames::{DATA_MAX, Frame, Violation};

fn zeros(length: usize) -> Bytes {
    vec![0; length].into()
}

/// The next frame, if the window has room for `room` bytes.
fn next_frame(flow: &mut Flow<()>, room: usize) -> Option<Frame> {
    match flow.next_step() {
        Step::Send(frame) => Some(frame),
        Step::Reserve(_) if room > 0 => flow.take_part((), room),
        Step::Reserve(_) | Step::Wait | Step::Done => None,
    }
}

/// One honest end, with the frames that are under way from it.
#[derive(Default)]
struct Side {
    flow: Flow<()>,
    under_way: VecDeque<Frame>,
    written: Vec<u8>,
    read: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Write(usize),
    Read(usize),
    Send(usize),
    Deliver,
}

impl Side {
    /// Returns whether anything has changed.
    fn act(&mut self, action: Action, peer: &mut Self) -> bool {
        match action {
            Action::Write(length) => {
                let bytes = vec![self.written.len() as u8; length];
                let accepted = self.flow.write(&bytes);
                self.written.extend_from_slice(&bytes[..accepted]);
                accepted > 0
            }
            Action::Read(length) => {
                let length = length.min(self.flow.unread().len());
                self.read.extend_from_slice(&self.flow.unread()[..length]);
                self.flow.consume(length);
                length > 0
            }
            Action::Send(room) => next_frame(&mut self.flow, room).map(|it| self.under_way.push_back(it)).is_some(),
            Action::Deliver => self.under_way.pop_front().map(|frame| peer.flow.receive(frame).unwrap()).is_some(),
        }
    }

    fn urgent_under_way(&self) -> usize {
        self.under_way.iter().map(|frame| if let Frame::Urgent(bytes) = frame { bytes.len() } else { 0 }).sum()
    }
}

fn length() -> impl Strategy<Value = usize> {
    prop_oneof![0..4usize, 0..3_000usize, Just(DATA_MAX), 0..2 * CREDIT]
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => length().prop_map(Action::Write),
        1 => length().prop_map(Action::Read),
        4 => length().prop_map(Action::Send),
        3 => Just(Action::Deliver),
    ]
}

fn forged_frame() -> impl Strategy<Value = Frame> {
    prop_oneof![
        9 => (1..=DATA_MAX).prop_map(|length| Frame::Urgent(zeros(length))),
        9 => (1..=DATA_MAX).prop_map(|length| Frame::Part(zeros(length))),
        4 => (0..3usize).prop_map(Frame::Arrived),
        4 => length().prop_map(Frame::Credit),
        1 => Just(Frame::Credit(u32::MAX as usize)),
    ]
}

proptest! {
    #![proptest_config(prop::test_runner::Config::with_cases(48))]

    #[test]
    fn honest_ends_deliver_every_byte_in_order_and_never_stall(
        actions in prop::collection::vec((any::<bool>(), action()), 0..400),
    ) {
        let (mut a, mut b) = (Side::default(), Side::default());
        for (is_first, action) in actions {
            if is_first { a.act(action, &mut b) } else { b.act(action, &mut a) };
            for (side, peer) in [(&a, &b), (&b, &a)] {
                prop_assert!(side.written.len() - peer.read.len() <= CREDIT);
                prop_assert!(side.urgent_under_way() <= URGENT_MAX);
            }
        }
        let rest = [Action::Send(DATA_MAX), Action::Deliver, Action::Read(CREDIT)];
        while rest.map(|action| a.act(action, &mut b) | b.act(action, &mut a)).contains(&true) {}
        prop_assert!(a.written == b.read && b.written == a.read);
        prop_assert_eq!([a.flow.write(&[0; DATA_MAX]), b.flow.write(&[0; DATA_MAX])], [DATA_MAX; 2]);
    }

    #[test]
    fn no_frames_make_an_end_hold_more_than_its_credit(
        steps in prop::collection::vec((forged_frame(), length()), 0..100),
    ) {
        let mut flow = Flow::<()>::default();
        let (mut written, mut sent) = (0, 0);
        for (frame, length) in steps {
            let _ = flow.receive(frame);
            written += flow.write(&zeros(length));
            if let Some(Frame::Urgent(bytes) | Frame::Part(bytes)) = next_frame(&mut flow, length) {
                sent += bytes.len();
            }
            prop_assert!(flow.unread().len() <= CREDIT && written - sent <= DATA_MAX);
        }
    }
}

#[test]
fn frames_that_no_honest_peer_sends_are_violations() {
    let last_of = |frames: Vec<Frame>| {
        let mut flow = Flow::<()>::default();
        flow.write(b"unsent");
        let mut outcomes: Vec<_> = frames.into_iter().map(|frame| flow.receive(frame).err()).collect();
        let last = outcomes.pop().unwrap();
        assert!(outcomes.iter().all(Option::is_none));
        last.map(|Violation(what)| what)
    };
    let beyond = [vec![Frame::Part(zeros(DATA_MAX)); CREDIT / DATA_MAX], vec![Frame::Urgent(zeros(1))]];
    assert_eq!(last_of(beyond.concat()), Some("data without credit"));
    assert_eq!(last_of(vec![Frame::End, Frame::Urgent(zeros(1))]), Some("data after the end"));
    assert_eq!(last_of(vec![Frame::Credit(0), Frame::Credit(1)]), Some("credit for bytes that were not sent"));
    assert_eq!(last_of(vec![Frame::Arrived(1)]), Some("confirmation of parts that were not sent"));
    assert_eq!(last_of(vec![Frame::End, Frame::End, Frame::Close]), None);
}

#[test]
fn keystrokes_need_no_room_in_the_window_but_a_flood_of_small_writes_does() {
    let mut flow = Flow::<()>::default();
    for _ in 0..URGENT_MAX {
        flow.write(b"k");
        assert_eq!(flow.next_step(), Step::Send(Frame::Urgent(Bytes::from_static(b"k"))));
    }
    flow.write(b"k");
    assert_eq!(flow.next_step(), Step::Reserve(1));
    flow.take_part((), 1).unwrap();
    flow.receive(Frame::Arrived(1)).unwrap();
    flow.write(b"k");
    flow.advance_to(Stage::Closed);
    let rest: Vec<_> = std::iter::from_fn(|| next_frame(&mut flow, 0)).collect();
    assert_eq!(rest, [Frame::Urgent(Bytes::from_static(b"k")), Frame::Close]);
}

fn pipe_over(stream: DuplexStream, tasks: &Tasks) -> Pipe {
    let (pipe, task) = Pipe::over(stream, Default::default(), || Duration::ZERO);
    tasks.spawn("pipe", async move { drop(task.await) });
    pipe
}

#[tokio::test(start_paused = true)]
async fn a_forged_oversized_or_cut_frame_breaks_the_pipe_after_its_good_bytes() {
    let too_large = [&[1][..], &(DATA_MAX as u32 + 1).to_be_bytes()].concat();
    for wrong in [&too_large[..], &[0, 0, 0, 0, 0], &[9, 0, 0, 0, 0], &[2, 0, 0, 0, 1], &[0, 0, 0, 0, 2, 7]] {
        let (near, mut peer) = duplex(64);
        let mut pipe = pipe_over(near, &Tasks::new());
        peer.write_all(&[&Frame::Urgent(zeros(1)).encode(), wrong].concat()).await.unwrap();
        pipe.closed().await;
        assert_eq!(pipe.read_u8().await.unwrap(), 0);
        assert_eq!(pipe.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset, "{wrong:?}");
        assert_eq!(pipe.write(b"late").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_pipe_lasts_passes_a_keystroke_without_a_timer_and_closes_by_halves() {
    let (tasks, (near, far)) = (Tasks::new(), duplex(64));
    let (mut near, mut far) = (pipe_over(near, &tasks), pipe_over(far, &tasks));
    sleep(Duration::from_secs(601)).await;
    #[expect(clippy::disallowed_methods, reason = "the paused clock advances only for a timer")]
    let now = Instant::now;
    let before = now();
    near.write_all(b"k").await.unwrap();
    near.shutdown().await.unwrap();
    let mut text = String::new();
    far.read_to_string(&mut text).await.unwrap();
    far.write_all(b" and its echo").await.unwrap();
    drop(far);
    near.read_to_string(&mut text).await.unwrap();
    assert_eq!((text.as_str(), now()), ("k and its echo", before));
    assert!(tasks.join(Duration::from_secs(1)).await, "both tasks end at once");
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_stays_alive_cannot_keep_a_dropped_pipe() {
    let (tasks, (near, mut peer)) = (Tasks::new(), duplex(64));
    let mut pipe = pipe_over(near, &tasks);
    pipe.write_all(&[0; DATA_MAX]).await.unwrap();
    drop(pipe);
    let mut seconds = 0;
    while peer.write_all(&Frame::Credit(0).encode()).await.is_ok() {
        sleep(Duration::from_secs(1)).await;
        seconds += 1;
        assert!(seconds < 100, "the task still runs");
    }
}
