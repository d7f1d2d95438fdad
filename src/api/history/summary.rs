//! The history of jobs as one node sees it, and the alarms about it.
//!
//! Every node reads the cursor from the database and compares it with its own state. Only the leader knows why writing
//! fails while the database answers.

use std::time::Duration;

use ciro_base::telemetry::alarms::{self, Check, DutyAlarm, Monitored, SystemAlarm};
use ciro_base::telemetry::database::Gauges;
use ciro_database::{self as database, Cluster, Error, ErrorKind, Source, View};
use ciro_domain::basics::plural::counted_as;
use ciro_domain::journal::sink_backlog::NEAR_PERCENT;
use ciro_domain::{State, Timestamp};

use crate::Context;

/// Age of the oldest unwritten end from which an alarm is raised.
const LAG_MAX_MS: u64 = 300_000;

/// How long the alarm about a shortened row lasts.
const SHORTENED_FOR: Duration = Duration::from_secs(3_600);

pub type Alarm = SystemAlarm<Summary>;

pub struct Summary {
    view: View,
    /// `None`: this node has not seen one of this cluster.
    pub source: Option<Source>,
    /// Why the cluster must not use the schema.
    foreign: Option<Error>,
    /// Finished jobs that the database lacks, and the age of the oldest end that the cursor has not passed. `None`: unknown.
    pub unwritten: Option<u64>,
    pub lag_ms: Option<u64>,
    /// Jobs that were removed unwritten, and are in no gap yet.
    just_lost: u64,
    pub backlog_bytes: u64,
    pub backlog_limit_bytes: u64,
}

impl Summary {
    /// `None`: there is no database.
    pub fn of(context: &Context) -> Option<Self> {
        let (database, now) = (context.database.as_ref()?, context.client.log_now());
        Some(context.client.read(|state| Self::from_parts(database.view(), database.options(), state, now)))
    }

    fn from_parts(view: View, options: &database::Options, state: &State, now: Timestamp) -> Self {
        let both = view.source.as_ref().zip(Cluster::of(state));
        let foreign = both.as_ref().and_then(|(source, cluster)| source.admits(cluster).err());
        let source = both.filter(|(source, cluster)| source.is_of(cluster)).map(|(source, _)| source.clone());
        let through = source.as_ref().map_or(Timestamp(0), |source| source.through);
        let removed = state.archive().removed_total();
        let unwritten = source.as_ref().map(|source| state.finished_total().saturating_sub(source.passed.max(removed)));
        let oldest = state.first_end_since(through);
        let backlog = state.archive().segments().filter(|segment| segment.last >= through);
        Self {
            foreign,
            unwritten,
            lag_ms: unwritten.map(|_| oldest.map_or(0, |oldest| now.since(oldest).max(1))),
            just_lost: source.as_ref().map_or(0, |source| removed.saturating_sub(source.passed)),
            backlog_bytes: backlog.map(|segment| segment.bytes).sum(),
            backlog_limit_bytes: options.backlog_bytes,
            source,
            view,
        }
    }

    /// `connecting`, `connected` or `down`.
    pub fn state(&self) -> &'static str {
        match self.view.probe {
            None => "connecting",
            Some(Ok(())) => "connected",
            Some(Err(_)) => "down",
        }
    }

    /// Jobs that the history will never have.
    pub fn lost(&self) -> Option<u64> {
        self.source.as_ref().map(|source| source.lost + self.just_lost)
    }

    pub fn alarms(&self) -> Vec<Alarm> {
        Alarm::all(self)
    }

    pub fn gauges(&self) -> Gauges {
        let Self { lag_ms, backlog_bytes, backlog_limit_bytes, .. } = *self;
        Gauges { lag_ms, backlog_bytes, backlog_limit_bytes, lost: self.lost(), alarms: alarms::gauges(self) }
    }

    /// The error of the probe or of the writer, if it is of one of these kinds.
    fn error(&self, kinds: &[ErrorKind]) -> Option<&Error> {
        let probe = self.view.probe.as_ref().and_then(|probe| probe.as_ref().err());
        probe.into_iter().chain(&self.view.duty.writing).find(|error| kinds.contains(&error.kind))
    }
}

impl Monitored for Summary {
    const SCHEMA: &'static str = "HistoryAlarm";
    const ALARMS: &'static [(&'static str, Check<Self>)] = &[
        // `database_url` or the file of CAs cannot be used. The text names the cause.
        ("misconfigured", |it| it.error(&[ErrorKind::Misconfigured]).map(ToString::to_string)),
        // The database does not answer, or its certificate is not trusted. The node reconnects by itself.
        ("down", down),
        // The database answers with an error, such as for a wrong password or a full disk. The text has its message.
        ("refused", refused),
        // The schema belongs to another cluster, or to one that was restored from this one. Give each cluster its own
        // `history.schema`, and stop a cluster that was replaced.
        ("other_cluster", |it| it.foreign.as_ref().map(ToString::to_string)),
        // A newer version has changed the schema. Upgrade this node.
        ("schema_too_new", |it| it.error(&[ErrorKind::SchemaTooNew]).map(ToString::to_string)),
        // A job that ended more than 5 minutes ago is not written. If the leader has no other alarm, it is catching up.
        ("late", late),
        // Unwritten jobs take 80 % of `history.backlog_mb`. Bring the database back, or raise the limit.
        ("backlog_near_bound", backlog_near_bound),
        // Jobs were removed unwritten. Raise `history.backlog_mb`, or free disk space. The alarm ends when the database
        // has recorded the gap.
        ("jobs_lost", jobs_lost),
        // Within the last hour, a row was refused and then written without its texts. Use a database in UTF8, and run
        // `history rewind`.
        ("texts_left_out", texts_left_out),
        // Counting, removing old days or granting rights fails, such as for a role in `history.readers` that does not
        // exist. Only the leader raises it.
        ("maintenance_fails", maintenance_fails),
    ];

    fn duties(&self) -> &[DutyAlarm] {
        &[]
    }
}

fn down(summary: &Summary) -> Option<String> {
    let error = summary.error(&[ErrorKind::Down])?;
    Some(format!("the database is not reachable: {error}. Jobs are not affected, and are written when it is back"))
}

fn refused(summary: &Summary) -> Option<String> {
    let error = summary.error(&[ErrorKind::Refused, ErrorKind::InvalidValue, ErrorKind::Missing])?;
    Some(format!("the history is not written: {error}. The node tries again"))
}

fn late(summary: &Summary) -> Option<String> {
    let secs = summary.lag_ms.filter(|lag| *lag > LAG_MAX_MS)? / 1_000;
    Some(format!(
        "the database lacks jobs that ended {secs} s ago; if the leader has no other alarm, it is catching up"
    ))
}

fn backlog_near_bound(summary: &Summary) -> Option<String> {
    let (bytes, limit) = (summary.backlog_bytes, summary.backlog_limit_bytes);
    (limit > 0 && bytes * 100 >= limit * NEAR_PERCENT).then(|| {
        let (used, limit) = (bytes >> 20, limit >> 20);
        format!("jobs that the database lacks take {used} of {limit} MiB: bring it back, or raise history.backlog_mb")
    })
}

fn jobs_lost(summary: &Summary) -> Option<String> {
    let lost = Some(summary.just_lost).filter(|lost| *lost > 0)?;
    let lost = counted_as(lost, "job was", "jobs were");
    Some(format!("{lost} removed before reaching the database: raise history.backlog_mb, or free disk space"))
}

fn texts_left_out(summary: &Summary) -> Option<String> {
    let (_, error) = summary.view.duty.shortened.as_ref().filter(|(at, _)| at.elapsed() < SHORTENED_FOR)?;
    Some(format!("a row was written without its texts: {error}. The database should have the encoding UTF8"))
}

fn maintenance_fails(summary: &Summary) -> Option<String> {
    let error = summary.view.duty.maintenance.as_ref().filter(|_| summary.view.duty.writing.is_none())?;
    Some(format!("counting, removing old days or granting rights to history.readers fails: {error}"))
}
