//! The row `source`: which cluster writes to the schema, and how far it has come.
//!
//! A cluster that is restored or recovered has the origin of the old one, and another life. It takes the schema over
//! and offers all its jobs again. The old one writes nothing from then on.

use std::time::SystemTime;

use ciro_domain::{State, Timestamp};
use tokio_postgres::types::Type;

use super::connection::{Connection, Parameter, bigint, get, get_count, get_time, time, timestamp};
use super::error::{Error, Kind};

/// The columns are described in the first migration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    pub network: String,
    pub(super) origin: String,
    pub(super) life: String,
    pub(super) former: Vec<String>,
    pub taken_over_at: Timestamp,
    pub batch: i64,
    pub through: Timestamp,
    pub passed: u64,
    pub kept_from: Timestamp,
    pub node: Option<String>,
    pub written_at: Option<Timestamp>,
    /// The number of jobs in all gaps.
    pub lost: u64,
}

/// A cluster as `source` names it.
pub struct Cluster {
    origin: String,
    life: String,
    now: Timestamp,
    /// Finished jobs that retention has removed.
    removed: u64,
}

impl Cluster {
    /// `None` before the cluster's first log entry.
    pub fn of(state: &State) -> Option<Self> {
        (state.cluster_id() != 0).then(|| Self {
            origin: format!("{:08x}", state.origin()),
            life: format!("{:016x}", state.cluster_id()),
            now: state.now(),
            removed: state.archive().removed_total(),
        })
    }
}

impl Source {
    /// Whether the cursor is that of this cluster.
    pub fn is_of(&self, cluster: &Cluster) -> bool {
        self.life == cluster.life
    }

    /// Fails if the cluster must not use the schema.
    pub fn admits(&self, cluster: &Cluster) -> Result<(), Error> {
        let message = if self.origin != cluster.origin {
            let advice = "give each cluster a history.schema of its own";
            format!("the schema has the history of another cluster, named {}: {advice}", self.network)
        } else if self.former.contains(&cluster.life) {
            "a cluster that was restored or recovered from this one has taken the schema over: stop this one".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::new(Kind::OtherCluster, message))
    }
}

impl Connection {
    /// `None`: no cluster has written yet.
    pub async fn source(&self) -> Result<Option<Source>, Error> {
        let sql = "select *, (select coalesce(sum(jobs), 0)::bigint from ciro.gaps) as lost from ciro.source";
        let rows = match self.query(sql, &[]).await {
            Err(error) if error.kind == Kind::Missing => return Ok(None),
            rows => rows?,
        };
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Source {
            network: get(row, "network")?,
            origin: get(row, "origin")?,
            life: get(row, "life")?,
            former: get(row, "former")?,
            taken_over_at: get_time(row, "taken_over_at")?,
            batch: get(row, "batch")?,
            through: get_time(row, "through")?,
            passed: get_count(row, "passed")?,
            kept_from: get_time(row, "kept_from")?,
            node: get(row, "node")?,
            written_at: get::<Option<SystemTime>>(row, "written_at")?.map(timestamp),
            lost: get_count(row, "lost")?,
        }))
    }

    /// The time before which the history may lack jobs. `None` if it has all that the cluster has passed.
    pub async fn complete_since(&self) -> Result<Option<Timestamp>, Error> {
        // `kept_from` also advances while no day is that old. The column `skipped` is missing until a leader with this
        // build has migrated the schema.
        let sql = "select greatest(
                case when kept_from > least((select min(applied_at) from ciro.migrations),
                                            (select min(hour) from ciro.hourly where kind = 'all')) then kept_from end,
                (select max(last) from ciro.gaps),
                case when to_jsonb(own) ->> 'skipped' is distinct from '0'
                     then coalesce((select min(ended_at) from ciro.job_ends), now()) end) as since
            from ciro.source as own";
        let rows = self.query(sql, &[]).await?;
        let since = rows.first().map(|row| get::<Option<SystemTime>>(row, "since")).transpose()?;
        Ok(since.flatten().map(timestamp))
    }

    /// Makes the cluster the writer of the schema, if it may be, and returns where it continues.
    pub async fn claim(&self, network: &str, cluster: &Cluster) -> Result<Source, Error> {
        let sql = "insert into ciro.source as old (network, origin, life, passed, skipped) values ($1, $2, $3, $4, $4)
            on conflict (single) do update
            set network = $1, life = $3, passed = $4, former = old.former || old.life, taken_over_at = $5,
                batch = old.batch + 1, through = 'epoch'
            where old.origin = $2 and old.life <> $3 and $3 <> all (old.former)";
        let Cluster { origin, life, now, removed } = cluster;
        let parameters: [Parameter; 5] = [
            (&network, Type::TEXT),
            (origin, Type::TEXT),
            (life, Type::TEXT),
            (&bigint(*removed), Type::INT8),
            (&time(*now), Type::TIMESTAMPTZ),
        ];
        self.query(sql, &parameters).await?;
        let source = self.source().await?.ok_or_else(|| Error::new(Kind::Missing, "the schema was just removed"))?;
        source.admits(cluster).map(|()| source)
    }

    /// Makes the cluster's leader write all jobs again that ended at or after `since`. False if the cluster is not the
    /// writer.
    pub async fn rewind(&self, cluster: &Cluster, since: Timestamp) -> Result<bool, Error> {
        let sql = "update ciro.source set through = least(through, $1), batch = batch + 1 where life = $2 returning 1";
        Ok(!self.query(sql, &[(&time(since), Type::TIMESTAMPTZ), (&cluster.life, Type::TEXT)]).await?.is_empty())
    }
}
