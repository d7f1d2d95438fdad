//! Logs each cause for which a worker gets no jobs once, when it begins.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::causes::is_usual_at_start;
use crate::owner::status::Cause;

/// A worker that has won a job this recently has work, so the jobs that it misses are not logged.
const HAS_WORK_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct ChangeLog {
    blocking: BTreeSet<String>,
    /// The other causes that were logged since `last_win`.
    others: BTreeSet<String>,
    last_win: Option<Instant>,
    was_ready: bool,
}

impl ChangeLog {
    pub fn note_blocking(&mut self, causes: &[Cause], has_just_started: bool) {
        self.was_ready |= !has_just_started || !causes.iter().any(is_usual_at_start);
        let causes: Vec<&Cause> = causes.iter().filter(|cause| self.was_ready || !is_usual_at_start(cause)).collect();
        let before = std::mem::replace(&mut self.blocking, causes.iter().map(|cause| cause.code.clone()).collect());
        for cause in causes.iter().filter(|cause| !before.contains(&cause.code)) {
            warn!(cause = cause.code, detail = cause.detail, "this worker takes no jobs");
        }
        for ended in before.difference(&self.blocking) {
            let outcome = if causes.is_empty() { "takes jobs again" } else { "still takes no jobs" };
            info!(ended, "this worker {outcome}");
        }
    }

    pub fn note_others(&mut self, causes: &[Cause], last_win: Option<Instant>) {
        if std::mem::replace(&mut self.last_win, last_win) != last_win {
            self.others.clear();
        }
        if last_win.is_some_and(|at| at.elapsed() < HAS_WORK_FOR) {
            return;
        }
        for cause in causes {
            if self.others.insert(cause.code.clone()) {
                info!(cause = cause.code, detail = cause.detail, "this worker misses jobs");
            }
        }
    }
}
