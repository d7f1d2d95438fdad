//! Commands on Kafka: intake, dead letters, sink cursors.
//!
//! A batch of records is applied in order. The first refused job ends it: the offset stays before that record, and
//! the reply has the reason. So no record is skipped or used twice.

use std::sync::Arc;

use super::Applier;
use crate::command::validate;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::messages::Submit;
use crate::journal::kafka::{DeadLetter, Ingest, Ingested, Intake, IntakeItem, Partition, QueuedDeadLetter};
use crate::journal::{Event, Sink};

impl Applier<'_> {
    pub(super) fn ingest(&mut self, ingest: &Ingest) -> Reply {
        self.same_cluster(&ingest.cluster)?;
        let mut intake = self.intake(&ingest.partition)?;
        let known = self.state.kafka.intake.contains_key(&ingest.partition);
        if known && (intake.next < ingest.from || intake.stuck) {
            return Ok(Applied::Ingested(Ingested { next: intake.next, refused: None }));
        }
        let mut refused = None;
        for item in &ingest.items {
            if item.offset < intake.next {
                continue;
            }
            let taken = match &item.content {
                IntakeItem::Job(submit) => self.take_job(submit, &mut intake),
                IntakeItem::Letter(letter) => self.take_letter(letter, &mut intake),
            };
            if let Err(refusal) = taken {
                intake.next = item.offset;
                refused = Some(Box::new(refusal));
                break;
            }
            intake.next = item.offset.saturating_add(1);
        }
        if refused.is_none() {
            intake.next = intake.next.max(ingest.next);
        }
        self.state.kafka.cluster.get_or_insert_with(|| ingest.cluster.as_str().into());
        self.state.kafka.intake.insert(ingest.partition.clone(), intake);
        self.touched.partitions.insert(ingest.partition.clone());
        Ok(Applied::Ingested(Ingested { next: intake.next, refused }))
    }

    fn take_job(&mut self, submit: &Submit, intake: &mut Intake) -> Result<(), Rejection> {
        validate::submit(submit).map_err(Rejection::Invalid)?;
        match self.submit(submit) {
            Ok(Applied::Submitted { created: true, .. }) => intake.jobs = intake.jobs.saturating_add(1),
            // A repeated submission, even if its job ended long ago.
            Ok(_) | Err(Rejection::Forgotten { .. }) => intake.repeats = intake.repeats.saturating_add(1),
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }

    fn take_letter(&mut self, letter: &DeadLetter, intake: &mut Intake) -> Result<(), Rejection> {
        self.room_for_letter(letter.size())?;
        let id = self.append(Event::Letter);
        self.touched.letters.insert(id);
        let failed_at = letter.first_failed_at.unwrap_or(self.state.now);
        self.state.kafka.add(QueuedDeadLetter { id, failed_at, letter: Arc::new(letter.clone()), replay: None });
        intake.letters = intake.letters.saturating_add(1);
        Ok(())
    }

    /// Makes room for a dead letter by dropping the oldest published ones. Its journal entry needs room as well,
    /// which dropping dead letters does not free.
    fn room_for_letter(&mut self, size: usize) -> Result<(), Rejection> {
        self.room_beside_sinks()?;
        let published = self.state.journal.cursor(Sink::Kafka).unwrap_or(0);
        loop {
            let (limits, kafka) = (&self.state.limits, &self.state.kafka);
            let bounds = [
                (kafka.letters() + 1, limits.letters),
                (kafka.letter_bytes().saturating_add(size), limits.letter_bytes),
            ];
            let Some((_, limit)) = bounds.into_iter().find(|(wanted, limit)| wanted > limit) else { return Ok(()) };
            let oldest = kafka.letters.first().map(|(_, dead)| (dead.id, dead.replay));
            match oldest {
                Some((id, None)) if id <= published => {
                    self.state.kafka.remove(id);
                    self.touched.letters.insert(id);
                }
                _ => return Err(Rejection::LettersFull { limit: u64::try_from(limit).unwrap_or(u64::MAX) }),
            }
        }
    }

    /// The intake of a partition. Fails for a new partition beyond the limit.
    fn intake(&self, partition: &Partition) -> Result<Intake, Rejection> {
        let (known, most) = (&self.state.kafka.intake, self.state.limits.partitions);
        match known.get(partition) {
            Some(intake) => Ok(*intake),
            None if known.len() < most => Ok(Intake::default()),
            None => Err(Rejection::Invalid(format!("{most} partitions are read already"))),
        }
    }

    fn same_cluster(&self, found: &str) -> Result<(), Rejection> {
        match self.state.kafka.cluster() {
            Some(known) if known != found => {
                Err(Rejection::OtherKafka { known: known.to_owned(), found: found.to_owned() })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn seek_intake(&mut self, partition: &Partition, next: u64) -> Reply {
        let intake = Intake { next, stuck: false, ..self.intake(partition)? };
        self.state.kafka.epochs.remove(partition);
        self.state.kafka.intake.insert(partition.clone(), intake);
        self.touched.partitions.insert(partition.clone());
        Ok(Applied::Ingested(Ingested { next, refused: None }))
    }

    /// Marks a partition as stuck, unless an operator has moved its offset. The reply has the current offset.
    pub(super) fn mark_partition_stuck(&mut self, partition: &Partition, next: u64) -> Reply {
        let Some(intake) = self.state.kafka.intake.get_mut(partition) else { return Ok(Applied::Unchanged) };
        if intake.next == next {
            intake.stuck = true;
            self.touched.partitions.insert(partition.clone());
        }
        Ok(Applied::Ingested(Ingested { next: intake.next, refused: None }))
    }

    pub(super) fn reset_intake(&mut self, cluster: &str) -> Reply {
        if self.state.kafka.cluster() == Some(cluster) {
            return Ok(Applied::Unchanged);
        }
        self.state.kafka.cluster = Some(cluster.into());
        self.state.kafka.epochs.clear();
        self.touched.partitions.extend(std::mem::take(&mut self.state.kafka.intake).into_keys());
        Ok(Applied::Ingested(Ingested { next: 0, refused: None }))
    }

    /// Replies `Unchanged` although it stores the epochs. Replies are part of the state's hash, so this one can not
    /// change.
    pub(super) fn note_epochs(&mut self, epochs: &[(Partition, u64, i32)]) -> Reply {
        let kafka = &mut self.state.kafka;
        // Partitions are limited where their offsets are stored.
        for (partition, next, epoch) in epochs.iter().filter(|(partition, ..)| kafka.intake.contains_key(partition)) {
            kafka.epochs.insert(partition.clone(), (*next, *epoch));
            self.touched.partitions.insert(partition.clone());
        }
        Ok(Applied::Unchanged)
    }

    pub(super) fn replay_letter(&mut self, id: u64) -> Reply {
        match self.state.kafka.letter(id) {
            None => return Err(Rejection::UnknownLetter(id)),
            Some(dead) if dead.replay.is_some() => return Ok(Applied::Unchanged),
            Some(dead) if dead.letter.left_out > 0 => {
                let bytes = dead.letter.left_out;
                return Err(Rejection::Invalid(format!("letter {id} does not carry its value of {bytes} bytes")));
            }
            Some(_) => {}
        }
        let replay = self.append(Event::Replay { letter: id });
        if let Some(dead) = self.state.kafka.letters.get_mut(&id) {
            dead.replay = Some(replay);
        }
        self.touched.letters.insert(id);
        Ok(Applied::Letter { letter: id })
    }

    pub(super) fn drop_letter(&mut self, id: u64) -> Reply {
        self.state.kafka.remove(id).ok_or(Rejection::UnknownLetter(id))?;
        self.touched.letters.insert(id);
        Ok(Applied::Letter { letter: id })
    }

    pub(super) fn delivered(&mut self, sink: Sink, through: u64) -> Reply {
        let newest = self.state.journal.last_seq();
        if through > newest {
            return Err(Rejection::Invalid(format!("journal entry {through} does not exist, the newest is {newest}")));
        }
        let before = self.state.journal.cursor(sink);
        if !self.state.journal.deliver(sink, through) {
            return Ok(Applied::Unchanged);
        }
        if sink == Sink::Kafka {
            self.published(before.unwrap_or(0), through);
        }
        Ok(Applied::Delivered { through })
    }

    /// Counts the published records, and removes replayed dead letters from the queue.
    fn published(&mut self, before: u64, through: u64) {
        let state = &mut *self.state;
        let mut gone = vec![];
        for entry in state.journal.after_while(before, through) {
            let Some(lane) = state.output_topic(&entry.event) else { continue };
            let count = state.kafka.published.entry(lane).or_default();
            *count = count.saturating_add(1);
            if let Event::Replay { letter } = entry.event {
                gone.push(letter);
            }
        }
        for letter in gone {
            state.kafka.remove(letter);
            self.touched.letters.insert(letter);
        }
    }

    pub(super) fn forget_sink(&mut self, sink: Sink) -> Reply {
        Ok(if self.state.journal.forget_sink(sink) { Applied::Delivered { through: 0 } } else { Applied::Unchanged })
    }
}
