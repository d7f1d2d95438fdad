//! The end of a job, which a node sends in the answer to its submission if it is asked to.
//!
//! Invariant: the submission depends only on the answer's first line. Without the second, the caller waits by the id.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::error::chain;

/// Fits into the time limit of a submission. A longer job gains little from two requests less.
pub(crate) const PREFERENCE: &str = "await-result=10";

/// A job and a result with its largest inline output have far less.
const LINE_MAX: usize = 16 << 20;

/// The rest of the answer to a call. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct AwaitedEnd(Arc<Mutex<Option<Lines>>>);

#[derive(Debug)]
struct Lines {
    response: reqwest::Response,
    unread: Vec<u8>,
}

impl AwaitedEnd {
    /// A refusal has only one line.
    pub(crate) fn is_in(response: &reqwest::Response) -> bool {
        response.headers().get(reqwest::header::CONTENT_TYPE).is_some_and(|media| media == "application/x-ndjson")
    }

    /// Returns the usual answer, and keeps the rest.
    pub(crate) async fn read_first(&self, response: reqwest::Response) -> Result<Value, String> {
        let mut lines = Lines { response, unread: Vec::new() };
        let first = lines.next().await?;
        *self.0.lock() = Some(lines);
        Ok(first)
    }

    /// `None` if there is no second line, or the connection has broken.
    pub(crate) async fn read_last(&self) -> Option<Value> {
        let mut lines = self.0.lock().take()?;
        lines.next().await.ok()
    }
}

impl Lines {
    async fn next(&mut self) -> Result<Value, String> {
        while self.unread.len() <= LINE_MAX {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return serde_json::from_slice(&line).map_err(|error| chain(&error));
            }
            let chunk = self.response.chunk().await.map_err(|error| chain(&error))?;
            self.unread.extend_from_slice(&chunk.ok_or("it ends within a line")?);
        }
        Err(format!("a line has more than {LINE_MAX} bytes"))
    }
}
