//! Generates files from the table of keys, and tests that they are up to date: the examples in `config`, and
//! `docs/reference/configuration.md`, which also lists the keys of the worker's example.

use std::fmt::Write as _;

use ciro_base::testing::{cell, hold, made_by, wrap};

use super::key::{Key, Kind};
use super::schema::{SECTIONS, keys};
use super::{Environment, generate};

const INTRODUCTION: &str = "\
The command line wins over environment variables, these win over the file, and the file over the
defaults. With an unknown key, a value out of range or a combination that cannot work, the program
does not start, and prints what is expected.

| | node (`ciro-coordinator`) | worker (`ciro-worker`) |
|---|---|---|
| write a complete, commented file | `generate-config production node.toml` | `generate-config worker.toml` |
| use it | `start --config node.toml` | `--config worker.toml` |
| environment variable | `CIRO__API__BIND=127.0.0.1:8080` | `CIRO_WORKER__LOCATION__REGION=eu-central` |
| command line | `--set api.bind=127.0.0.1:8080` | the flags that `--help` lists |
| a list in a variable or in `--set` | `a,b` or `[\"a\", \"b\"]` | the same |
| show what is in force, without secrets | `start --print-config` | `--print-config` |

A file is TOML in UTF-8, or in UTF-16 with a byte order mark. Both programs also accept
other spellings of values, wherever they are set. In a file, put a spelling that TOML does not know
in quotes:

| value | other spellings |
|---|---|
| `true`, `false` | `yes`, `no`, `on`, `off`, `1`, `0`, in any letter case |
| a number | `\"4001\"`, `4_001` |
| a number whose key ends in `_ms`, `_secs` or `_hours` | a time with its unit: `500ms`, `90s`, `15m`, `1h`, `7d` |
| one of several words | in any letter case |
| a list | its items with commas between them: `\"a, b\"` |

Numbers that may have two meanings, such as `4,001` or `4.001`, are refused. A path is refused if it
does not exist and has quotes around it, begins with `~` or `$`, or ends in a carriage return.

Secrets, passwords, tokens and invitations in files may have the same encodings as the configuration,
and line ends of Windows. Who may read these files:
[nodes](../guides/nodes.md#permissions-of-files-with-secrets). For `--config`, `-` is standard input.
";

const NODE: &str = "
## Node

The key `environment` chooses the defaults of all others: `development` (the default), `test`,
`staging` or `production`. Where defaults differ, the table names the environments.
";

const WORKER: &str = "
## Worker

Without a file, the worker runs with these defaults and the job types of the example at the end.
";

#[test]
fn the_manual_describes_every_key() {
    let mut page = format!("# Configuration\n\n{}\n{INTRODUCTION}{NODE}", made_by("configuration"));
    page += &table(keys().filter(|key| key.section().is_empty()));
    for (name, doc) in SECTIONS {
        write!(page, "\n### `[{name}]`\n\n{}\n", wrap(doc)).unwrap();
        page += &table(keys().filter(|key| key.section() == *name));
    }
    hold("docs/reference/configuration.md", &(page + WORKER + &worker()));
}

#[test]
fn the_example_files_are_up_to_date() {
    for environment in Environment::ALL {
        hold(&format!("config/{environment}.toml"), &generate(environment));
    }
}

fn table<'a>(keys: impl Iterator<Item = &'a Key>) -> String {
    let mut table = "\n| key | default | meaning |\n|---|---|---|\n".to_owned();
    for key in keys {
        let range = match key.kind {
            Kind::Integer { min, max } => format!(" ({min} to {max})"),
            _ => String::new(),
        };
        writeln!(table, "| `{}` | {} | {}{range} |", key.path, defaults(key), cell(key.doc)).unwrap();
    }
    table
}

/// The default of a key, or the defaults of all environments if they differ.
fn defaults(key: &Key) -> String {
    let mut found: Vec<(String, Vec<&str>)> = vec![];
    for environment in Environment::ALL {
        let value = key.default_in(environment).to_string();
        match found.iter_mut().find(|(known, _)| *known == value) {
            Some((_, environments)) => environments.push(environment.as_str()),
            None => found.push((value, vec![environment.as_str()])),
        }
    }
    match &found[..] {
        [(value, _)] => format!("`{value}`"),
        _ if key.path == "environment" => "`\"development\"`".to_owned(),
        _ => {
            let one = |(value, environments): &(String, Vec<&str>)| format!("`{value}` ({})", environments.join(", "));
            found.iter().map(one).collect::<Vec<_>>().join("<br>")
        }
    }
}

/// The worker's example: its sections as tables, and its job types unchanged.
fn worker() -> String {
    let example = include_str!("../../../config/worker.toml");
    let (keys, jobs) = example.split_once("# What this worker runs").unwrap();
    let (mut page, mut section, mut said) = (String::new(), "", String::new());
    for line in keys.lines().skip_while(|line| !line.starts_with('[')) {
        let comment = line.strip_prefix("# ");
        let left_out = comment.filter(|text| text.split_once(" = ").is_some_and(|(key, _)| is_key(key)));
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name;
            write!(page, "\n### `[{name}]`\n{}{said}", if said.is_empty() { "" } else { "\n" }).unwrap();
            page += if name == "price.by_type" { "" } else { "\n| key | default | meaning |\n|---|---|---|\n" };
            said.clear();
        } else if let Some((key, value)) = left_out.or(comment.xor(Some(line))).and_then(|text| text.split_once(" = "))
        {
            let value = if left_out.is_some() { "none".to_owned() } else { format!("`{value}`") };
            writeln!(page, "| `{section}.{key}` | {value} | {} |", cell(&said)).unwrap();
            said.clear();
        } else if let Some(text) = comment {
            writeln!(said, "{text}").unwrap();
        }
    }
    format!("{page}\n### `[jobs.TYPE]`\n\n```toml\n# What this worker runs{jobs}```\n")
}

fn is_key(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
}
