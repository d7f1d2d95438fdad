//! Metrics of the GPUs that jobs hold. Every node hears all heartbeats, so all nodes have about the same.

use std::cmp::Reverse;

use ciro_domain::State;

use super::metric::{Labels, Metric, Unit, Value};
use crate::soft_state::utilization::{GpuLoad, HeldGpus};

/// Most workers, and most clients, that have samples. Those with the most GPUs come first.
const HOLDERS_MAX: usize = 1_000;

type Holders = Vec<(Labels, GpuLoad)>;

#[derive(Clone, Debug, Default)]
pub struct Gauges {
    pub(super) workers: Holders,
    pub(super) clients: Holders,
}

impl Gauges {
    pub fn of(state: &State, held: &HeldGpus) -> Self {
        let workers = held.by_worker.iter().map(|(id, load)| {
            let name = state.worker(*id).and_then(|worker| worker.capabilities.name()).unwrap_or_default();
            (vec![("worker", id.to_string()), ("name", name.to_owned())], *load)
        });
        let clients = held.by_name(state).into_iter();
        let clients = clients.map(|(name, load)| (vec![("client", name.unwrap_or_default().to_owned())], load));
        Self { workers: largest(workers.collect()), clients: largest(clients.collect()) }
    }
}

fn largest(mut holders: Holders) -> Holders {
    holders.sort_by_key(|(_, load)| Reverse(load.held));
    holders.truncate(HOLDERS_MAX);
    holders
}

pub(super) fn metrics(Gauges { workers, clients }: &Gauges) -> [Metric; 4] {
    let held = |load: GpuLoad| Some(f64::from(load.held));
    let ratio = |load: GpuLoad| Some(f64::from(load.percent()?) / 100.0);
    [
        of_each("ciro_worker_gpus_held", "GPUs that jobs hold, for at most 1000 workers", workers, held),
        of_each("ciro_worker_gpus_busy_ratio", "Load of the held GPUs of a worker, from 0 to 1", workers, ratio),
        of_each("ciro_client_gpus_held", "GPUs that jobs hold, for at most 1000 clients", clients, held),
        of_each("ciro_client_gpus_busy_ratio", "Load of the GPUs that a client holds, from 0 to 1", clients, ratio),
    ]
}

fn of_each(name: &'static str, help: &'static str, holders: &Holders, value: fn(GpuLoad) -> Option<f64>) -> Metric {
    let samples = holders.iter().filter_map(|(labels, load)| Some((labels.clone(), Value::Gauge(value(*load)?))));
    Metric::new(name, Unit::None, help, samples.collect())
}
