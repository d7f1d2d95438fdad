//! Writes `docs/reference/alarms.md` from the tables of alarms. The text of an alarm is the comment above its entry.

use std::fmt::Write as _;

use ciro_base::telemetry::alarms::{AlarmKind, Monitored};
use ciro_base::testing::{cell, hold, made_by, wrap};
use serde_json::json;
use utoipa::PartialSchema as _;

use super::schemas;
use crate::{chain, history, kafka};

const INTRODUCTION: &str = "\
Every node that can see the cause raises an alarm, except that only the leader raises `duty`.
Commands are those of `ciro-coordinator`.
";

#[test]
fn the_manual_describes_every_alarm() {
    let mut page = format!("# Alarms\n\n{}\n{INTRODUCTION}", made_by("alarms"));
    page += "\n## Kafka\n\nSee `GET /kafka/status` and `ciro_kafka_alarm`.\n";
    page += &table::<kafka::Summary>(include_str!("../../kafka/alarms.rs"));
    page += "\n## Settlement\n\nSee `GET /blockchain/status` and `ciro_chain_alarm`.\n";
    page += &table::<chain::Summary>(include_str!("../../chain/alarms.rs"));
    page += "\n## History\n\nSee `GET /history/status` and `ciro_history_alarm`.\n";
    page += &table::<history::Summary>(include_str!("../../history/summary.rs"));
    page += "\n## Duties\n\nThe alarm `duty` lists `duties`, each with a `duty` and a `code`.\n";
    page += &duties(include_str!("../../../base/telemetry/alarms.rs"));
    hold("docs/reference/alarms.md", &page);
}

fn table<S: Monitored>(source: &str) -> String {
    let mut table = "\n| alarm | meaning, and what to do |\n|---|---|\n".to_owned();
    for (code, _) in S::ALARMS {
        writeln!(table, "| `{code}` | {} |", comment_above(source, &format!("(\"{code}\", "))).unwrap();
    }
    table
}

fn duties(source: &str) -> String {
    let names = cell(schemas()["DutyAlarm"]["properties"]["duty"]["description"].as_str().unwrap());
    let mut text = format!("{}\n\n| code | meaning |\n|---|---|\n", wrap(&names));
    for code in json!(AlarmKind::schema())["enum"].as_array().unwrap() {
        let code = code.as_str().unwrap();
        let variant: String = code.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect();
        writeln!(text, "| `{code}` | {} |", comment_above(source, &format!("{variant},"))).unwrap();
    }
    text
}

/// The comment above the first line that begins with `start`, as the cell of a table.
fn comment_above(source: &str, start: &str) -> String {
    let mut comment = String::new();
    for line in source.lines().map(str::trim) {
        if line.starts_with(start) {
            assert!(!comment.is_empty(), "{line} has no comment");
            return cell(&comment);
        }
        match line.strip_prefix("//") {
            Some(text) => comment += text.trim_start_matches('/'),
            None => comment.clear(),
        }
    }
    panic!("no line begins with {start}");
}
