//! A recorded history of requests, and checks whether one replicated log explains it.
//!
//! Clients record when each operation began and ended, by the monotonic clock of the test process. After a run,
//! [`check_all`] checks:
//!
//! * [`linearizability`]: for each job, writes and linearizable reads have one order that respects real time and the
//!   states of a job ([`model`]). An operation with an unknown outcome may take effect at any time after its begin, or
//!   never. A refused one has no effect.
//! * [`order`]: reads at the same log index show the same, a job only moves forward with the index, and no linearizable
//!   read is at a lower index than an earlier answer to any client.
//! * [`sessions`]: a client that sends its session to every node reads its own writes and nothing older than it read
//!   before.
//! * [`nodes`]: while a node's process runs, its applied index and term never go back, and it never reports its state
//!   as fresher than it is. No node reports an internal error.
//!
//! Jobs are independent of each other, so each is checked separately. Deliberately absent: any knowledge of the faults.

pub mod linearizability;
pub mod model;
pub mod nodes;
pub mod order;
pub mod sessions;
pub mod tests;

use std::collections::BTreeMap;
use std::fmt;

use model::{Answer, Call, Observed, Phase};

/// Microseconds since the history began.
pub type Micros = u64;

/// The end of an operation whose outcome is unknown.
pub const NEVER: Micros = Micros::MAX;

/// The consistency that a request asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// A write, or a read that includes everything that was committed before it began.
    Linearizable,
    /// The same guarantee, from a leader that relies on its lease.
    Lease,
    /// Includes everything that the session has seen.
    Session,
    /// The node's own state, possibly old.
    Stale,
}

impl Consistency {
    /// Whether the answer must include everything that was committed before the request.
    pub fn is_strict(self) -> bool {
        matches!(self, Self::Linearizable | Self::Lease)
    }
}

/// What one request did to one job, or showed of it.
#[derive(Clone, Debug)]
pub struct Op {
    /// The index of its request in [`History::requests`].
    pub request: usize,
    pub key: usize,
    pub call: Call,
    pub answer: Answer,
    /// The log index of the state that was read, if the answer has it.
    pub index: Option<u64>,
    /// The log index of the job's submission, according to the answer.
    pub submitted: Option<u64>,
    /// For a write: the job in its answer, read on that node after it had applied the write.
    pub body: Option<Observed>,
}

/// One request and the headers of its answer.
#[derive(Clone, Debug)]
pub struct Request {
    pub session: usize,
    pub node: usize,
    /// The number of the node's process, if it was the same before and after the request.
    pub incarnation: Option<u64>,
    pub consistency: Consistency,
    pub start: Micros,
    pub end: Micros,
    /// `X-Ciro-Applied-Index`.
    pub applied: Option<u64>,
    /// `X-Ciro-Term`.
    pub term: Option<u64>,
    /// `X-Ciro-Staleness-Ms`.
    pub staleness: Option<u64>,
    /// HTTP status; 0 if no answer came.
    pub status: u16,
    /// The error code.
    pub code: String,
    /// The answer's body, if it reports an internal error.
    pub failure: Option<String>,
}

impl Request {
    pub fn answered(&self) -> bool {
        self.end != NEVER
    }

    /// Whether the answer says something about a job: a success, or an error such as "unknown" or "already ended". With
    /// 429 and 503 the node only asks the client to come back later.
    pub fn served(&self) -> bool {
        matches!(self.status, 200..300 | 404 | 409)
    }
}

#[derive(Default)]
pub struct History {
    pub requests: Vec<Request>,
    pub ops: Vec<Op>,
    /// The name of each key, for messages.
    pub names: Vec<String>,
}

impl History {
    /// The indexes of the operations on each key, ordered by their begin.
    pub fn by_key(&self) -> BTreeMap<usize, Vec<usize>> {
        let mut keys: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (number, op) in self.ops.iter().enumerate() {
            keys.entry(op.key).or_default().push(number);
        }
        for ops in keys.values_mut() {
            ops.sort_by_key(|op| self.request(*op).start);
        }
        keys
    }

    pub fn request(&self, op: usize) -> &Request {
        &self.requests[self.ops[op].request]
    }

    /// The number of requests that match `kind`.
    pub fn count(&self, kind: impl Fn(&Request) -> bool) -> usize {
        self.requests.iter().filter(|request| kind(request)).count()
    }

    /// The number of operations with a known outcome, which can be checked. A request about ten jobs counts as ten.
    pub fn known(&self) -> usize {
        self.ops.iter().filter(|op| !matches!(op.answer, Answer::Unknown | Answer::Refused)).count()
    }

    /// An operation as one line of text.
    pub fn line(&self, number: usize) -> String {
        let (op, request) = (&self.ops[number], self.request(number));
        let ms = |at: Micros| if at == NEVER { "…".to_owned() } else { format!("{}.{:03}", at / 1_000, at % 1_000) };
        let index = op.index.map_or(String::new(), |index| format!(" at index {index}"));
        let body = op.body.map_or(String::new(), |body| format!(", shown as {body}"));
        format!(
            "[{} – {} ms] client {} node {}: {:?} {:?} → {:?}{index}{body} (applied {:?}, staleness {:?}, {} {})",
            ms(request.start),
            ms(request.end),
            request.session,
            request.node,
            request.consistency,
            op.call,
            op.answer,
            request.applied,
            request.staleness,
            request.status,
            request.code,
        )
    }

    /// Writes every operation as one line, grouped by key.
    pub fn dump(&self, out: &mut impl std::io::Write) -> std::io::Result<()> {
        for (key, ops) in self.by_key() {
            writeln!(out, "# {}", self.names.get(key).map_or("", String::as_str))?;
            for op in ops {
                writeln!(out, "{}", self.line(op))?;
            }
        }
        Ok(())
    }
}

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the guarantee.
    pub rule: &'static str,
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}

/// The result of all checks.
#[derive(Default)]
pub struct Verdict {
    pub violations: Vec<Violation>,
    /// All requests.
    pub requests: usize,
    /// Requests with any answer.
    pub answered: usize,
    /// Answered requests whose answer is about a job, see [`Request::served`].
    pub served: usize,
    /// Served lease reads.
    pub leased: usize,
    pub keys: usize,
    /// The number of operations with a known outcome, with an unknown one, and refused without an effect. A list counts
    /// once for each job on it.
    pub known: usize,
    pub unknown: usize,
    pub refused: usize,
    /// Orders that the linearizability search tried.
    pub steps: usize,
    /// How much staler reads were than reported.
    pub late: nodes::Late,
}

/// Checks a history for all guarantees.
pub fn check_all(history: &History) -> Verdict {
    let ended = |answer: Answer| history.ops.iter().filter(|op| op.answer == answer).count();
    let mut verdict = Verdict {
        // First, because only some violations are printed, and this one may be the cause of others.
        violations: nodes::failures(history),
        requests: history.requests.len(),
        answered: history.count(Request::answered),
        served: history.count(Request::served),
        leased: history.count(|request| request.consistency == Consistency::Lease && request.status == 200),
        known: history.known(),
        unknown: ended(Answer::Unknown),
        refused: ended(Answer::Refused),
        ..Verdict::default()
    };
    for ops in history.by_key().values() {
        verdict.keys += 1;
        verdict.violations.extend(linearizability::check(history, ops, &mut verdict.steps));
        verdict.violations.extend(order::check_key(history, ops));
    }
    verdict.violations.extend(order::check_reads(history));
    verdict.violations.extend(sessions::check(history));
    let (broken, late) = nodes::check(history);
    verdict.violations.extend(broken);
    verdict.late = late;
    verdict
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} violations in {} requests ({} served, {} of them by lease, {} asked to retry, {} unanswered); {} \
             operations on {} jobs checked, besides {} refused and {} of unknown outcome; {} steps searched; stale \
             reads were staler than reported by at most {} ms",
            self.violations.len(),
            self.requests,
            self.served,
            self.leased,
            self.answered - self.served,
            self.requests - self.answered,
            self.known,
            self.keys,
            self.refused,
            self.unknown,
            self.steps,
            self.late.worst / 1_000,
        )
    }
}

/// Parses a job's state from JSON.
pub fn phase(text: &str) -> Option<Phase> {
    Some(match text {
        "pending" => Phase::Pending,
        "assigned" => Phase::Assigned,
        "running" => Phase::Running,
        "completed" => Phase::Completed,
        "failed" => Phase::Failed,
        "cancelled" => Phase::Cancelled,
        _ => return None,
    })
}
