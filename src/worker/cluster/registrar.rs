//! Registers this worker with the coordinators.
//!
//! A registration is a log entry, so it is repeated only if necessary: at the start, when the capabilities change,
//! when a coordinator does not know the worker or has outdated terms of it, and after a time without any, because the cluster may be another one.
//!
//! A closed cluster refuses workers that it has not admitted. Then the worker shows its invitation, if it has one, and
//! otherwise asks again until an operator admits it. An invitation that was not needed for that is shown after the
//! registration, because it may make the worker trusted.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::worker_request::Body;
use ciro_base::wire::proto::mesh::v1::{Redeem, Register};
use ciro_base::{clock, files, wire};
use ciro_domain::WorkerId;
use ciro_domain::access::WorkerInvitation;
use serde::Serialize;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::coordinator_client::{CoordinatorClient, backoff};
use crate::Settings;

/// Time without a coordinator after which the worker registers again.
const ALONE_MAX: Duration = Duration::from_secs(3);

/// The pause between two repeated registrations.
const REFRESH_PAUSE: Duration = Duration::from_secs(60);

const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// Failures in a row, over some seconds, after which a warning is logged.
const FAILURES_MANY: u32 = 8;

/// Pause after a refusal. Its reason, such as a ban or a full cluster, does not change soon.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// The refusal of a closed cluster. An operator may admit the worker at any time, so the pause is shorter.
const NOT_ADMITTED: &str = "worker_not_admitted";
const NOT_ADMITTED_PAUSE: Duration = Duration::from_secs(3);

/// Refusals of a closed cluster between two log messages about them: some minutes.
const REFUSALS_PER_MESSAGE: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Registration {
    Unregistered,
    Registered,
    /// The cluster does not take this worker, so it sends no orders either.
    Refused,
}

pub(crate) struct Registrar {
    pub coordinator_client: CoordinatorClient,
    pub register: watch::Receiver<Register>,
    /// The last heartbeat, encoded.
    pub heartbeat: watch::Receiver<Bytes>,
    /// Shown once.
    pub invitation: Option<WorkerInvitation>,
    pub worker: WorkerId,
    /// Path of `worker.json`, which is written after registration.
    pub worker_file: Option<PathBuf>,
    pub registration: watch::Sender<Registration>,
    pub tasks: Tasks,
}

/// The content of `worker.json`.
#[derive(Serialize)]
struct WorkerFile {
    worker_id: WorkerId,
    pid: u32,
}

pub(crate) fn register(settings: &Settings) -> Register {
    Register {
        capabilities: Some(wire::capabilities_to_proto(&settings.capabilities)),
        location: Some(wire::location_to_proto(&settings.location)),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        heartbeat: Bytes::new(),
    }
}

impl Registrar {
    pub async fn run(mut self) {
        let (mut registration, mut changes) = (self.registration.subscribe(), self.register.clone());
        loop {
            self.register().await;
            let mut backoff = backoff();
            while !self.redeem().await && self.invitation.is_some() && backoff.failures() < FAILURES_MANY {
                backoff.pause().await;
            }
            let registered = |current: &Registration| *current == Registration::Registered;
            tokio::select! {
                result = registration.wait_for(|current| !registered(current)) => if result.is_err() { return },
                () = self.alone_too_long() => {}
                () = self.refresh() => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    fn request(&self, heartbeat: Bytes) -> Body {
        Body::Register(Register { heartbeat, ..self.register.borrow().clone() })
    }

    /// Repeats the registration, so that a cluster whose feature level was raised stores what it left out before. An
    /// unchanged one needs no log entry. Completes when it is refused.
    async fn refresh(&self) {
        loop {
            tokio::time::sleep(REFRESH_PAUSE).await;
            match self.coordinator_client.ask(self.request(Bytes::new()), 1).await {
                Ok(items) if items.iter().all(|item| item.accepted) => {}
                Ok(_) => return,
                Err(error) => debug!(%error, "registration not repeated"),
            }
        }
    }

    /// Registers; retries until a coordinator accepts.
    async fn register(&mut self) {
        let mut backoff = backoff();
        let (mut warned, mut times_refused) = (false, 0);
        loop {
            let heartbeat = self.heartbeat.borrow().clone();
            match self.coordinator_client.ask(self.request(heartbeat), 1).await {
                Ok(items) => match items.into_iter().next() {
                    Some(item) if item.code == NOT_ADMITTED => {
                        self.registration.send_replace(Registration::Refused);
                        self.seek_admission(times_refused).await;
                        times_refused += 1;
                    }
                    Some(item) if !item.accepted => {
                        warn!(code = item.code, "registration refused");
                        self.registration.send_replace(Registration::Refused);
                        tokio::time::sleep(REFUSED_PAUSE).await;
                    }
                    _ => break,
                },
                Err(error) => {
                    if backoff.failures() >= FAILURES_MANY && !warned {
                        warned = true;
                        warn!(%error, "still not registered: check the coordinators' addresses and the network name, \
                                       and that no copy of this worker runs elsewhere");
                    } else {
                        debug!(%error, "not registered yet");
                    }
                    backoff.pause().await;
                }
            }
        }
        info!(worker = %self.worker, "registered");
        self.registration.send_replace(Registration::Registered);
        self.write_file().await;
    }

    /// Shows the invitation, or tells the operator how to admit this worker and waits.
    async fn seek_admission(&mut self, times_refused: u32) {
        if self.redeem().await {
            return;
        }
        if times_refused.is_multiple_of(REFUSALS_PER_MESSAGE) {
            let worker = self.worker;
            warn!(
                %worker,
                "the cluster has not admitted this worker, which asks again until an operator runs `ciro-coordinator \
                 worker admit {worker}`"
            );
        }
        tokio::time::sleep(NOT_ADMITTED_PAUSE).await;
    }

    /// Shows the invitation, if there is one, until a coordinator has decided about it. True if it was accepted.
    async fn redeem(&mut self) -> bool {
        let Some(invitation) = self.invitation else { return false };
        let redeem = Redeem { invitation: Bytes::copy_from_slice(&invitation.0) };
        let items = match self.coordinator_client.ask(Body::Redeem(redeem), 1).await {
            Ok(items) => items,
            Err(error) => {
                debug!(%error, "no answer about the invitation yet");
                return false;
            }
        };
        self.invitation = None;
        let refusal = items.into_iter().find(|item| !item.accepted);
        if let Some(item) = &refusal {
            warn!(code = item.code, "the invitation was refused: it was used, has expired, or is of another cluster");
        }
        refusal.is_none()
    }

    async fn write_file(&self) {
        let Some(path) = self.worker_file.clone() else { return };
        let file = WorkerFile { worker_id: self.worker, pid: std::process::id() };
        let shown = path.clone();
        let written = self.tasks.spawn_blocking(move || {
            let bytes = serde_json::to_vec(&file)?;
            files::replace(&path, &bytes)
        });
        if let Err(error) = written.await.unwrap_or_else(|error| Err(error.into())) {
            warn!(path = %shown.display(), %error, "cannot write worker.json");
        }
    }

    /// Completes when a coordinator is connected again after [`ALONE_MAX`] without any.
    async fn alone_too_long(&self) {
        let connected =
            || self.coordinator_client.coordinators.any(|peer| self.coordinator_client.mesh.is_connected(peer));
        let mut last = clock::instant();
        loop {
            clock::tick(WATCH_PERIOD).await;
            if connected() {
                if last.elapsed() > ALONE_MAX + WATCH_PERIOD {
                    return;
                }
                last = clock::instant();
            }
        }
    }
}
