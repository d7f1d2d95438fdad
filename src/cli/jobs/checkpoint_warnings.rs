//! The warnings of a node about the checkpoints of a job, which several commands show.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::error::printable;
use crate::terminal::output::say;

/// Prints the warnings in a job, its explanation or its result, unless this command has printed them before.
pub fn warn(id: &str, warnings: &Option<Vec<String>>) {
    static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for warning in warnings.iter().flatten().map(|warning| format!("warning: job {id}: {}", printable(warning))) {
        if SAID.lock().is_ok_and(|mut said| said.insert(warning.clone())) {
            say(&warning);
        }
    }
}
