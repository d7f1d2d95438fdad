//! `audit`: who did what, one entry a line.

use crate::Remote;
use crate::connection::client::fresh;
use crate::connection::pages::pages_from;
use crate::error::Failure;
use crate::terminal::output;

const COLUMNS: &[(&str, &str)] = &[
    ("number", "number"),
    ("time", "at"),
    ("caller", "caller"),
    ("address", "address"),
    ("action", "action"),
    ("target", "target"),
    ("outcome", "outcome"),
];

/// A narrow terminal loses the last columns, and must not show a refused action as if it were done.
const COLUMNS_ON_SCREEN: &[(&str, &str)] = &[
    ("time", "at"),
    ("action", "action"),
    ("outcome", "outcome"),
    ("target", "target"),
    ("caller", "caller"),
    ("number", "number"),
    ("address", "address"),
];

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only entries after the one with this number, to continue an export
    #[arg(long, value_name = "NUMBER")]
    after: Option<u64>,
    /// Only this many of the newest entries, newest first
    #[arg(long, value_name = "NUMBER", conflicts_with = "after")]
    newest: Option<usize>,
}

pub async fn run(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let call = if args.newest.is_some() { fresh("/audit").query("order", "newest") } else { fresh("/audit") };
    // The cursor of this list is the number of the last entry.
    let cursor = args.after.map(|number| format!("{number:016x}"));
    let audit = pages_from(&remote.client()?, &call, "entries", args.newest.unwrap_or(usize::MAX), cursor).await?;
    if remote.json {
        return audit.items.iter().try_for_each(|entry| output::line(&entry.to_string()));
    }
    output::list(&audit.items, if remote.is_for_a_person() { COLUMNS_ON_SCREEN } else { COLUMNS })
}
