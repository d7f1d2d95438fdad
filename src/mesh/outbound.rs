//! Requests to peers.
//!
//! Each pair of peer and lane has one task with one stream, started by the first request. The task writes requests as
//! they come, flushes when none waits, and matches answers by request id, in any order.
//!
//! Invariant: a request is written only after its [`Ticket`] was drawn, and a caller that gives up cancels the ticket.
//! So [`Error::Unreachable`] means that nothing was sent; a request without an answer after the draw is
//! [`Error::Timeout`] or [`Error::Lost`].

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::PeerId;
use futures::FutureExt as _;
use futures::future::{Either, select};
use libp2p::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::compat::FuturesAsyncReadCompatExt as _;
use tokio_util::io::InspectReader;
use tracing::debug;

use super::counters::count;
use super::event_loop::Command;
use super::frame::{self, Kind};
use super::progress::Progress;
use super::shared::Shared;
use super::streams::{Open, OpenError, Purpose};
use super::{Error, Lane};

/// Requests that wait on one lane to one peer. When the queue is full, the caller waits.
const QUEUE: usize = 256;

/// Unanswered requests on one stream. Beyond this no more are sent.
const PENDING_MAX: usize = 4_096;

/// Lanes to peers in use at once. Beyond this no new one is opened.
const LANES_MAX: usize = 65_536;

/// A lane without a stream and without requests is closed after this time.
const IDLE: Duration = Duration::from_secs(120);

/// Longest wait for a stream, including a dial, besides the network's time.
const OPEN_WAIT: Duration = Duration::from_secs(3);

/// A stream is closed if a request times out and nothing was received for this long.
const SILENCE: Duration = Duration::from_secs(2);

/// Pauses before a new stream when the last one ended at once.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

const BUFFER: usize = 64 * 1024;

/// Small, so that the parts of files bypass it.
const READ_BUFFER: usize = 8 * 1024;

type Answer = Result<Bytes, String>;

type Queues = HashMap<(PeerId, Lane), Arc<Queue>>;

#[derive(Clone)]
pub(super) struct Lanes {
    shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
    tasks: Tasks,
    open: Arc<Mutex<Queues>>,
}

/// The callers' end of a lane to a peer.
struct Queue {
    sender: mpsc::Sender<Outgoing>,
    progress: Progress,
    /// Tells the task to close its stream.
    reset: Notify,
}

/// A queued request. Dropping it fails the caller's request.
struct Outgoing {
    body: Bytes,
    ticket: Ticket,
    answer: oneshot::Sender<Answer>,
}

/// Decides atomically whether a request is sent or cancelled.
#[derive(Clone, Default)]
struct Ticket(Arc<AtomicU8>);

impl Ticket {
    const WAITING: u8 = 0;
    const DRAWN: u8 = 1;
    const CANCELLED: u8 = 2;

    /// True if the request must be sent now.
    fn draw(&self) -> bool {
        self.0.compare_exchange(Self::WAITING, Self::DRAWN, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// True if the request was not sent and never will be.
    fn cancel(&self) -> bool {
        self.0.compare_exchange(Self::WAITING, Self::CANCELLED, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Lanes {
    pub fn new(shared: Arc<Shared>, commands: mpsc::Sender<Command>, tasks: Tasks) -> Self {
        Self { shared, commands, tasks, open: Arc::default() }
    }

    /// See [`super::Handle::request`].
    pub async fn request(&self, peer: PeerId, lane: Lane, body: Bytes, limit: Duration) -> Result<Bytes, Error> {
        let max = self.shared.frame_max(lane);
        if body.len() > max {
            return Err(Error::TooLarge { size: body.len(), limit: max });
        }
        let began = ciro_base::clock::instant();
        let result = self.exchange(peer, lane, body, limit).await;
        match &result {
            Ok(_) if lane == Lane::Worker => self.shared.note_answer(peer, began.elapsed()),
            Ok(_) => {}
            Err(Error::Refused { .. }) => count(&self.shared.lane(lane).refused, 1),
            Err(_) => count(&self.shared.lane(lane).errors, 1),
        }
        result
    }

    async fn exchange(&self, peer: PeerId, lane: Lane, body: Bytes, limit: Duration) -> Result<Bytes, Error> {
        let queue = self.queue(peer, lane).ok_or(Error::Unreachable(peer))?;
        let waiting = queue.progress.begin(body.len());
        let ticket = Ticket::default();
        let (answer, answered) = oneshot::channel();
        let outgoing = Outgoing { body, ticket: ticket.clone(), answer };
        let exchange = async {
            self.enqueue(peer, lane, outgoing).await;
            answered.await
        };
        tokio::select! {
            biased;
            answer = exchange => match answer {
                Ok(answer) => answer.map_err(|reason| Error::Refused { peer, reason }),
                Err(_) => Err(if ticket.cancel() { Error::Unreachable(peer) } else { Error::Lost(peer) }),
            },
            () = waiting.timed_out(limit, || self.shared.round_trip(peer)) => {
                drop(waiting);
                // Also after an unsent request: a stream that accepts no data is dead too.
                if queue.progress.is_silent(SILENCE, self.shared.round_trip(peer)) {
                    queue.reset.notify_one();
                }
                Err(if ticket.cancel() { Error::Unreachable(peer) } else { Error::Timeout(peer) })
            }
        }
    }

    /// Queues the request for the lane's task. Drops it if the lane cannot be opened.
    async fn enqueue(&self, peer: PeerId, lane: Lane, mut outgoing: Outgoing) {
        // An idle task may close its queue between the lookup and the send.
        for _ in 0..2 {
            let Some(queue) = self.queue(peer, lane) else { return };
            match queue.sender.send(outgoing).await {
                Ok(()) => return,
                Err(mpsc::error::SendError(returned)) => outgoing = returned,
            }
        }
    }

    fn queue(&self, peer: PeerId, lane: Lane) -> Option<Arc<Queue>> {
        let mut open = self.open.lock();
        if let Some(queue) = open.get(&(peer, lane)).filter(|queue| !queue.sender.is_closed()) {
            return Some(queue.clone());
        }
        if open.len() >= LANES_MAX || self.tasks.token().is_cancelled() {
            return None;
        }
        let (sender, receiver) = mpsc::channel(QUEUE);
        let queue = Arc::new(Queue { sender, progress: Progress::new(), reset: Notify::new() });
        open.insert((peer, lane), queue.clone());
        let task = Task { lanes: self.clone(), peer, lane, queue: queue.clone(), receiver };
        self.tasks.spawn_until_stopped("mesh-lane", task.run());
        Some(queue)
    }
}

/// The task of one lane to one peer.
struct Task {
    lanes: Lanes,
    peer: PeerId,
    lane: Lane,
    queue: Arc<Queue>,
    receiver: mpsc::Receiver<Outgoing>,
}

impl Task {
    async fn run(mut self) {
        let mut pause = PAUSE_MIN;
        while let Some(first) = self.first().await {
            let stream = match self.open().await {
                Ok(stream) => stream,
                Err(error) => {
                    self.fail(first, error);
                    continue;
                }
            };
            let opened = clock::instant();
            let end = self.use_stream(stream, first).await;
            debug!(peer = %self.peer, lane = self.lane.name(), ?end, "stream ended");
            if clock::instant().saturating_duration_since(opened) > Duration::from_secs(1) {
                pause = PAUSE_MIN;
            } else {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }

    /// The next request; `None` after a long idle time, with the lane closed.
    async fn first(&mut self) -> Option<Outgoing> {
        loop {
            match timeout(IDLE, self.receiver.recv()).await {
                Ok(outgoing) => return outgoing,
                Err(_) => {
                    let mut open = self.lanes.open.lock();
                    if self.receiver.is_empty() {
                        self.receiver.close();
                        open.remove(&(self.peer, self.lane));
                    }
                }
            }
        }
    }

    async fn open(&self) -> Result<Stream, OpenError> {
        let (reply, opened) = oneshot::channel();
        let open = Command::Open(Open { peer: self.peer, purpose: Purpose::Lane(self.lane), reply });
        let attempt = async {
            self.lanes.commands.send(open).await.map_err(|_| OpenError::NotConnected)?;
            opened.await.unwrap_or(Err(OpenError::Broken))
        };
        timeout(OPEN_WAIT + self.lanes.shared.network_time(self.peer, 0), attempt)
            .await
            .unwrap_or(Err(OpenError::Broken))
    }

    /// Fails all queued requests, since the stream could not be opened.
    fn fail(&mut self, first: Outgoing, error: OpenError) {
        let mut next = Some(first);
        while let Some(outgoing) = next {
            if error == OpenError::Unsupported && outgoing.ticket.draw() {
                let _ = outgoing.answer.send(Err("the peer does not support this type of request".to_owned()));
            }
            next = self.receiver.try_recv().ok();
        }
    }

    /// Exchanges requests and answers until the stream ends.
    async fn use_stream(&mut self, stream: Stream, first: Outgoing) -> io::Result<()> {
        let (reader, writer) = tokio::io::split(stream.compat());
        let pending = Pending::default();
        let queue = self.queue.clone();
        queue.progress.note_received(0);
        // Discard a reset that was meant for the previous stream.
        let _ = queue.reset.notified().now_or_never();
        let shared = self.lanes.shared.clone();
        let limit = shared.frame_max(self.lane);
        let reader = InspectReader::new(reader, |bytes: &[u8]| queue.progress.note_received(bytes.len()));
        let reading = read_answers(BufReader::with_capacity(READ_BUFFER, reader), &pending, &shared, self.lane, limit);
        let writing = write_requests(
            BufWriter::with_capacity(BUFFER, writer),
            &pending,
            &shared,
            self.lane,
            first,
            &mut self.receiver,
        );
        let both = async {
            match select(std::pin::pin!(reading), std::pin::pin!(writing)).await {
                Either::Left((end, _)) | Either::Right((end, _)) => end,
            }
        };
        tokio::select! {
            end = both => end,
            () = queue.reset.notified() => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// Requests that were sent and not answered yet.
#[derive(Default)]
struct Pending {
    answers: Mutex<HashMap<u64, oneshot::Sender<Answer>>>,
    room: Notify,
}

impl Pending {
    /// Waits until there is room. Removes requests whose callers gave up.
    async fn wait_for_room(&self) {
        loop {
            {
                let mut answers = self.answers.lock();
                if answers.len() < PENDING_MAX {
                    return;
                }
                answers.retain(|_, answer| !answer.is_closed());
                if answers.len() < PENDING_MAX {
                    return;
                }
            }
            let _ = timeout(Duration::from_millis(100), self.room.notified()).await;
        }
    }

    fn insert(&self, id: u64, answer: oneshot::Sender<Answer>) {
        self.answers.lock().insert(id, answer);
    }

    fn take(&self, id: u64) -> Option<oneshot::Sender<Answer>> {
        let mut answers = self.answers.lock();
        if answers.len() >= PENDING_MAX {
            self.room.notify_one();
        }
        answers.remove(&id)
    }
}

async fn write_requests(
    mut writer: BufWriter<impl AsyncWrite + Unpin>,
    pending: &Pending,
    shared: &Shared,
    lane: Lane,
    first: Outgoing,
    receiver: &mut mpsc::Receiver<Outgoing>,
) -> io::Result<()> {
    let counters = shared.lane(lane);
    let mut next = Some(first);
    for id in 1u64.. {
        let outgoing = match next.take() {
            Some(outgoing) => outgoing,
            None => match receiver.try_recv() {
                Ok(outgoing) => outgoing,
                Err(_) => {
                    writer.flush().await?;
                    let Some(outgoing) = receiver.recv().await else { return Ok(()) };
                    outgoing
                }
            },
        };
        pending.wait_for_room().await;
        if outgoing.answer.is_closed() || !outgoing.ticket.draw() {
            continue;
        }
        pending.insert(id, outgoing.answer);
        count(&counters.requests_out, 1);
        count(&counters.bytes_out, outgoing.body.len());
        frame::write(&mut writer, id, Kind::Request, &outgoing.body).await?;
    }
    Ok(())
}

async fn read_answers(
    mut reader: BufReader<impl AsyncRead + Unpin>,
    pending: &Pending,
    shared: &Shared,
    lane: Lane,
    limit: usize,
) -> io::Result<()> {
    while let Some(head) = frame::read_head(&mut reader, limit).await? {
        let body = frame::read_answer(&mut reader, head.len).await?;
        count(&shared.lane(lane).bytes_in, body.len());
        // The caller may have given up already.
        let Some(answer) = pending.take(head.id) else { continue };
        match head.kind {
            Kind::Answer => drop(answer.send(Ok(body))),
            Kind::Refusal => drop(answer.send(Err(String::from_utf8_lossy(&body).into_owned()))),
            Kind::Dropped => drop(answer),
            Kind::Request => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
    Ok(())
}
