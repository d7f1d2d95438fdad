//! Output of commands: tables for people, JSON for programs. The progress bar is shown on standard error, and only on a
//! terminal.

use std::io::{IsTerminal, Write};
use std::time::Duration;

pub(crate) use ciro_domain::basics::plural::counted;
use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Map, Value};

use super::screen;
use super::terminal_text::indented;
use crate::error::{Failure, printable};
use crate::money::amounts;

/// Maximum length of the text in one cell.
const CELL_MAX: usize = 120;

/// Writes a line.
pub fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{text}\n").as_bytes())
}

/// Writes bytes unchanged.
pub fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    Ok(out.flush()?)
}

/// Writes an answer as indented JSON.
pub fn json(value: &Value) -> Result<(), Failure> {
    line(&format!("{value:#}"))
}

/// Writes a list of bodies. See [`list`].
pub fn list_of(items: &[impl serde::Serialize], columns: &[(&str, &str)]) -> Result<(), Failure> {
    list(&Vec::from_iter(items.iter().map(|item| serde_json::json!(item))), columns)
}

/// Writes a table with upper-case headings and no borders, which is easy to read and to process with `cut`.
pub fn table(headings: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
    line(&match screen::width() {
        Some(width) if headings.is_empty() => screen::fields(&rows, width),
        Some(width) => screen::table(headings, rows, width),
        None => format_table(headings, rows),
    })
}

/// Writes sentences. On a terminal their lines break between words.
pub fn paragraph(text: &str) -> Result<(), Failure> {
    line(&screen::width().map_or_else(|| text.to_owned(), |width| screen::wrap(text, width)))
}

fn format_table(headings: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if !headings.is_empty() {
        table.set_header(headings.iter().map(|heading| heading.to_uppercase()));
    }
    table.add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

/// Writes a list with one row per item. Each column is a path into the item, such as `award.price`.
pub fn list(items: &[Value], columns: &[(&str, &str)]) -> Result<(), Failure> {
    let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    let text = |item, path| amounts::of_field(path, at(item, path)).unwrap_or_else(|| short(at(item, path)));
    let rows = items.iter().map(|item| columns.iter().map(|(_, path)| text(item, path)).collect()).collect();
    table(&headings, rows)
}

/// The value at a dotted path; null if there is none.
pub fn at<'v>(value: &'v Value, path: &str) -> &'v Value {
    path.split('.').fold(value, |value, key| &value[key])
}

/// A value as a cell of a list, shortened.
fn short(value: &Value) -> String {
    let text = cell(value);
    if text.chars().count() <= CELL_MAX { text } else { text.chars().take(CELL_MAX - 1).chain(['…']).collect() }
}

/// A text that may be missing, as a cell.
pub fn or_dash(text: Option<&str>) -> String {
    printable(text.unwrap_or("-"))
}

/// A value as a single line.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) if items.iter().all(|item| !item.is_object() && !item.is_array()) => {
            items.iter().map(cell).collect::<Vec<_>>().join(", ")
        }
        Value::Object(fields) if fields.values().all(|field| !field.is_object() && !field.is_array()) => fields
            .iter()
            .map(|(key, value)| format!("{}={}", printable(key), cell(value)))
            .collect::<Vec<_>>()
            .join(" "),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join("; "),
        other => printable(&other.to_string()),
    }
}

/// Writes a single object: its fields, then its lists as separate tables.
pub fn thing(value: &Value) -> Result<(), Failure> {
    let Value::Object(fields) = value else { return line(&cell(value)) };
    let (lists, plain): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, value)| is_list_of_things(value));
    let mut rows = vec![];
    for (key, value) in plain {
        flatten(printable(key), value, &mut rows);
    }
    table(&[], rows)?;
    for (name, items) in lists {
        line(&format!("\n{}:", printable(name)))?;
        let items = items.as_array().map(Vec::as_slice).unwrap_or_default();
        let keys = keys_of(items);
        let columns: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), key.as_str())).collect();
        if name == "alarms" {
            // Their texts say what to do, so they are never cut.
            table(&[], items.iter().map(|alarm| keys.iter().map(|key| cell(&alarm[key])).collect()).collect())?;
        } else {
            list(items, &columns)?;
        }
    }
    Ok(())
}

/// Creates one row for each leaf, such as `requirements.min_ram_gb  2`.
fn flatten(path: String, value: &Value, rows: &mut Vec<Vec<String>>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (key, value) in fields {
                flatten(format!("{path}.{}", printable(key)), value, rows);
            }
        }
        Value::String(text) if path == "error.detail" => rows.push(vec![path, indented(text).replace('\t', " ")]),
        leaf => {
            let text = amounts::of_field(&path, leaf).unwrap_or_else(|| cell(leaf));
            rows.push(vec![path, text]);
        }
    }
}

fn is_list_of_things(value: &Value) -> bool {
    value.as_array().is_some_and(|items| !items.is_empty() && items.iter().all(Value::is_object))
}

/// All keys of the items, in the order of their first appearance.
fn keys_of(items: &[Value]) -> Vec<String> {
    let mut keys: Vec<String> = vec![];
    for key in items.iter().filter_map(Value::as_object).flat_map(Map::keys) {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    keys
}

/// A progress bar, which is hidden unless standard error is a terminal that can move its cursor.
pub fn progress(total: u64, what: &'static str) -> ProgressBar {
    if !std::io::stderr().is_terminal() || std::env::var_os("TERM").is_some_and(|kind| kind == "dumb") {
        return ProgressBar::hidden();
    }
    let bar = if total > 1 { ProgressBar::new(total) } else { ProgressBar::new_spinner() };
    let template = if total > 1 { "{msg} {bar:30} {pos}/{len} {elapsed}" } else { "{spinner} {msg} {elapsed}" };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.set_message(what);
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// As [`progress`], for a transfer.
pub fn byte_progress(total: u64, what: &'static str, is_shown: bool) -> ProgressBar {
    let bar = if is_shown { progress(total, what) } else { ProgressBar::hidden() };
    if let Ok(style) = ProgressStyle::with_template("{msg} {bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta}") {
        bar.set_style(style);
    }
    bar
}

/// Prints a message for the operator on standard error, so that standard output contains only the answer.
pub(crate) fn say(what: &str) {
    let _ = writeln!(std::io::stderr(), "{what}");
}

/// In the two largest units that it has.
pub(crate) fn duration(seconds: u64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3_600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, ..) => format!("{hours} h {} min", minutes % 60),
        _ => format!("{days} d {} h", hours % 24),
    }
}

pub(crate) fn milliseconds(ms: u64) -> String {
    if ms < 1_000 { format!("{ms} ms") } else { duration(ms / 1_000) }
}

pub fn is_answered_yes(question: &str) -> std::io::Result<bool> {
    write!(std::io::stderr(), "{question}")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_has_headings_and_no_trailing_blanks() {
        let text =
            format_table(&["id", "state"], vec![vec!["1".into(), "pending".into()], vec!["22".into(), "-".into()]]);
        assert_eq!(text, "ID  STATE\n1   pending\n22  -");
    }

    #[test]
    fn values_are_shown_in_one_line() {
        assert_eq!(cell(&json!(null)), "-");
        assert_eq!(cell(&json!(["a", 1])), "a, 1");
        assert_eq!(cell(&json!({"code": "x", "detail": "y\nz"})), "code=x detail=y z");
        assert_eq!(short(&json!("x".repeat(500))).chars().count(), CELL_MAX);
        assert_eq!(cell(&json!([{"a": 1}, {"b": "x"}])), "a=1; b=x");
        assert_eq!(at(&json!({"a": {"b": 3}}), "a.b"), &json!(3));
        assert_eq!(at(&json!({}), "a.b"), &Value::Null);
    }

    #[test]
    fn nested_objects_get_one_row_per_leaf() {
        let mut rows = vec![];
        flatten("a".into(), &json!({ "b": { "c": 1 }, "d": {} }), &mut rows);
        assert_eq!(rows, [["a.b.c", "1"], ["a.d", ""]]);
    }

    #[test]
    fn columns_are_the_union_of_the_items_keys() {
        assert_eq!(keys_of(&[json!({"a": 1}), json!({"b": 2, "a": 3})]), ["a", "b"]);
    }
}
