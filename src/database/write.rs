//! Writes a batch of rows, and moves the cursor, in one statement.
//!
//! The statement has an effect only if `source` is as its writer last saw it. So a deposed leader, a lost answer and a
//! database that was set back all end the same way: the writer reads `source`, and continues from there.

use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::connection::{Connection, Parameter, bigint, time};
use super::error::Error;
use super::row::{self, Row};
use super::source::Source;
use crate::domain::job::Source as Submitted;
use crate::domain::{JobState, Timestamp};

/// Rows, and the cursor after them.
pub struct Batch<'a> {
    pub rows: &'a [Row],
    pub through: Timestamp,
    pub passed: u64,
    /// The number of jobs that were removed unwritten before these, and the latest time of their ends.
    pub gap: (u64, Timestamp),
    pub node: &'a str,
}

/// Marks the hours of the rows in `changed` to be counted again.
const MARK_HOURS: &str = "insert into ciro.stale_hours
    select hour, clock_timestamp() from (select distinct date_trunc('hour', ended_at, 'UTC') from changed) as hours (hour)
    order by hour on conflict (hour) do update set changed_at = excluded.changed_at";

impl Connection {
    /// Returns `source` after the batch. `None`: it is not `expected` any more, and the cursor has not moved.
    pub async fn write(&self, expected: &Source, batch: &Batch<'_>) -> Result<Option<Source>, Error> {
        self.replace_earlier_ends(expected, batch.rows).await?;
        let columns = Columns::of(batch.rows);
        let (new, old) = (columns.names("excluded."), columns.names("old."));
        let sql = format!(
            "with here as (
                update ciro.source set batch = $8, through = $2, passed = $3, node = $4, written_at = now()
                where batch = $1 returning 1),
            gap as (insert into ciro.gaps (first, last, jobs) select $5, $6, $7 from here where $7 > 0),
            changed as (
                insert into ciro.job_ends as old {insert} where exists (select from here)
                on conflict (ended_at, job_id) do update set ({names}, replaced_at) = ({new}, null)
                where ({old}, old.replaced_at) is distinct from ({new}, null) returning ended_at),
            hours as ({MARK_HOURS})
            select 1 from here",
            insert = columns.insert(9),
            names = columns.names(""),
        );
        let (lost, last) = batch.gap;
        // Random, because a count could reach the same number again after the database was set back.
        let number = rand::random_range(0..i64::MAX / 2);
        let (through, first, last) = (time(batch.through), time(expected.through), time(last));
        let own: [Parameter; 8] = [
            (&expected.batch, Type::INT8),
            (&through, Type::TIMESTAMPTZ),
            (&bigint(batch.passed), Type::INT8),
            (&batch.node, Type::TEXT),
            (&first, Type::TIMESTAMPTZ),
            (&last, Type::TIMESTAMPTZ),
            (&bigint(lost), Type::INT8),
            (&number, Type::INT8),
        ];
        let written = !self.query(&sql, &columns.after(&own)).await?.is_empty();
        let Batch { through, passed, .. } = *batch;
        Ok(written.then(|| Source { batch: number, through, passed, lost: expected.lost + lost, ..expected.clone() }))
    }

    /// For jobs that may have ended before: adds the rows of those ends that are missing, and sets their `replaced_at`.
    /// Such jobs were retried, or are older than a restore. This is harmless if the batch then fails.
    async fn replace_earlier_ends(&self, expected: &Source, rows: &[Row]) -> Result<(), Error> {
        let may_have_ended = |row: &&Row| row.job.was_reopened() || row.job.submitted_at <= expected.taken_over_at;
        let again: Vec<&Row> = rows.iter().filter(may_have_ended).collect();
        let Some(oldest) = again.iter().map(|row| row.job.submitted_at).min() else { return Ok(()) };
        let earlier = again.iter().flat_map(|row| row.earlier_ends());
        let earlier: Vec<Row> = earlier.filter(|row| row.key().at >= expected.kept_from).collect();
        let is_current = "exists (select from ciro.source where batch = $1)";
        if !earlier.is_empty() {
            let columns = Columns::of(&earlier);
            let sql =
                format!("insert into ciro.job_ends {} where {is_current} on conflict do nothing", columns.insert(2));
            self.query(&sql, &columns.after(&[(&expected.batch, Type::INT8)])).await?;
        }
        let sql = format!(
            "with changed as (
                update ciro.job_ends old set replaced_at = new.ended_at
                from unnest($2, $3, $4) as new (job_id, submitted_at, ended_at)
                where old.job_id = new.job_id and old.submitted_at = new.submitted_at and old.ended_at <> new.ended_at
                    and old.ended_at >= $5 and old.replaced_at is null and {is_current}
                returning old.ended_at)
            {MARK_HOURS}"
        );
        let ids: Vec<Uuid> = again.iter().map(|row| Uuid::from_bytes(row.job.id.0)).collect();
        let submitted: Vec<_> = again.iter().map(|row| time(row.job.submitted_at)).collect();
        let ended: Vec<_> = again.iter().map(|row| time(row.key().at)).collect();
        let parameters: [Parameter; 5] = [
            (&expected.batch, Type::INT8),
            (&ids, Type::UUID_ARRAY),
            (&submitted, Type::TIMESTAMPTZ_ARRAY),
            (&ended, Type::TIMESTAMPTZ_ARRAY),
            (&time(oldest), Type::TIMESTAMPTZ),
        ];
        self.query(&sql, &parameters).await.map(drop)
    }
}

/// Rows as one array for each column.
struct Columns<'a> {
    rows: &'a [Row],
    all: Vec<Column<'a>>,
}

struct Column<'a> {
    name: &'static str,
    /// Converts a value that is sent as text.
    cast: &'static str,
    array: Type,
    values: Box<dyn ToSql + Send + Sync + 'a>,
}

impl<'a> Columns<'a> {
    fn of(rows: &'a [Row]) -> Self {
        let mut columns = Self { rows, all: Vec::new() };
        columns.add_job();
        columns.add_run();
        columns.add_texts();
        columns
    }

    fn add_job(&mut self) {
        self.add("ended_at", Type::TIMESTAMPTZ_ARRAY, |row| time(row.key().at));
        self.add("job_id", Type::UUID_ARRAY, |row| Uuid::from_bytes(row.job.id.0));
        self.add("log_index", Type::INT8_ARRAY, |row| bigint(row.job.history.last().map_or(0, |line| line.index)));
        self.add("state", Type::TEXT_ARRAY, |row| row.job.state.as_str());
        self.add("type", Type::TEXT_ARRAY, |row| row.job.spec.kind.as_str());
        self.add("client", Type::TEXT_ARRAY, |row| row.client.as_deref());
        self.add("owner", Type::TEXT_ARRAY, |row| row::owner(row.job.source));
        self.add("source", Type::TEXT_ARRAY, |row| match row.job.source {
            Submitted::Api | Submitted::Client(_) => "api",
            Submitted::Kafka => "kafka",
            Submitted::Chain => "chain",
        });
        self.add("priority", Type::INT2_ARRAY, |row| i16::from(row.job.spec.priority));
        self.add("submitted_at", Type::TIMESTAMPTZ_ARRAY, |row| time(row.job.submitted_at));
        self.add("input_bytes", Type::INT8_ARRAY, |row| bigint(row.job.spec.input.size));
        self.add("record", Type::BYTEA_ARRAY, |row| row.record.as_slice());
    }

    fn add_run(&mut self) {
        let is_completed = |row: &Row| row.job.state == JobState::Completed;
        self.add("worker_id", Type::TEXT_ARRAY, |row| Some(row.attempt.as_ref()?.worker?.to_string()));
        self.add("attempts", Type::INT4_ARRAY, |row| i32::try_from(row.job.attempt).unwrap_or(i32::MAX));
        self.add("awarded_at", Type::TIMESTAMPTZ_ARRAY, |row| Some(time(row.attempt.as_ref()?.awarded_at)));
        self.add("started_at", Type::TIMESTAMPTZ_ARRAY, |row| row.attempt.as_ref()?.started_at.map(time));
        self.add("wait_ms", Type::INT8_ARRAY, |row| row.job.wait_ms().map(bigint));
        self.add("run_ms", Type::INT8_ARRAY, |row| row.job.run_ms().map(bigint));
        self.add("exit_code", Type::INT4_ARRAY, |row| Some(row.job.outcome.as_ref()?.exit_code));
        self.add("output_bytes", Type::INT8_ARRAY, |row| Some(bigint(row.job.outcome.as_ref()?.output_size)));
        self.add("output_sha256", Type::TEXT_ARRAY, |row| Some(row.job.outcome.as_ref()?.output_sha256.to_string()));
        self.add("error_code", Type::TEXT_ARRAY, |row| {
            row.job.error.as_ref().filter(|_| !is_completed(row)).map(|error| row::text(&error.code, usize::MAX))
        });
        self.add_as("price", "::numeric", |row| row.job.price().filter(|_| is_completed(row)).map(|it| it.to_string()));
    }

    fn add_texts(&mut self) {
        self.add_as("tags", "::text[]", |row| row.tags.as_deref());
        self.add_as("steps", "::jsonb", |row| row.steps.as_deref());
        self.add("error_text", Type::TEXT_ARRAY, |row| row.error_text.as_deref());
        self.add("input_uri", Type::TEXT_ARRAY, |row| row.input_uri.as_deref());
        self.add("input", Type::BYTEA_ARRAY, |row| row.input.as_ref().map(|bytes| &bytes[..]));
        self.add("output", Type::BYTEA_ARRAY, |row| row.output.as_ref().map(|bytes| &bytes[..]));
    }

    fn add<T: ToSql + Send + Sync + 'a>(&mut self, name: &'static str, array: Type, value: impl Fn(&'a Row) -> T) {
        let values = Box::new(self.rows.iter().map(value).collect::<Vec<T>>());
        self.all.push(Column { name, cast: "", array, values });
    }

    fn add_as<T: ToSql + Send + Sync + 'a>(
        &mut self,
        name: &'static str,
        cast: &'static str,
        text: impl Fn(&'a Row) -> T,
    ) {
        let values = Box::new(self.rows.iter().map(text).collect::<Vec<T>>());
        self.all.push(Column { name, cast, array: Type::TEXT_ARRAY, values });
    }

    fn names(&self, prefix: &str) -> String {
        self.list(|_, column| format!("{prefix}{}", column.name))
    }

    /// The SQL after the table in `insert`. The arrays are the parameters from number `first` on.
    ///
    /// `unnest` stands in the select list, because in `from` PostgreSQL would first copy each array into a table.
    fn insert(&self, first: usize) -> String {
        let values = self.list(|_, column| format!("{}{}", column.name, column.cast));
        let (names, arrays) = (self.names(""), self.list(|place, _| format!("unnest(${})", first + place)));
        format!("({names}) select {values} from (select {arrays}) as new ({names})")
    }

    fn list(&self, item: impl Fn(usize, &Column) -> String) -> String {
        self.all.iter().enumerate().map(|(place, column)| item(place, column)).collect::<Vec<_>>().join(", ")
    }

    /// The parameters of a statement: `first`, then the arrays.
    fn after<'p>(&'p self, first: &[Parameter<'p>]) -> Vec<Parameter<'p>> {
        let arrays = self.all.iter().map(|column| (&*column.values as _, column.array.clone()));
        first.iter().cloned().chain(arrays).collect()
    }
}
