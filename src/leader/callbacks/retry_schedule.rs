//! The schedule of callback attempts.
//!
//! Each receiver (host and port) has its own queue, with a few attempts at a time. A notice that is
//! not accepted is retried with exponential back-off. A receiver that does not answer at all gets
//! one attempt at a time, and less often, until it answers anything: so one failing path does not
//! slow down its host.
//!
//! Slots for attempts are limited, and a receiver that hangs occupies one for long. So receivers
//! that have answered, new ones, and those that do not answer have separate slots and DNS
//! resolvers: whatever receivers clients name, those that answer are served. If one port of a host
//! does not answer, new receivers on that host count as silent too, until one of them answers.
//!
//! Nothing here is replicated: a new leader tries all waiting notices at once.
//!
//! Invariants:
//!
//! * A notice is either in its queue's `due` or in flight, never both.
//! * A queue is in `ready` exactly if it has a free slot and a waiting notice, due or not.
//! * Notices are ordered by the end of their jobs: [`RetrySchedule::expired`] looks at the oldest
//!   only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::soft_state::CallbackTries;
use ciro_domain::Timestamp;
use ciro_domain::jobs::callback::CallbackOutcome;

/// Concurrent attempts for one receiver while it answers.
const PER_RECEIVER: usize = 8;

/// Concurrent attempts by health of their receivers: those that answer, new ones, those that do not answer.
const AT_ONCE: [usize; 3] = [96, 64, 32];

/// Back-off of a notice: exponential from the first to the longest pause, with up to 50 % jitter.
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Longest pause for a receiver that does not answer.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// Attempts for a notice, or silences of its receiver, before it is given up for its age: a jump of the clock alone
/// must not do that.
const TRIES_MIN: u32 = 3;

/// Receivers that are remembered without a notice because they have answered.
const KNOWN_MAX: usize = 4_096;

/// Silent hosts that are remembered. Beyond it all are forgotten and detected again.
const UNRESPONSIVE_MAX: usize = 4_096;

/// Most notices that are given up in one step.
const EXPIRED_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReceiverHealth {
    Answers = 0,
    New = 1,
    Silent = 2,
}

/// Outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Taken,
    /// The receiver answered with an error, and perhaps a time to retry.
    Refused {
        code: String,
        after: Option<Duration>,
    },
    /// No connection, or no answer in time.
    Silent {
        code: &'static str,
    },
    /// Retrying is useless.
    Never {
        code: &'static str,
    },
}

#[derive(Debug)]
struct Item {
    receiver: Arc<str>,
    ended_at: Timestamp,
    tries: u32,
    due: Instant,
    code: Option<String>,
    /// While an attempt is in flight: the health under which it holds its slot.
    in_flight_as: Option<ReceiverHealth>,
}

impl Item {
    /// Code of the last error of the notice; before its first attempt, that of its receiver if that does not answer.
    fn error<'a>(&'a self, queue: &'a ReceiverQueue) -> Option<&'a str> {
        self.code.as_deref().or(queue.code)
    }
}

#[derive(Debug, Default)]
struct ReceiverQueue {
    due: BTreeSet<(Instant, u64)>,
    in_flight: usize,
    answered: bool,
    /// Silences in a row, and the error code of the last one.
    silences: u32,
    /// Refused attempts so far.
    refusals: u32,
    code: Option<&'static str>,
    not_before: Option<Instant>,
    /// Its entry in `ready`.
    listed: Option<(ReceiverHealth, Instant)>,
}

impl ReceiverQueue {
    /// `unresponsive`: the receiver's host does not answer.
    fn health(&self, unresponsive: bool) -> ReceiverHealth {
        match self {
            Self { silences: 1.., .. } => ReceiverHealth::Silent,
            Self { answered: true, .. } => ReceiverHealth::Answers,
            _ if unresponsive => ReceiverHealth::Silent,
            _ => ReceiverHealth::New,
        }
    }

    /// When its next attempt may begin; `None`: no notice waits, or no slot is free.
    fn next(&self) -> Option<Instant> {
        let room = if self.silences > 0 { 1 } else { PER_RECEIVER };
        let (first, _) = self.due.first().filter(|_| self.in_flight < room)?;
        Some(self.not_before.map_or(*first, |pause| pause.max(*first)))
    }
}

#[derive(Debug, Default)]
pub(super) struct RetrySchedule {
    items: BTreeMap<u64, Item>,
    queues: BTreeMap<Arc<str>, ReceiverQueue>,
    ready: [BTreeSet<(Instant, Arc<str>)>; 3],
    in_flight: [usize; 3],
    /// Hosts with a port that did not answer, and none that has answered since.
    unresponsive: BTreeSet<Box<str>>,
    /// Number of queues without notices.
    idle: usize,
    seen: u64,
}

impl RetrySchedule {
    /// The newest notice that was ever added.
    pub fn seen(&self) -> u64 {
        self.seen
    }

    /// Notices that wait or are in flight.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn add(&mut self, event: u64, receiver: &str, ended_at: Timestamp, now: Instant) {
        self.seen = self.seen.max(event);
        let known = self.queues.get_key_value(receiver).map(|(known, _)| Arc::clone(known));
        let receiver = known.unwrap_or_else(|| Arc::from(receiver));
        let item =
            Item { receiver: Arc::clone(&receiver), ended_at, tries: 0, due: now, code: None, in_flight_as: None };
        if self.items.insert(event, item).is_some() {
            return;
        }
        let queue = self.queues.entry(Arc::clone(&receiver)).or_default();
        if queue.answered && queue.due.is_empty() && queue.in_flight == 0 {
            self.idle -= 1;
        }
        queue.due.insert((now, event));
        self.list(&receiver);
    }

    /// Begins an attempt, if a notice is due and a slot is free.
    pub fn next(&mut self, now: Instant) -> Option<u64> {
        for health in [ReceiverHealth::Answers, ReceiverHealth::New, ReceiverHealth::Silent] {
            let class = health as usize;
            if self.in_flight[class] >= AT_ONCE[class] {
                continue;
            }
            let Some(receiver) = self.first(health, now) else { continue };
            let queue = self.queues.get_mut(&receiver)?;
            let (_, event) = queue.due.pop_first()?;
            queue.in_flight += 1;
            self.in_flight[class] += 1;
            if let Some(item) = self.items.get_mut(&event) {
                item.tries = item.tries.saturating_add(1);
                item.in_flight_as = Some(health);
            }
            self.list(&receiver);
            return Some(event);
        }
        None
    }

    /// The next receiver with this health. Its health may have changed since it was listed, by answers of its host.
    fn first(&mut self, health: ReceiverHealth, now: Instant) -> Option<Arc<str>> {
        loop {
            let (_, receiver) = self.ready[health as usize].first().filter(|(at, _)| *at <= now).cloned()?;
            if self.queues.get(&receiver)?.health(self.unresponsive.contains(host(&receiver))) == health {
                return Some(receiver);
            }
            self.list(&receiver);
        }
    }

    /// Whether nothing is known of a receiver yet.
    pub fn is_new(&self, receiver: &str) -> bool {
        self.queues.get(receiver).is_none_or(|queue| queue.health(false) == ReceiverHealth::New)
    }

    /// When the next notice is due for which there is a slot.
    pub fn wakes_at(&self) -> Option<Instant> {
        let open = |class: &usize| self.in_flight[*class] < AT_ONCE[*class];
        (0..3).filter(open).filter_map(|class| self.ready[class].first().map(|(at, _)| *at)).min()
    }

    /// Records the outcome of an attempt. `chance`: from 0 to 1, for the jitter. Returns what to report if it was the
    /// last one.
    pub fn landed(&mut self, event: u64, answer: &Answer, now: Instant, chance: f64) -> Option<CallbackOutcome> {
        let item = self.items.get_mut(&event)?;
        if let Some(health) = item.in_flight_as.take() {
            self.in_flight[health as usize] -= 1;
        }
        let (receiver, tries) = (Arc::clone(&item.receiver), item.tries);
        if let Some(queue) = self.queues.get_mut(&receiver) {
            queue.in_flight -= 1;
            queue.heard(answer, now);
        }
        self.note_host(host(&receiver), answer);
        let called = match answer {
            Answer::Taken => Some(CallbackOutcome::Delivered { tries }),
            Answer::Never { code } => Some(CallbackOutcome::GivenUp { tries, code: (*code).into() }),
            Answer::Refused { code, after } => self.retry(event, code.clone(), *after, now, chance),
            Answer::Silent { code } => self.retry(event, (*code).to_owned(), None, now, chance),
        };
        if called.is_some() {
            self.items.remove(&event);
        }
        self.list(&receiver);
        called
    }

    fn note_host(&mut self, host: &str, answer: &Answer) {
        match answer {
            Answer::Taken | Answer::Refused { .. } => {
                self.unresponsive.remove(host);
            }
            Answer::Silent { .. } => {
                if self.unresponsive.len() >= UNRESPONSIVE_MAX {
                    self.unresponsive.clear();
                }
                self.unresponsive.insert(host.into());
            }
            Answer::Never { .. } => {}
        }
    }

    fn retry(
        &mut self,
        event: u64,
        code: String,
        after: Option<Duration>,
        now: Instant,
        chance: f64,
    ) -> Option<CallbackOutcome> {
        let item = self.items.get_mut(&event)?;
        item.due = now + back_off(item.tries, chance).max(asked(after));
        item.code = Some(code);
        self.queues.get_mut(&item.receiver)?.due.insert((item.due, event));
        None
    }

    /// Forgets a notice that must not be posted any more.
    pub fn forget(&mut self, event: u64) {
        let Some(item) = self.items.remove(&event) else { return };
        if let Some(queue) = self.queues.get_mut(&item.receiver) {
            queue.due.remove(&(item.due, event));
            if let Some(health) = item.in_flight_as {
                queue.in_flight -= 1;
                self.in_flight[health as usize] -= 1;
            }
        }
        self.list(&item.receiver);
    }

    /// Forgets waiting notices that are not `wanted`. Returns how many.
    pub fn retain(&mut self, wanted: impl Fn(u64) -> bool) -> usize {
        let waiting = self.items.iter().filter(|(_, item)| item.in_flight_as.is_none());
        let gone: Vec<u64> = waiting.map(|(event, _)| *event).filter(|event| !wanted(*event)).collect();
        gone.iter().for_each(|event| self.forget(*event));
        gone.len()
    }

    /// Removes and returns notices of jobs that ended before `oldest` and that were tried in vain.
    pub fn expired(&mut self, oldest: Timestamp) -> Vec<(u64, CallbackOutcome)> {
        let old = self.items.iter().take_while(|(_, item)| item.ended_at < oldest);
        let vain = old.filter_map(|(event, item)| {
            let queue = self.queues.get(&item.receiver)?;
            let hopeless = item.in_flight_as.is_none() && item.tries.max(queue.silences) >= TRIES_MIN;
            let code = item.error(queue).unwrap_or("unreachable");
            hopeless.then(|| (*event, CallbackOutcome::GivenUp { tries: item.tries, code: code.into() }))
        });
        let expired: Vec<(u64, CallbackOutcome)> = vain.take(EXPIRED_MAX).collect();
        expired.iter().for_each(|(event, _)| self.forget(*event));
        expired
    }

    /// The attempts of a notice that have ended, and the last error. `None`: the notice does not wait.
    pub fn tries(&self, event: u64) -> Option<CallbackTries> {
        let item = self.items.get(&event)?;
        let error = item.error(self.queues.get(&item.receiver)?).map(str::to_owned);
        Some(CallbackTries { tries: item.tries.saturating_sub(u32::from(item.in_flight_as.is_some())), error })
    }

    pub fn health(&self, receiver: &str) -> ReceiverHealth {
        let unresponsive = self.unresponsive.contains(host(receiver));
        self.queues.get(receiver).map_or(ReceiverHealth::New, |queue| queue.health(unresponsive))
    }

    /// Silences in a row of a receiver.
    pub fn silences(&self, receiver: &str) -> u32 {
        self.queues.get(receiver).map_or(0, |queue| queue.silences)
    }

    /// Attempts that a receiver has refused.
    pub fn refusals(&self, receiver: &str) -> u32 {
        self.queues.get(receiver).map_or(0, |queue| queue.refusals)
    }

    /// Updates a queue's entry in `ready`, and removes the queue if it is not needed any more.
    fn list(&mut self, receiver: &Arc<str>) {
        let unresponsive = self.unresponsive.contains(host(receiver));
        let Some(queue) = self.queues.get_mut(receiver) else { return };
        if let Some((health, at)) = queue.listed.take() {
            self.ready[health as usize].remove(&(at, Arc::clone(receiver)));
        }
        if let Some(at) = queue.next() {
            let health = queue.health(unresponsive);
            queue.listed = Some((health, at));
            self.ready[health as usize].insert((at, Arc::clone(receiver)));
        }
        if !queue.due.is_empty() || queue.in_flight > 0 {
            return;
        }
        if queue.answered && self.idle < KNOWN_MAX {
            self.idle += 1;
        } else {
            self.queues.remove(receiver);
        }
    }
}

impl ReceiverQueue {
    fn heard(&mut self, answer: &Answer, now: Instant) {
        match answer {
            Answer::Taken => (self.answered, self.silences, self.code, self.not_before) = (true, 0, None, None),
            // A Retry-After for one notice applies to the whole receiver.
            Answer::Refused { after, .. } => {
                let not_before = after.map(|_| now + asked(*after));
                self.refusals = self.refusals.saturating_add(1);
                (self.answered, self.silences, self.code, self.not_before) = (true, 0, None, not_before);
            }
            Answer::Silent { code } => {
                self.code = Some(code);
                // Concurrent attempts count as one silence.
                if self.not_before.is_none_or(|pause| pause <= now) {
                    self.silences = self.silences.saturating_add(1);
                    self.not_before = Some(now + doubled(self.silences).min(SILENT_MAX));
                }
            }
            Answer::Never { .. } => {}
        }
    }
}

/// A receiver without its port.
fn host(receiver: &str) -> &str {
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    receiver.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(receiver, |(host, _)| host)
}

/// How long a notice waits after this many failed attempts.
fn back_off(tries: u32, chance: f64) -> Duration {
    doubled(tries).min(BACKOFF_MAX).mul_f64(0.5 + chance.clamp(0.0, 1.0) / 2.0)
}

/// The pause that a receiver asks for, limited to the longest back-off.
fn asked(after: Option<Duration>) -> Duration {
    after.unwrap_or_default().min(BACKOFF_MAX)
}

fn doubled(times: u32) -> Duration {
    BACKOFF_FIRST.saturating_mul(1 << times.saturating_sub(1).min(16))
}

#[cfg(test)]
mod tests;
