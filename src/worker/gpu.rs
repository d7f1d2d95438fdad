//! The NVIDIA cards that a worker offers: those that `nvidia-smi` lists, as far as the operator allows.
//!
//! Capabilities contain the number of cards, the model of the first, and the memory of the smallest, so that a job fits
//! on any of them. If the tool fails, the worker offers none, and [`watch`] asks again.

mod nvidia_smi;

use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_domain::worker::Capabilities;
use tokio::sync::watch::Sender;
use tracing::{info, warn};

use super::machine::Gauge;
pub(super) use nvidia_smi::detect;

/// The variable that limits a CUDA program to some cards.
pub(super) const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";

/// Interval of load measurements, and the longest pause after a failure of the tool.
const WATCH_EVERY: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Card {
    /// Its UUID, or else its index.
    pub id: String,
    pub model: String,
    /// MiB; 0 if the driver does not report it.
    pub memory_mb: u64,
    /// Such as "8.6"; empty if the driver does not report it.
    pub compute_capability: String,
}

/// The cards of this machine, and the operator's limits.
#[derive(Clone, Debug, Default)]
pub struct Gpus {
    pub found: Vec<Card>,
    /// Why the last detection failed.
    pub failure: Option<String>,
    /// The worker's own [`VISIBLE_DEVICES`].
    pub visible: Option<String>,
    /// Most cards; 0: all.
    pub count: usize,
    /// Values in place of the detected ones, unless they are empty. Memory is only reduced.
    pub declared: Card,
}

impl Gpus {
    pub fn offered(&self) -> Vec<Card> {
        let declared = &self.declared;
        let or = |given: &String, found| if given.is_empty() { found } else { given.clone() };
        let declare = |card: Card| Card {
            model: or(&declared.model, card.model),
            memory_mb: [card.memory_mb, declared.memory_mb].into_iter().filter(|mb| *mb > 0).min().unwrap_or(0),
            compute_capability: or(&declared.compute_capability, card.compute_capability),
            id: card.id,
        };
        let most = if self.count == 0 { usize::MAX } else { self.count };
        self.visible_cards().into_iter().take(most).map(declare).collect()
    }

    /// The cards that [`VISIBLE_DEVICES`] names by index or by the start of a UUID. As for CUDA, the list ends before
    /// the first invalid entry. A MIG slice counts as a card of unknown memory.
    pub fn visible_cards(&self) -> Vec<Card> {
        let Some(names) = &self.visible else { return self.found.clone() };
        let find = |name: &str| match name.parse::<usize>() {
            Ok(index) => self.found.get(index).cloned(),
            _ if name.starts_with("MIG-") => {
                Some(Card { id: name.to_owned(), memory_mb: 0, ..self.found.first()?.clone() })
            }
            _ => self.found.iter().find(|card| name.starts_with("GPU-") && card.id.starts_with(name)).cloned(),
        };
        let mut cards: Vec<Card> = Vec::new();
        for card in names.split(',').map_while(|name| find(name.trim())) {
            cards.extend((!cards.contains(&card)).then_some(card));
        }
        cards
    }

    /// Whether jobs must be kept from some cards of the machine.
    pub fn is_restricted(&self) -> bool {
        self.visible.is_some() || (1..self.found.len()).contains(&self.count)
    }

    pub fn declare(&self, capabilities: &mut Capabilities) {
        let cards = self.offered();
        let first = cards.first().cloned().unwrap_or_default();
        capabilities.gpu_count = u32::try_from(cards.len()).unwrap_or(u32::MAX);
        capabilities.gpu_memory_mb = cards.iter().map(|card| card.memory_mb).min().unwrap_or(0);
        (capabilities.gpu_model, capabilities.cuda_compute_capability) = (first.model, first.compute_capability);
    }

    fn log(&self) {
        if let Some(reason) = &self.failure {
            warn!(reason, "nvidia-smi has failed: this worker offers no GPU until it works");
        }
        for Card { id, model, memory_mb, .. } in self.offered() {
            info!(id, model, memory_mb, "offering a GPU");
            if memory_mb == 0 {
                warn!(id, "the driver does not report this GPU's memory: set capabilities.gpu_memory_mb");
            }
        }
    }
}

/// Repeats a failed detection until it works, then regularly updates the load of the cards in `gauge`.
pub(super) async fn watch(gpus: Sender<Gpus>, gauge: Gauge, tasks: Tasks) {
    let mut pause = Duration::from_secs(1);
    gpus.borrow().log();
    while gpus.borrow().failure.is_some() {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        if let Ok(Ok(found)) = tasks.spawn_blocking(detect).await {
            gpus.send_modify(|gpus| (gpus.found, gpus.failure) = (found, None));
            gpus.borrow().log();
        }
    }
    while !gpus.borrow().offered().is_empty() {
        let load = tasks.spawn_blocking(nvidia_smi::load_permille).await.ok().flatten();
        gauge.note_gpu(load);
        tokio::time::sleep(if load.is_some() { WATCH_EVERY } else { PAUSE_MAX }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Gpus {
        let card = |id: &str| Card { id: id.to_owned(), memory_mb: 100, ..Card::default() };
        Gpus { found: ["GPU-aa", "GPU-bb", "GPU-cc"].map(card).into(), ..Gpus::default() }
    }

    #[test]
    fn the_variable_of_cuda_chooses_the_offered_cards() {
        let offered = |names: &str| {
            let cards = Gpus { visible: Some(names.to_owned()), ..three() }.offered();
            cards.into_iter().map(|card| card.id).collect::<Vec<_>>().join(" ")
        };
        let names = ["1", "2, 0,2", "GPU-c", "0,7,1", "", "-1", "MIG-1,MIG-2"];
        assert_eq!(names.map(offered), ["GPU-bb", "GPU-cc GPU-aa", "GPU-cc", "GPU-aa", "", "", "MIG-1 MIG-2"]);
        assert!(!three().is_restricted() && Gpus { count: 2, ..three() }.is_restricted());
    }
}
