//! Pipes: streams of bytes in both directions between a coordinator and a worker.
//!
//! Each pipe has a stream of its own. The coordinator sends a header as a [request](super::frame), and the worker
//! accepts or refuses it. Then both send [`frames`].
//!
//! Invariants
//!
//! * The stream is always read, so an unread pipe never fills the window of a connection. Credits bound its memory.
//! * The pipes to one peer share a [window](super::fetch::window) that follows the link. So heartbeats and results wait
//!   behind little, and keystrokes do not wait for the window at all.
//! * Only workers serve pipes, and only for their coordinators.

mod end;
mod flow;
mod frames;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_domain::PeerId;
use libp2p::Stream;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};
use tracing::debug;

pub use end::Pipe;

use super::event_loop::Command;
use super::fetch::window::Window;
use super::frame::{self, Kind};
use super::shared::Shared;
use super::streams::{Open, Purpose};

/// Pipes between two peers. QUIC allows 64 streams, and the lanes and gossip need the others.
pub const PER_PEER_MAX: usize = 48;

/// Most bytes of a header, and of a refusal.
const HEADER_MAX: usize = 4 << 10;

/// The time for a header and its answer, besides the network's.
const OPEN_LIMIT: Duration = Duration::from_secs(10);

/// Pipes that wait for the worker's decision. When the queue is full, their streams are dropped.
const INCOMING: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("the worker is not connected, or does not answer")]
    Unreachable,
    #[error("the worker has {PER_PEER_MAX} pipes of this node already")]
    TooMany,
    /// Both texts come from the worker, and can be anything.
    #[error("the worker refused: {detail}")]
    Refused { code: String, detail: String },
}

/// A pipe that a coordinator wants to open. It waits ten seconds for the decision. If this is dropped, it gets
/// [`OpenError::Unreachable`].
pub struct Incoming {
    pub peer: PeerId,
    pub header: Bytes,
    stream: Compat<Stream>,
    link: Arc<Link>,
    pipes: Pipes,
}

impl Incoming {
    /// # Errors
    ///
    /// The coordinator has gone.
    pub async fn accept(mut self) -> io::Result<Pipe> {
        timeout(OPEN_LIMIT, send(&mut self.stream, Kind::Answer, &[])).await??;
        Ok(self.pipes.start(self.peer, self.stream, self.link))
    }

    /// `code` is one word, and `detail` is for people.
    pub async fn refuse(mut self, code: &str, detail: &str) {
        let text = format!("{code} {detail}");
        let refusing = async {
            send(&mut self.stream, Kind::Refusal, &text.as_bytes()[..text.len().min(HEADER_MAX)]).await?;
            self.stream.shutdown().await
        };
        // A coordinator that has gone needs no answer.
        let _ = timeout(OPEN_LIMIT, refusing).await;
    }
}

/// What the pipes to one peer share. Each pipe holds one reference.
#[derive(Default)]
struct Link {
    window: Arc<Window>,
}

/// The pipes of one mesh.
#[derive(Clone)]
pub(super) struct Pipes {
    shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
    tasks: Tasks,
    links: Arc<Mutex<HashMap<PeerId, Weak<Link>>>>,
    server: Arc<Mutex<Option<mpsc::Sender<Incoming>>>>,
}

impl Pipes {
    pub fn new(shared: Arc<Shared>, commands: mpsc::Sender<Command>, tasks: Tasks) -> Self {
        Self { shared, commands, tasks, links: Arc::default(), server: Arc::default() }
    }

    /// See [`super::Handle::open_pipe`].
    pub async fn open(&self, peer: PeerId, header: &[u8]) -> Result<Pipe, OpenError> {
        if !self.shared.is_connected(peer) {
            return Err(OpenError::Unreachable);
        }
        let link = self.join_link(peer).ok_or(OpenError::TooMany)?;
        let limit = OPEN_LIMIT + self.shared.network_time(peer, header.len());
        let answered = timeout(limit, self.ask(peer, header)).await.ok().flatten();
        match answered.ok_or(OpenError::Unreachable)? {
            (stream, Kind::Answer, _) => Ok(self.start(peer, stream, link)),
            (_, Kind::Refusal, text) => {
                let text = String::from_utf8_lossy(&text);
                let (code, detail) = text.split_once(' ').unwrap_or((&text, ""));
                Err(OpenError::Refused { code: code.to_owned(), detail: detail.to_owned() })
            }
            (_, Kind::Request | Kind::Dropped, _) => Err(OpenError::Unreachable),
        }
    }

    async fn ask(&self, peer: PeerId, header: &[u8]) -> Option<(Compat<Stream>, Kind, Bytes)> {
        let (reply, opened) = oneshot::channel();
        self.commands.send(Command::Open(Open { peer, purpose: Purpose::Pipe, reply })).await.ok()?;
        let mut stream = opened.await.ok()?.ok()?.compat();
        send(&mut stream, Kind::Request, header).await.ok()?;
        let (kind, body) = receive(&mut stream).await?;
        Some((stream, kind, body))
    }

    /// See [`super::Handle::serve_pipes`].
    pub fn serve(&self) -> mpsc::Receiver<Incoming> {
        let (sender, receiver) = mpsc::channel(INCOMING);
        *self.server.lock() = Some(sender);
        receiver
    }

    /// Takes a stream that a peer has opened, or drops it unread.
    pub fn admit(&self, peer: PeerId, stream: Stream) {
        if !self.shared.is_coordinator(peer) {
            self.shared.offend(peer, "not_a_member");
            return;
        }
        let Some(server) = self.server.lock().clone() else { return };
        let Some(link) = self.join_link(peer) else { return };
        let pipes = self.clone();
        self.tasks.spawn_until_stopped("mesh-pipe-header", async move {
            let mut stream = stream.compat();
            if let Ok(Some((Kind::Request, header))) = timeout(OPEN_LIMIT, receive(&mut stream)).await {
                let _ = server.try_send(Incoming { peer, header, stream, link, pipes });
            }
        });
    }

    /// `None` if the peer has all its pipes.
    fn join_link(&self, peer: PeerId) -> Option<Arc<Link>> {
        let mut links = self.links.lock();
        links.retain(|_, link| link.strong_count() > 0);
        let link = links.get(&peer).and_then(Weak::upgrade).unwrap_or_default();
        links.insert(peer, Arc::downgrade(&link));
        (Arc::strong_count(&link) <= PER_PEER_MAX).then_some(link)
    }

    fn start(&self, peer: PeerId, stream: Compat<Stream>, link: Arc<Link>) -> Pipe {
        let shared = self.shared.clone();
        let (pipe, task) = Pipe::over(stream, link.window.clone(), move || shared.round_trip(peer));
        self.tasks.spawn_until_stopped("mesh-pipe", async move {
            let end = task.await;
            debug!(%peer, ?end, "pipe ended");
            drop(link);
        });
        pipe
    }
}

async fn send(stream: &mut Compat<Stream>, kind: Kind, body: &[u8]) -> io::Result<()> {
    frame::write(stream, 0, kind, body).await?;
    stream.flush().await
}

async fn receive(stream: &mut Compat<Stream>) -> Option<(Kind, Bytes)> {
    let head = frame::read_head(stream, HEADER_MAX).await.ok()??;
    Some((head.kind, frame::read_body(stream, head.len).await.ok()?))
}
