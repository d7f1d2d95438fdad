//! Checks of clients that send their session to every node.
//!
//! Such a client reads its own writes and nothing older than it read before, on every node and across changes of the
//! leader. Reads without a session have no such guarantee and are ignored.

use std::collections::BTreeMap;

use super::model::{Answer, Call, Observed, Phase};
use super::{Consistency, History, Op, Violation};

const RULE: &str = "session";

/// What a client knows about a job.
#[derive(Clone, Copy)]
struct Known {
    observed: Option<Observed>,
    /// The job's final state, if only that is known and not the attempt.
    ended: Option<Phase>,
    op: usize,
}

pub fn check(history: &History) -> Vec<Violation> {
    let mut sessions: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (number, _) in history.ops.iter().enumerate() {
        sessions.entry(history.request(number).session).or_default().push(number);
    }
    let mut found = Vec::new();
    for mut ops in sessions.into_values() {
        ops.sort_by_key(|op| history.request(*op).start);
        found.extend(check_one(history, &ops));
        found.extend(indexes(history, &ops));
    }
    found
}

/// Checks one client's operations, in their order.
fn check_one(history: &History, ops: &[usize]) -> Vec<Violation> {
    let mut known: BTreeMap<usize, Known> = BTreeMap::new();
    let mut found = Vec::new();
    for number in ops {
        let op = &history.ops[*number];
        if history.request(*number).consistency == Consistency::Stale {
            continue;
        }
        if let Some(before) = known.get(&op.key)
            && let Some(what) = contradicts(before, op)
        {
            let name = history.names.get(op.key).map_or("?", String::as_str);
            let detail = format!("{name}: {what}\n    {}\n    {}", history.line(before.op), history.line(*number));
            found.push(Violation { rule: RULE, detail });
        }
        if let Some(now) = learns(known.get(&op.key), op, *number) {
            known.insert(op.key, now);
        }
    }
    found
}

fn contradicts(before: &Known, op: &Op) -> Option<&'static str> {
    if op.call == Call::Look && op.answer == Answer::Absent {
        return Some("the client knew the job, but it was absent");
    }
    let seen = match op.answer {
        Answer::Seen(observed) => Some(observed),
        _ => op.body,
    };
    let ended = before.ended.or(before.observed.map(|observed| observed.phase).filter(|phase| is_permanent(*phase)));
    match (ended, seen, op.answer) {
        (Some(ended), Some(seen), _) if seen.phase != ended => return Some("the job had ended in another state"),
        (Some(_), _, Answer::Open) => return Some("the job had ended"),
        (Some(Phase::Completed), _, Answer::NoResult) => return Some("the job had a result"),
        _ => {}
    }
    match (before.observed, seen) {
        (Some(before), Some(seen)) if !before.may_become(seen) => Some("older than the client had seen"),
        _ => None,
    }
}

fn is_permanent(phase: Phase) -> bool {
    matches!(phase, Phase::Completed | Phase::Cancelled)
}

fn learns(before: Option<&Known>, op: &Op, number: usize) -> Option<Known> {
    let old = before.copied().unwrap_or(Known { observed: None, ended: None, op: number });
    let ended = match (op.call, op.answer) {
        (Call::Cancel, Answer::Done) => Some(Phase::Cancelled),
        (_, Answer::Ended(phase)) if is_permanent(phase) => Some(phase),
        _ => old.ended,
    };
    let observed = match op.answer {
        Answer::Seen(observed) => Some(observed),
        Answer::Absent | Answer::Unknown | Answer::Refused => return None,
        _ => op.body.or(old.observed),
    };
    Some(Known { observed, ended, op: number })
}

/// Checks that a session's reads are not at a lower index than its earlier answers.
fn indexes(history: &History, ops: &[usize]) -> Vec<Violation> {
    let (mut reported, mut found) = (0, Vec::new());
    for number in ops {
        let request = history.request(*number);
        if request.code == "index_ahead" {
            let detail = format!("the node refused an index that the client had seen\n    {}", history.line(*number));
            found.push(Violation { rule: RULE, detail });
        }
        let Some(applied) = request.applied else { continue };
        if request.consistency == Consistency::Session && request.status == 200 && applied < reported {
            let detail = format!("index {reported} had been shown before\n    {}", history.line(*number));
            found.push(Violation { rule: RULE, detail });
        }
        reported = reported.max(applied);
    }
    found
}
