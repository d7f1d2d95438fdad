//! Starts SSH servers inside a running attempt, one for each connection.
//!
//! Invariants
//!
//! * No server starts before the job's program, during the pause of a save, or after [`Entrance::close`].
//! * [`Entrance::servers`] counts a server before it can be looked for, so the end of the job finds it.

pub(super) mod command;

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, watch};
use tokio::time::timeout;

use super::pausable::Pausable;

/// The longest time that a starting server delays a save.
const START_DELAYS_PAUSE: Duration = Duration::from_secs(10);

/// Most bytes that are read of the message of a server that has not started.
const MESSAGE_MAX: u64 = 2 << 10;

/// Makes the command that starts a server, or says why there is none.
pub(super) type Launcher = Box<dyn Fn() -> Result<Command, String> + Send + Sync>;

#[derive(Default)]
enum Door {
    #[default]
    NotYet,
    Open(Launcher),
    Closed,
}

#[derive(Default)]
pub struct Entrance {
    door: watch::Sender<Door>,
    wanted: Notify,
    /// A pause holds it for writing, and a starting server for reading.
    pause: Arc<RwLock<()>>,
    servers: AtomicU64,
}

/// A server that has begun its greeting. It ends its connection when this is dropped.
pub struct SshServer {
    pub input: ChildStdin,
    pub output: BufReader<ChildStdout>,
    /// The server itself, or the engine's client.
    pub process: Child,
}

impl std::fmt::Debug for Entrance {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Entrance").field("servers", &self.servers).finish_non_exhaustive()
    }
}

impl Entrance {
    /// Waits until the job runs, and starts a server. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Why there is none, for the client.
    pub async fn enter(&self) -> Result<SshServer, String> {
        self.wanted.notify_one();
        // The sender is in `self`, so this cannot fail.
        drop(self.door.subscribe().wait_for(|door| !matches!(door, Door::NotYet)).await);
        let unpaused = self.pause.read().await;
        let mut process = self.spawn()?;
        let (Some(input), Some(output)) = (process.stdin.take(), process.stdout.take()) else {
            return Err("the server has no pipes".to_owned());
        };
        let mut output = BufReader::with_capacity(64 << 10, output);
        drop(timeout(START_DELAYS_PAUSE, output.fill_buf()).await);
        drop(unpaused);
        match output.fill_buf().await {
            // Docker prints some of its errors there.
            Ok([b'S', ..]) => Ok(SshServer { input, output, process }),
            _ => Err(last_words(output, process).await),
        }
    }

    fn spawn(&self) -> Result<Child, String> {
        // While it is borrowed, `close` waits.
        let door = self.door.borrow();
        let Door::Open(launcher) = &*door else { return Err("the job has ended".to_owned()) };
        let started = launcher()?.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        self.servers.fetch_add(1, Ordering::SeqCst);
        started.map_err(|error| format!("start the SSH server: {error}"))
    }

    /// Completes when somebody wants to enter.
    pub(super) async fn until_wanted(&self) {
        self.wanted.notified().await;
    }

    pub(super) fn open(&self, launcher: Launcher) {
        self.door.send_replace(Door::Open(launcher));
    }

    /// The servers that run end with the job's other processes.
    pub(super) fn close(&self) {
        self.door.send_replace(Door::Closed);
    }

    /// How many were started.
    pub(super) fn servers(&self) -> u64 {
        self.servers.load(Ordering::SeqCst)
    }
}

async fn last_words(output: BufReader<ChildStdout>, mut process: Child) -> String {
    let mut said = Vec::new();
    if let Some(errors) = process.stderr.take() {
        // What was read until an error or the limit is still the best explanation.
        drop(timeout(START_DELAYS_PAUSE, output.chain(errors).take(MESSAGE_MAX).read_to_end(&mut said)).await);
    }
    format!("the SSH server has not started in the job: {}", String::from_utf8_lossy(&said).trim())
}

/// A job into which no server starts while it is paused. An engine would refuse that, and a command would miss it.
pub(super) struct Guarded<'a, Job> {
    job: &'a mut Job,
    entrance: Option<&'a Entrance>,
    paused: Option<OwnedRwLockWriteGuard<()>>,
}

impl<'a, Job> Guarded<'a, Job> {
    pub fn new(job: &'a mut Job, entrance: Option<&'a Entrance>) -> Self {
        Self { job, entrance, paused: None }
    }
}

impl<Job: Pausable> Pausable for Guarded<'_, Job> {
    async fn pause(&mut self) -> Result<Vec<i32>, String> {
        if let (Some(entrance), None) = (self.entrance, &self.paused) {
            self.paused = Some(Arc::clone(&entrance.pause).write_owned().await);
        }
        self.job.pause().await
    }

    async fn resume(&mut self) {
        self.job.resume().await;
        self.paused = None;
    }
}
