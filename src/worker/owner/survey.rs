//! Looks at this machine and at a cluster's market for `ciro-worker setup`, without registering a worker.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::{Inquiry, InvitationState, Standing};
use ciro_mesh::{self as mesh, Identity};

use super::status::Market;
use crate::Settings;
use crate::cluster::coordinator_client::{CoordinatorClient, backoff};
use crate::cluster::coordinators::Coordinators;
use crate::executor::{Action, Offer, Server};
use crate::start::{ADVICE, mesh_options};

/// Enough for three connections in a row on a slow link.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A node may not know an invitation yet that was just made on another one, so it is asked this often.
const INVITATION_TRIES: u32 = 8;

const OLLAMA_PORT: u16 = 11_434;
const OLLAMA_LIMIT: Duration = Duration::from_secs(10);

pub struct Cluster {
    pub network: String,
    pub needs_invitation: bool,
    /// Of the invitation in the settings, if it is a person's that the cluster knows.
    pub invitation: Option<InvitationState>,
    pub market: Market,
}

/// Asks the configured coordinators, with a key that is used only for this.
///
/// # Errors
///
/// Says why none has answered.
pub async fn cluster(settings: Settings, is_joining: bool) -> Result<Cluster, String> {
    ask_in_time(settings, is_joining, Identity::from_secret(rand::random())).await
}

/// Asks with a worker's own key, so `needs_invitation` tells whether that worker does. It must not be connected there.
///
/// # Errors
///
/// Says why none has answered.
pub async fn cluster_of_worker(settings: Settings, worker: Identity) -> Result<Cluster, String> {
    ask_in_time(settings, true, worker).await
}

async fn ask_in_time(settings: Settings, is_joining: bool, asker: Identity) -> Result<Cluster, String> {
    let tasks = Tasks::new();
    let answer = tokio::time::timeout(ANSWER_LIMIT, ask(settings, is_joining, asker, &tasks)).await;
    tasks.cancel();
    answer.map_err(|_| format!("no answer within {} s. {ADVICE}", ANSWER_LIMIT.as_secs()))?
}

async fn ask(mut settings: Settings, is_joining: bool, asker: Identity, tasks: &Tasks) -> Result<Cluster, String> {
    if is_joining && mesh::has_other_peer(&settings.coordinators).await {
        return Err("another server than the named node answers at that address. Nothing was sent to it".to_owned());
    }
    settings.coordinators.extend(mesh::find(&settings.hosts).await);
    if settings.coordinators.is_empty() {
        return Err(format!("{}. {ADVICE}", mesh::unanswered(&settings.hosts, &[]).await.join("; ")));
    }
    let coordinators = Coordinators::new(&settings.coordinators, PathBuf::new());
    let network =
        mesh::learn_network(&Identity::from_secret(rand::random()), mesh_options(&settings, &coordinators)).await;
    settings.network = network.map_err(|error| error.to_string())?;
    let started = mesh::start(asker, mesh_options(&settings, &coordinators), tasks).await;
    let (mesh, _inbox) = started.map_err(|error| error.to_string())?;
    let client = CoordinatorClient { mesh, coordinators, tasks: tasks.clone() };
    let invitation = settings.invitation.filter(|_| is_joining).map(|it| it.id().0.to_vec()).unwrap_or_default();
    let standing = inquire(&client, Inquiry { full: true, invitation: invitation.into() }).await;
    Ok(Cluster {
        network: settings.network,
        needs_invitation: standing.state == "not_admitted",
        market: Market::of(&standing),
        invitation: standing.invitation,
    })
}

async fn inquire(client: &CoordinatorClient, inquiry: Inquiry) -> Standing {
    let mut backoff = backoff();
    let mut answers = 0;
    loop {
        if let Ok(standing) = client.ask_standing(inquiry.clone()).await.map(Option::unwrap_or_default) {
            answers += 1;
            if inquiry.invitation.is_empty() || standing.invitation.is_some() || answers == INVITATION_TRIES {
                return standing;
            }
        }
        backoff.pause().await;
    }
}

/// Tests the container engine, if a job type needs one. Returns why images get no GPUs, if so.
///
/// # Errors
///
/// The engine does not answer, or cannot enforce the limits of jobs.
pub async fn engine(settings: &Settings) -> Result<Option<String>, String> {
    for job_type in settings.job_type_configs.values() {
        if let Action::Container(container) = &job_type.action {
            return container.engine.test(&settings.gpus).await;
        }
    }
    Ok(None)
}

/// The address of this machine's Ollama, by the value of `OLLAMA_HOST`.
pub fn ollama_url(variable: Option<&str>) -> String {
    let given = variable.unwrap_or_default().trim().replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]");
    let has_port = given.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let host = if given.is_empty() || given.starts_with(':') { "127.0.0.1" } else { "" };
    match has_port {
        _ if given.contains("://") => given,
        true => format!("http://{host}{given}"),
        false => format!("http://{host}{given}:{OLLAMA_PORT}"),
    }
}

pub async fn has_ollama(url: &str) -> bool {
    let Ok(server) = Server::new(url, "application/json", &BTreeMap::new()) else { return false };
    tokio::time::timeout(OLLAMA_LIMIT, server.is_ollama()).await == Ok(Ok(true))
}

/// The models that the worker would offer.
///
/// # Errors
///
/// Their server is not ready.
pub async fn models(settings: &Settings) -> Result<Vec<Offer>, String> {
    match settings.job_type_configs.get(ciro_domain::jobs::models::TYPE).map(|job_type| &job_type.action) {
        Some(Action::Http(server)) => server.survey().await,
        _ => Ok(vec![]),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ollama_is_found_as_its_own_client_finds_it() {
        let given = [None, Some("0.0.0.0"), Some(":9"), Some("[::]:9"), Some("https://gpu.example")];
        let expected = [
            "http://127.0.0.1:11434",
            "http://127.0.0.1:11434",
            "http://127.0.0.1:9",
            "http://[::1]:9",
            "https://gpu.example",
        ];
        assert_eq!(given.map(super::ollama_url), expected);
    }
}
