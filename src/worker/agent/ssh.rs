//! Decides about pipes for SSH, and joins each to a server in its attempt.
//!
//! One rule admits a pipe, and ends it when it no longer holds: the attempt runs, the job permits it, and the owner
//! allows it and has not taken the machine back.

use std::sync::Arc;

use ciro_base::wire::proto::mesh::v1::OpenPipe;
use ciro_base::{clock, wire};
use ciro_domain::jobs::ssh::PIPES_PER_JOB_MAX;
use ciro_mesh::pipe::{Incoming, Pipe};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::Agent;
use crate::attempts::running_attempts::Key;
use crate::executor::{Entrance, SshServer};
use crate::owner::activity::Connection;

/// Pipes of all attempts together. Each has a process, and up to a few MiB of memory in the worker.
const PIPES_MAX: usize = 64;

/// The code of a refusal, and its detail.
type Refusal = (&'static str, &'static str);

impl Agent {
    pub(super) fn on_pipe(&mut self, incoming: Incoming) {
        if !self.parts.coordinators.knows(incoming.peer) {
            return debug!(peer = %incoming.peer, "refused a pipe from a peer that is not a coordinator");
        }
        let header = wire::decode::<OpenPipe>(incoming.header.clone());
        let Some((key, client)) = header.and_then(|it| Some((wire::parse_attempt(it.attempt.as_ref())?, it.client)))
        else {
            return self.parts.mesh.penalise(incoming.peer, "malformed_order");
        };
        match self.entrance_of(key).and_then(|entrance| self.check_pipe_limits(key).map(|()| entrance)) {
            Ok(entrance) => self.connect(incoming, key, client, entrance),
            Err((code, detail)) => {
                info!(job = %key.0, client, code, "SSH connection refused");
                self.parts.tasks.spawn_until_stopped("refusal", incoming.refuse(code, detail));
            }
        }
    }

    /// Ends the pipes that would be refused now.
    pub(super) fn end_forbidden_pipes(&self) {
        let open = self.parts.monitor.activity.lock().connections.clone();
        open.iter().filter(|it| self.entrance_of(it.key).is_err()).for_each(|it| it.end.cancel());
    }

    fn entrance_of(&self, key: Key) -> Result<Arc<Entrance>, Refusal> {
        let is_taken_back = self.is_stopping() || self.parts.monitor.gate.lock().hands_back;
        let activity = self.parts.monitor.activity.lock();
        let job = activity.running.get(&key).ok_or(("not_running", "the job does not run on this worker"))?;
        if !job.permits_ssh {
            return Err(("ssh_not_permitted", "the job does not permit SSH"));
        } else if !self.settings.capabilities.allows_ssh(&job.kind) {
            return Err(("ssh_not_allowed", "the worker's owner does not allow SSH into jobs of this type"));
        } else if is_taken_back {
            return Err(("ssh_not_allowed", "the worker's owner is taking the machine back"));
        }
        job.entrance.clone().ok_or(("ssh_not_allowed", "the worker's owner did not allow SSH yet when the job began"))
    }

    fn check_pipe_limits(&self, key: Key) -> Result<(), Refusal> {
        let open = &self.parts.monitor.activity.lock().connections;
        if open.iter().filter(|it| it.key == key).count() >= PIPES_PER_JOB_MAX {
            return Err(("too_many_pipes", "the job has as many connections as one job may have"));
        } else if open.len() >= PIPES_MAX {
            return Err(("too_many_pipes", "the worker has as many connections as it takes"));
        }
        Ok(())
    }

    fn connect(&self, incoming: Incoming, key: Key, client: String, entrance: Arc<Entrance>) {
        let connection = Arc::new(Connection { key, client, since: clock::instant(), end: CancellationToken::new() });
        let monitor = Arc::clone(&self.parts.monitor);
        monitor.activity.lock().connections.push(Arc::clone(&connection));
        self.parts.tasks.spawn_until_stopped("ssh", async move {
            let Connection { key: (job, attempt), client, since, end } = &*connection;
            info!(%job, attempt, client, "SSH connection opened");
            if let Ok(pipe) = incoming.accept().await {
                end.run_until_cancelled(serve(pipe, &entrance, key)).await;
            }
            monitor.activity.lock().connections.retain(|other| !Arc::ptr_eq(other, &connection));
            info!(%job, attempt, client, seconds = since.elapsed().as_secs(), "SSH connection closed");
        });
    }
}

async fn serve(mut pipe: Pipe, entrance: &Entrance, (job, attempt): Key) {
    let closed = pipe.closed();
    let served = async {
        match entrance.enter().await {
            Ok(server) => relay(pipe, server).await,
            Err(reason) => {
                warn!(%job, attempt, reason, "cannot serve an SSH connection");
                // A client that has gone needs no reason.
                let _ = pipe.write_all(&ciro_ssh::farewell(&reason)).await;
            }
        }
    };
    tokio::select! {
        () = served => {}
        () = closed => {}
    }
}

/// Copies both ways until the server has finished. After an error in either direction, it does that soon.
async fn relay(pipe: Pipe, server: SshServer) {
    let SshServer { mut input, mut output, process: _process } = server;
    let (from_client, mut to_client) = tokio::io::split(pipe);
    let receive = async move {
        let _ = tokio::io::copy_buf(&mut BufReader::with_capacity(64 << 10, from_client), &mut input).await;
        drop(input);
        std::future::pending().await
    };
    tokio::select! {
        _ = tokio::io::copy_buf(&mut output, &mut to_client) => {}
        never = receive => never,
    }
}
