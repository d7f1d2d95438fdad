//! One pull of an image, with its progress and its limits.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_base::soft_state::Progress;
use ciro_domain::jobs::container::pull_secs;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::sync::Notify;

use super::engine::{Engine, message_in};
use crate::executor::Attempt;
use crate::executor::progress::ProgressBoard;
use crate::files::job_logs::Stream;
use crate::machine;

/// A pull ends when a disk has less than this free, in bytes.
const FREE_MIN: u64 = 256 << 20;
const FREE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Most bytes that are read of each output of a pull.
const MESSAGES_MAX: u64 = 1 << 20;

/// How long a job whose image is present waits for the registry's first answer. After 429, podman tries for minutes.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);

/// The engines print these once they have the manifest.
const ANSWERED: [&str; 3] = ["Getting image", "Copying", "Pulling"];

pub struct Pull<'a> {
    pub engine: &'a Engine,
    pub work: &'a Attempt,
    pub name: &'a str,
    pub progress: &'a ProgressBoard,
    /// podman downloads into this directory, which is removed with the attempt.
    pub scratch: PathBuf,
}

impl Pull<'_> {
    /// Adds a line to the job's log.
    pub fn say(&self, line: &str) {
        self.work.log.append(Stream::Stderr, format!("ciro-worker: {line}\n").as_bytes());
    }

    pub fn show(&self, step: &str) {
        if let Some(progress) = Progress::new(None, &format!("pulling the image: {step}")) {
            self.progress.report(self.work.key, progress);
        }
    }

    /// Shows each line of the engine as the attempt's progress.
    pub async fn run(&self, is_present: bool) -> Result<(), String> {
        self.say(&format!("pulling {}", self.name));
        let (store, answered) = (self.engine.ready()?.info.store, Notify::new());
        let child = self.engine.command(["pull", self.name]).env("TMPDIR", &self.scratch).spawn();
        let mut child = child.map_err(|error| error.to_string())?;
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or("no output")?;
        let ended = async {
            tokio::join!(child.wait(), self.read_lines(stdout, &answered), self.read_lines(stderr, &answered))
        };
        let secs = pull_secs(u32::try_from(self.work.timeout.as_secs()).unwrap_or(u32::MAX));
        tokio::select! {
            (status, _, messages) = ended => match status.map_err(|error| error.to_string())? {
                status if status.success() => Ok(()),
                status => Err(message_in(&messages).unwrap_or_else(|| status.to_string())),
            },
            Err(_) = tokio::time::timeout(ANSWER_LIMIT, answered.notified()), if is_present => {
                Err(format!("the registry has not sent it within {} s", ANSWER_LIMIT.as_secs()))
            }
            () = until_full(&store) => Err("the engine's disk is full".to_owned()),
            () = until_full(&self.scratch) => Err("the worker's disk is full".to_owned()),
            () = tokio::time::sleep(Duration::from_secs(secs.into())) => Err(format!("not complete after {secs} s")),
        }
    }

    async fn read_lines(&self, output: impl tokio::io::AsyncRead + Unpin, answered: &Notify) -> String {
        let (mut lines, mut all) = (BufReader::new(output.take(MESSAGES_MAX)).lines(), String::new());
        while let Ok(Some(line)) = lines.next_line().await {
            self.show(&line);
            if ANSWERED.iter().any(|words| line.contains(words)) {
                answered.notify_one();
            }
            all.extend([&line, "\n"]);
        }
        all
    }
}

pub async fn until_full(directory: &Path) {
    while machine::free_bytes(directory).is_none_or(|free| free >= FREE_MIN) {
        tokio::time::sleep(FREE_CHECK_INTERVAL).await;
    }
}
