//! The warnings of a node about the checkpoints of a job, which several commands show.

use std::collections::BTreeSet;
use std::sync::Mutex;

use serde_json::Value;

use crate::terminal::output::{cell, say};

/// The warnings about checkpoints in a job, its explanation or its result.
pub fn warnings(answer: &Value) -> Vec<String> {
    answer["checkpoint_warnings"].as_array().into_iter().flatten().map(cell).collect()
}

/// Prints each of these [`warnings`], unless this command has printed it before.
pub fn warn(id: &str, answer: &Value) {
    static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for warning in warnings(answer).iter().map(|warning| format!("warning: job {id}: {warning}")) {
        if SAID.lock().is_ok_and(|mut said| said.insert(warning.clone())) {
            say(&warning);
        }
    }
}
