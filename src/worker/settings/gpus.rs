//! Checks the settings for graphics cards against the cards of this machine.

use crate::config;
use crate::machine::gpu::{Card, Gpus};

/// `visible`: the worker's own `CUDA_VISIBLE_DEVICES`.
pub(super) fn find(
    file: &config::File,
    visible: Option<String>,
    detect: impl FnOnce() -> Result<Vec<Card>, String>,
) -> Gpus {
    let wanted = &file.capabilities;
    let (detected, visible) = if wanted.use_gpus { (detect(), visible) } else { (Ok(vec![]), Some(String::new())) };
    let declared = Card {
        model: wanted.gpu_model.clone(),
        memory_mb: wanted.gpu_memory_mb,
        compute_capability: wanted.cuda_compute_capability.clone(),
        ..Card::default()
    };
    let (failure, count) =
        (detected.as_ref().err().cloned(), if wanted.use_gpus { wanted.gpu_count as usize } else { 0 });
    let (found, yields) = (detected.unwrap_or_default(), file.yields_gpus());
    Gpus { found, failure, visible, count, declared, yields, ..Gpus::default() }
}

/// The settings that ask for more than the cards have. A failed detection has none, since the cards may appear later.
pub(super) fn shortfalls(file: &config::File, gpus: &Gpus) -> Vec<String> {
    let (wanted, cards) = (&file.capabilities, gpus.visible_cards());
    let memory_max = cards.iter().map(|card| if card.memory_mb == 0 { u64::MAX } else { card.memory_mb }).min();
    let names = [("gpu_model", &wanted.gpu_model), ("cuda_compute_capability", &wanted.cuda_compute_capability)];
    let unused = names.into_iter().filter(|(_, name)| cards.is_empty() && !name.is_empty());
    let numbers = [
        super::shortfall("gpu_count", wanted.gpu_count.into(), cards.len() as u64),
        super::shortfall("gpu_memory_mb", wanted.gpu_memory_mb, memory_max.unwrap_or(0)),
    ];
    let unused = unused.map(|(key, _)| format!("capabilities.{key} is set, but no NVIDIA GPU was found"));
    numbers.into_iter().flatten().chain(unused).filter(|_| gpus.failure.is_none()).collect()
}

pub(super) fn warnings(file: &config::File, gpus: &Gpus) -> impl Iterator<Item = String> {
    let has_cards = !gpus.offered().is_empty();
    file.jobs.iter().filter(move |(_, job)| has_cards && job.max_memory_mb.is_some()).map(|(kind, _)| {
        format!(
            "jobs.{kind}.max_memory_mb limits virtual memory, of which CUDA needs several times a GPU's memory: a \
             command that uses a GPU will fail with \"out of memory\""
        )
    })
}

#[cfg(test)]
mod tests {
    use ciro_domain::workers::worker::Capabilities;

    use super::*;
    use crate::config::Layered;

    fn layered(text: &str) -> Layered {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("[capabilities]\n{text}")).unwrap();
        Layered::read(Some(file.path()), [], vec![]).unwrap()
    }

    fn two(memory_mb: u64) -> Result<Vec<Card>, String> {
        Ok(["0", "1"].map(|id| Card { id: id.into(), model: "NVIDIA A10".into(), memory_mb, ..Card::default() }).into())
    }

    /// The number of cards, their memory, and the number of warnings.
    fn offered(text: &str, detected: Result<Vec<Card>, String>) -> (u32, u64, usize) {
        let (mut all, file) = (Capabilities::default(), layered(text).file);
        let gpus = find(&file, None, || detected);
        gpus.declare(&mut all);
        (all.gpu_count, all.gpu_memory_mb, shortfalls(&file, &gpus).len())
    }

    #[test]
    fn cards_may_be_offered_in_part_and_missing_ones_are_a_warning() {
        assert_eq!(offered("", two(23_028)), (2, 23_028, 0));
        assert_eq!(offered("gpu_count = 1\ngpu_memory_mb = 8000", two(23_028)), (1, 8_000, 0));
        assert_eq!(offered("use_gpus = false", two(23_028)), (0, 0, 0));
        for more in ["gpu_count = 3", "gpu_memory_mb = 24000"] {
            assert_eq!(offered(more, two(23_028)), (2, 23_028, 1));
        }
        assert_eq!(offered("gpu_model = 'H100'", Ok(vec![])), (0, 0, 1));
    }

    #[test]
    fn settings_fill_in_what_the_driver_does_not_say() {
        assert_eq!(offered("gpu_memory_mb = 120000", two(0)), (2, 120_000, 0));
        assert_eq!(offered("gpu_count = 1", Err("version mismatch".into())), (0, 0, 0));
    }

    #[test]
    fn a_limit_on_addresses_beside_cards_is_reported() {
        let layered = layered("[jobs.a]\ncommand = ['true']\nmax_memory_mb = 4000");
        let count = |detected| warnings(&layered.file, &find(&layered.file, None, || detected)).count();
        assert_eq!((count(two(1)), count(Ok(vec![]))), (1, 0));
    }
}
