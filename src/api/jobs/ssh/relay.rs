//! Passes bytes between a client's WebSocket and a pipe.
//!
//! Each direction passes one message on before it reads the next, so the slower side holds up the other, and memory is
//! bounded. Neither direction waits for the other.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ciro_base::soft_state::progress::printable;
use ciro_mesh::pipe::Pipe;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;

use crate::jobs::open_pipes::Place;
use crate::server::web_socket::Stream;

/// Most bytes of a message from the client, and of one to it.
const RECEIVED_MAX: usize = 256 << 10;
const SENT_MAX: usize = 64 << 10;

/// Proxies close connections that are silent for a minute, or for half of one.
const PING_EVERY: Duration = Duration::from_secs(15);

/// A client that sends nothing for this long, not even an answer to a ping, is dead.
const SILENCE: Duration = Duration::from_secs(60);

/// The time for the client to read the last messages, and the same when the node stops.
const CLOSING: Duration = Duration::from_secs(30);
const CLOSING_AT_STOP: Duration = Duration::from_secs(1);

/// The standard's limit for the reason in a close frame, in bytes.
const REASON_MAX: usize = 123;

type Socket = WebSocketStream<Box<dyn Stream>>;

/// Why the node closes a WebSocket. `None` if the client has closed it, or has gone.
type Ending = Option<CloseFrame>;

fn ending(code: CloseCode, reason: &str) -> Ending {
    Some(CloseFrame { code, reason: printable(reason, REASON_MAX).into() })
}

/// Returns when the WebSocket is closed. `read` are its first bytes. The pipe and its place are given up earlier.
pub async fn run(
    stream: Box<dyn Stream>,
    read: Bytes,
    (pipe, place): (Pipe, Place),
    must_end: impl Future<Output = String>,
    stopping: &CancellationToken,
) {
    let socket = WebSocketStream::from_partially_read(stream, read.into(), Role::Server, Some(config())).await;
    let (mut to_client, mut from_client) = socket.split();
    let (from_job, to_job) = tokio::io::split(pipe);
    let end = tokio::select! {
        end = pass_to_job(&mut from_client, to_job) => end,
        end = pass_to_client(from_job, &mut to_client) => end,
        reason = must_end => ending(CloseCode::Policy, &reason),
        () = stopping.cancelled() => ending(CloseCode::Away, "the node is shutting down; connect again"),
    };
    drop(place);
    tracing::debug!(?end, "pipe closed");
    let stopped = async {
        stopping.cancelled().await;
        sleep(CLOSING_AT_STOP).await;
    };
    tokio::select! {
        _ = timeout(CLOSING, close(to_client, from_client, end)) => {}
        () = stopped => {}
    }
}

fn config() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(SENT_MAX)
        .write_buffer_size(0)
        // Bounds the answers to the pings of a client that does not read.
        .max_write_buffer_size(2 * SENT_MAX)
        .max_message_size(Some(RECEIVED_MAX))
        .max_frame_size(Some(RECEIVED_MAX))
}

async fn pass_to_job(client: &mut SplitStream<Socket>, mut job: WriteHalf<Pipe>) -> Ending {
    loop {
        let Ok(received) = timeout(SILENCE, client.next()).await else {
            return ending(CloseCode::Policy, "the client does not answer pings");
        };
        // If the pipe is closed, the other direction ends with the job's last bytes, and tells why.
        let _ = match received? {
            Ok(Message::Binary(bytes)) if bytes.is_empty() => job.shutdown().await,
            Ok(Message::Binary(bytes)) => job.write_all(&bytes).await,
            Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => Ok(()),
            Ok(Message::Text(_)) => return ending(CloseCode::Unsupported, "only binary messages are allowed"),
            Ok(Message::Close(_)) | Err(Error::Io(_)) => return None,
            Err(Error::Capacity(_)) => return ending(CloseCode::Size, "a message may have at most 256 KiB"),
            Err(_) => return ending(CloseCode::Protocol, "a frame is not valid"),
        };
    }
}

async fn pass_to_client(mut job: ReadHalf<Pipe>, client: &mut SplitSink<Socket, Message>) -> Ending {
    let mut pings = tokio::time::interval(PING_EVERY);
    pings.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    pings.reset();
    let mut buffer = BytesMut::zeroed(SENT_MAX);
    loop {
        let message = tokio::select! {
            _ = pings.tick() => Message::Ping(Bytes::new()),
            read = job.read(&mut buffer) => match read {
                Ok(0) => return ending(CloseCode::Normal, "the job has closed the connection"),
                Ok(length) => Message::Binary(Bytes::copy_from_slice(&buffer[..length])),
                Err(_) => return ending(CloseCode::Error, "the connection to the worker has broken; connect again"),
            },
        };
        client.send(message).await.ok()?;
    }
}

/// Reads until the client closes too. Unread bytes would reset the connection, and it could lose the last messages.
async fn close(mut to_client: SplitSink<Socket, Message>, mut from_client: SplitStream<Socket>, end: Ending) {
    let sending = async {
        if end.is_some() {
            let _ = to_client.send(Message::Close(end)).await;
        }
    };
    let reading = async { while let Some(Ok(_)) = from_client.next().await {} };
    tokio::join!(sending, reading);
}
