//! The partitions of `job_ends`: one for each day in UTC.
//!
//! A partition is made as a table of its own and attached, and is detached concurrently before it is dropped. Neither
//! blocks readers or writers of the other days. That rules out a default partition, so a day must exist before its
//! rows.

use std::fmt;

use ciro_domain::Timestamp;
use time::macros::format_description;
use time::{Date, OffsetDateTime};
use tokio_postgres::types::Type;

use super::connection::{Connection, get, get_count, get_time, time};
use super::error::{Error, Kind};
use super::schema::EXCLUSIVE;

const DAY_MS: u64 = 86_400_000;

/// A day in UTC, counted from 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Day(pub u64);

impl Day {
    pub fn of(time: Timestamp) -> Self {
        Self(time.0 / DAY_MS)
    }

    pub fn start(self) -> Timestamp {
        Timestamp(self.0.saturating_mul(DAY_MS))
    }

    fn table(self) -> String {
        format!("ciro.job_ends_{}", self.to_string().replace('-', ""))
    }

    fn of_table(name: &str) -> Option<Self> {
        let date = Date::parse(name.strip_prefix("job_ends_")?, format_description!("[year][month][day]")).ok()?;
        u64::try_from((date - OffsetDateTime::UNIX_EPOCH.date()).whole_days()).ok().map(Self)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        OffsetDateTime::from(time(self.start())).date().fmt(f)
    }
}

pub struct Partition {
    pub day: Day,
    /// With its indexes.
    pub bytes: u64,
    /// Whether a detachment was interrupted; `None`: the table is not attached.
    is_detaching: Option<bool>,
}

impl Connection {
    /// Makes a day's partition, unless it exists.
    pub async fn add_partition(&self, day: Day) -> Result<(), Error> {
        let (table, next) = (day.table(), Day(day.0 + 1));
        let sql = format!(
            "{EXCLUSIVE} do $$ begin if to_regclass('{table}') is null then
                create table {table} (like ciro.job_ends including defaults);
                alter table ciro.job_ends attach partition {table} for values from ('{day} 00:00Z') to ('{next} 00:00Z');
            end if; end $$"
        );
        self.script(&sql).await
    }

    /// All partitions, oldest first.
    pub async fn partitions(&self) -> Result<Vec<Partition>, Error> {
        let sql = "select relname::text, coalesce(pg_total_relation_size(pg_class.oid), 0) as bytes, inhdetachpending
            from pg_class join pg_namespace on pg_namespace.oid = relnamespace
            left join pg_inherits on inhrelid = pg_class.oid
            where nspname = $1 and relkind = 'r' and relname ~ '^job_ends_[0-9]{8}$' order by relname";
        let mut partitions = Vec::new();
        for row in self.query(sql, &[(&self.schema, Type::TEXT)]).await? {
            if let Some(day) = Day::of_table(get(&row, "relname")?) {
                let (bytes, is_detaching) = (get_count(&row, "bytes")?, get(&row, "inhdetachpending")?);
                partitions.push(Partition { day, bytes, is_detaching });
            }
        }
        Ok(partitions)
    }

    /// Removes the days before `first`, and records that they are not written again.
    pub async fn remove_days_before(&self, first: Day) -> Result<(), Error> {
        let sql = "with stale as (delete from ciro.stale_hours where hour < $1)
            update ciro.source set kept_from = $1, batch = batch + 1 where kept_from < $1";
        self.query(sql, &[(&time(first.start()), Type::TIMESTAMPTZ)]).await?;
        for Partition { day, bytes, is_detaching } in self.partitions().await? {
            if day >= first {
                break;
            }
            if let Some(is_detaching) = is_detaching {
                let how = if is_detaching { "finalize" } else { "concurrently" };
                self.script(&format!("alter table ciro.job_ends detach partition {} {how}", day.table())).await?;
            }
            self.script(&format!("drop table {}", day.table())).await?;
            tracing::info!(%day, bytes, "a day was removed from the history of jobs");
        }
        Ok(())
    }

    /// The time on the database's clock.
    pub async fn now(&self) -> Result<Timestamp, Error> {
        let rows = self.query("select now()", &[]).await?;
        get_time(rows.first().ok_or_else(|| Error::new(Kind::Refused, "the database tells no time"))?, "now")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_found_again_by_the_name_of_its_table() {
        let day = Day::of(Timestamp(1_709_251_199_999));
        assert_eq!((day.to_string().as_str(), day.table().as_str()), ("2024-02-29", "ciro.job_ends_20240229"));
        assert_eq!((Day::of_table("job_ends_20240229"), Day::of_table("job_ends_20241301")), (Some(day), None));
    }
}
