//! Waits for the output of a command that has exited with success, while processes that it started still run.
//!
//! There are two kinds of such processes. A *filter* reads from a pipe, as `tee` does after `exec > >(tee log)`: it
//! has data of the result, and ends by itself at the end of its input. Every other process is a *helper*, such as a
//! server that the command has used. A helper often has the output open without ever writing to it.
//!
//! The wait goes on while the result grows or a filter works. After [`QUIET`] without either, idle helpers are ended,
//! which also ends the input of filters. The result counts only if nothing that may still have a part of it is ended:
//! no filter, no helper that computes or has the output file open, and nothing after the result has grown late.

use std::path::PathBuf;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use tokio::time::{sleep, timeout};

use super::job_processes::{JobProcesses, is_same};
use super::pipes::PipeState;
use super::procfs::{self, Stat};

/// How long a run may be without progress after its command has exited.
pub(super) const QUIET: Duration = Duration::from_secs(5);

/// Samples of the processes within [`QUIET`].
const SAMPLES: u32 = 50;

/// Filters and helpers work if they do so in this many samples. Fewer are a timer, such as a loop that prints the load.
const FILTER_SAMPLES: u32 = SAMPLES / 5;
const HELPER_SAMPLES: u32 = SAMPLES / 2;

/// In the first samples, the result may still grow by what the command itself wrote.
const SAMPLES_TO_DRAIN: u32 = SAMPLES / 5;

/// Processes that the command left behind, and what they can write to.
pub(super) struct Background<'a> {
    pub processes: &'a mut JobProcesses,
    pub stdout: &'a PipeState,
    /// The file or directory with the result, and the path by which the job knows it. `None`: the result is standard
    /// output.
    pub file: Option<(PathBuf, PathBuf)>,
    /// The inode of the pipe with the job's input. To have inherited it does not make a process a filter.
    pub input_pipe: Option<u64>,
    pub grace: Duration,
}

/// Why the result may be incomplete.
pub(super) type Incomplete = &'static str;

/// One process in one sample.
struct Seen {
    stat: Stat,
    is_filter: bool,
    has_file: bool,
    is_working: bool,
}

/// The summary of the samples within one [`QUIET`].
#[derive(Default)]
struct Period {
    has_grown: bool,
    /// Samples in which a filter worked, or the worker stored output.
    filters_working: u32,
    helpers_working: u32,
    last: Vec<Seen>,
}

impl Background<'_> {
    /// Returns when the result is complete. Only the job's timeout limits the wait for a result that keeps growing.
    pub async fn wait(mut self) -> Result<(), Incomplete> {
        let (mut has_grown_late, mut are_helpers_ended, mut ignored) = (false, false, SAMPLES_TO_DRAIN);
        while let Some(period) = self.watch(std::mem::take(&mut ignored)).await {
            has_grown_late |= period.has_grown;
            if period.has_grown || period.filters_working >= FILTER_SAMPLES {
                continue;
            }
            let helpers: Vec<&Seen> = period.last.iter().filter(|seen| !seen.is_filter).collect();
            if has_grown_late {
                return Err("wrote to the output, and did not end");
            } else if period.helpers_working >= HELPER_SAMPLES {
                return Err("was still working");
            } else if are_helpers_ended || helpers.is_empty() || helpers.iter().any(|helper| helper.has_file) {
                return Err("kept the output open");
            }
            self.processes.end(&helpers.iter().map(|helper| helper.stat).collect::<Vec<_>>(), self.grace).await;
            (are_helpers_ended, ignored) = (true, SAMPLES_TO_DRAIN);
        }
        Ok(())
    }

    /// Samples for [`QUIET`]. `None` as soon as the result is complete. Growth in the first `ignored` samples is not
    /// counted.
    async fn watch(&mut self, ignored: u32) -> Option<Period> {
        let (mut period, mut size) = (Period::default(), 0);
        for sample in 0..SAMPLES {
            let is_closed = timeout(QUIET / SAMPLES, self.stdout.until_closed()).await.is_ok();
            if is_closed && self.file.is_none() {
                return None;
            }
            let seen = self.sample(&period.last).await;
            if is_closed && !seen.iter().any(|seen| seen.is_filter || seen.has_file || seen.is_working) {
                return None;
            }
            let works = |is_filter| seen.iter().any(|seen| seen.is_filter == is_filter && seen.is_working);
            period.filters_working += u32::from(works(true) || self.stdout.is_being_stored());
            period.helpers_working += u32::from(works(false));
            let before = std::mem::replace(&mut size, self.result_size().await);
            period.has_grown |= sample > ignored && size != before;
            period.last = seen;
            if is_closed {
                sleep(QUIET / SAMPLES).await;
            }
        }
        Some(period)
    }

    async fn sample(&mut self, before: &[Seen]) -> Vec<Seen> {
        let live = self.processes.scan_without_guests().await;
        if live.is_empty() {
            return Vec::new();
        }
        let (before, file, input) =
            (before.iter().map(|seen| seen.stat).collect::<Vec<_>>(), self.file.clone(), self.input_pipe);
        let look = move |stat: Stat| Seen {
            stat,
            is_filter: procfs::input_pipe(stat.pid).is_some_and(|pipe| Some(pipe) != input),
            has_file: file.as_ref().is_some_and(|(_, seen)| procfs::has_open(stat.pid, seen)),
            // The state is that of the first thread, and the time that of all.
            is_working: stat.is_runnable
                || before.iter().any(|old| is_same(old, &stat) && old.cpu_ticks < stat.cpu_ticks),
        };
        match Tasks::new().spawn_blocking(move || live.into_iter().map(look).collect()).await {
            Ok(seen) => seen,
            // The worker exits. No answer is better than one that makes the result count.
            Err(_) => std::future::pending().await,
        }
    }

    async fn result_size(&self) -> u64 {
        match &self.file {
            Some((file, _)) => tokio::fs::symlink_metadata(file).await.map_or(0, |metadata| metadata.len()),
            None => self.stdout.bytes(),
        }
    }
}
