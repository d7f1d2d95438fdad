//! The few connections over which a node reads for its clients.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::connection::{Connection, no_answer};
use super::error::Error;

const CONNECTIONS_MAX: usize = 4;

pub(super) struct Pool {
    idle: Mutex<Vec<Arc<Connection>>>,
    permits: Semaphore,
}

impl Default for Pool {
    fn default() -> Self {
        Self { idle: Mutex::default(), permits: Semaphore::new(CONNECTIONS_MAX) }
    }
}

impl Pool {
    /// An idle connection, or else the one that `open` makes, within `limit`.
    pub async fn get(
        &self,
        open: impl Future<Output = Result<Connection, Error>>,
        limit: Duration,
    ) -> Result<Lease<'_>, Error> {
        let lease = async {
            let permit = self.permits.acquire().await.map_err(|_| no_answer(limit))?;
            let idle = std::iter::from_fn(|| self.idle.lock().pop()).find(|idle| idle.is_usable());
            let connection = match idle {
                Some(connection) => connection,
                None => Arc::new(open.await?),
            };
            Ok(Lease { connection, pool: self, _permit: permit })
        };
        tokio::time::timeout(limit, lease).await.map_err(|_| no_answer(limit))?
    }
}

/// A connection that returns to its pool.
pub struct Lease<'a> {
    connection: Arc<Connection>,
    pool: &'a Pool,
    _permit: SemaphorePermit<'a>,
}

impl Deref for Lease<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if self.connection.is_usable() {
            self.pool.idle.lock().push(Arc::clone(&self.connection));
        }
    }
}
