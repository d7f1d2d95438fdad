//! `status` for people: what a node is and does, one line for each subject.

use std::collections::BTreeMap;

use ciro_bodies::cluster::{FinishedBody, StatusBody};
use ciro_domain::basics::plural::counted;
use indicatif::HumanBytes;
use serde_json::Value;

use super::members;
use crate::connection::typed::Typed;
use crate::error::Failure;
use crate::error::printable;
use crate::terminal::output::{self, duration, milliseconds};

pub(crate) fn show(answer: &Value) -> Result<(), Failure> {
    let status: &StatusBody = &Typed::of(answer.clone())?.body;
    let rows = lines(status).into_iter().map(|(subject, told)| vec![subject.to_owned(), printable(&told)]).collect();
    output::table(&[], rows)?;
    output::line("")?;
    members::table(&status.members, status.leader_id.as_deref())
}

fn lines(status: &StatusBody) -> Vec<(&'static str, String)> {
    let mut lines = vec![
        ("Node", status.node_id.clone()),
        ("Program", format!("version {}, environment {}", status.version, status.environment)),
        ("Role", role(status)),
        ("Serves", if status.ready { "yes" } else { "not yet: `health` says why" }.to_owned()),
        ("Up", format!("for {}, since {}", duration(status.uptime_secs), status.started_at)),
        ("Log", log(status.applied_index, status.committed_index, &status.state_hash)),
        ("Jobs", format!("{}; {} submitted in all", counts(&status.jobs), status.jobs_submitted_total)),
        ("Finished", finished(&status.finished_jobs)),
        ("Workers", counts(&status.workers)),
        ("Events", events(status)),
    ];
    let missing = status.finished_jobs.segments_missing;
    if missing > 0 {
        lines.push(("Damage", format!("segments of finished jobs that this node lacks: {missing}")));
    }
    lines
}

fn role(StatusBody { role, term, leader_id, staleness_ms, .. }: &StatusBody) -> String {
    let heard = staleness_ms.map(|ms| format!(", seen {} ago", milliseconds(ms)));
    match leader_id {
        _ if role == "leader" => format!("leader in term {term}"),
        Some(leader) => format!("{role} in term {term}; the leader is {leader}{}", heard.unwrap_or_default()),
        None => format!("{role} in term {term}; there is no leader"),
    }
}

fn log(applied: u64, committed: u64, hash: &str) -> String {
    match committed.saturating_sub(applied) {
        0 => format!("applied up to index {applied}, state hash {hash}"),
        behind => format!("applied up to index {applied}, {behind} behind what is committed, state hash {hash}"),
    }
}

fn finished(&FinishedBody { in_memory, archived, removed_total, bytes, .. }: &FinishedBody) -> String {
    let in_memory = counted(in_memory, "job");
    format!("{in_memory} in memory, {archived} on disk ({}), {removed_total} deleted", HumanBytes(bytes))
}

fn events(status: &StatusBody) -> String {
    let read: String = status.journal_cursors.iter().map(|(reader, at)| format!(", {at} taken to {reader}")).collect();
    format!("{}{read}", status.journal_seq)
}

/// Such as `3 online`.
fn counts(counts: &BTreeMap<String, u64>) -> String {
    let counts = counts.iter().filter(|(_, count)| **count != 0);
    let counts: Vec<String> = counts.map(|(state, count)| format!("{count} {state}")).collect();
    if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_follower_names_its_leader_and_what_it_holds() {
        let status = json!({
            "node_id": "n1", "version": "1.0", "environment": "test", "role": "follower", "term": 4, "leader_id": "n2",
            "applied_index": 90, "committed_index": 92, "state_hash": "ab", "staleness_ms": 12, "ready": true,
            "jobs": {"pending": 0, "completed": 7, "failed": 1}, "workers": {"online": 0}, "jobs_submitted_total": 9,
            "finished_jobs": {"in_memory": 8, "archived": 1, "removed_total": 0, "bytes": 2048, "segments_missing": 1},
            "journal_seq": 30, "journal_cursors": {"kafka": 29}, "started_at": "T", "uptime_secs": 7_380,
        });
        let lines = lines(&Typed::of(status).unwrap().body);
        let told = |subject: &str| lines.iter().find(|line| line.0 == subject).unwrap().1.as_str();
        assert_eq!(told("Role"), "follower in term 4; the leader is n2, seen 12 ms ago");
        assert_eq!(told("Up"), "for 2 h 3 min, since T");
        assert_eq!(told("Log"), "applied up to index 90, 2 behind what is committed, state hash ab");
        assert_eq!(told("Jobs"), "7 completed, 1 failed; 9 submitted in all");
        assert_eq!(told("Finished"), "8 jobs in memory, 1 on disk (2.00 KiB), 0 deleted");
        assert_eq!((told("Workers"), told("Events")), ("none", "30, 29 taken to kafka"));
        assert!(told("Damage").ends_with("lacks: 1"));
    }

    #[test]
    fn a_node_without_a_leader_says_so() {
        let status = json!({"role": "candidate", "term": 2, "leader_id": null, "staleness_ms": null});
        let role = |status| role(&Typed::of(status).unwrap().body);
        assert_eq!(role(status), "candidate in term 2; there is no leader");
        assert_eq!(role(json!({"role": "leader", "term": 3, "leader_id": "n1"})), "leader in term 3");
    }

    #[test]
    fn durations_have_two_units() {
        assert_eq!([5, 65, 3_600, 90_000].map(duration), ["5 s", "1 min 5 s", "1 h 0 min", "1 d 1 h"]);
        assert_eq!([999, 2_500].map(milliseconds), ["999 ms", "2 s"]);
    }
}
