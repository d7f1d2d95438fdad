//! Writes a batch of rows, and moves the cursor, in one statement.
//!
//! The statement has an effect only if `source` is as its writer last saw it. So a deposed leader, a lost answer and a
//! database that was set back all end the same way: the writer reads `source`, and continues from there.

use ciro_domain::state::ends::EndKey;
use ciro_domain::{JobId, Timestamp};
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::columns::Columns;
use super::connection::{Connection, Parameter, bigint, get, get_time, time};
use super::error::Error;
use super::row::Row;
use super::source::Source;

/// Rows, and the cursor after them.
pub struct Batch<'a> {
    /// In the order of their keys.
    pub rows: &'a [Row],
    /// The same rows.
    pub columns: &'a Columns,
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
        let columns = batch.columns;
        // An insert that looks for conflicts takes a quarter longer.
        let on_conflict = if self.are_new(batch.rows).await? { String::new() } else { update_if_different(columns) };
        let sql = format!(
            "with here as (
                update ciro.source set batch = $8, through = $2, passed = $3, node = $4, written_at = now()
                where batch = $1 returning 1),
            gap as (insert into ciro.gaps (first, last, jobs) select $5, $6, $7 from here where $7 > 0),
            changed as (
                insert into ciro.job_ends as old {insert} where exists (select from here)
                {on_conflict} returning ended_at),
            hours as ({MARK_HOURS})
            select 1 from here",
            insert = columns.insert(9),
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

    /// Whether the table has no row among these. If another writer adds one meanwhile, the batch has no effect or
    /// fails.
    async fn are_new(&self, rows: &[Row]) -> Result<bool, Error> {
        let (Some(first), Some(last)) = (rows.first().map(Row::key), rows.last().map(Row::key)) else {
            return Ok(true);
        };
        let sql = "select ended_at, job_id from ciro.job_ends where ended_at between $1 and $2
            order by ended_at desc, job_id desc limit 1";
        let times: [Parameter; 2] = [(&time(first.at), Type::TIMESTAMPTZ), (&time(last.at), Type::TIMESTAMPTZ)];
        let Some(newest) = self.query(sql, &times).await?.pop() else { return Ok(true) };
        let id = JobId(get::<Uuid>(&newest, "job_id")?.into_bytes());
        Ok(EndKey { at: get_time(&newest, "ended_at")?, id } < first)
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

fn update_if_different(columns: &Columns) -> String {
    let (names, new, old) = (columns.names(""), columns.names("excluded."), columns.names("old."));
    format!(
        "on conflict (ended_at, job_id) do update set ({names}, replaced_at) = ({new}, null)
        where ({old}, old.replaced_at) is distinct from ({new}, null)"
    )
}
