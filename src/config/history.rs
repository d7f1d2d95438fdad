//! `database_url` and the section `[history]`: their keys and values.

use std::path::PathBuf;

use ciro_base::secret::Secret;
use serde::Deserialize;

use super::key::{Const, EMPTY, Key, always, hidden, integer, list, word};
use super::{rule, unless_empty};

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct History {
    #[serde(deserialize_with = "unless_empty")]
    pub read_url: Option<Secret>,
    pub schema: String,
    /// Empty: the authorities of the machine.
    pub ca_file: PathBuf,
    pub keep_days: u64,
    pub keep_gb: u64,
    pub keep_counts_days: u64,
    pub backlog_mb: u64,
    pub overlap_secs: u64,
    pub include: Vec<String>,
    pub include_max_bytes: usize,
    pub readers: Vec<String>,
}

pub(super) const DATABASE_URL: Key = hidden(word(
    "database_url",
    rule::database_url,
    EMPTY,
    "PostgreSQL 14 or newer for the history of jobs, such as postgresql://ciro@db.example/ciro; see \
     docs/guides/history.md. The same on all nodes. Empty: no history. Do not write a password into the file: set \
     CIRO__DATABASE_URL.",
));

pub(super) const KEYS: &[Key] = &[
    hidden(word(
        "history.read_url",
        rule::database_url,
        EMPTY,
        "A replica for the queries of clients. Empty: database_url.",
    )),
    word(
        "history.schema",
        schema,
        always(Const::Text("ciro")),
        "The schema of the tables. Each cluster needs its own.",
    ),
    word(
        "history.ca_file",
        rule::path,
        EMPTY,
        "PEM file of the database's certificate authorities, or its self-signed certificate. Empty: the system's.",
    ),
    integer("history.keep_days", 0, 36_500, 90, "Older days are removed from the database. 0: no limit."),
    integer(
        "history.keep_gb",
        0,
        1 << 20,
        100,
        "The oldest days are removed while the rows take more GiB. 0: no limit.",
    ),
    integer("history.keep_counts_days", 0, 36_500, 1_095, "How long the counts for statistics are kept. 0: no limit."),
    integer(
        "history.backlog_mb",
        0,
        1 << 24,
        8_192,
        "Finished jobs that the database lacks stay on each node's disk beyond the limits of [jobs], up to this size in \
         MiB.",
    ),
    integer(
        "history.overlap_secs",
        0,
        604_800,
        600,
        "They also stay this long after the database got them, in case it is set back or a late standby is promoted.",
    ),
    list(
        "history.include",
        included,
        &[],
        "What is written besides facts about the job: any of error_text, input_uri, input and output. All of them may \
         hold secrets.",
    ),
    integer("history.include_max_bytes", 1, 1 << 20, 4_096, "Each of these is cut to this length."),
    list("history.readers", role, &[], "Roles of the database that get the right to read the history."),
];

fn schema(text: &str) -> Result<(), &'static str> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    let fits = is_plain && text.len() < 64 && text.starts_with(char::is_alphabetic) && !text.starts_with("pg_");
    rule::ensure(fits, "expected a lower-case letter, then up to 62 of them, digits and underscores, but not pg_ first")
}

fn included(text: &str) -> Result<(), &'static str> {
    let fits = matches!(text, "error_text" | "input_uri" | "input" | "output");
    rule::ensure(fits, "expected error_text, input_uri, input or output")
}

fn role(text: &str) -> Result<(), &'static str> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-@".contains(&byte));
    rule::ensure(is_plain && (1..64).contains(&text.len()), "expected 1 to 63 letters, digits and the characters _ - @")
}
