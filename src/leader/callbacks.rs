//! Callbacks: HTTP requests that tell clients that their jobs have ended.
//!
//! When a job with a callback URL ends, the same `apply` stores a notice in the replicated state
//! ([`ciro_domain::jobs::callback`]). This duty posts the notices and records the outcomes. A notice is
//! removed when its receiver accepts it (2xx), or when it is given up: it is too old and was tried
//! in vain, the receiver is gone (410), its address is forbidden, or too many notices wait.
//!
//! Delivery is at least once: if a leader dies between the receiver's answer and the commit of the
//! outcome, its successor posts the notice again with the same event id. The order is not
//! guaranteed.
//!
//! Slow, unreachable or hostile receivers do not delay others: see [`retry_schedule`].

mod body;
mod post;
mod retry_schedule;
#[cfg(test)]
mod tests;
mod text;

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::telemetry::metrics;
use ciro_domain::jobs::callback::{CallbackOutcome, PendingCallback};
use ciro_domain::{Command, Timestamp};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::{RETRY_DELAY, TermContext};

pub use body::Key;
pub use ciro_base::egress::{Authority, AuthorityError, further_authorities};
pub use post::{Callbacks, Settings};
use retry_schedule::{Answer, RetrySchedule};

/// Interval between searches for notices that are too old or were removed.
const SWEEP: Duration = Duration::from_secs(1);

/// Notices that are read before the task yields.
const YIELD_AFTER: usize = 256;

/// Most outcomes that are not yet recorded. Beyond it nothing is posted.
const REPORTS_MAX: usize = 1_024;

/// Surplus of scheduled over stored notices at which the removed ones are looked up.
const GONE_MAX: usize = 64;

/// An attempt to post a notice that has ended.
struct CompletedAttempt {
    notice: Arc<PendingCallback>,
    answer: Answer,
    why: String,
}

type AttemptsInFlight = FuturesUnordered<BoxFuture<'static, CompletedAttempt>>;

struct Caller {
    term: TermContext,
    callbacks: Callbacks,
    /// Shared with the API, which only reads it.
    plan: Arc<Mutex<RetrySchedule>>,
    /// Outcomes for the next commit.
    outcomes: Vec<(u64, CallbackOutcome)>,
    /// The commit under way, and the number of its outcomes.
    report: Option<BoxFuture<'static, ()>>,
    reported: usize,
    swept: Option<Instant>,
    /// Notices that were displaced by others since `swept`.
    displaced: usize,
}

/// Runs as long as the term lasts; may be dropped at any await.
pub(super) async fn run(term: TermContext) {
    let Some(callbacks) = term.context.callbacks.clone() else { return };
    let (plan, outcomes) = (callbacks.new_schedule(), Vec::new());
    Caller { term, callbacks, plan, outcomes, report: None, reported: 0, swept: None, displaced: 0 }.run().await;
}

impl Caller {
    async fn run(&mut self) {
        let mut applied = self.term.context.client.applied();
        let mut flights = AttemptsInFlight::new();
        loop {
            applied.borrow_and_update();
            self.take_in().await;
            self.sweep();
            self.launch(&flights);
            self.report();
            let wakes_in = self.wakes_in();
            tokio::select! {
                Some(landed) = flights.next(), if !flights.is_empty() => self.landed(&landed),
                () = ended(&mut self.report) => self.reported = 0,
                () = tokio::time::sleep(wakes_in) => {}
                changed = applied.changed() => if changed.is_err() { return pending().await },
            }
        }
    }

    /// Schedules the notices that were added since the last call.
    async fn take_in(&mut self) {
        loop {
            let seen = self.plan.lock().seen();
            let look = |notice: &Arc<PendingCallback>| (notice.event, notice.receiver().to_owned(), notice.ended_at);
            let client = &self.term.context.client;
            let left: Vec<(u64, String, Timestamp)> =
                client.read(|state| state.callbacks().after(seen).take(YIELD_AFTER).map(look).collect());
            let now = clock::instant();
            for (event, receiver, ended_at) in &left {
                self.plan.lock().add(*event, receiver, *ended_at, now);
            }
            if left.len() < YIELD_AFTER {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Gives up notices that are too old, and forgets removed ones.
    fn sweep(&mut self) {
        let room = self.unreported() < REPORTS_MAX;
        if self.swept.is_some_and(|swept| swept.elapsed() < SWEEP) || !room {
            return;
        }
        self.swept = Some(clock::instant());
        let client = &self.term.context.client;
        let max_age = u64::try_from(self.callbacks.settings.max_age.as_millis()).unwrap_or(u64::MAX);
        let oldest = Timestamp(client.log_now().0.saturating_sub(max_age));
        let expired = self.plan.lock().expired(oldest);
        if let Some((event, CallbackOutcome::GivenUp { code, .. })) = expired.first() {
            warn!(event, code = &**code, notices = expired.len(), "callbacks given up: too old");
            metrics::callbacks("given_up", expired.len());
        }
        self.outcomes.extend(expired);
        let waiting = client.read(|state| state.callbacks().len());
        if self.plan.lock().len() > waiting + GONE_MAX {
            let view = client.view();
            self.displaced += self.plan.lock().retain(|event| view.callbacks().notice(event).is_some());
        }
        if self.displaced > 0 {
            warn!(notices = self.displaced, waiting, "callbacks given up: too many wait");
            metrics::callbacks("displaced", std::mem::take(&mut self.displaced));
        }
    }

    /// Posts the notices that are due, as far as there are slots.
    fn launch(&mut self, flights: &AttemptsInFlight) {
        while self.unreported() < REPORTS_MAX {
            let Some(event) = self.plan.lock().next(clock::instant()) else { return };
            let Some(notice) = self.term.context.client.read(|state| state.callbacks().notice(event).cloned()) else {
                // Displaced by other notices.
                self.plan.lock().forget(event);
                self.displaced += 1;
                continue;
            };
            let (health, is_new) = {
                let plan = self.plan.lock();
                (plan.health(notice.receiver()), plan.is_new(notice.receiver()))
            };
            let callbacks = self.callbacks.clone();
            flights.push(Box::pin(async move {
                let (answer, why) = callbacks.post(&notice, health, is_new).await;
                CompletedAttempt { notice, answer, why }
            }));
        }
    }

    fn landed(&mut self, landed: &CompletedAttempt) {
        let CompletedAttempt { notice, answer, why } = landed;
        let before = self.plan.lock().silences(notice.receiver());
        let called = self.plan.lock().landed(notice.event, answer, clock::instant(), rand::random());
        let (job, event, receiver) = (notice.job, notice.event, notice.receiver());
        match (answer, &called) {
            (Answer::Taken, _) => {
                debug!(%job, event, receiver, "callback delivered");
                let took = self.term.context.client.log_now().since(notice.ended_at);
                metrics::callback_took(Duration::from_millis(took));
                metrics::callbacks("delivered", 1);
            }
            (_, Some(_)) => {
                warn!(%job, event, receiver, why, "callback given up");
                metrics::callbacks("given_up", 1);
            }
            (Answer::Silent { .. }, None) if before == 0 => {
                warn!(%job, event, receiver, why, "receiver of callbacks does not answer, will be retried");
                metrics::callbacks("retried", 1);
            }
            // Rarer and rarer, because a receiver may refuse every callback.
            (Answer::Refused { .. }, None) if self.plan.lock().refusals(receiver).is_power_of_two() => {
                warn!(%job, event, receiver, why, "callback refused by the receiver, will be retried");
                metrics::callbacks("retried", 1);
            }
            _ => {
                debug!(%job, event, receiver, why, "callback not delivered, will be retried");
                metrics::callbacks("retried", 1);
            }
        }
        if before > 0 && matches!(answer, Answer::Taken | Answer::Refused { .. }) {
            info!(receiver, "receiver of callbacks answers again");
        }
        self.outcomes.extend(called.map(|called| (event, called)));
    }

    /// Starts to commit the outcomes, unless a commit is under way.
    fn report(&mut self) {
        if self.report.is_some() || self.outcomes.is_empty() {
            return;
        }
        self.reported = self.outcomes.len();
        let told = self.outcomes.drain(..);
        let commands: Vec<Command> = told.map(|(event, called)| Command::CalledBack { event, called }).collect();
        let term = self.term.clone();
        self.report = Some(Box::pin(async move {
            // Recording an outcome twice changes nothing.
            while let Err(error) = term.record("callbacks", commands.clone()).await {
                debug!(%error, "outcomes of callbacks not recorded, will be retried");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }));
    }

    fn unreported(&self) -> usize {
        self.outcomes.len() + self.reported
    }

    fn wakes_in(&self) -> Duration {
        let next = self.plan.lock().wakes_at().map_or(SWEEP, |at| at.saturating_duration_since(clock::instant()));
        // A notice that is due but has no slot waits until an attempt or a commit ends.
        if next.is_zero() { RETRY_DELAY } else { next.min(SWEEP) }
    }
}

/// Completes when the commit under way has ended. Cancel-safe.
async fn ended(report: &mut Option<BoxFuture<'static, ()>>) {
    match report {
        Some(under_way) => under_way.await,
        None => pending().await,
    }
    *report = None;
}
