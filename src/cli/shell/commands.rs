//! The known effects of usual programs on their arguments. Nothing is assumed of any other program.
//!
//! `program` is a name without its directory. An argument whose text is not known is empty.

/// These write their last argument.
const COPIERS: [&str; 5] = ["cp", "install", "ln", "mv", "rsync"];
/// These write all their arguments.
const WRITERS: [&str; 3] = ["mkdir", "tee", "touch"];
/// These leave nothing at a path that they get.
const WITHOUT_WRITES: [&str; 11] = ["[", "[[", ":", "cat", "echo", "ls", "mktemp", "printf", "rm", "rmdir", "test"];
const INTERPRETERS: [&str; 9] = [".", "Rscript", "bash", "node", "perl", "python", "ruby", "sh", "source"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Writes,
    LeavesNothing,
    Unknown,
}

/// For the argument at this position.
pub(super) fn access(program: &str, arguments: &[String], position: usize) -> Access {
    let is_last = position + 1 == arguments.len();
    let follows_option = arguments[..position].last().is_some_and(|it| it == "-o" || it == "--output");
    let is_output = follows_option && !program.ends_with("grep");
    if WITHOUT_WRITES.contains(&program) || (COPIERS.contains(&program) && !is_last) {
        Access::LeavesNothing
    } else if WRITERS.contains(&program) || COPIERS.contains(&program) || is_output {
        Access::Writes
    } else {
        Access::Unknown
    }
}

/// Whether the command lists its directory without naming it, as a bare `ls` does.
pub(super) fn lists_directory(program: &str, arguments: &[String]) -> bool {
    let operands = arguments.iter().filter(|it| !it.starts_with('-')).count();
    let is_recursive =
        |it: &String| it == "--recursive" || (it.starts_with('-') && !it.starts_with("--") && it.contains(['r', 'R']));
    let has_no_start = |first: &String| first.starts_with(['-', '(', '!']);
    match program {
        "du" | "ls" | "tree" => operands == 0,
        "find" => arguments.iter().find(|it| !["-H", "-L", "-P"].contains(&it.as_str())).is_none_or(has_no_start),
        "grep" => operands == 1 && arguments.iter().any(is_recursive),
        _ => false,
    }
}

/// The file that an interpreter runs.
pub(super) fn script<'a>(program: &str, arguments: &'a [String]) -> Option<&'a str> {
    let without_version = if program.starts_with("python") { "python" } else { program };
    let first = arguments.iter().find(|it| !it.starts_with('-'))?;
    INTERPRETERS.contains(&without_version).then_some(first.as_str())
}
