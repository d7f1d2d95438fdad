//! Moves finished jobs to the database, batch by batch, over one connection.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::metrics;
use ciro_consensus::{self as consensus, Ends};
use ciro_database::{Batch, Cluster, Columns, Connection, Day, Error, ErrorKind, Handle, Include, Row, Source};
use ciro_domain::jobs::job::Source as Submitted;
use ciro_domain::state::archive::Archived;
use ciro_domain::state::ends::{EndKey, Order};
use ciro_domain::{State, Timestamp};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::warn;

use super::cursor::Cursor;
use crate::{COMMIT_LIMIT, TermContext};

/// Limits of a batch.
const ROWS_MAX: usize = 4_000;
const BYTES_MAX: usize = 4 << 20;

/// How long ends are collected for a batch, unless more are waiting.
const LINGER: Duration = Duration::from_millis(250);

/// While there is nothing to write, `source` is read at this interval: the database may have been set back.
const IDLE_CHECK: Duration = Duration::from_secs(2);

/// Time limit for a statement.
const STATEMENT_LIMIT: Duration = Duration::from_secs(60);

pub(super) struct Writer<'a> {
    term: &'a TermContext,
    database: &'a Handle,
    connection: Connection,
    node: String,
    source: Source,
    cursor: Cursor,
    /// Days whose partitions are known to exist.
    days: BTreeSet<Day>,
    /// Less than [`ROWS_MAX`] while a row that the database refuses is searched.
    rows_max: usize,
    /// The number of ends when everything was last written; `None`: there is more.
    caught_up: Option<u64>,
    checked_at: Instant,
    /// The next batch of a backlog, which is read while the database works. It is dropped unless that write succeeds.
    ahead: Option<JoinHandle<Result<Prepared, Error>>>,
}

/// A batch before it is written.
struct Prepared {
    rows: Vec<Row>,
    columns: Columns,
    cursor: Cursor,
    passed: u64,
    gap: (u64, Timestamp),
    caught_up: Option<u64>,
}

impl<'a> Writer<'a> {
    /// Connects, migrates the schema and claims it.
    pub async fn connect(term: &'a TermContext, database: &'a Handle) -> Result<Self, Error> {
        let client = &term.context.client;
        client.wait_until(|state| Cluster::of(state).is_some()).await;
        let connection = database.connect(STATEMENT_LIMIT).await?;
        connection.migrate().await?;
        let mut writer = Self {
            term,
            database,
            connection,
            node: client.summary().node.to_string(),
            source: Source::default(),
            cursor: Cursor::at(Timestamp(0)),
            days: BTreeSet::new(),
            rows_max: ROWS_MAX,
            caught_up: None,
            checked_at: clock::instant(),
            ahead: None,
        };
        writer.start_at_source().await?;
        Ok(writer)
    }

    pub fn through(&self) -> Timestamp {
        self.source.through
    }

    /// Writes one batch, or waits a moment if there is nothing to write.
    pub async fn step(&mut self) -> Result<(), Error> {
        if let Some(ends) = self.caught_up {
            sleep(LINGER).await;
            if self.client().read(State::ends_total) == ends {
                return self.idle().await;
            }
        }
        let preparing = self.ahead.take().unwrap_or_else(|| self.prepare(self.source.clone(), self.cursor));
        let mut prepared = preparing.await.map_err(|_| Error::new(ErrorKind::Down, "this node is shutting down"))??;
        if prepared.caught_up.is_none() {
            let mut written = self.source.clone();
            (written.through, written.passed) = (prepared.cursor.through(), prepared.passed);
            self.ahead = Some(self.prepare(written, prepared.cursor));
        }
        match self.write(&prepared).await.inspect_err(|_| self.ahead = None) {
            Err(error) if error.kind == ErrorKind::InvalidValue && prepared.rows.len() > 1 => {
                (self.rows_max, self.caught_up) = (prepared.rows.len() / 2, None);
                Ok(())
            }
            Err(error) if error.kind == ErrorKind::InvalidValue && !prepared.rows.is_empty() => {
                warn!(job = %prepared.rows[0].job.id, %error, "the database refuses a row: leaving out its texts");
                self.database.report(|view| view.duty.shortened = Some((clock::instant(), error)));
                prepared.rows[0].remove_texts();
                prepared.columns = Columns::of(&prepared.rows);
                self.write(&prepared).await
            }
            written => written,
        }
    }

    fn client(&self) -> &'a consensus::Handle {
        &self.term.context.client
    }

    async fn start_at_source(&mut self) -> Result<(), Error> {
        let Some(cluster) = self.client().read(Cluster::of) else { return Ok(()) };
        let source = self.connection.claim(&self.database.options().network, &cluster).await?;
        (self.cursor, self.caught_up, self.ahead) = (Cursor::at(source.through), None, None);
        self.days.clear();
        self.note(source);
        Ok(())
    }

    fn note(&mut self, source: Source) {
        self.database.report(|view| view.source = Some(source.clone()));
        (self.source, self.checked_at) = (source, clock::instant());
    }

    async fn idle(&mut self) -> Result<(), Error> {
        if self.cursor.is_within_millisecond() {
            // The cursor passes the last jobs only when the log's clock does. A failure means that the term ends.
            let _ = self.client().append_tick(self.term.number, COMMIT_LIMIT).await;
            self.caught_up = None;
        } else if self.checked_at.elapsed() >= IDLE_CHECK {
            self.checked_at = clock::instant();
            if self.connection.source().await?.is_none_or(|found| found.batch != self.source.batch) {
                self.connection.migrate().await?;
                self.start_at_source().await?;
            }
        }
        Ok(())
    }

    fn prepare(&self, source: Source, cursor: Cursor) -> JoinHandle<Result<Prepared, Error>> {
        let (client, most, include) = (self.client().clone(), self.rows_max, self.database.options().include);
        Tasks::new().spawn_blocking(move || prepare(&client, &source, cursor, most, include))
    }

    async fn write(&mut self, prepared: &Prepared) -> Result<(), Error> {
        let Prepared { rows, columns, cursor, passed, gap, caught_up } = prepared;
        for day in days_of(rows, self.source.kept_from) {
            if !self.days.contains(&day) {
                self.connection.add_partition(day).await?;
                self.days.insert(day);
            }
        }
        let batch = Batch { rows, columns, through: cursor.through(), passed: *passed, gap: *gap, node: &self.node };
        let begun = clock::instant();
        let Some(source) = self.connection.write(&self.source, &batch).await? else {
            sleep(LINGER).await;
            return self.start_at_source().await;
        };
        metrics::history_written(rows.len(), begun.elapsed());
        if gap.0 > 0 {
            warn!(jobs = gap.0, "finished jobs were removed before the database got them; see `history status`");
        }
        (self.cursor, self.caught_up, self.rows_max) = (*cursor, *caught_up, ROWS_MAX.min(self.rows_max * 2));
        self.note(source);
        Ok(())
    }
}

/// Reads the jobs after the cursor, and makes their rows. Blocking.
fn prepare(
    client: &consensus::Handle,
    source: &Source,
    cursor: Cursor,
    most: usize,
    include: Include,
) -> Result<Prepared, Error> {
    let view = client.view();
    let bytes_max = if include.input || include.output { include.bytes_max } else { 0 };
    let most = most.min(BYTES_MAX / bytes_max.max(1)).max(1);
    let wanted = Ends { range: cursor.start(&view)..EndKey::MAX, order: Order::OldestFirst, most, bytes_max };
    let jobs = client.ended(&view, &wanted).map_err(|error| Error::new(ErrorKind::Refused, error.to_string()))?;
    let found = jobs.len();
    let mut rows = rows_of(&view, jobs, include);
    let is_all = found < most && rows.len() == found;
    let removed = view.archive().removed_total();
    let passed = if is_all { u64::MAX } else { source.passed.max(removed) + rows.len() as u64 };
    let first_kept = view.first_end_since(source.through).unwrap_or(view.now());
    let cursor = cursor.after(&view, rows.last().map(Row::key), is_all);
    rows.retain(|row| row.key().at >= source.kept_from);
    Ok(Prepared {
        columns: Columns::of(&rows),
        rows,
        cursor,
        passed: passed.min(view.finished_total()),
        gap: (removed.saturating_sub(source.passed), first_kept),
        caught_up: is_all.then(|| view.ends_total()),
    })
}

/// The rows of the first jobs, as many as fit into a batch.
fn rows_of(view: &State, jobs: Vec<Archived>, include: Include) -> Vec<Row> {
    let row = |archived: Archived| {
        let Submitted::Client(client) = archived.job.source else { return Row::of(archived, None, include) };
        Row::of(archived, view.access().client_name(client), include)
    };
    let mut bytes = 0;
    let fits = |row: &Row| {
        let has_room = bytes < BYTES_MAX;
        bytes += row.bytes();
        has_room
    };
    jobs.into_iter().map(row).take_while(fits).collect()
}

/// The days on which the jobs ended, also those of their earlier ends.
fn days_of(rows: &[Row], kept_from: Timestamp) -> BTreeSet<Day> {
    let ends = rows.iter().flat_map(|row| &row.job.history).filter(|line| line.state.is_final());
    ends.filter(|end| end.at >= kept_from).map(|end| Day::of(end.at)).collect()
}
