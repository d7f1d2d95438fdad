//! Finds partitions that are not read yet, and where to begin in each.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_domain::journal::kafka::{Ingest, Intake, Partition};
use ciro_domain::{Command, State};
use ciro_kafka::{OffsetRange, TopicState};
use tracing::{debug, info};

use super::Session;
use crate::COMMIT_LIMIT;
use crate::kafka_intake::error::IntakeError;
use crate::kafka_intake::start_offset::{StartOffset, out_of_range, start_offset, was_out_of_range};

/// Delay before a partition that seems to have fewer records than were read is checked again.
const TRUNCATION_RECHECK: Duration = Duration::from_secs(1);

impl Session<'_> {
    /// Adds partitions that are not read yet. They begin at the replicated offset, or where the configuration says.
    pub(super) async fn add_new_partitions(&mut self) -> Result<(), IntakeError> {
        let options = self.duty.handle.options();
        let mut survey = self.reader.survey(&options.topics.jobs).await?;
        if self.is_behind(&survey) {
            tokio::time::sleep(TRUNCATION_RECHECK).await;
            survey = self.reader.survey(&options.topics.jobs).await?;
        }
        let (known, offsets) = self.duty.client.read(|state| {
            let kafka = state.kafka();
            let offsets = kafka.intake().map(|(partition, intake)| (partition.clone(), *intake));
            (kafka.cluster().map(str::to_owned), offsets.collect::<BTreeMap<Partition, Intake>>())
        });
        if let Some(known) = known.filter(|known| *known != survey.cluster_id) {
            return Err(IntakeError::OtherCluster { known, found: survey.cluster_id });
        }
        self.cluster = survey.cluster_id;
        let begun = offsets.keys().any(|partition| *partition.topic == *options.topics.jobs);
        let mut new = Vec::new();
        for watermarks in survey.partitions {
            if self.buffers.knows(&watermarks.partition) {
                continue;
            }
            let known = offsets.get(&watermarks.partition).copied();
            let partition = watermarks.partition.clone();
            match start_offset(known, &watermarks, options.intake.from, begun) {
                StartOffset::At(at) => {
                    if known.is_none() {
                        new.push((partition.clone(), at));
                    }
                    self.buffers.add(partition, at, None);
                }
                StartOffset::OutOfRange { next, low, high } => {
                    let why = out_of_range(&partition, next, low, high);
                    self.buffers.add(partition, next, Some(why));
                }
                StartOffset::Stuck(next) => {
                    let why = was_out_of_range(&partition, next);
                    self.buffers.add(partition, next, Some(why));
                }
            }
            self.reassign = true;
        }
        self.record_start_offsets(new).await
    }

    /// Whether a broker seems to have fewer records than were read. One that has just become leader may, for a moment.
    fn is_behind(&self, survey: &TopicState) -> bool {
        let beyond = |state: &State, watermarks: &OffsetRange| {
            state.kafka().next_offset(&watermarks.partition) > Some(watermarks.high)
        };
        let new = || survey.partitions.iter().filter(|watermarks| !self.buffers.knows(&watermarks.partition));
        self.duty.client.read(|state| new().any(|watermarks| beyond(state, watermarks)))
    }

    /// Writes to the log where new partitions begin, so that later leaders begin there too, also if that is `latest`.
    async fn record_start_offsets(&mut self, new: Vec<(Partition, u64)>) -> Result<(), IntakeError> {
        if new.is_empty() {
            return Ok(());
        }
        let commands = new.iter().map(|(partition, at)| {
            let (cluster, partition) = (self.cluster.clone(), partition.clone());
            Command::Ingest(Box::new(Ingest { cluster, partition, from: *at, items: vec![], next: *at }))
        });
        let committed = self.duty.client.submit_as_leader(self.duty.term, commands.collect(), COMMIT_LIMIT).await;
        #[cfg(test)]
        self.duty.answers.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        let committed = committed.map_err(|error| {
            debug!(%error, "the start offsets of partitions were not recorded");
            IntakeError::Unanswered
        })?;
        for ((partition, _), reply) in new.into_iter().zip(committed.replies) {
            match reply {
                Ok(_) => info!(partition = partition.number, "reading a partition"),
                Err(refusal) => self.buffers.mark_stuck(&partition, refusal.to_string()),
            }
        }
        Ok(())
    }

    pub(super) fn has_new_partitions(&self) -> bool {
        let jobs = &self.duty.handle.options().topics.jobs;
        let view = self.duty.handle.view();
        view.watermarks
            .iter()
            .any(|watermarks| *watermarks.partition.topic == **jobs && !self.buffers.knows(&watermarks.partition))
    }
}
