//! TLS on the API's port: which certificate the node shows, and which ones it accepts from clients ([`clients`]).
//!
//! The operator names the files of a certificate and its key ([`pair`]), or the node uses one that it has made
//! ([`own`]). The operator's files are read again every 30 seconds and on SIGHUP, so a new certificate needs no restart.
//!
//! Invariants
//!
//! * A certificate is used only if it is complete, valid now and fits its key. Otherwise the node keeps the one it has.
//! * Whatever is wrong with the operator's files never stops a node.

mod clients;
mod own;
mod pair;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

pub use own::Error;
pub use pair::Files;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::Timestamp;
use ciro_mesh::Identity;
use ciro_submission::json_format::time;

use self::clients::ClientAuthorities;
use self::pair::{Pair, PairError};

/// How often the operator's files are read.
const CHECK_EVERY: Duration = Duration::from_secs(30);

/// How long before its end a certificate or a token is reported.
pub const WARN_MS: u64 = 21 * 24 * 3_600 * 1_000;

/// The certificate of the API. Cheap to clone; clones share it.
#[derive(Clone)]
pub struct Certificates(Arc<Inner>);

struct Inner {
    /// The operator's files.
    files: Option<Files>,
    /// `None`: clients are not asked for certificates.
    clients: Option<ClientAuthorities>,
    shown: Mutex<Shown>,
    /// The warning that the log has.
    logged: Mutex<Option<String>>,
}

struct Shown {
    pair: Pair,
    /// Why the operator's files are not used.
    problem: Option<PairError>,
}

impl Certificates {
    /// Reads the operator's `files`. Without them, or if they can not be used, reads or makes the node's own
    /// certificate in `directory`, for the `names` of this machine. `clients`: the file with the authorities that sign
    /// clients' certificates.
    ///
    /// # Errors
    ///
    /// The node can not make a certificate.
    pub fn open(
        files: Option<Files>,
        directory: &Path,
        identity: &Identity,
        names: Vec<String>,
        clients: Option<PathBuf>,
    ) -> Result<Self, Error> {
        let now = clock::now();
        let (pair, problem) = match files.as_ref().map(|files| Pair::read(files, now)) {
            Some(Ok(pair)) => (pair, None),
            Some(Err(problem)) => (own::load_or_make(directory, identity, names, now)?, Some(problem)),
            None => (own::load_or_make(directory, identity, names, now)?, None),
        };
        let (shown, clients) = (Mutex::new(Shown { pair, problem }), clients.map(ClientAuthorities::open));
        let certificates = Self(Arc::new(Inner { files, clients, shown, logged: Mutex::default() }));
        certificates.log_warning(now);
        Ok(certificates)
    }

    /// Whether the operator has named no certificate, so that the node's proves its peer id.
    pub(crate) fn is_own(&self) -> bool {
        self.0.files.is_none()
    }

    /// Reads the operator's files again and again.
    pub async fn watch(self, tasks: Tasks) {
        if self.0.files.is_none() && self.0.clients.is_none() {
            return;
        }
        let Ok(mut hangup) = signal(SignalKind::hangup()) else { return };
        loop {
            let _ = tokio::time::timeout(CHECK_EVERY, hangup.recv()).await;
            let certificates = self.clone();
            // A failure means that the process ends.
            let _ = tasks.spawn_blocking(move || certificates.refresh(clock::now())).await;
        }
    }

    /// Reads the operator's files, and uses them if they are right. Logs a warning that is new.
    pub(super) fn refresh(&self, now: Timestamp) {
        if let Some(files) = &self.0.files {
            self.replace(Pair::read(files, now));
        }
        if let Some(clients) = &self.0.clients {
            clients.refresh();
        }
        self.log_warning(now);
    }

    fn replace(&self, read: Result<Pair, PairError>) {
        let mut shown = self.0.shown.lock();
        match read {
            Ok(pair) => {
                if pair.chain != shown.pair.chain {
                    tracing::info!(expires = time(pair.expires), "the API has a new certificate");
                    shown.pair = pair;
                }
                shown.problem = None;
            }
            Err(problem) => shown.problem = Some(problem),
        }
    }

    fn log_warning(&self, now: Timestamp) {
        let warning = self.warning_at(now);
        let mut logged = self.0.logged.lock();
        if let Some(warning) = warning.as_ref().filter(|warning| logged.as_ref() != Some(*warning)) {
            tracing::warn!("{warning}");
        }
        *logged = warning;
    }

    /// Answers the client's handshake, with the certificate of this moment.
    ///
    /// # Errors
    ///
    /// The client closes the connection, does not trust the certificate, does not speak TLS 1.2 or 1.3, or shows a
    /// certificate of an unknown authority.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let mut config = Arc::clone(&self.0.shown.lock().pair.config);
        if let Some(clients) = &self.0.clients {
            config = clients.asked_in(config).map_err(io::Error::other)?;
        }
        TlsAcceptor::from(config).accept(stream).await
    }

    /// When the certificate expires.
    pub fn expires(&self) -> Timestamp {
        self.0.shown.lock().pair.expires
    }

    /// Why the operator should replace the certificate or one of the files.
    pub fn warning(&self) -> Option<String> {
        self.warning_at(clock::now())
    }

    fn warning_at(&self, now: Timestamp) -> Option<String> {
        let own = warning(&self.0.shown.lock(), now);
        let of_clients = self.0.clients.as_ref().and_then(ClientAuthorities::warning);
        let all: Vec<String> = own.into_iter().chain(of_clients).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

fn warning(shown: &Shown, now: Timestamp) -> Option<String> {
    let (expires, problem) = (shown.pair.expires, shown.problem.as_ref());
    if let Some(problem) = problem {
        let effect = match shown.pair.chain.first().and_then(ciro_base::egress::node_of) {
            Some(_) => "The API shows the node's own certificate, which clients that expect yours refuse".to_owned(),
            None => format!("The API keeps its certificate, which is valid until {}", time(expires)),
        };
        return Some(format!("api.tls_certificate_file and api.tls_key_file cannot be used: {problem}. {effect}"));
    }
    let is_near = expires.0.saturating_sub(now.0) < WARN_MS;
    is_near.then(|| format!("a certificate in api.tls_certificate_file expires at {}: replace it", time(expires)))
}
