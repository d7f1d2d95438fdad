//! Serves the small reads of workers from large parts of objects, because each request to a bucket costs time and money.
//!
//! Objects never change, so a part is never stale.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ciro_domain::files::Object;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

const PARTS_MAX: usize = 16;

type Part = Arc<OnceCell<Bytes>>;

/// The parts by object and offset, the least recently used first.
#[derive(Default)]
pub struct ReadAhead(Mutex<VecDeque<((Object, u64), Part)>>);

impl ReadAhead {
    /// The place of a part, which its first reader fills.
    pub fn part(&self, object: Object, offset: u64) -> Part {
        let mut parts = self.0.lock();
        let known = parts.iter().position(|(key, _)| *key == (object, offset)).and_then(|at| parts.remove(at));
        let part = known.map(|(_, part)| part).unwrap_or_default();
        if parts.len() == PARTS_MAX {
            parts.pop_front();
        }
        parts.push_back(((object, offset), Arc::clone(&part)));
        part
    }
}
