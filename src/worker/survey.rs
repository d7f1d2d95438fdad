//! Looks at this machine and at a cluster's market for `ciro-worker setup`, without registering a worker.

use std::path::PathBuf;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_mesh::{self as mesh, Identity};

use super::Settings;
use super::coordinator_client::{CoordinatorClient, backoff};
use super::coordinators::Coordinators;
use super::executor::Action;
use super::start::mesh_options;
use super::status::Market;

/// Enough for three connections in a row on a slow link.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

pub struct Cluster {
    pub network: String,
    pub needs_invitation: bool,
    pub market: Market,
}

/// Asks the configured coordinators, with a key that is used only for this.
///
/// # Errors
///
/// Says why none has answered.
pub async fn cluster(settings: Settings) -> Result<Cluster, String> {
    let tasks = Tasks::new();
    let answer = tokio::time::timeout(ANSWER_LIMIT, ask(settings, &tasks)).await;
    tasks.cancel();
    answer.map_err(|_| format!("no answer within {} s", ANSWER_LIMIT.as_secs()))?
}

async fn ask(mut settings: Settings, tasks: &Tasks) -> Result<Cluster, String> {
    settings.coordinators.extend(mesh::find(&settings.hosts).await);
    if settings.coordinators.is_empty() {
        return Err(mesh::unanswered(&settings.hosts, &[]).await.join("; "));
    }
    let coordinators = Coordinators::new(&settings.coordinators, PathBuf::new());
    let network =
        mesh::learn_network(&Identity::from_secret(rand::random()), mesh_options(&settings, &coordinators)).await;
    settings.network = network.map_err(|error| error.to_string())?;
    let started =
        mesh::start(Identity::from_secret(rand::random()), mesh_options(&settings, &coordinators), tasks).await;
    let (mesh, _inbox) = started.map_err(|error| error.to_string())?;
    let client = CoordinatorClient { mesh, coordinators, tasks: tasks.clone() };
    let mut backoff = backoff();
    let standing = loop {
        match client.inquire(true).await {
            Ok(standing) => break standing.unwrap_or_default(),
            Err(_) => backoff.pause().await,
        }
    };
    Ok(Cluster {
        network: settings.network,
        needs_invitation: standing.state == "not_admitted",
        market: Market::of(&standing),
    })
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
