//! The client of the PostgreSQL database with the history of jobs. The only user of `tokio_postgres`.
//!
//! The leader writes ([`mod@write`]), counts ([`counts`]) and removes old days ([`partitions`]), each over a
//! [`Connection`]. Every node reads ([`read`]), and probes the database for its health.
//!
//! Invariants
//!
//! * Rows and the cursor in `source` change in one statement. So they agree, whatever is restored or repeated.
//! * Nothing outlives a transaction, and statements have no names: a pooler in transaction mode may be in between.
//! * A node starts and serves whatever is wrong with the database or its URL. No error contains the password.
//!
//! Deliberately absent: which jobs to write and when, see `leader::history`; rows for jobs that have not ended.

mod columns;
mod connection;
mod counts;
mod error;
mod partitions;
mod pool;
mod read;
mod row;
mod schema;
mod source;
mod tls;
mod url;
mod write;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use columns::Columns;
pub use connection::Connection;
pub use counts::{Count, CountQuery};
pub use error::{Error, Kind as ErrorKind};
pub use partitions::Day;
pub use pool::Lease;
pub use read::{Gap, JobQuery};
pub use row::{Include, Row};
pub use schema::text as schema_text;
pub use source::{Cluster, Source};
pub use write::Batch;

use ciro_base::secret::Secret;
use ciro_base::tasks::Tasks;
use ciro_domain::Timestamp;

/// Interval of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Time limit for a probe, and for a query that a client waits for.
const READ_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Options {
    pub url: Secret,
    /// A replica for the queries of clients.
    pub read_url: Option<Secret>,
    pub schema: String,
    pub ca_file: Option<PathBuf>,
    /// The cluster's name.
    pub network: String,
    /// How long and how much is kept. 0: no limit.
    pub keep_days: u64,
    pub keep_bytes: u64,
    pub keep_counts_days: u64,
    /// Size up to which the archive keeps jobs that the database lacks.
    pub backlog_bytes: u64,
    /// How long nodes keep a job after the database got it.
    pub overlap: Duration,
    pub include: Include,
    /// Roles that may read.
    pub readers: Vec<String>,
}

/// The state of the database, as this node sees it.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The outcome of the last probe; `None` before the first one.
    pub probe: Option<Result<(), Error>>,
    /// As last read or written; `None` if this node has never seen one.
    pub source: Option<Source>,
    pub duty: DutyView,
}

/// Reports of the leader's duty. Empty on other nodes.
#[derive(Clone, Debug, Default)]
pub struct DutyView {
    pub writing: Option<Error>,
    pub maintenance: Option<Error>,
    /// When a row was last written without its texts, and why.
    pub shortened: Option<(Instant, Error)>,
    /// Nodes keep the jobs that ended at or after this time.
    pub needed_from: Timestamp,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Handle(Arc<Shared>);

struct Shared {
    options: Options,
    tasks: Tasks,
    pool: pool::Pool,
    view: Mutex<View>,
}

impl Handle {
    /// Starts to probe the database.
    pub fn start(options: Options, tasks: &Tasks) -> Self {
        let shared = Shared { options, tasks: tasks.clone(), pool: pool::Pool::default(), view: Mutex::default() };
        let handle = Self(Arc::new(shared));
        tasks.spawn_until_stopped("database_probe", handle.clone().keep_probing());
        handle
    }

    pub fn options(&self) -> &Options {
        &self.0.options
    }

    pub fn view(&self) -> View {
        self.0.view.lock().clone()
    }

    pub fn report(&self, change: impl FnOnce(&mut View)) {
        change(&mut self.0.view.lock());
    }

    /// A new connection to the primary, on which each statement may take `limit`.
    pub async fn connect(&self, limit: Duration) -> Result<Connection, Error> {
        Connection::open(&self.options().url, self.options(), limit, &self.0.tasks).await
    }

    /// A connection for the query of a client. Fails at once while the probe finds no database there.
    pub async fn reader(&self) -> Result<Lease<'_>, Error> {
        let options = self.options();
        if let (None, Some(Err(error))) = (&options.read_url, self.view().probe) {
            return Err(error);
        }
        let url = options.read_url.as_ref().unwrap_or(&options.url);
        self.0.pool.get(Connection::open(url, options, READ_LIMIT, &self.0.tasks), READ_LIMIT).await
    }

    async fn keep_probing(self) {
        let mut connection = None;
        loop {
            let probed = self.probe(&mut connection).await;
            match (&probed, self.view().probe) {
                (Err(error), None | Some(Ok(()))) => tracing::warn!(%error, "the database cannot be used"),
                (Ok(_), Some(Err(_))) => tracing::info!("the database answers again"),
                _ => {}
            }
            self.report(|view| view.probe = Some(probed.map(|source| view.source = source)));
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn probe(&self, kept: &mut Option<Connection>) -> Result<Option<Source>, Error> {
        let connection = match kept.take().filter(Connection::is_usable) {
            Some(connection) => connection,
            None => self.connect(READ_LIMIT).await?,
        };
        kept.insert(connection).source().await
    }
}
