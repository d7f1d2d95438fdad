//! Checks of what each node reports in its answers:
//!
//! * No answer reports an internal error, whatever faults there are.
//! * While a node's process runs, `X-Ciro-Applied-Index` and `X-Ciro-Term` do not go back between an answer and a later
//!   request.
//! * `X-Ciro-Staleness-Ms` is not too low: the state includes everything that any client had seen that much time, plus
//!   [`SLACK`], before the request.

use std::collections::BTreeMap;

use super::order::shown;
use super::{History, Micros, Request, Violation};

/// How far a connected follower may be behind: the interval of heartbeats, which contain the commit index, and the time
/// to apply entries on a busy machine.
pub const SLACK: Micros = 1_000_000;

type Span = (Micros, Micros, u64);

/// How much staler answers were than reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct Late {
    /// The number of answers that reported their staleness.
    pub reported: usize,
    /// Those that were staler than reported by more than 0.1 seconds.
    pub behind: usize,
    /// The largest difference.
    pub worst: Micros,
}

pub fn check(history: &History) -> (Vec<Violation>, Late) {
    let (mut found, late) = staleness(history);
    found.extend(decreased(history, "applied index", |request| request.applied));
    found.extend(decreased(history, "term", |request| request.term));
    (found, late)
}

/// Answers that report an internal error.
pub fn failures(history: &History) -> Vec<Violation> {
    let failure = |request: &Request| {
        let (node, status, at, body) = (request.node, request.status, request.end / 1_000, request.failure.as_ref()?);
        Some(Violation { rule: "failure", detail: format!("node {node} answered {status} at {at} ms: {body}") })
    };
    history.requests.iter().filter_map(failure).collect()
}

/// Answers with a lower value than an earlier answer of the same process. `rule` names the value, which must never
/// decrease.
fn decreased(history: &History, rule: &'static str, reported: impl Fn(&Request) -> Option<u64>) -> Vec<Violation> {
    // By node and process: begin, end and reported value of each request.
    let mut incarnations: BTreeMap<(usize, u64), Vec<Span>> = BTreeMap::new();
    for request in &history.requests {
        if let (Some(incarnation), Some(reported)) = (request.incarnation, reported(request)) {
            incarnations.entry((request.node, incarnation)).or_default().push((request.start, request.end, reported));
        }
    }
    let mut found = Vec::new();
    for ((node, incarnation), mut answers) in incarnations {
        let mut ended: Vec<(Micros, u64)> = answers.iter().map(|(_, end, reported)| (*end, *reported)).collect();
        ended.sort_unstable();
        answers.sort_unstable();
        let (mut next, mut highest) = (0, 0);
        for (start, _, reported) in answers {
            while next < ended.len() && ended[next].0 < start {
                highest = highest.max(ended[next].1);
                next += 1;
            }
            if reported < highest {
                let detail = format!(
                    "node {node}, start {incarnation}: {highest}, then {reported} for a later request at {} ms",
                    start / 1_000
                );
                found.push(Violation { rule, detail });
            }
        }
    }
    found
}

fn staleness(history: &History) -> (Vec<Violation>, Late) {
    let shown = shown(history);
    let (mut found, mut late) = (Vec::new(), Late::default());
    for request in &history.requests {
        let (Some(staleness), Some(applied)) = (request.staleness, request.applied) else { continue };
        late.reported += 1;
        // The first time that any client saw a higher index than this answer has.
        let missed = shown.partition_point(|(_, highest)| *highest <= applied);
        let Some((at, highest)) = shown.get(missed) else { continue };
        let behind = request.start.saturating_sub(staleness.saturating_mul(1_000)).saturating_sub(*at);
        late.worst = late.worst.max(behind);
        late.behind += usize::from(behind > 100_000);
        if behind > SLACK {
            let detail = format!(
                "node {} answered at {} ms from index {applied}, reported as {staleness} ms stale; a client had \
                 seen index {highest} at {} ms",
                request.node,
                request.start / 1_000,
                at / 1_000
            );
            found.push(Violation { rule: "staleness", detail });
        }
    }
    (found, late)
}
