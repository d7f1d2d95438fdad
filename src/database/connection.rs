//! One connection, on which every statement has a time limit.
//!
//! Statements are written for the schema `ciro`; the configured one is put in its place.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ciro_base::secret::Secret;
use ciro_base::tasks::Tasks;
use ciro_domain::Timestamp;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{Client, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::error::{Error, Kind};
use super::url::{self, Target, TlsMode};
use super::{Options, tls};

/// Time limit for connecting to one host, and for all hosts of the URL with the login.
const HOST_LIMIT: Duration = Duration::from_secs(3);
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// Time limit for telling the server to end a statement that took too long. It needs a new connection.
const CANCEL_LIMIT: Duration = Duration::from_secs(3);

/// A value for a statement, and its type.
pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

pub struct Connection {
    client: Client,
    tls: MakeRustlsConnect,
    pub(super) schema: String,
    limit: Duration,
    /// A statement has not ended well, so a transaction may be open.
    spoiled: AtomicBool,
    /// The task that owns the socket.
    io: Tasks,
}

impl Connection {
    pub(super) async fn open(url: &Secret, options: &Options, limit: Duration, tasks: &Tasks) -> Result<Self, Error> {
        let Target { mut config, tls: mode, ca_file } = url::parse(url.expose())?;
        config.ssl_mode(if mode == TlsMode::Disable { SslMode::Disable } else { SslMode::Require });
        if let Some(password) = std::env::var("PGPASSWORD").ok().filter(|_| config.get_password().is_none()) {
            config.password(password);
        }
        if config.get_application_name().is_none() {
            config.application_name("ciro-coordinator");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(HOST_LIMIT);
        }
        let ca_file = ca_file.or_else(|| options.ca_file.clone());
        let tls = tasks.spawn_blocking(move || tls::connector(mode, ca_file.as_deref())).await;
        let tls = tls.map_err(|_| Error::new(Kind::Down, "this node is shutting down"))??;
        let connected = timeout(CONNECT_LIMIT, config.connect(tls.clone())).await;
        let (client, socket) = connected.map_err(|_| no_answer(CONNECT_LIMIT))??;
        let io = tasks.child();
        // The client gets the errors.
        io.spawn_until_stopped("database_connection", async move { drop(socket.await) });
        Ok(Self { client, tls, schema: options.schema.clone(), limit, spoiled: false.into(), io })
    }

    pub fn is_usable(&self) -> bool {
        !self.spoiled.load(Ordering::Relaxed) && !self.client.is_closed()
    }

    /// Runs one statement. If a standby cancels it for the sake of its recovery, runs it once more.
    pub(super) async fn query(&self, sql: &str, parameters: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        let sql = in_schema(sql, &self.schema);
        self.limited(async {
            match self.client.query_typed(&sql, parameters).await {
                Err(error) if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE) => {
                    self.client.query_typed(&sql, parameters).await
                }
                rows => rows,
            }
        })
        .await
    }

    /// Runs statements without parameters. Several are one transaction.
    pub(super) async fn script(&self, sql: &str) -> Result<(), Error> {
        self.limited(self.client.batch_execute(&in_schema(sql, &self.schema))).await
    }

    async fn limited<T>(&self, work: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T, Error> {
        self.spoiled.store(true, Ordering::Relaxed);
        let Ok(done) = timeout(self.limit, work).await else {
            // Otherwise the server would go on, whether or not the connection is closed.
            let _ = timeout(CANCEL_LIMIT, self.client.cancel_token().cancel_query(self.tls.clone())).await;
            return Err(no_answer(self.limit));
        };
        self.spoiled.store(done.is_err(), Ordering::Relaxed);
        Ok(done?)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // An idle connection ends by itself, and takes its leave of the server.
        if self.spoiled.load(Ordering::Relaxed) {
            self.io.cancel();
        }
    }
}

pub(super) fn in_schema(sql: &str, schema: &str) -> String {
    sql.replace("schema ciro", &format!("schema \"{schema}\"")).replace("ciro.", &format!("\"{schema}\"."))
}

pub(super) fn no_answer(limit: Duration) -> Error {
    Error::new(Kind::Down, format!("no answer within {} s", limit.as_secs()))
}

/// A value of a row. It can have another type than expected only if somebody has changed the schema.
pub(super) fn get<'a, T: FromSql<'a>>(row: &'a Row, column: &str) -> Result<T, Error> {
    row.try_get(column).map_err(|error| Error::new(Kind::Refused, format!("read the column {column}: {error}")))
}

pub(super) fn get_time(row: &Row, column: &str) -> Result<Timestamp, Error> {
    get(row, column).map(timestamp)
}

pub(super) fn get_count(row: &Row, column: &str) -> Result<u64, Error> {
    get(row, column).map(|count: i64| u64::try_from(count).unwrap_or(0))
}

pub(super) fn time(at: Timestamp) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(at.0)
}

pub(super) fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp(u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX))
}

pub(super) fn bigint(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
