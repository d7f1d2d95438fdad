//! The checks of single values, from which those of commands are made.

/// Maximum length of a job type, framework, region, tag or error code.
pub(super) const NAME_MAX: usize = 256;
/// Maximum number of items in a list.
pub(super) const LIST_MAX: usize = 256;

pub(super) type CheckResult = Result<(), String>;

/// A lower-case identifier: a letter, then letters, digits, `_`, `-`, `.`.
pub(super) fn identifier(name: &str, value: &str) -> CheckResult {
    text(name, value, NAME_MAX)?;
    let letter_first = value.starts_with(|c: char| c.is_ascii_lowercase());
    let rest_fine = value.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c));
    ensure(letter_first && rest_fine, || format!("{name} is not a lower-case identifier"))
}

pub(super) fn list(name: &str, items: &[String]) -> CheckResult {
    ensure(items.len() <= LIST_MAX, || format!("{name} has {} items, the most is {LIST_MAX}", items.len()))?;
    items.iter().try_for_each(|item| text(name, item, NAME_MAX))
}

pub(super) fn text(name: &str, value: &str, most: usize) -> CheckResult {
    ensure(value.len() <= most, || format!("{name} is {} bytes long, the most is {most}", value.len()))
}

pub(super) fn range(name: &str, value: u64, least: u64, most: u64) -> CheckResult {
    ensure((least..=most).contains(&value), || format!("{name} must be from {least} to {most}, not {value}"))
}

pub(super) fn ensure(fine: bool, what: impl FnOnce() -> String) -> CheckResult {
    if fine { Ok(()) } else { Err(what()) }
}
