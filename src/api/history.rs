//! `/history`: the state of the history of jobs in PostgreSQL, statistics from it, and its comparison with the nodes.
//!
//! Old jobs themselves are read through `/jobs`, see `jobs::ended`.

mod check;
mod coverage;
mod stats;
mod summary;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use self::summary::Alarm;
pub use self::summary::Summary;
use super::problem::{Code, Problem};
use super::request::Request;
use super::route::Route;
use super::{Api, decode, json_format, respond};
use ciro_database::{self as database, Cluster, Lease, Source};
use ciro_domain::Timestamp;
use ciro_domain::access::Right;

const PROBLEMS: &[Code] = &[Code::NoHistory, Code::HistoryUnavailable];

/// Time limit for the statement of a rewind.
const REWIND_LIMIT: std::time::Duration = std::time::Duration::from_secs(10);

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Right::Read, "/history/status", "Get the state of the history of jobs, with alarms", status)
            .follows_session()
            .answers::<StatusBody>(200, "How far the database is, as this node sees it"),
        Route::post(
            Right::Operate,
            "/history/rewind",
            "Write the jobs that the nodes keep to the history again",
            rewind,
        )
        .takes::<Rewind>(true, 1 << 10)
        .answers::<Rewound>(200, "The leader writes these jobs again; rows that are right stay as they are")
        .write()
        .problems(PROBLEMS),
        stats::route().problems(PROBLEMS),
        check::route().problems(PROBLEMS),
        coverage::route(),
    ]
}

impl From<database::Error> for Problem {
    fn from(error: database::Error) -> Self {
        // Clients that may only submit get this answer, too. The cause is for operators.
        tracing::debug!(%error, "the history cannot be read");
        Self::new(Code::HistoryUnavailable, "the database with the history of jobs cannot be used now")
    }
}

fn handle(api: &Api) -> Result<&database::Handle, Problem> {
    api.context.database.as_ref().ok_or_else(|| Problem::new(Code::NoHistory, "database_url is not set on this node"))
}

/// A connection for reading, and the cursor there. Never one to the history of another cluster.
pub(super) async fn reader(api: &Api) -> Result<(Lease<'_>, Source), Problem> {
    let connection = handle(api)?.reader().await?;
    let (source, cluster) = (connection.source().await?, api.client().read(Cluster::of));
    let own = source.zip(cluster).filter(|(source, cluster)| source.is_of(cluster));
    let missing = || Problem::new(Code::HistoryUnavailable, "the database does not have this cluster's history");
    Ok((connection, own.ok_or_else(missing)?.0))
}

#[derive(Default, Serialize, ToSchema)]
#[schema(as = HistoryStatus)]
struct StatusBody {
    /// This node's connection.
    #[schema(pattern = "^(disabled|connecting|connected|down)$")]
    state: &'static str,
    schema: Option<String>,
    /// The database has every job that ended before this time, apart from gaps and removed days.
    #[schema(format = DateTime)]
    complete_until: Option<String>,
    /// Earlier days were removed from the database.
    #[schema(format = DateTime)]
    kept_from: Option<String>,
    /// Finished jobs that the database lacks.
    unwritten: Option<u64>,
    /// Age of the oldest end from `complete_until` on; 0 if there is none.
    lag_ms: Option<u64>,
    /// Size of the archive's segments with such jobs, and up to which size they are kept.
    backlog_bytes: Option<u64>,
    backlog_limit_bytes: Option<u64>,
    /// Jobs that were removed from the nodes before the database got them.
    lost: Option<u64>,
    /// When they ended: the newest 100 gaps. Empty while the database cannot be read.
    gaps: Vec<GapBody>,
    alarms: Vec<Alarm>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = HistoryGap)]
struct GapBody {
    #[schema(format = DateTime)]
    first: String,
    #[schema(format = DateTime)]
    last: String,
    jobs: u64,
}

async fn status(api: Api, _request: Request) -> Result<Response, Problem> {
    let gaps = gaps(&api).await.unwrap_or_default();
    let (Ok(database), Some(summary)) = (handle(&api), Summary::of(&api.context)) else {
        return respond::json(&StatusBody { state: "disabled", ..StatusBody::default() });
    };
    let time = |of: fn(&Source) -> Timestamp| summary.source.as_ref().map(of).filter(|at| at.0 > 0);
    respond::json(&StatusBody {
        state: summary.state(),
        schema: Some(database.options().schema.clone()),
        complete_until: time(|source| source.through).map(json_format::time),
        kept_from: time(|source| source.kept_from).map(json_format::time),
        unwritten: summary.unwritten,
        lag_ms: summary.lag_ms,
        backlog_bytes: Some(summary.backlog_bytes),
        backlog_limit_bytes: Some(summary.backlog_limit_bytes),
        lost: summary.lost(),
        gaps,
        alarms: summary.alarms(),
    })
}

/// Reads the gaps, and brings this node's view of the cursor up to date.
async fn gaps(api: &Api) -> Result<Vec<GapBody>, Problem> {
    let (database, (connection, source)) = (handle(api)?, reader(api).await?);
    // A replica may lag.
    if database.options().read_url.is_none() {
        database.report(|view| view.source = Some(source));
    }
    let body = |gap: database::Gap| GapBody {
        first: json_format::time(gap.first),
        last: json_format::time(gap.last),
        jobs: gap.jobs,
    };
    Ok(connection.gaps().await?.into_iter().map(body).collect())
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = HistoryRewind)]
struct Rewind {
    /// Only jobs that ended at or after this time. By default all.
    #[schema(format = DateTime)]
    since: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = HistoryRewound)]
struct Rewound {
    #[schema(format = DateTime)]
    since: String,
}

async fn rewind(api: Api, request: Request) -> Result<Response, Problem> {
    let Rewind { since } = decode::json(&request.body)?;
    let invalid =
        || Problem::new(Code::InvalidField, format!("since must be {}", json_format::TIME_RULE)).field("since");
    let since = since.map_or(Some(Timestamp(0)), |text| json_format::parse_time(&text)).ok_or_else(invalid)?;
    let connection = handle(&api)?.connect(REWIND_LIMIT).await?;
    let unclaimed = || Problem::new(Code::HistoryUnavailable, "the database does not have this cluster's history");
    let cluster = api.client().read(Cluster::of).ok_or_else(unclaimed)?;
    api.note("rewind_history", json_format::time(since)).await?;
    if !connection.rewind(&cluster, since).await? {
        return Err(unclaimed());
    }
    respond::json(&Rewound { since: json_format::time(since) })
}
