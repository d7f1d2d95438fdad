//! The NVIDIA cards that a worker offers: those that `nvidia-smi` lists, as far as the operator allows.
//!
//! Capabilities contain the number of cards, the model of the first, and the least memory and compute capability, so
//! that a job fits on any of them. A [`Watcher`] asks the tool again and again, so the worker offers only cards that are
//! whole, working and free now.

mod answers;
mod nvidia_smi;
mod watcher;

use std::collections::BTreeMap;

use ciro_domain::Timestamp;
use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::cuda::Version;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::workers::gpus::OwnersGpus;
use ciro_domain::workers::worker::Capabilities;
use tracing::{info, warn};

pub(crate) use answers::Reading;
pub(crate) use nvidia_smi::{Readings, cuda_version, detect, device_number, tool_path};
pub(crate) use watcher::Watcher;

/// The variable that limits a CUDA program to some cards.
pub(crate) const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Card {
    /// Its UUID, or else its index.
    pub id: String,
    pub model: String,
    /// MiB; 0 if the driver does not report it.
    pub memory_mb: u64,
    /// Such as "8.6"; empty if the driver does not report it.
    pub compute_capability: String,
    /// The driver's version; empty if it is not reported.
    pub driver: String,
    /// Why it is not sold. It completes the words "the GPU".
    pub defect: Option<&'static str>,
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
    /// The ids of the cards that the operator's limits have chosen. If one vanishes, no other takes its place.
    pub chosen: Option<Vec<String>>,
    /// Whether a card is not offered while another program uses it, and those programs by their cards.
    pub yields: bool,
    pub in_use: BTreeMap<String, String>,
    pub in_use_since: Timestamp,
    pub cuda: Option<Version>,
}

impl Gpus {
    pub fn offered(&self) -> Vec<Card> {
        self.working().into_iter().filter(|card| !self.in_use.contains_key(&card.id)).collect()
    }

    /// The GPUs that are offered whenever their owner does not use them.
    pub fn working(&self) -> Vec<Card> {
        let declared = &self.declared;
        let or = |given: &String, found| if given.is_empty() { found } else { given.clone() };
        let declare = |card: Card| Card {
            model: or(&declared.model, card.model),
            memory_mb: [card.memory_mb, declared.memory_mb].into_iter().filter(|mb| *mb > 0).min().unwrap_or(0),
            compute_capability: or(&declared.compute_capability, card.compute_capability),
            ..card
        };
        self.allowed().into_iter().filter(|card| card.defect.is_none()).map(declare).collect()
    }

    fn allowed(&self) -> Vec<Card> {
        match &self.chosen {
            Some(ids) => ids.iter().filter_map(|id| self.found.iter().find(|card| card.id == *id)).cloned().collect(),
            None => {
                self.visible_cards().into_iter().take(if self.count == 0 { usize::MAX } else { self.count }).collect()
            }
        }
    }

    /// Takes the tool's answer. The first one that has all wanted cards settles which these are.
    fn update(&mut self, detected: Result<Vec<Card>, String>) {
        let allowed = self.allowed();
        if allowed.len() >= self.count.max(1) && allowed.iter().all(|card| self.found.contains(card)) {
            self.chosen.get_or_insert_with(|| allowed.into_iter().map(|card| card.id).collect());
        }
        (self.failure, self.found) = (detected.as_ref().err().cloned(), detected.unwrap_or_default());
    }

    /// Why cards are not offered, as sentences.
    pub fn problems(&self) -> Vec<String> {
        if let Some(reason) = &self.failure {
            return vec![format!("nvidia-smi has failed, so no GPU is offered: {reason}")];
        }
        let (allowed, wanted) = (self.allowed(), self.chosen.as_ref().map_or(self.count, Vec::len));
        let missing = (allowed.len() < wanted)
            .then(|| format!("nvidia-smi lists {} of {}", allowed.len(), counted(wanted, "GPU")));
        let of_card = |card: &Card| match (card.defect, self.in_use.get(&card.id)) {
            (Some(defect), _) => Some(format!("the GPU {} {defect}", card.id)),
            (None, user) => Some(format!("{} uses the GPU {}", user?, card.id)),
        };
        missing.into_iter().chain(allowed.iter().filter_map(of_card)).collect()
    }

    /// The cards that [`VISIBLE_DEVICES`] names by index or by the start of a UUID. As for CUDA, the list ends before
    /// the first invalid entry. A MIG slice counts as a card of unknown memory.
    pub fn visible_cards(&self) -> Vec<Card> {
        let Some(names) = &self.visible else { return self.found.clone() };
        let find = |name: &str| match name.parse::<usize>() {
            Ok(index) => self.found.get(index).cloned(),
            _ if name.starts_with("MIG-") => {
                Some(Card { id: name.to_owned(), memory_mb: 0, defect: None, ..self.found.first()?.clone() })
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
        self.visible.is_some() || self.offered().len() < self.found.len()
    }

    pub fn declare(&self, capabilities: &mut Capabilities) {
        let cards = self.working();
        let first = cards.first().cloned().unwrap_or_default();
        let count = |cards: &[Card]| u32::try_from(cards.len()).unwrap_or(u32::MAX);
        capabilities.gpu_count = count(&self.offered());
        let of_owner = OwnersGpus { count: count(&cards) - capabilities.gpu_count, since: self.in_use_since };
        capabilities.set_owners_gpus(Some(of_owner).filter(|gpus| gpus.count > 0));
        capabilities.gpu_memory_mb = cards.iter().map(|card| card.memory_mb).min().unwrap_or(0);
        capabilities.gpu_model = first.model;
        let weakest = cards.iter().map(|card| &card.compute_capability).min_by_key(|text| text.parse::<Version>().ok());
        capabilities.cuda_compute_capability = weakest.cloned().unwrap_or_default();
        let others = capabilities.extensions.iter().filter(|it| !matches!(it, WorkerExtension::CudaVersion(_)));
        capabilities.extensions = others.cloned().chain(self.cuda.map(WorkerExtension::CudaVersion)).collect();
    }

    /// False if there is no card to watch, and none is expected.
    pub fn may_have_any(&self) -> bool {
        self.failure.is_some() || self.chosen.is_some() || self.count > 0 || !self.allowed().is_empty()
    }

    /// Asks the tool again, and returns the readings of all GPUs. Blocks.
    fn look_again(&mut self) -> Vec<Reading> {
        let driver = |gpus: &Self| gpus.found.first().map(|card| card.driver.clone());
        let before = driver(self);
        let survey = nvidia_smi::survey();
        let readings = survey.iter().flatten().map(|(_, reading)| reading.clone()).collect();
        self.update(survey.map(|all| all.into_iter().map(|(card, _)| card).collect()));
        if driver(self) != before || self.cuda.is_none() {
            self.cuda = driver(self).and_then(|_| cuda_version());
        }
        readings
    }

    fn differs_from(&self, other: &Self) -> bool {
        (self.offered(), self.problems(), self.cuda) != (other.offered(), other.problems(), other.cuda)
    }

    fn log(&self) {
        self.problems().iter().for_each(|problem| warn!("{problem}"));
        for Card { id, model, memory_mb, .. } in self.offered() {
            info!(id, model, memory_mb, "offering a GPU");
            if memory_mb == 0 {
                warn!(id, "the driver does not report this GPU's memory: set capabilities.gpu_memory_mb");
            }
        }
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
    fn a_card_that_has_vanished_or_is_in_use_is_not_offered_and_no_other_takes_its_place() {
        let mut gpus = Gpus { count: 2, ..three() };
        let ids = |gpus: &Gpus| gpus.offered().into_iter().map(|card| card.id).collect::<String>();
        gpus.update(Ok(three().found[1..].to_vec()));
        assert_eq!((ids(&gpus), gpus.problems()), ("GPU-bb".into(), vec!["nvidia-smi lists 1 of 2 GPUs".into()]));
        gpus.update(Err("GPU is lost".into()));
        assert!(ids(&gpus).is_empty() && gpus.problems()[0].ends_with("GPU is lost"));
        gpus.update(Ok(three().found));
        gpus.in_use = ["GPU-aa", "GPU-cc"].map(|id| (id.to_owned(), "ollama".to_owned())).into();
        assert_eq!((ids(&gpus), gpus.problems().concat()), ("GPU-bb".into(), "ollama uses the GPU GPU-aa".into()));
        gpus.in_use.insert("GPU-bb".to_owned(), "python".to_owned());
        let mut declared = Capabilities::default();
        gpus.declare(&mut declared);
        assert_eq!((declared.gpu_count, declared.all_gpus(), declared.gpu_memory_mb), (0, 2, 100));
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
