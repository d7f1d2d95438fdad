//! Writes log lines to standard error, on a separate thread.
//!
//! Logging neither blocks nor fails. Lines wait in memory for a slow reader, up to [`WAITING_MAX`]
//! bytes. Further lines are lost, and so are those that can not be written because the reader has
//! gone or the disk is full. [`lost`] counts them, and the log reports the count as soon as it can
//! be written again.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::tasks::Tasks;

/// Limits for lines that wait for standard error: bytes, and number of lines.
const WAITING_MAX: usize = 8 << 20;
const LINES_MAX: usize = 1 << 15;

/// How long the end of the process waits for the last lines.
const LAST_LINES: Duration = Duration::from_secs(1);

/// See [`lost`].
static LOST: AtomicU64 = AtomicU64::new(0);

/// The log of the process, for [`flush`].
static LOG: OnceLock<Log> = OnceLock::new();

enum Message {
    Line(Vec<u8>),
    /// Answered when all lines before it are written.
    Flush(SyncSender<()>),
}

/// A writer for one or more whole lines. All clones write to the same log.
#[derive(Clone)]
pub(super) struct Log {
    queue: SyncSender<Message>,
    waiting: Arc<AtomicUsize>,
}

/// Log lines that were lost since the process started.
pub fn lost() -> u64 {
    LOST.load(Ordering::Relaxed)
}

/// Waits until the lines so far are written, a second at most.
pub fn flush() {
    let Some(log) = LOG.get() else { return };
    let (done, written) = sync_channel(1);
    // If the queue is full, nobody reads the log, and waiting is useless.
    if log.queue.try_send(Message::Flush(done)).is_ok() {
        let _ = written.recv_timeout(LAST_LINES);
    }
}

/// Starts the thread that writes to standard error.
pub(super) fn start() -> io::Result<Log> {
    let log = writing_to(io::stderr())?;
    Ok(LOG.get_or_init(|| log).clone())
}

fn writing_to(out: impl Write + Send + 'static) -> io::Result<Log> {
    let (queue, lines) = sync_channel(LINES_MAX);
    let waiting = Arc::new(AtomicUsize::new(0));
    let log = Log { queue, waiting: waiting.clone() };
    Tasks::thread("log", move || write_lines(&lines, &waiting, out))?;
    Ok(log)
}

fn write_lines(lines: &Receiver<Message>, waiting: &AtomicUsize, mut out: impl Write) {
    let (mut told, mut torn) = (0, false);
    for message in lines {
        let line = match message {
            Message::Line(line) => line,
            Message::Flush(done) => {
                let _ = done.send(());
                continue;
            }
        };
        waiting.fetch_sub(line.len(), Ordering::Relaxed);
        // A part of the last line may have been written.
        let written = if torn { out.write_all(b"\n") } else { Ok(()) }.and_then(|()| out.write_all(&line));
        torn = written.is_err();
        if torn {
            LOST.fetch_add(1, Ordering::Relaxed);
        } else if lost() > told {
            told = lost();
            tracing::warn!(lines = told, "log lines were lost, because standard error was full, slow or closed");
        }
    }
}

impl Write for Log {
    /// Queues all of `line`, or counts it as lost.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let fits = self.waiting.fetch_add(line.len(), Ordering::Relaxed) + line.len() <= WAITING_MAX;
        if !fits || self.queue.try_send(Message::Line(line.to_vec())).is_err() {
            self.waiting.fetch_sub(line.len(), Ordering::Relaxed);
            LOST.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use super::*;

    /// An output that can block or fail.
    #[derive(Clone, Default)]
    struct Reader(Arc<(Mutex<State>, Condvar)>);

    #[derive(Default)]
    struct State {
        text: Vec<u8>,
        sleeps: bool,
        gone: bool,
    }

    impl Reader {
        fn set(&self, change: impl FnOnce(&mut State)) {
            change(&mut self.0.0.lock().unwrap());
            self.0.1.notify_all();
        }

        fn wait_for(&self, text: &str) {
            let has = |state: &mut State| !String::from_utf8_lossy(&state.text).contains(text);
            drop(self.0.1.wait_while(self.0.0.lock().unwrap(), has).unwrap());
        }
    }

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut state = self.0.1.wait_while(self.0.0.lock().unwrap(), |state| state.sleeps).unwrap();
            if state.gone {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            state.text.extend(bytes);
            self.0.1.notify_all();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stuck_or_closed_reader_only_loses_lines() {
        let reader = Reader::default();
        let mut log = writing_to(reader.clone()).unwrap();
        log.write_all(b"first\n").unwrap();
        reader.wait_for("first\n");

        reader.set(|state| state.sleeps = true);
        let (before, line) = (lost(), vec![b'x'; 1 << 20]);
        for _ in 0..20 {
            log.write_all(&line).unwrap();
        }
        assert!(lost() >= before + 11, "8 MiB wait, and one line is being written: {}", lost() - before);

        reader.set(|state| (state.sleeps, state.gone) = (false, true));
        let before = lost();
        log.write_all(b"unheard\n").unwrap();
        while lost() < before + 1 || log.waiting.load(Ordering::Relaxed) > 0 {
            std::thread::yield_now();
        }

        reader.set(|state| state.gone = false);
        log.write_all(b"last\n").unwrap();
        reader.wait_for("\nlast\n");
        assert!(!String::from_utf8_lossy(&reader.0.0.lock().unwrap().text).contains("unheard"));
    }
}
