//! The log of a request to a model is its answer. So a client that reads it pays for it, as for a stream below `/v1`.

use bytes::Bytes;
use ciro_base::model::answer::Reader;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::models::ModelCommand;
use ciro_domain::money::model_tokens::Delivered;
use ciro_domain::{Command, Job};

/// A metered job pays for its time anyway.
fn is_paid_answer(job: &Job) -> bool {
    job.spec.model().is_some() && job.spec.can_be_streamed() && !job.spec.is_metered()
}

/// Whether the attempt has ended without a result, so that further bytes of its answer would be free.
pub(super) fn is_withheld(job: &Job, attempt: u32) -> bool {
    let is_running = !job.state.is_final() && job.held_attempt(attempt).is_some();
    is_paid_answer(job) && !is_running && job.outcome.as_ref().is_none_or(|outcome| outcome.attempt != attempt)
}

/// Counts the tokens of a running attempt, from where its last reader has stopped.
pub(super) struct Count {
    known: Delivered,
    reader: Reader,
    /// The offset of the next byte that is to be counted.
    pub offset: u64,
}

impl Count {
    /// `None` if the payer does not pay for reading this log.
    pub fn of(job: &Job, attempt: u32, payer: Source) -> Option<Self> {
        let known = job.tokens_of_attempt(attempt).unwrap_or_default().delivered;
        let pays = is_paid_answer(job) && job.source == payer && !job.state.is_final();
        pays.then(|| Self { known, reader: Reader::after(known), offset: known.bytes })
    }

    /// Takes the bytes from `offset` on that it has not counted yet.
    pub fn add(&mut self, offset: u64, data: &Bytes) {
        let seen = usize::try_from(self.offset.saturating_sub(offset)).unwrap_or(usize::MAX);
        self.reader.push(data.get(seen..).unwrap_or_default(), |_, _| {});
        self.offset = self.offset.max(offset + data.len() as u64);
    }

    /// `None` if there are no new tokens.
    pub fn command(&self, job: ciro_domain::JobId, attempt: u32) -> Option<Command> {
        let delivered = self.reader.delivered();
        (delivered.tokens > self.known.tokens).then_some(Command::Model(ModelCommand::Delivered {
            job,
            attempt,
            delivered,
        }))
    }
}
