//! Serialization of the state, for the disk and for followers.
//!
//! A snapshot is a versioned stream of frames, so that neither side needs all of it in memory:
//!
//! ```text
//! magic "ciro-sm\n" · version u32 · frame* · end frame
//! frame = section u8 · length u32 · bytes        (numbers big-endian)
//! ```
//!
//! The head frame comes first, with the number of items in each section. Items follow section by section in key
//! order, several per frame. The end frame has the BLAKE3 of everything before it.
//!
//! Invariants
//!
//! * Canonical: equal states give equal bytes.
//! * Input is not trusted: it never causes a panic, or an allocation larger than the received bytes plus one frame.
//! * Indexes are not stored, but computed from the records.

mod access;
mod accounts;
mod batches;
mod books;
mod bound_clients;
mod checks;
mod files;
mod ledger;
mod section;
mod stream;
mod subjects;
mod trust;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use self::access::read_access;
use self::checks::{check_ballots, check_bytes, check_chain, check_jobs, check_letters, check_rest, check_shares};
use super::archive::{Archive, Segment};
use super::idempotency_keys::{IdempotencyKeys, Key};
use super::index::Index;
use super::{LIMITS, Limits, State};
use crate::access::Access;
use crate::basics::cow_map::Map;
use crate::basics::feature_level::{ACCESS, BILLS, EXTENSIONS, LEVEL_6, LEVEL_7, LEVEL_9, MARKET, RUNS};
use crate::basics::felt::Felt;
use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::files::Files;
use crate::jobs::attempt_fence::AttemptFence;
use crate::jobs::batches::Batches;
use crate::jobs::callback::{Callbacks, PendingCallback};
use crate::jobs::job::Job;
use crate::journal::kafka::{Epochs, Intake, Kafka, OutputTopic, Partition, QueuedDeadLetter};
use crate::journal::{Entry, Journal, Passed, Sink};
use crate::market::fair_queueing::{ClientShares, Flow};
use crate::membership::Members;
use crate::money::chain::{
    ChainCounters, ChainState, FinishedTransaction, ParkedStage, Settlement, StageToRetry, TrackedNonce,
};
use crate::money::earnings::Accounts;
use crate::money::ledger::Ledger;
use crate::trust::Trust;
use crate::trust::lots::Lots;
use crate::workers::reputation::Rules;
use crate::workers::worker::Worker;
use section::Section;
use stream::{Reader, Writer};

const MAGIC: [u8; 8] = *b"ciro-sm\n";

/// The format of the first feature level.
const VERSION: u32 = 11;

/// The format since [`ACCESS`]: four more sections at the end.
const ACCESS_VERSION: u32 = 12;

/// The format since [`EXTENSIONS`]: extensions, and the list of files.
const FILES_VERSION: u32 = 13;

/// The format since [`MARKET`]: more sections about files, trust, lots and accounts.
const MARKET_VERSION: u32 = 14;

/// The format since [`BILLS`]: more extensions, and balances.
const BILLS_VERSION: u32 = 15;

/// The format since [`LEVEL_6`]: more extensions, the books, tickets and replaced jobs.
const LEVEL_6_VERSION: u32 = 16;

/// The format since [`LEVEL_7`]: bound clients, repairs, and lists of batches.
const LEVEL_7_VERSION: u32 = 17;

/// The format since [`RUNS`]: more extensions, and the limits of shares.
const RUNS_VERSION: u32 = 18;

/// The format since [`LEVEL_9`], and the newest that this build reads.
pub const FORMAT: u32 = 19;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read or write snapshot")]
    Io(#[from] std::io::Error),
    #[error("snapshot has format {found}, this build reads {known}")]
    Version { found: u32, known: u32 },
    #[error("snapshot is damaged: {0}")]
    Damaged(String),
}

/// Everything that is not in the items.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    level: u32,
    now: Timestamp,
    drawn_at: Timestamp,
    applied: u64,
    applied_term: u64,
    hash: Digest,
    submitted_total: u64,
    reopened_total: u64,
    ended_total: [u64; 6],
    journal_last_seq: u64,
    cursors: BTreeMap<Sink, u64>,
    passed: Passed,
    fence: AttemptFence,
    workers: u64,
    jobs: u64,
    payloads: u64,
    outputs: u64,
    entries: u64,
    idempotency_keys: u64,
    shares: u64,
    /// Virtual time and number of awards, see [`crate::market::fair_queueing`].
    virtual_now: u64,
    awards: u64,
    ballots: u64,
    letters: u64,
    kafka_cluster: Option<Box<str>>,
    intake: BTreeMap<Partition, Intake>,
    published: BTreeMap<OutputTopic, u64>,
    chain: ChainCounters,
    /// Number of tracked nonces, items to retry, parked items, settlements, payees, finished transactions.
    chain_items: [u64; 6],
    notices: u64,
    members: Members,
    hold: Option<(u32, u32)>,
    /// Newest segment, newest removed segment, number of jobs removed, number of segments.
    archive: [u64; 4],
    cluster_id: u64,
    rules: Rules,
}

impl State {
    /// Writes the state. The writer should be buffered.
    ///
    /// # Errors
    ///
    /// Those of the writer.
    pub fn write_to(&self, out: &mut impl Write) -> Result<(), Error> {
        let mut writer = Writer::new(out);
        writer.put(&MAGIC)?;
        writer.put(&self.format().to_be_bytes())?;
        writer.section(Section::Head, std::iter::once(self.head()))?;
        writer.section(Section::Workers, self.workers.iter().map(|(_, worker)| worker))?;
        writer.section(Section::Jobs, self.jobs.iter().map(|(_, job)| job))?;
        writer.section(Section::Payloads, self.payloads.iter().map(|(id, bytes)| (id, Bytes::new(bytes))))?;
        writer.section(Section::Outputs, self.outputs.iter().map(|(id, bytes)| (id, Bytes::new(bytes))))?;
        writer.section(Section::Journal, self.journal.entries())?;
        writer.section(Section::Retired, self.idempotency_keys.iter())?;
        writer.section(Section::Shares, self.shares.passes())?;
        writer.section(Section::Ballots, self.ballots.iter().map(|(key, bytes)| (key, Bytes::new(bytes))))?;
        writer.section(Section::Letters, self.kafka.letters_after(None))?;
        self.write_chain(&mut writer)?;
        writer.section(Section::Notices, self.callbacks.iter())?;
        writer.section(Section::Segments, self.archive.segments())?;
        if self.format() >= ACCESS_VERSION {
            self.write_access(&mut writer)?;
        }
        if self.format() >= FILES_VERSION {
            files::write(&self.files, self.format(), &mut writer)?;
        }
        if self.format() >= MARKET_VERSION {
            trust::write(self, &mut writer)?;
            accounts::write(&self.accounts, &mut writer)?;
        }
        if self.format() >= BILLS_VERSION {
            ledger::write(&self.ledger, &mut writer)?;
            trust::write_trials(&self.lots, &mut writer)?;
            files::write_parts(&self.files, &mut writer)?;
        }
        if self.format() >= LEVEL_6_VERSION {
            books::write(self.books(), &mut writer)?;
            access::write_tickets(&self.access, &mut writer)?;
            batches::write_marks(&self.batches, &mut writer)?;
        }
        if self.format() >= LEVEL_7_VERSION {
            bound_clients::write(&self.ledger, &mut writer)?;
            batches::write_lists(&self.batches, &mut writer)?;
        }
        if self.format() >= RUNS_VERSION {
            access::write_shares(&self.access, &mut writer)?;
            access::write_refused_keys(&self.access.refused_keys, &mut writer)?;
        }
        if self.format() >= FORMAT {
            subjects::write(&self.callbacks, &mut writer)?;
        }
        writer.end()
    }

    /// The format for this state's feature level.
    pub fn format(&self) -> u32 {
        match self.level {
            LEVEL_9.. => FORMAT,
            RUNS => RUNS_VERSION,
            LEVEL_7 => LEVEL_7_VERSION,
            LEVEL_6 => LEVEL_6_VERSION,
            BILLS => BILLS_VERSION,
            MARKET => MARKET_VERSION,
            EXTENSIONS => FILES_VERSION,
            ACCESS => ACCESS_VERSION,
            _ => VERSION,
        }
    }

    fn write_chain<W: Write>(&self, writer: &mut Writer<'_, W>) -> Result<(), Error> {
        let chain = &self.chain;
        writer.section(Section::TrackedNonces, chain.tracked.iter())?;
        writer.section(Section::Retries, chain.retries())?;
        writer.section(Section::Parked, chain.parked_after(None))?;
        writer.section(Section::Settlements, chain.settlements.iter())?;
        writer.section(Section::Payees, chain.payees.iter())?;
        writer.section(Section::Recent, chain.recent_after(None))
    }

    /// Reads what [`Self::write_to`] wrote, and nothing beyond its end.
    ///
    /// # Errors
    ///
    /// [`Error::Version`] for another format, [`Error::Damaged`] for an incomplete or inconsistent snapshot, else
    /// those of the reader.
    pub fn read_from(input: &mut impl Read) -> Result<Self, Error> {
        Self::read_within(input, LIMITS)
    }

    pub(crate) fn read_within(input: &mut impl Read, limits: Limits) -> Result<Self, Error> {
        let mut reader = Reader::new(input);
        let layout = reader.preamble()?;
        let head: Head = reader.head()?;
        let workers = reader.map(Section::Workers, head.workers, |worker: Arc<Worker>| (worker.id, worker))?;
        let jobs = reader.map(Section::Jobs, head.jobs, |job: Arc<Job>| (job.id, job))?;
        let payloads = reader.map(Section::Payloads, head.payloads, bytes_of)?;
        let outputs = reader.map(Section::Outputs, head.outputs, bytes_of)?;
        let entries = reader.map(Section::Journal, head.entries, |entry: Entry| (entry.seq, entry))?;
        let idempotency_keys = reader.map(Section::Retired, head.idempotency_keys, |entry: (u64, Key)| entry)?;
        let passes = reader.map(Section::Shares, head.shares, |share: (Flow, u64)| share)?;
        let ballots = reader.map(Section::Ballots, head.ballots, ballot_of)?;
        let letters = reader.map(Section::Letters, head.letters, |dead: QueuedDeadLetter| (dead.id, dead))?;
        let chain = read_chain(&mut reader, head.chain, head.chain_items, &jobs)?;
        let mut callbacks = read_callbacks(&mut reader, head.notices)?;
        let [last, dropped, removed, count] = head.archive;
        let segments = reader.map(Section::Segments, count, |of: Arc<Segment>| (of.number, of))?;
        let optional = OptionalSections::read(&mut reader, layout, &jobs, &mut callbacks)?;
        let OptionalSections { access, epochs, files, trust, lots, accounts, ledger, batches } = optional;
        reader.end()?;
        let archive = Archive::from_parts(head.hold, [last, dropped, removed], segments)
            .ok_or_else(|| damaged("the archive's segments do not fit each other"))?;
        let idempotency_keys =
            IdempotencyKeys::from_parts(idempotency_keys).ok_or_else(|| damaged("a forgotten job is listed twice"))?;
        let journal = Journal::from_parts(head.journal_last_seq, head.cursors, entries, head.passed)
            .ok_or_else(|| damaged("journal does not fit its numbers"))?;
        check_jobs(&jobs, &workers, head.now).and_then(|()| check_bytes(&jobs, &payloads, &outputs))?;
        let mut shares = ClientShares::from_parts(head.virtual_now, head.awards, passes);
        let index = Index::build(jobs.iter().map(|(_, job)| job), head.now, head.level, &mut shares);
        check_shares(&shares, head.shares)?;
        let state = Self {
            limits,
            level: head.level,
            now: head.now,
            drawn_at: head.drawn_at,
            applied: head.applied,
            applied_term: head.applied_term,
            hash: head.hash,
            cluster_id: head.cluster_id,
            submitted_total: head.submitted_total,
            reopened_total: head.reopened_total,
            ended_total: head.ended_total,
            shares,
            index,
            jobs,
            payloads,
            outputs,
            ballots,
            idempotency_keys,
            present_workers: workers.iter().filter(|(_, worker)| worker.is_present()).count(),
            workers,
            rules: head.rules,
            journal,
            kafka: Kafka::from_parts(head.kafka_cluster, head.intake, head.published, letters, epochs),
            chain,
            callbacks,
            members: head.members,
            access,
            archive,
            files,
            trust,
            lots,
            accounts,
            ledger,
            batches,
            fence: head.fence,
        };
        state.completed(layout)
    }

    /// Adds what is not stored to a state that was just read, and checks it as a whole.
    fn completed(mut self, layout: u32) -> Result<Self, Error> {
        self.update_all_standings();
        self.index_clients();
        let newest = self.journal.last_seq();
        check_letters(&self.kafka, newest)?;
        check_ballots(&self.jobs, &self.ballots)?;
        check_chain(&self.chain, &self.jobs, newest)?;
        check_rest(&self.callbacks, &self.members, newest)?;
        trust::check(&self)?;
        if self.format() == layout { Ok(self) } else { Err(damaged("its layout is not that of its level")) }
    }

    fn head(&self) -> Head {
        let count = |items: usize| u64::try_from(items).unwrap_or(u64::MAX);
        Head {
            level: self.level,
            now: self.now,
            drawn_at: self.drawn_at,
            applied: self.applied,
            applied_term: self.applied_term,
            hash: self.hash,
            submitted_total: self.submitted_total,
            reopened_total: self.reopened_total,
            ended_total: self.ended_total,
            journal_last_seq: self.journal.last_seq(),
            cursors: self.journal.cursors().collect(),
            passed: self.journal.passed.clone(),
            fence: self.fence,
            workers: count(self.workers.len()),
            jobs: count(self.jobs.len()),
            payloads: count(self.payloads.len()),
            outputs: count(self.outputs.len()),
            entries: count(self.journal.len()),
            idempotency_keys: count(self.idempotency_keys.len()),
            shares: count(self.shares.len()),
            virtual_now: self.shares.now(),
            awards: self.shares.awards(),
            ballots: count(self.ballots.len()),
            letters: count(self.kafka.letters()),
            kafka_cluster: self.kafka.cluster.clone(),
            intake: self.kafka.intake.clone(),
            published: self.kafka.published.clone(),
            chain: self.chain.counters.clone(),
            chain_items: [
                count(self.chain.tracked.len()),
                count(self.chain.retries_len()),
                count(self.chain.parked_len()),
                count(self.chain.settlements.len()),
                count(self.chain.payees.len()),
                count(self.chain.recent.len()),
            ],
            notices: count(self.callbacks.len()),
            members: self.members.clone(),
            hold: self.archive.hold,
            archive: [
                self.archive.last(),
                self.archive.dropped(),
                self.archive.removed_total(),
                count(self.archive.segment_count()),
            ],
            cluster_id: self.cluster_id,
            rules: self.rules,
        }
    }
}

/// The content of the sections that only some formats have. A part that a format lacks stays empty.
#[derive(Default)]
struct OptionalSections {
    access: Access,
    epochs: Epochs,
    files: Files,
    trust: Trust,
    lots: Lots,
    accounts: Accounts,
    ledger: Ledger,
    batches: Batches,
}

impl OptionalSections {
    /// Reads them in the order of [`State::write_to`].
    fn read<R: Read>(
        reader: &mut Reader<'_, R>,
        layout: u32,
        jobs: &Map<JobId, Arc<Job>>,
        callbacks: &mut Callbacks,
    ) -> Result<Self, Error> {
        let mut read = Self::default();
        if layout >= ACCESS_VERSION {
            (read.access, read.epochs) = read_access(reader)?;
        }
        if layout >= FILES_VERSION {
            read.files = files::read(reader, layout, jobs)?;
        }
        if layout >= MARKET_VERSION {
            (read.trust, read.lots) = trust::read(reader)?;
            read.accounts = accounts::read(reader)?;
        }
        if layout >= BILLS_VERSION {
            read.ledger = ledger::read(reader)?;
            read.lots = trust::read_trials(reader, read.lots)?;
            read.files = files::read_parts(reader, read.files)?;
        }
        if layout >= LEVEL_6_VERSION {
            read.ledger.books = books::read(reader)?;
            read.access = access::read_tickets(reader, read.access)?;
            read.batches = batches::read_marks(reader)?;
        }
        if layout >= LEVEL_7_VERSION {
            bound_clients::read(reader, &mut read.ledger)?;
            batches::read_lists(reader, &mut read.batches)?;
        }
        if layout >= RUNS_VERSION {
            read.access.shares = access::read_shares(reader)?;
            read.access.refused_keys = access::read_refused_keys(reader)?;
        }
        if layout >= FORMAT {
            subjects::read(reader, callbacks)?;
        }
        Ok(read)
    }
}

fn read_callbacks<R: Read>(reader: &mut Reader<'_, R>, count: u64) -> Result<Callbacks, Error> {
    reader.map(Section::Notices, count, |it: Arc<PendingCallback>| (it.event, it)).map(Callbacks::from_parts)
}

fn read_chain<R: Read>(
    reader: &mut Reader<'_, R>,
    counters: ChainCounters,
    counts: [u64; 6],
    jobs: &Map<JobId, Arc<Job>>,
) -> Result<ChainState, Error> {
    let [tracked, retries, parked, settlements, payees, recent] = counts;
    let tracked =
        reader.map(Section::TrackedNonces, tracked, |tracked_nonce: (u64, Arc<TrackedNonce>)| tracked_nonce)?;
    let retries = reader.map(Section::Retries, retries, |retry: Arc<StageToRetry>| (retry.item.seq, retry))?;
    let parked = reader.map(Section::Parked, parked, |parked: Arc<ParkedStage>| (parked.item.seq, parked))?;
    let settlements = reader.map(Section::Settlements, settlements, |of: (JobId, Arc<Settlement>)| of)?;
    let payees = reader.map(Section::Payees, payees, |payee: (WorkerId, Felt)| payee)?;
    let recent = reader.map(Section::Recent, recent, |closed: Arc<FinishedTransaction>| (closed.number, closed))?;
    let tracked = tracked.iter().map(|(nonce, tracked_nonce)| (*nonce, Arc::clone(tracked_nonce))).collect();
    let ledger =
        ChainState { counters, tracked, retries, parked, settlements, payees, recent, ..ChainState::default() };
    Ok(ledger.with_arrivals().with_l1_waits(jobs))
}

fn bytes_of((id, bytes): (JobId, ByteBuf)) -> (JobId, Arc<[u8]>) {
    (id, bytes.into_vec().into())
}

fn ballot_of((key, bytes): ((JobId, Digest), ByteBuf)) -> ((JobId, Digest), Arc<[u8]>) {
    (key, bytes.into_vec().into())
}

fn damaged(what: impl Into<String>) -> Error {
    Error::Damaged(what.into())
}
