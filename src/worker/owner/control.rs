//! The socket in the data directory through which the owner sees and controls a running worker.
//!
//! Only the worker's own user and root can open it, and they can read its key anyway. A connection carries one
//! [`Order`] and one [`Status`], both in JSON.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::files;
use ciro_base::tasks::Tasks;
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::gate::pause_file;
use super::monitor::Monitor;
use super::status::{Outcome, Status};
use super::trial;
use crate::Settings;

const SOCKET: &str = "control.sock";
const ORDER_BYTES_MAX: u64 = 1_024;
const CONNECTIONS_MAX: usize = 8;

/// Well above the time in which a worker gives up on its coordinators.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// The pause after a connection could not be accepted, as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// With each order, the worker also reads whether it is [paused](set_paused).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    Status,
    /// Takes back [`Self::StopWhenIdle`].
    Resume,
    /// While the worker is paused, it saves its jobs with checkpoints and gives them back.
    HandBack,
    /// It also gives back its other jobs, whose work is lost.
    HandBackAll,
    /// These two have an [`Outcome`].
    Reload,
    Trial,
    ClearCache,
    /// The worker turns to the coordinators that its configuration names now.
    Move,
    Stop,
    StopWhenIdle,
}

/// Stores a pause, or removes it. A running worker notices that with the next order.
///
/// # Errors
///
/// The data directory cannot be written to.
pub fn set_paused(data_dir: &Path, is_paused: bool) -> io::Result<()> {
    let file = pause_file(data_dir);
    if is_paused { files::replace(&file, b"") } else { files::remove(&file) }
}

/// Sends an order. `None` if no worker runs on this data directory, or if it has ended before it answered.
///
/// # Errors
///
/// The socket belongs to another user, or the worker does not answer.
pub fn send(data_dir: &Path, order: Order) -> io::Result<Option<Status>> {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    match exchange(data_dir, order) {
        Err(error)
            if matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof) =>
        {
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

pub fn is_running(data_dir: &Path) -> bool {
    connect(data_dir).is_ok()
}

fn connect(data_dir: &Path) -> io::Result<std::os::unix::net::UnixStream> {
    let directory = File::open(data_dir)?;
    std::os::unix::net::UnixStream::connect(address(&directory))
}

fn exchange(data_dir: &Path, order: Order) -> io::Result<Status> {
    let stream = connect(data_dir)?;
    stream.set_read_timeout(Some(ANSWER_LIMIT))?;
    serde_json::to_writer(&stream, &order)?;
    stream.shutdown(std::net::Shutdown::Write)?;
    Ok(serde_json::from_reader(io::BufReader::new(stream))?)
}

/// The path of a socket may have only 107 bytes, so it leads through the open directory.
fn address(data_dir: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", data_dir.as_raw_fd())
}

pub(crate) struct Server {
    /// As they were at the start.
    pub settings: Arc<Settings>,
    pub monitor: Arc<Monitor>,
    pub stop: CancellationToken,
}

impl Server {
    /// Replaces the socket of an earlier process. The caller must hold the lock on the data directory.
    pub fn bind(&self) -> io::Result<UnixListener> {
        let path = self.settings.data_dir.join(SOCKET);
        files::remove(&path)?;
        let listener = UnixListener::bind(address(&File::open(&self.settings.data_dir)?))?;
        std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(listener)
    }

    /// Answers orders until the task is cancelled.
    pub async fn run(self, listener: UnixListener) {
        let connections = futures::stream::poll_fn(|context| listener.poll_accept(context).map(Some));
        let server = &self;
        let serving = connections.for_each_concurrent(CONNECTIONS_MAX, |accepted| async move {
            let Ok((stream, _)) = accepted else { return tokio::time::sleep(ACCEPT_PAUSE).await };
            if let Ok(Err(error)) = tokio::time::timeout(ANSWER_LIMIT, server.answer(stream)).await {
                debug!(%error, "order of the owner not answered");
            }
        });
        serving.await;
    }

    async fn answer(&self, mut stream: UnixStream) -> io::Result<()> {
        let mut order = vec![];
        (&mut stream).take(ORDER_BYTES_MAX).read_to_end(&mut order).await?;
        let order = serde_json::from_slice(&order)?;
        self.obey(order);
        let outcome = self.carry_out(order).await;
        let status = Status { outcome, ..self.monitor.status(order == Order::Status).await };
        stream.write_all(&serde_json::to_vec(&status)?).await
    }

    async fn carry_out(&self, order: Order) -> Option<Outcome> {
        let (settings, started) = (Arc::clone(&self.settings), self.monitor.started_parts.get());
        match order {
            Order::Reload => {
                let read = Tasks::new().spawn_blocking(move || settings.read_again()).await.ok()?;
                Some(Outcome::Reloaded(match read {
                    Ok((new, need_restart)) => self.monitor.reload(new).await.map(|()| need_restart),
                    Err(why) => Err(why),
                }))
            }
            Order::Move => {
                let read = Tasks::new().spawn_blocking(move || settings.read_again()).await.ok()?;
                let destination = read.map(|(new, _)| new.coordinators).ok().filter(|it| !it.is_empty())?;
                self.monitor.moves.send_replace(destination);
                None
            }
            Order::Trial => {
                let (executor, kinds) = (&started?.1.executor, &settings.capabilities.job_types);
                Some(Outcome::Tried(
                    trial::run(executor, kinds, settings.capabilities.gpu_count > 0, &self.monitor.share).await,
                ))
            }
            Order::ClearCache => {
                started?.0.clear().await;
                None
            }
            _ => None,
        }
    }

    fn obey(&self, order: Order) {
        let is_paused = pause_file(&self.settings.data_dir).exists();
        let mut gate = self.monitor.gate.lock();
        gate.is_paused = is_paused;
        gate.hands_back_all = is_paused && (gate.hands_back_all || order == Order::HandBackAll);
        gate.hands_back = is_paused && (gate.hands_back || gate.hands_back_all || order == Order::HandBack);
        match order {
            Order::Status | Order::HandBack | Order::HandBackAll => {}
            Order::Reload | Order::Trial | Order::ClearCache | Order::Move => {}
            Order::Resume => gate.stops_when_idle = false,
            Order::StopWhenIdle => gate.stops_when_idle = true,
            Order::Stop => self.stop.cancel(),
        }
        // Once the agent runs, only it knows whether it is idle.
        if gate.stops_when_idle && !self.monitor.is_watching() {
            self.stop.cancel();
        }
        gate.stops_when_idle |= self.stop.is_cancelled();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // A socket that stays does no harm.
        let _ = std::fs::remove_file(self.settings.data_dir.join(SOCKET));
    }
}
