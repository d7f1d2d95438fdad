//! One end of an open pipe: the [`Pipe`] that its user reads and writes, and the task that moves its frames.
//!
//! The task always reads the stream, whether or not the user does. It outlives the [`Pipe`] until the peer has got all
//! that was written.

use std::future::{Future, pending};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{Fuse, FusedFuture as _};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::flow::{Flow, Stage, Step};
use super::frames::Frame;
use crate::fetch::window::{Reservation, Window};

/// An end that has sent nothing for this long shows that it is alive. TCP notices a dead peer only when it sends.
const IDLE: Duration = Duration::from_secs(5);

/// A pipe breaks if no frame has arrived for this long.
const SILENCE: Duration = Duration::from_secs(30);

/// How long the last bytes of a dropped pipe may take.
const LINGER: Duration = Duration::from_secs(60);

/// An open pipe.
///
/// Written bytes are sent at once, without a flush. A shutdown ends only this direction. Dropping the pipe closes both,
/// after the written bytes. If the connection breaks, reads and writes fail.
pub struct Pipe(Arc<End>);

#[derive(Default)]
struct End {
    state: Mutex<State>,
    /// Wakes the sending half of the task.
    has_work: Notify,
    dropped: CancellationToken,
    /// The task has ended.
    closed: CancellationToken,
}

#[derive(Default)]
struct State {
    flow: Flow<Reservation>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    /// A pipe over `stream`, and its task. `round_trip` tells the distance to the peer.
    pub(super) fn over(
        stream: impl AsyncRead + AsyncWrite + Send,
        window: Arc<Window>,
        round_trip: impl Fn() -> Duration + Send + Sync,
    ) -> (Self, impl Future<Output = io::Result<()>> + Send) {
        let task = Task(Arc::default());
        (Self(task.0.clone()), async move { task.run(stream, &window, &round_trip).await })
    }

    /// Completes when the peer has dropped its end, or the connection has broken. Unread bytes can still be read.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static {
        self.0.closed.clone().cancelled_owned()
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.0.advance_to(Stage::Closed);
        self.0.dropped.cancel();
    }
}

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.state.lock();
        let unread = state.flow.unread();
        if !unread.is_empty() {
            let length = unread.len().min(buffer.remaining());
            buffer.put_slice(&unread[..length]);
            if state.flow.consume(length) {
                self.0.has_work.notify_one();
            }
            return Poll::Ready(Ok(()));
        }
        if state.flow.peers_stage() != Stage::Open {
            return Poll::Ready(Ok(()));
        }
        if self.0.closed.is_cancelled() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.state.lock();
        if state.flow.stage() != Stage::Open || self.0.closed.is_cancelled() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let length = state.flow.write(bytes);
        if length == 0 && !bytes.is_empty() {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.0.has_work.notify_one();
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.advance_to(Stage::Ended);
        Poll::Ready(Ok(()))
    }
}

impl End {
    fn advance_to(&self, stage: Stage) {
        self.state.lock().flow.advance_to(stage);
        self.has_work.notify_one();
    }

    /// Changes the flow, and lets the user try again.
    fn change<T>(&self, change: impl FnOnce(&mut Flow<Reservation>) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.flow);
        let waiting = [state.reader.take(), state.writer.take()];
        drop(state);
        waiting.into_iter().flatten().for_each(Waker::wake);
        result
    }
}

/// Dropping it, also at the mesh's shutdown, tells the user that the pipe is closed.
struct Task(Arc<End>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.closed.cancel();
        self.0.change(Flow::abandon_parts);
    }
}

impl Task {
    async fn run(
        &self,
        stream: impl AsyncRead + AsyncWrite,
        window: &Arc<Window>,
        round_trip: &(impl Fn() -> Duration + Sync),
    ) -> io::Result<()> {
        let (reader, writer) = tokio::io::split(stream);
        let sending = async {
            // The peer's last frames may still be under way when it reads no more, so only the reader ends the task.
            let _ = self.send(writer, window).await;
            pending().await
        };
        let lingering = async {
            self.0.dropped.cancelled().await;
            sleep(LINGER).await;
        };
        tokio::select! {
            biased;
            end = self.receive(BufReader::new(reader), round_trip) => end,
            end = sending => end,
            () = lingering => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Ends when the peer has closed the pipe. A peer that gets our `Close` drops the stream, which is an error here.
    async fn receive(&self, mut reader: impl AsyncRead + Unpin, round_trip: impl Fn() -> Duration) -> io::Result<()> {
        loop {
            let frame = timeout(SILENCE, Frame::read(&mut reader)).await??;
            let is_last = frame == Frame::Close;
            for room in self.0.change(|flow| flow.receive(frame))? {
                room.deliver(round_trip());
            }
            if is_last {
                return Ok(());
            }
            self.0.has_work.notify_one();
        }
    }

    async fn send(&self, mut writer: impl AsyncWrite + Unpin, window: &Arc<Window>) -> io::Result<()> {
        // It keeps its turn in the window while other frames are sent.
        let mut reserving = pin!(Fuse::terminated());
        let mut idle = pin!(sleep(IDLE));
        loop {
            let step = self.0.state.lock().flow.next_step();
            let frame = match step {
                Step::Done => return Ok(()),
                Step::Send(frame) => Some(frame),
                Step::Reserve(length) if reserving.is_terminated() => {
                    reserving.set(window.reserve(length as u64).fuse());
                    None
                }
                Step::Reserve(_) | Step::Wait => tokio::select! {
                    biased;
                    room = &mut reserving, if !reserving.is_terminated() => self.take_part(room),
                    () = self.0.has_work.notified() => None,
                    () = &mut idle => Some(Frame::Credit(0)),
                },
            };
            let Some(frame) = frame else { continue };
            self.wake_writer();
            writer.write_all(&frame.encode()).await?;
            writer.flush().await?;
            idle.set(sleep(IDLE));
        }
    }

    fn take_part(&self, room: Reservation) -> Option<Frame> {
        let length = room.length as usize;
        self.0.state.lock().flow.take_part(room, length)
    }

    fn wake_writer(&self) {
        let writer = self.0.state.lock().writer.take();
        writer.into_iter().for_each(Waker::wake);
    }
}
