//! Counts by the hour, from which statistics are read without touching the rows of jobs.
//!
//! Counts are never added up: an hour whose rows changed is marked as stale, and counted again as a whole. So repeated
//! and replaced rows can not make them wrong.

use std::ops::Range;
use std::time::SystemTime;

use ciro_domain::Timestamp;
use tokio_postgres::types::Type;

use super::connection::{Connection, Parameter, bigint, get, get_count, get_time, time, timestamp};
use super::error::Error;

const INSERT: &str =
    "insert into ciro.hourly (kind, hour, name, completed, failed, cancelled, awarded, wait_ms, run_ms, run_ms_max,
    price, from_balances)";

/// The values of the columns from `completed` to `run_ms_max`.
const COUNTS: &str = "count(*) filter (where state = 'completed'), count(*) filter (where state = 'failed'),
    count(*) filter (where state = 'cancelled'), count(run_ms), coalesce(sum(wait_ms), 0), coalesce(sum(run_ms), 0),
    coalesce(max(run_ms), 0)";

/// Which counts to read.
pub struct CountQuery<'a> {
    /// `all`, `type`, `client`, `worker`, `error` or `failure`.
    pub kind: &'a str,
    /// Only the counts with this name.
    pub name: Option<&'a str>,
    /// `hour`, `day` or `month`. `None`: one count for the whole time.
    pub step: Option<&'a str>,
    /// Hours that overlap this time count as a whole.
    pub time: Range<Timestamp>,
    pub most: u64,
}

pub struct Count {
    /// Start of the step.
    pub at: Option<Timestamp>,
    pub name: String,
    pub completed: u64,
    pub failed: u64,
    pub cancelled: u64,
    pub wait_ms_mean: Option<i64>,
    pub run_ms_mean: Option<i64>,
    pub run_ms_max: Option<i64>,
    /// A decimal number.
    pub price: String,
    /// `None` if an older release has counted one of the hours.
    pub from_balances: Option<String>,
}

impl Connection {
    /// Counts the oldest stale hour from `from` on, and returns it. `None`: there is none.
    pub async fn count_next_hour(&self, from: Timestamp) -> Result<Option<Timestamp>, Error> {
        let sql = "select hour, changed_at::text from ciro.stale_hours where hour >= $1 order by hour limit 1";
        let rows = self.query(sql, &[(&time(from), Type::TIMESTAMPTZ)]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let (start, changed_at) = (get_time(row, "hour")?, get::<&str>(row, "changed_at")?);
        let hour = format!("to_timestamp({})", start.0 / 1_000);
        let in_hour = format!(
            "ended_at >= {hour} and ended_at < to_timestamp({}) and replaced_at is null",
            start.0 / 1_000 + 3_600
        );
        // The mark stays if rows changed meanwhile.
        let sql = format!(
            "delete from ciro.hourly where kind in ('all', 'type', 'client', 'worker', 'error', 'failure') and hour = {hour};
             {INSERT}
             select case 0 when grouping(type) then 'type' when grouping(billed) then 'client'
                           when grouping(error_code) then 'error' when grouping(failure) then 'failure' else 'all' end,
                    {hour}, coalesce(type, billed, error_code, failure, ''), {COUNTS}, coalesce(sum(price), 0),
                    coalesce(sum(price) filter (where paid_by is not null), 0)
             from ciro.job_ends, lateral (
                 select case state when 'failed' then concat_ws(' ', type || ':', error_code, exit_code) end,
                        coalesce(submitted_by, paid_by, client)
             ) as named (failure, billed)
             where {in_hour}
             group by grouping sets ((), (type), (billed), (error_code), (failure))
             having count(*) > 0;
             {INSERT}
             select 'worker', {hour}, coalesce(share.key, worker_id, ''), {COUNTS},
                    coalesce(sum(coalesce(share.value::numeric, price)), 0),
                    coalesce(sum(coalesce(share.value::numeric, price)) filter (where paid_by is not null), 0)
             from ciro.job_ends left join lateral jsonb_each_text(shares) as share on true
             where {in_hour}
             group by 3;
             delete from ciro.stale_hours where hour = {hour} and changed_at = '{changed_at}'"
        );
        self.script(&sql).await.map(|()| Some(start))
    }

    pub async fn remove_counts_before(&self, first: Timestamp) -> Result<(), Error> {
        let sql = "delete from ciro.hourly where kind in ('all', 'type', 'client', 'worker', 'error', 'failure') and hour < $1";
        self.query(sql, &[(&time(first), Type::TIMESTAMPTZ)]).await.map(drop)
    }

    /// Until when the counts are complete.
    pub async fn counted_until(&self) -> Result<Timestamp, Error> {
        let rows = self.query("select counts from ciro.complete_until", &[]).await?;
        rows.first().map_or(Ok(Timestamp(0)), |row| get_time(row, "counts"))
    }

    /// Counts by time, and within a time the largest first.
    pub async fn counts(&self, query: &CountQuery<'_>) -> Result<Vec<Count>, Error> {
        let sql = "select date_trunc($3, hour, 'UTC') as at, name, sum(completed)::bigint as completed,
                sum(failed)::bigint as failed, sum(cancelled)::bigint as cancelled,
                (sum(wait_ms) / nullif(sum(awarded), 0))::bigint as wait_ms_mean,
                (sum(run_ms) / nullif(sum(awarded), 0))::bigint as run_ms_mean,
                max(run_ms_max) filter (where awarded > 0) as run_ms_max, sum(price)::text as price,
                case when every(from_balances is not null) then sum(from_balances)::text end as from_balances
            from ciro.hourly
            where kind = $1 and ($2 is null or name = $2) and hour >= date_trunc('hour', $4, 'UTC') and hour < $5
                and (kind not in ('error', 'failure') or name <> '')
            group by 1, 2 order by 1, sum(completed + failed + cancelled) desc, 2 limit $6";
        let parameters: [Parameter; 6] = [
            (&query.kind, Type::TEXT),
            (&query.name.map(|name| name.replace('\0', "")), Type::TEXT),
            (&query.step, Type::TEXT),
            (&time(query.time.start), Type::TIMESTAMPTZ),
            (&time(query.time.end), Type::TIMESTAMPTZ),
            (&bigint(query.most), Type::INT8),
        ];
        let count = |row| {
            Ok(Count {
                at: get::<Option<SystemTime>>(row, "at")?.map(timestamp),
                name: get(row, "name")?,
                completed: get_count(row, "completed")?,
                failed: get_count(row, "failed")?,
                cancelled: get_count(row, "cancelled")?,
                wait_ms_mean: get(row, "wait_ms_mean")?,
                run_ms_mean: get(row, "run_ms_mean")?,
                run_ms_max: get(row, "run_ms_max")?,
                price: get(row, "price")?,
                from_balances: get(row, "from_balances")?,
            })
        };
        self.query(sql, &parameters).await?.iter().map(count).collect()
    }
}
