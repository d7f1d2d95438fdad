//! Many workers in one process, to test a cluster with a thousand workers on one machine.
//!
//! Each runs the code of a real worker: it has its own key, its own connections to every coordinator, and real
//! registrations, signed bids, heartbeats, leases and signed results. They share the process: one runtime, one lock on
//! the data directory, one measurement of the machine. They run only the built-in `noop`.
//!
//! Deliberately absent: a durable outbox and a saved list of coordinators. These workers are not restarted, and with a
//! thousand writer threads a benchmark would measure this process instead of the coordinators.

mod dishonest;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_domain::Digest;
use ciro_mesh::{self as mesh, Identity};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::executor::{Action, Workspace};
use super::machine::Gauge;
use super::start::{Resources, lock, mesh_options, with_network};
use super::{Error, Settings};
use crate::attempts::running_attempts::RunningAttempts;
use crate::cluster::coordinators::Coordinators;
use crate::cluster::outbox::Outbox;
use crate::config::args;
use crate::executor::work_directory;
use crate::files::stores::{Stores, open_stores};
use crate::owner::monitor::Monitor;

pub use args::Dishonest;

/// Workers that join at once. With more of them, handshakes would time out and be repeated.
const JOINING_MAX: usize = 8;

/// Concurrent dials of all workers together. Without this limit, a thousand workers that lost their connections for
/// lack of CPU time would all dial at once, time out, and never reconnect.
const DIALS_MAX: usize = 3 * JOINING_MAX;

/// Time after which a worker that has not joined no longer blocks the others.
const JOIN_LIMIT: Duration = Duration::from_secs(10);

/// The same for dishonest workers, which do not report that they have joined.
const JOIN_DISHONEST: Duration = Duration::from_millis(200);

/// Interval of checking leases and heartbeats, for each worker.
const TICK: Duration = Duration::from_millis(200);

/// Longest time for all workers to stop.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// Parameters of a simulation.
#[derive(Clone, Copy, Debug)]
pub struct SimulationConfig {
    pub workers: u32,
    /// The seed of the workers' keys; without one, they derive from the key in the data directory.
    pub seed: Option<u64>,
    /// Largest random addition to the configured price.
    pub price_spread: u64,
    pub dishonest: Option<Dishonest>,
}

impl SimulationConfig {
    /// `None` if no simulation is requested.
    pub fn of(args: &args::Simulate) -> Option<Self> {
        let args::Simulate { workers, seed, price_spread, dishonest } = *args;
        Some(Self { workers: workers?, seed, price_spread, dishonest })
    }
}

/// Runs `plan.workers` workers with these settings until `stop`.
///
/// # Errors
///
/// The first error of a worker that could not start; then no worker runs.
pub async fn run(settings: Settings, plan: SimulationConfig, stop: CancellationToken) -> Result<(), Error> {
    let _lock = lock(&settings.data_dir).await?;
    let Some(settings) = with_network(settings, &stop).await? else { return Ok(()) };
    let tasks = Tasks::new();
    let crowd = Crowd::gather(settings, plan, &tasks)?;
    let started = crowd.start(&stop, &tasks).await;
    if started.is_err() {
        stop.cancel();
    }
    stop.cancelled().await;
    tasks.cancel();
    tasks.join(STOP_LIMIT).await;
    info!("stopped");
    started
}

/// What all workers share.
struct Crowd {
    settings: Settings,
    plan: SimulationConfig,
    secret: Digest,
    dials: Arc<Semaphore>,
    workspace: Workspace,
    stores: Stores,
    gauge: Gauge,
}

impl Crowd {
    fn gather(mut settings: Settings, plan: SimulationConfig, tasks: &Tasks) -> Result<Self, Error> {
        settings.tick = TICK;
        settings.job_type_configs.retain(|_, job_type_config| matches!(job_type_config.action, Action::Noop));
        settings.terms.retain(|kind, _| settings.job_type_configs.contains_key(kind));
        settings.capabilities.job_types.retain(|kind| settings.job_type_configs.contains_key(kind));
        let secret = match plan.seed {
            Some(seed) => Digest::of(&[b"ciro simulated workers ".as_slice(), &seed.to_be_bytes()].concat()),
            None => {
                let key = Identity::load_or_create(&settings.data_dir.join("worker.key"))?;
                Digest::of(&key.sign(b"ciro simulated workers"))
            }
        };
        let path = work_directory(&settings.data_dir);
        let opened = Workspace::open(&path);
        let (workspace, _) = opened.map_err(|source| Error::File { path, action: "open workspace", source })?;
        let (stores, gauge) = (open_stores(&settings, tasks)?, Gauge::new(settings.data_dir.clone()));
        let dials = Arc::new(Semaphore::new(DIALS_MAX));
        Ok(Self { settings, plan, secret, dials, workspace, stores, gauge })
    }

    async fn start(&self, stop: &CancellationToken, tasks: &Tasks) -> Result<(), Error> {
        let joining = Arc::new(Semaphore::new(JOINING_MAX));
        for number in 0..self.plan.workers {
            let Some(Ok(place)) = stop.run_until_cancelled(joining.clone().acquire_owned()).await else {
                return Ok(());
            };
            let joined = self.start_one(number, stop, tasks).await?;
            tasks.spawn("join", async move {
                // Others may start after the limit, whether this one has joined or not.
                let _ = tokio::time::timeout(JOIN_LIMIT, joined).await;
                drop(place);
            });
        }
        info!(workers = self.plan.workers, "all simulated workers have started");
        Ok(())
    }

    /// Starts one worker. The returned future completes when it has joined.
    async fn start_one(
        &self,
        number: u32,
        stop: &CancellationToken,
        tasks: &Tasks,
    ) -> Result<BoxFuture<'static, ()>, Error> {
        let identity = self.identity(number);
        let own = Tasks::new();
        let coordinators = Coordinators::new(&self.settings.coordinators, PathBuf::new());
        let options = mesh_options(&self.settings, &coordinators);
        let mesh = mesh::start_light(identity.clone(), options, self.dials.clone(), &own).await?;
        let stop = stop.clone();
        if let Some(kind) = self.plan.dishonest {
            let worker = dishonest::DishonestWorker::new(kind, identity, mesh, self.settings.clone());
            tasks.spawn("dishonest worker", async move {
                stop.run_until_cancelled(worker.run()).await;
                own.cancel();
                own.join(STOP_LIMIT).await;
            });
            return Ok(tokio::time::sleep(JOIN_DISHONEST).boxed());
        }
        let settings = self.settings_of(number);
        let resources = Resources {
            monitor: Monitor::new(&settings, identity.id(), Default::default()),
            identity,
            outbox: Outbox::in_memory(),
            running_attempts: RunningAttempts::new(settings.capabilities.max_parallel_jobs),
            workspace: self.workspace.clone(),
            coordinators,
            stores: self.stores.clone(),
            worker_file: None,
            gauge: self.gauge.clone(),
            gpu_watcher: crate::machine::gpu::Watcher::new(settings.gpus.clone(), self.gauge.clone()).into(),
        };
        let worker = resources.start(settings, mesh, &own);
        let registered = worker.registered().boxed();
        tasks.spawn("simulated worker", async move {
            if let Err(error) = worker.run(&stop, &own).await {
                warn!(%error, "simulated worker ended");
            }
        });
        Ok(registered)
    }

    /// The key of a worker. It depends only on the secret and the number.
    fn identity(&self, number: u32) -> Identity {
        Identity::from_secret(self.draw(b"key", number).0)
    }

    fn settings_of(&self, number: u32) -> Settings {
        let mut settings = self.settings.clone();
        let extra = self.extra(number);
        for terms in settings.terms.values_mut() {
            terms.price.0 = terms.price.0.saturating_add(extra);
        }
        settings
    }

    fn extra(&self, number: u32) -> u128 {
        let [drawn, ..] = self.draw(b"price", number).0;
        u128::from(self.plan.price_spread) * u128::from(drawn) / 255
    }

    fn draw(&self, what: &[u8], number: u32) -> Digest {
        Digest::of(&[&self.secret.0, what, &number.to_be_bytes()].concat())
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::layers::{Origin, Setting};

    use super::*;

    fn crowd(seed: Option<u64>) -> (tempfile::TempDir, Crowd) {
        let directory = tempfile::tempdir().unwrap();
        let coordinator = format!("/ip4/127.0.0.1/tcp/1/p2p/{}", Identity::from_secret([1; 32]).id());
        let flags = vec![
            Setting::new("network.coordinators", vec![coordinator], Origin::Flag("--coordinator".into())),
            Setting::new("jobs.noop.builtin", "noop", Origin::Flag("--noop".into())),
        ];
        let layered = crate::config::Layered::read(None, [], flags);
        let settings = Settings::check(&layered.unwrap()).unwrap();
        let settings = Settings { data_dir: directory.path().to_owned(), ..settings };
        let plan = SimulationConfig { workers: 3, seed, price_spread: 100, dishonest: None };
        (directory, Crowd::gather(settings, plan, &Tasks::new()).unwrap())
    }

    #[tokio::test]
    async fn every_simulated_worker_has_its_own_permanent_key() {
        let ((_kept, one), (_also, other)) = (crowd(Some(7)), crowd(Some(7)));
        assert_ne!(one.identity(0).id(), one.identity(1).id());
        assert_eq!(one.identity(2).id(), other.identity(2).id());
        let (_kept, stranger) = crowd(None);
        assert_ne!(stranger.identity(2).id(), one.identity(2).id());
        let again = Crowd::gather(stranger.settings.clone(), stranger.plan, &Tasks::new()).unwrap();
        assert_eq!(stranger.identity(2).id(), again.identity(2).id(), "the key in the data directory is permanent");
    }

    #[tokio::test]
    async fn simulated_workers_run_only_noop_at_different_prices() {
        let (_kept, crowd) = crowd(Some(1));
        let settings = crowd.settings_of(0);
        assert_eq!(settings.capabilities.job_types, ["noop"]);
        assert_eq!(settings.job_type_configs.keys().collect::<Vec<_>>(), ["noop"]);
        let prices: std::collections::BTreeSet<u128> = (0..50).map(|number| crowd.extra(number)).collect();
        assert!(prices.len() > 20 && prices.iter().all(|price| *price <= 100), "{prices:?}");
    }
}
