//! Finds jobs and workers by the texts that pages and tables show.

use ciro_domain::Worker;

/// A shorter part of a peer id would match by chance.
const ID_PART_MIN: usize = 6;

/// Whether `part` is in `name`, ignoring the case of ASCII letters.
pub fn has_part(name: Option<&str>, part: &str) -> bool {
    let mut windows = name.unwrap_or_default().as_bytes().windows(part.len().max(1));
    windows.any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

/// Whether `text` is a part of the worker's name, or the start or the end of its id.
pub fn finds_worker(worker: &Worker, text: &str) -> bool {
    let is_of = |id: String| id.starts_with(text) || id.ends_with(text);
    has_part(worker.capabilities.name(), text) || (text.len() >= ID_PART_MIN && is_of(worker.id.to_string()))
}
