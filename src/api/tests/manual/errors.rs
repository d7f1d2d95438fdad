//! Writes `docs/reference/errors.md` from the table of [`Code`]s, and from the descriptions of the fields that hold the
//! codes of jobs, callbacks, dead letters and parked stages.

use std::fmt::Write as _;

use ciro_base::testing::{cell, hold, made_by};
use ciro_domain::jobs::attempt_end::FAILURES;

use super::schemas;
use crate::problem::Code;

const INTRODUCTION: &str = r#"Codes are stable, but texts may change. The [command line](command-line.md) lists the exit codes of
the programs.

## HTTP API

Errors are problem documents ([RFC 9457](https://www.rfc-editor.org/rfc/rfc9457)), sent as
`application/problem+json`:

```json
{"type": "/docs#invalid_field", "title": "A field is not valid", "status": 422,
 "detail": "priority must be from 1 to 10, not 999", "code": "invalid_field",
 "field": "priority", "hint": "See the schema of the body in /docs.", "request_id": "…"}
```

`field` is the path of the wrong field, or the name of the parameter or header. `detail` describes
this request, and `hint` says what to do. Responses with 429 and 503 have `Retry-After`.
[Writes](http.md#writes) says after which errors a write may have been done, and
[limits](limits.md) has the numbers behind 413 and 429.
"#;

/// The title of each further section, where its codes appear, and the schema and the field that describe them.
const SECTIONS: [(&str, &str, &str, &str); 4] = [
    ("Failed jobs", "`error.code` of a job or an attempt", "JobError", "code"),
    ("Callbacks", "`callback.error` of a job", "Callback", "error"),
    ("Kafka dead letters", "`code` in `kafka dlq list`", "DeadLetter", "code"),
    ("Parked settlement stages", "`code` in `blockchain dlq list`", "ParkedStage", "code"),
];

#[test]
fn the_manual_describes_every_error() {
    let mut page = format!("# Errors\n\n{}\n{INTRODUCTION}{}", made_by("errors"), table_of_problems());
    for (title, place, schema, field) in SECTIONS {
        write!(page, "\n## {title}\n\nThis is {place}.\n\n{}\n", description(schema, field)).unwrap();
    }
    hold("docs/reference/errors.md", &page);
}

#[test]
fn the_descriptions_name_the_codes_of_failures_and_of_dead_letters() {
    let failures = description("JobError", "code");
    for code in FAILURES.iter().flat_map(|(codes, _)| *codes) {
        assert!(failures.contains(&format!("`{code}`")), "{code}");
    }
    let letters = description("DeadLetter", "code");
    for code in ciro_submission::code::ALL {
        assert!(letters.contains(&format!("`{code}`")), "{code}");
    }
}

fn table_of_problems() -> String {
    let mut codes = Code::ALL.to_vec();
    codes.sort_by_key(|code| (code.status(), code.as_str()));
    let mut table = "\n| code | status | meaning, and what to do |\n|---|---|---|\n".to_owned();
    for code in codes {
        writeln!(table, "| `{}` | {} | {}. {} |", code.as_str(), code.status(), code.title(), cell(code.hint()))
            .unwrap();
    }
    table
}

fn description(schema: &str, field: &str) -> String {
    let schemas = schemas();
    let text = schemas[schema]["properties"][field]["description"].as_str();
    text.unwrap_or_else(|| panic!("{schema}.{field} has no description")).to_owned()
}
