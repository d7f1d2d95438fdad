//! Rows as parameters of a statement: one array for each column of `job_ends`.
//!
//! The arrays are encoded at once, so that this can be done while the database writes the batch before.

use std::error::Error;

use bytes::BytesMut;
use ciro_domain::JobState;
use ciro_domain::jobs::job::Source as Submitted;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use uuid::Uuid;

use super::connection::{Parameter, bigint, time};
use super::row::{self, Row};

/// Rows, encoded for the database.
pub struct Columns(Vec<Column>);

#[derive(Debug)]
struct Column {
    name: &'static str,
    /// Converts a value that is sent as text.
    cast: &'static str,
    array: Type,
    /// The error is reported when the column is sent.
    encoded: Result<BytesMut, String>,
}

impl ToSql for Column {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.encoded.as_ref().map_err(String::as_str)?);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

impl Columns {
    pub fn of(rows: &[Row]) -> Self {
        let mut encoder = Encoder { rows, columns: Vec::new() };
        encoder.add_job();
        encoder.add_attempt();
        encoder.add_bill();
        encoder.add_trust();
        encoder.add_texts();
        Self(encoder.columns)
    }

    pub(super) fn names(&self, prefix: &str) -> String {
        self.list(|_, column| format!("{prefix}{}", column.name))
    }

    /// The SQL after the table in `insert`. The arrays are the parameters from number `first` on.
    ///
    /// `unnest` stands in the select list, because in `from` PostgreSQL would first copy each array into a table.
    pub(super) fn insert(&self, first: usize) -> String {
        let values = self.list(|_, column| format!("{}{}", column.name, column.cast));
        let (names, arrays) = (self.names(""), self.list(|place, _| format!("unnest(${})", first + place)));
        format!("({names}) select {values} from (select {arrays}) as new ({names})")
    }

    fn list(&self, item: impl Fn(usize, &Column) -> String) -> String {
        self.0.iter().enumerate().map(|(place, column)| item(place, column)).collect::<Vec<_>>().join(", ")
    }

    /// The parameters of a statement: `first`, then the arrays.
    pub(super) fn after<'p>(&'p self, first: &[Parameter<'p>]) -> Vec<Parameter<'p>> {
        let arrays = self.0.iter().map(|column| (column as _, column.array.clone()));
        first.iter().cloned().chain(arrays).collect()
    }
}

struct Encoder<'a> {
    rows: &'a [Row],
    columns: Vec<Column>,
}

impl<'a> Encoder<'a> {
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

    fn add_attempt(&mut self) {
        let is_completed = |row: &Row| row.job.state == JobState::Completed;
        self.add("worker_id", Type::TEXT_ARRAY, |row| Some(row.attempt.as_ref()?.worker?.to_string()));
        self.add("attempts", Type::INT4_ARRAY, |row| i32::try_from(row.job.attempt).unwrap_or(i32::MAX));
        self.add("awarded_at", Type::TIMESTAMPTZ_ARRAY, |row| Some(time(row.attempt.as_ref()?.awarded_at)));
        self.add("started_at", Type::TIMESTAMPTZ_ARRAY, |row| row.attempt.as_ref()?.started_at.map(time));
        self.add("wait_ms", Type::INT8_ARRAY, |row| row.job.wait_ms().map(bigint));
        self.add("run_ms", Type::INT8_ARRAY, |row| row.job.run_ms().map(bigint));
        self.add("exit_code", Type::INT4_ARRAY, |row| match row.job.state {
            JobState::Failed => row.job.error.as_ref()?.exit_code(),
            _ => Some(row.job.outcome.as_ref()?.exit_code),
        });
        self.add("output_bytes", Type::INT8_ARRAY, |row| Some(bigint(row.job.outcome.as_ref()?.output_size)));
        self.add("output_sha256", Type::TEXT_ARRAY, |row| Some(row.job.outcome.as_ref()?.output_sha256.to_string()));
        self.add("error_code", Type::TEXT_ARRAY, |row| {
            row.job.error.as_ref().filter(|_| !is_completed(row)).map(|error| row::text(&error.code, usize::MAX))
        });
    }

    fn add_bill(&mut self) {
        self.add_as("price", "::numeric", |row| row.price().map(|price| price.to_string()));
        self.add_as("shares", "::jsonb", Row::shares);
        self.add("paid_by", Type::TEXT_ARRAY, Row::paid_by);
        self.add("submitted_by", Type::TEXT_ARRAY, |row| row.submitted_by.as_deref());
        self.add("used_ms", Type::INT8_ARRAY, |row| row.job.bill()?.used_ms().map(bigint));
    }

    fn add_trust(&mut self) {
        self.add("trusted", Type::BOOL_ARRAY, |row| {
            Some(row.job.was_trusted(row.attempt.as_ref()?.number) && !row.job.rests_on_strangers())
        });
        self.add("check_state", Type::TEXT_ARRAY, |row| row.job.check_state());
        self.add("lot", Type::INT8_ARRAY, |row| match row.job.spec.check_of() {
            Some(of) => Some(bigint(of.lot)),
            None => row.job.spec.checking().filter(|checking| checking.report.is_some())?.lot.map(bigint),
        });
        self.add("check_of", Type::UUID_ARRAY, |row| Some(Uuid::from_bytes(row.job.spec.check_of()?.job.0)));
    }

    fn add_texts(&mut self) {
        self.add_as("tags", "::text[]", |row| row.tags.as_deref());
        self.add_as("steps", "::jsonb", |row| row.steps.as_deref());
        self.add("error_text", Type::TEXT_ARRAY, |row| row.error_text.as_deref());
        self.add("input_uri", Type::TEXT_ARRAY, |row| row.input_uri.as_deref());
        self.add("input", Type::BYTEA_ARRAY, |row| row.input.as_ref().map(|bytes| &bytes[..]));
        self.add("output", Type::BYTEA_ARRAY, |row| row.output.as_ref().map(|bytes| &bytes[..]));
    }

    fn add<T: ToSql>(&mut self, name: &'static str, array: Type, value: impl Fn(&'a Row) -> T) {
        self.push(name, "", array, value);
    }

    fn add_as<T: ToSql>(&mut self, name: &'static str, cast: &'static str, text: impl Fn(&'a Row) -> T) {
        self.push(name, cast, Type::TEXT_ARRAY, text);
    }

    fn push<T: ToSql>(&mut self, name: &'static str, cast: &'static str, array: Type, value: impl Fn(&'a Row) -> T) {
        let (values, mut bytes) = (self.rows.iter().map(value).collect::<Vec<T>>(), BytesMut::new());
        let encoded = values.to_sql_checked(&array, &mut bytes).map(|_| bytes).map_err(|error| error.to_string());
        self.columns.push(Column { name, cast, array, encoded });
    }
}
