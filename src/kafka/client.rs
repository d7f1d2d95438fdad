//! The Kafka client. Only this folder may use the client crate `rdkafka`.

mod admin;
mod batch;
mod blocking;
pub mod broker;
mod context;
mod errors;
mod metadata;
mod partitions;
mod probe;
mod producer;
mod reader;
mod settings;
mod transactional_writer;
mod truncation;
mod writer;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use reader::Reader;
pub use transactional_writer::TransactionalWriter;
pub use writer::Writer;

use ciro_base::tasks::Tasks;

use super::{Error, Handle, Options, PublishedSeqStatus};

impl Handle {
    /// Starts probing the brokers, reachable or not.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`]: a setting is invalid.
    pub fn start(options: Options, tasks: &Tasks) -> Result<Self, Error> {
        let handle = Self::new(options, tasks);
        probe::start(&handle)?;
        Ok(handle)
    }

    /// For short-lived use: without a probe, and so without a [view](Self::view) of the brokers.
    pub fn for_one_use(options: Options, tasks: &Tasks) -> Self {
        Self::new(options, tasks)
    }

    /// A reader to which no partitions are assigned yet.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`]: a setting is invalid.
    pub fn reader(&self) -> Result<Reader, Error> {
        Reader::new(self)
    }

    /// # Errors
    ///
    /// [`Error::Refused`]: a setting is invalid.
    pub fn writer(&self) -> Result<Writer, Error> {
        Writer::new(self)
    }

    /// Creates a writer, fences its predecessors and aborts their open transaction. Also returns the published sequence
    /// number: the number that the last committed transaction stored. `journal` is the journal whose numbers this
    /// writer stores.
    ///
    /// # Errors
    ///
    /// [`Error::Down`], [`Error::NoTopic`] for the progress topic, [`Error::Refused`].
    pub async fn exact_writer(&self, journal: &str) -> Result<(TransactionalWriter, PublishedSeqStatus), Error> {
        TransactionalWriter::new(self, journal).await
    }

    /// The published sequence number, as [`Self::exact_writer`] returns it, but without fencing other writers.
    ///
    /// # Errors
    ///
    /// [`Error::Down`], [`Error::NoTopic`] for the progress topic, [`Error::Refused`].
    pub async fn published_seq(&self) -> Result<PublishedSeqStatus, Error> {
        transactional_writer::published_seq(self).await
    }

    fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }
}
