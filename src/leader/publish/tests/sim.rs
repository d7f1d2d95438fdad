//! The publisher's decisions for `crate::sim`: the next batch, its records, and when the cursor is committed. The
//! simulation does the waiting and the sending.

use std::time::{Duration, Instant};

use ciro_domain::journal::Sink;
use ciro_domain::{Command, State};
use ciro_kafka::{Message, Topics};

use super::batch::Batch;
use super::cursor::{self, Progress};
use super::form::RecordForm;
use super::record::RecordEncoder;

pub(crate) struct Publisher {
    encoder: RecordEncoder,
    progress: Progress,
    committed: Option<Instant>,
}

/// Records that are sent together, and the new cursor once all of them are acknowledged.
#[derive(Clone)]
pub(crate) struct SimBatch {
    /// Each with the number of its journal entry.
    pub messages: Vec<(u64, Message)>,
    pub through: u64,
}

impl Publisher {
    /// Begins as a new leader does: after the replicated cursor. If there is none yet, returns the command that creates
    /// it, so that the journal keeps unpublished entries.
    pub fn begin(state: &State) -> Result<Self, Box<Command>> {
        let Some(through) = state.journal().cursor(Sink::Kafka) else {
            let through = state.journal().first_seq().saturating_sub(1);
            return Err(Command::Delivered { sink: Sink::Kafka, through }.into());
        };
        let topics = Topics { jobs: "jobs".to_owned(), workers: "workers".to_owned(), results: "results".to_owned() };
        let encoder = RecordEncoder { topics, cluster: "sim".to_owned() };
        Ok(Self { encoder, progress: Progress { through, published: 0 }, committed: None })
    }

    /// The next records to send, if any.
    pub fn next(&mut self, state: &State) -> Option<SimBatch> {
        let mut batch = Batch::after(self.progress.through);
        while batch.extend(state) {}
        // A paused leader may wake up to a state in which its successor has published more.
        let is_overtaken = state.journal().cursor(Sink::Kafka) > Some(self.progress.through);
        assert!(batch.lost == 0 || is_overtaken, "entries were dropped that Kafka has not got");
        let message = |item| self.encoder.message(item, &RecordForm::Full);
        let messages: Vec<_> = batch.items.iter().map(|item| (item.seq, message(item))).collect();
        if messages.is_empty() {
            self.progress.through = self.progress.through.max(batch.through);
            return None;
        }
        Some(SimBatch { messages, through: batch.through })
    }

    /// The broker has acknowledged all records of `batch`.
    pub fn acknowledged(&mut self, batch: &SimBatch) {
        self.progress.through = self.progress.through.max(batch.through);
        self.progress.published = batch.messages.last().map_or(self.progress.published, |(seq, _)| *seq);
    }

    /// The cursor commit that is due now, if any.
    pub fn report(&mut self, state: &State, now: Instant) -> Option<Command> {
        let committed = state.journal().cursor(Sink::Kafka).unwrap_or(0);
        let since = self.committed.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        let due = cursor::due(self.progress, committed, since);
        due.filter(Duration::is_zero)?;
        self.committed = Some(now);
        Some(Command::Delivered { sink: Sink::Kafka, through: self.progress.through })
    }
}
