//! Rules that neither the compiler nor lints check: how long files and functions may be, that every file begins with a
//! description, that the files of a crate import each other in one direction, and that the domain is pure.
//!
//! The checker reads tokens, not syntax trees: comments and strings are removed, the rest is split into words and
//! punctuation. That is enough for `use` trees, paths and braces, and needs no crate. Samples with errors prove that it
//! can fail.

#![allow(clippy::unwrap_used, reason = "a failed test is the message")]

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

mod circles;
mod folders;
mod tokens;
use tokens::{Token, text, tokens};

/// Names of randomness, async runtime, I/O, clocks and unordered collections, which the domain must not use. Its tests
/// may.
const IMPURE: &[&str] = &["rand", "tokio", "reqwest", "nix", "tracing", "HashMap", "HashSet", "SystemTime", "Instant"];

/// Modules of `std` for which the same holds.
const IMPURE_STD: &[&str] = &["env", "fs", "net", "process", "thread"];

const DOMAIN_FOLDERS_MAX: usize = 14;
const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;

#[test]
fn the_source_is_tidy() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut findings = Vec::new();
    for folder in ["src", "tests", "benches"] {
        for path in files_under(&root.join(folder), "rs") {
            let name = path.strip_prefix(root).unwrap().to_string_lossy().replace('\\', "/");
            findings.extend(check_rust(&name, &fs::read_to_string(&path).unwrap()));
        }
    }
    for folder in ["src", "tests", "scripts", "docs", "proto", "config", "deploy", "examples", ".ci"] {
        for path in files_under(&root.join(folder), "") {
            let name = path.strip_prefix(root).unwrap().to_string_lossy().into_owned();
            findings.extend(check_words(&name, &fs::read_to_string(&path).unwrap_or_default()));
        }
    }
    for name in ["README.md", "CONTRIBUTING.md", "SECURITY.md"] {
        findings.extend(check_words(name, &fs::read_to_string(root.join(name)).unwrap()));
    }
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

#[test]
fn the_chart_and_the_python_package_have_the_version_of_the_programs() {
    let version = env!("CARGO_PKG_VERSION");
    let chart = include_str!("../../deploy/helm/ciro-coordinator/Chart.yaml");
    assert!(chart.contains(&format!("\nversion: {version}\nappVersion: {version}\n")));
    assert!(include_str!("../../sdk/python/pyproject.toml").contains(&format!("\nversion = \"{version}\"\n")));
}

#[test]
fn the_files_of_a_crate_import_each_other_in_one_direction() {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let roots: Vec<_> =
        files_under(&project.join("src"), "rs").into_iter().filter(|it| it.ends_with("lib.rs")).collect();
    assert!(roots.len() > 1, "{roots:?}");
    for folder in roots.iter().map(|root| root.parent().unwrap()) {
        let mut circles = circles::in_circles(&sources(folder));
        // Records such as jobs, runs and commands contain each other, but none of them knows the state.
        circles.retain(|file| !folder.ends_with("domain") || file == "state");
        assert_eq!(circles, [""; 0], "{}", folder.display());
    }
}

#[test]
fn the_domain_has_few_folders_and_each_uses_what_its_header_names() {
    let sources = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/domain"));
    assert!(sources.keys().filter(|path| path.len() == 1).count() <= DOMAIN_FOLDERS_MAX);
    assert_eq!(folders::findings(&sources), [""; 0]);
}

/// The files of a crate, without its tests.
fn sources(folder: &Path) -> BTreeMap<Vec<String>, String> {
    let files = files_under(folder, "rs").into_iter().map(|file| {
        (module_path(&file.strip_prefix(folder).unwrap().to_string_lossy()), fs::read_to_string(&file).unwrap())
    });
    // The parts of the simulation, which is test code, are fields of one world and act on it.
    let is_test = |path: &[String]| path.iter().any(|part| part == "tests" || part == "sim");
    files.filter(|(path, _)| !is_test(path)).collect()
}

/// Every file below `folder`, sorted. Only those with `extension`, unless it is empty.
fn files_under(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let mut found = Vec::new();
    for path in paths {
        if path.ends_with("node_modules") {
            continue;
        }
        if path.is_dir() {
            found.extend(files_under(&path, extension));
        } else if extension.is_empty() || path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found
}

fn check_rust(name: &str, source: &str) -> Vec<String> {
    let mut findings = Vec::new();
    let lines = source.lines().count();
    if lines > FILE_LINES_MAX {
        findings.push(format!("{name}: {lines} lines, at most {FILE_LINES_MAX}"));
    }
    if !source.lines().find(|line| !line.trim().is_empty()).is_some_and(|line| line.starts_with("//!")) {
        findings.push(format!("{name}:1: no `//!` header that says what the file is for"));
    }
    let tokens = tokens(source);
    findings.extend(check_functions(name, &tokens));
    if name.starts_with("src/domain/") && !module_path(name).iter().any(|part| part == "tests") {
        findings.extend(check_purity(name, &tokens));
    }
    findings
}

/// Finds words that mark unfinished work, and paths that users do not have.
fn check_words(name: &str, text: &str) -> Vec<String> {
    let unfinished = [["TO", "DO"].concat(), ["FIX", "ME"].concat(), ["X", "XX"].concat()];
    let elsewhere = ["../sha", "red"].concat();
    let mut findings = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let mut words = line.split(|c: char| !c.is_ascii_alphanumeric());
        if let Some(word) = words.find(|word| unfinished.iter().any(|bad| bad == word)) {
            findings.push(format!("{name}:{}: {word}", number + 1));
        }
        if line.contains(&elsewhere) {
            findings.push(format!("{name}:{}: a path outside the project", number + 1));
        }
    }
    findings
}

/// `jobs/read.rs` → `[jobs, read]`, and `lib.rs` → `[]`.
fn module_path(file: &str) -> Vec<String> {
    file.trim_end_matches(".rs").split('/').filter(|part| *part != "lib").map(str::to_owned).collect()
}

// ------------------------------------------------------------------- purity

/// The first names of the path or the group of paths that starts at `at`.
fn heads(tokens: &[Token], at: usize) -> Vec<(usize, String)> {
    let Some(first) = tokens.get(at) else { return Vec::new() };
    if first.text != "{" {
        return vec![(first.line, first.text.clone())];
    }
    let mut found = Vec::new();
    let (mut depth, mut expected) = (0, true);
    for token in &tokens[at..] {
        match token.text.as_str() {
            "{" => depth += 1,
            "}" => depth -= 1,
            "," if depth == 1 => expected = true,
            word if depth == 1 && expected && word != "::" => {
                found.push((token.line, word.to_owned()));
                expected = false;
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    found
}

fn check_purity(name: &str, tokens: &[Token]) -> Vec<String> {
    let mut findings = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        if tokens[at].text == "mod" && text(tokens, at + 1) == "tests" && text(tokens, at + 2) == "{" {
            at = matching(tokens, at + 2);
        } else if tokens[at].text == "std" && text(tokens, at + 1) == "::" {
            let parts = heads(tokens, at + 2).into_iter().filter(|(_, part)| IMPURE_STD.contains(&part.as_str()));
            findings.extend(parts.map(|(line, part)| format!("{name}:{line}: `domain` is pure: `std::{part}`")));
        } else if IMPURE.contains(&tokens[at].text.as_str()) {
            findings.push(format!("{name}:{}: `domain` is pure: `{}`", tokens[at].line, tokens[at].text));
        }
        at += 1;
    }
    findings
}

// ---------------------------------------------------------------- functions

fn check_functions(name: &str, tokens: &[Token]) -> Vec<String> {
    let mut findings = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let is_function = token.text == "fn" && tokens.get(at + 1).is_some_and(Token::is_word);
        if !is_function {
            continue;
        }
        let Some(open) = body_start(tokens, at) else { continue };
        let close = matching(tokens, open);
        let mut lines: Vec<usize> = tokens[open + 1..close].iter().map(|token| token.line).collect();
        lines.dedup();
        let count = lines.len();
        if count > FUNCTION_LINES_MAX {
            let function = &tokens[at + 1].text;
            findings
                .push(format!("{name}:{}: `{function}` has {count} lines, at most {FUNCTION_LINES_MAX}", token.line));
        }
    }
    findings
}

fn body_start(tokens: &[Token], from: usize) -> Option<usize> {
    let mut depth = 0i32;
    for (at, token) in tokens.iter().enumerate().skip(from) {
        match token.text.as_str() {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            "{" if depth == 0 => return Some(at),
            ";" if depth == 0 => return None,
            _ => {}
        }
    }
    None
}

fn matching(tokens: &[Token], open: usize) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate().skip(open) {
        match token.text.as_str() {
            "{" => depth += 1,
            "}" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return at;
        }
    }
    tokens.len()
}

// ------------------------------------------------- the checker can also fail

/// The findings for `body` as the content of the file `name`, below a valid header.
fn says(name: &str, body: &str) -> String {
    check_rust(name, &format!("//! A sample.\n{body}")).join("\n")
}

#[test]
fn impure_names_in_the_domain_are_found() {
    for body in [
        "fn f() -> u64 { rand::random() }",
        "fn f() { tracing::info!(job, \"open\"); }",
        "struct S { by_id: std::collections::HashMap<u8, u8> }",
        "use std::{collections::{BTreeMap, HashSet}, fmt};",
        "fn f(at: std::time::Instant) {}",
        "fn f() -> bool { ::std::fs::exists(\"x\").is_ok() }",
        "use std::{fmt, thread::{self}};",
        "mod tests { fn f() { rand::random() } } fn g() { std::process::abort() }",
    ] {
        assert!(says("src/domain/jobs/job.rs", body).contains("`domain` is pure"), "{body}");
    }
    for (name, body) in [
        ("src/domain/jobs/job.rs", "use std::{collections::BTreeMap, fmt}; // not a HashMap, no rand::random()"),
        ("src/domain/jobs/job.rs", "#[cfg(test)] mod tests { fn f() -> u64 { rand::random() } }"),
        ("src/domain/tests/golden.rs", "fn f() { std::fs::read(\"x\"); }"),
        ("src/leader/lib.rs", "fn f() -> u64 { rand::random() }"),
    ] {
        assert_eq!(says(name, body), "", "{name}: {body}");
    }
}

#[test]
fn what_is_too_long_or_has_no_header_is_found() {
    let body = |lines: usize| {
        let mut body = String::from("fn long(a: [u8; 3]) -> u8\nwhere\n    u8: Copy,\n{\n");
        for line in 0..lines {
            writeln!(body, "    // not counted\n\n    let _x = {line};").unwrap();
        }
        body + "}\n"
    };
    assert_eq!(says("src/base/clock.rs", &body(70)), "");
    assert!(says("src/base/clock.rs", &body(71)).contains("`long` has 71 lines, at most 70"));
    assert!(says("src/base/clock.rs", &"\n".repeat(500)).contains("501 lines, at most 500"));
    assert!(check_rust("src/base/clock.rs", "fn f() {}\n").join("").contains("no `//!` header"));
    assert!(check_rust("src/base/clock.rs", "").join("").contains("no `//!` header"));
}

#[test]
fn unfinished_work_and_foreign_paths_are_found() {
    let unfinished = ["// TO", "DO: later"].concat();
    assert_eq!(check_words("a.rs", &unfinished).len(), 1);
    assert_eq!(check_words("a.md", &["see ../sha", "red/design"].concat()).len(), 1);
    assert!(check_words("a.rs", "todo!() is a lint's business; TODOS is a word").is_empty());
}
