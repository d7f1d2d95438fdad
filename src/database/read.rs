//! Reads old jobs, and what the history lacks.

use std::collections::BTreeSet;
use std::ops::Range;

use ciro_domain::access::ClientId;
use ciro_domain::jobs::job::Source;
use ciro_domain::state::archive::Archived;
use ciro_domain::state::ends::EndKey;
use ciro_domain::{Job, JobId, Timestamp};
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::connection::{Connection, Parameter, bigint, get, get_count, get_time, time};
use super::error::Error;
use super::row;

const JOB: &str = "select ended_at, job_id, record, error_text, input_uri from ciro.job_ends";

/// Which last ends to read, newest first.
#[derive(Default)]
pub struct JobQuery<'a> {
    pub range: Range<EndKey>,
    pub state: Option<&'a str>,
    pub kind: Option<&'a str>,
    pub worker: Option<String>,
    pub client: Option<&'a str>,
    pub owner: Option<ClientId>,
    pub tag: Option<&'a str>,
    pub most: usize,
}

/// Jobs that were removed from the nodes before they were written.
pub struct Gap {
    pub first: Timestamp,
    pub last: Timestamp,
    pub jobs: u64,
}

impl Connection {
    /// The last end of a job.
    pub async fn job(&self, id: JobId) -> Result<Option<Archived>, Error> {
        let sql = format!("{JOB} where job_id = $1 order by replaced_at is null desc, ended_at desc limit 1");
        let rows = self.query(&sql, &[(&Uuid::from_bytes(id.0), Type::UUID)]).await?;
        Ok(rows.first().map(job).transpose()?.and_then(|(_, job)| job))
    }

    /// The positions of the rows, and their jobs unless a row can not be understood.
    pub async fn jobs(&self, query: &JobQuery<'_>) -> Result<Vec<(EndKey, Option<Archived>)>, Error> {
        // The statement is planned with its values, so absent conditions cost nothing. Partitions are chosen only by
        // conditions on the time alone.
        let sql = format!(
            "{JOB} where ended_at between $1 and $2 and (ended_at, job_id) < ($2, $3) and replaced_at is null
                and ($4 is null or state = $4) and ($5 is null or type = $5) and ($6 is null or worker_id = $6)
                and ($7 is null or client = $7 or owner = $11) and ($8 is null or owner = $8)
                and ($9 is null or $9 = any (tags))
            order by ended_at desc, job_id desc limit $10"
        );
        let text = |text: Option<&str>| text.map(|text| row::text(text, usize::MAX));
        let parameters: [Parameter; 11] = [
            (&time(query.range.start.at), Type::TIMESTAMPTZ),
            (&time(query.range.end.at), Type::TIMESTAMPTZ),
            (&Uuid::from_bytes(query.range.end.id.0), Type::UUID),
            (&query.state, Type::TEXT),
            (&query.kind, Type::TEXT),
            (&query.worker, Type::TEXT),
            (&text(query.client), Type::TEXT),
            (&query.owner.and_then(|client| row::owner(Source::Client(client))), Type::TEXT),
            (&text(query.tag), Type::TEXT),
            (&bigint(query.most as u64), Type::INT8),
            (&query.client.and_then(|name| row::owner(Source::Client(ClientId::of(name)))), Type::TEXT),
        ];
        self.query(&sql, &parameters).await?.iter().map(job).collect()
    }

    /// Those of the jobs that have no row as their last end with the same state, type, attempt and output.
    pub async fn differing(&self, jobs: &[&Job]) -> Result<BTreeSet<JobId>, Error> {
        let sql = "select job.id from unnest($1, $2, $3, $4, $5, $6) as job (at, id, state, type, attempts, sha256)
            where not exists (
                select from ciro.job_ends stored
                where stored.ended_at between $1[1] and $1[cardinality($1)] and stored.replaced_at is null
                    and (stored.ended_at, stored.job_id, stored.state, stored.type, stored.attempts)
                        = (job.at, job.id, job.state, job.type, job.attempts)
                    and stored.output_sha256 is not distinct from job.sha256)";
        fn column<'a, T>(jobs: &[&'a Job], value: impl Fn(&'a Job) -> T) -> Vec<T> {
            jobs.iter().map(|job| value(job)).collect()
        }
        let parameters: [Parameter; 6] = [
            (&column(jobs, |job| time(EndKey::of(job).at)), Type::TIMESTAMPTZ_ARRAY),
            (&column(jobs, |job| Uuid::from_bytes(job.id.0)), Type::UUID_ARRAY),
            (&column(jobs, |job| job.state.as_str()), Type::TEXT_ARRAY),
            (&column(jobs, |job| job.spec.kind.as_str()), Type::TEXT_ARRAY),
            (&column(jobs, |job| i64::from(job.attempt)), Type::INT8_ARRAY),
            (&column(jobs, |job| Some(job.outcome.as_ref()?.output_sha256.to_string())), Type::TEXT_ARRAY),
        ];
        self.query(sql, &parameters).await?.iter().map(|row| job_id(row, "id")).collect()
    }

    /// The newest gaps, at most a hundred.
    pub async fn gaps(&self) -> Result<Vec<Gap>, Error> {
        let gap = |row| {
            Ok(Gap { first: get_time(row, "first")?, last: get_time(row, "last")?, jobs: get_count(row, "jobs")? })
        };
        self.query("select * from ciro.gaps order by first desc limit 100", &[]).await?.iter().map(gap).collect()
    }
}

fn job(row: &tokio_postgres::Row) -> Result<(EndKey, Option<Archived>), Error> {
    let key = EndKey { at: get_time(row, "ended_at")?, id: job_id(row, "job_id")? };
    Ok((key, row::job_of(get(row, "record")?, get(row, "error_text")?, get(row, "input_uri")?)))
}

fn job_id(row: &tokio_postgres::Row, column: &str) -> Result<JobId, Error> {
    get(row, column).map(|id: Uuid| JobId(id.into_bytes()))
}
