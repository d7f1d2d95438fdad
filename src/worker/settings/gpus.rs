//! Checks the settings for graphics cards against the cards of this machine.

use super::range;
use crate::config::{self, Layered};
use crate::gpu::{Card, Gpus};

/// `visible`: the worker's own `CUDA_VISIBLE_DEVICES`. After a failed detection no setting is refused, since the cards
/// may appear later.
pub(super) fn check(
    layered: &Layered,
    visible: Option<String>,
    detect: impl FnOnce() -> Result<Vec<Card>, String>,
) -> Result<Gpus, config::Error> {
    let wanted = &layered.file.capabilities;
    let (detected, visible) = if wanted.use_gpus { (detect(), visible) } else { (Ok(vec![]), Some(String::new())) };
    let declared = Card {
        id: String::new(),
        model: wanted.gpu_model.clone(),
        memory_mb: wanted.gpu_memory_mb,
        compute_capability: wanted.cuda_compute_capability.clone(),
    };
    let (failure, count) = (detected.as_ref().err().cloned(), wanted.gpu_count as usize);
    let gpus = Gpus { found: detected.unwrap_or_default(), failure, visible, count, declared };
    if gpus.failure.is_some() {
        return Ok(gpus);
    }
    let cards = gpus.visible_cards();
    let memory_max = cards.iter().map(|card| if card.memory_mb == 0 { u64::MAX } else { card.memory_mb }).min();
    range(layered, "capabilities.gpu_count", wanted.gpu_count.into(), 0..=cards.len() as u64)?;
    range(layered, "capabilities.gpu_memory_mb", wanted.gpu_memory_mb, 0..=memory_max.unwrap_or(0))?;
    let names = [("gpu_model", &wanted.gpu_model), ("cuda_compute_capability", &wanted.cuda_compute_capability)];
    match names.iter().find(|(_, name)| cards.is_empty() && !name.is_empty()) {
        Some((key, _)) => Err(layered.refuse(format!("capabilities.{key}"), "no NVIDIA GPU was found")),
        None => Ok(gpus),
    }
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
    use ciro_domain::worker::Capabilities;

    use super::*;

    fn layered(text: &str) -> Layered {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("[capabilities]\n{text}")).unwrap();
        Layered::read(Some(file.path()), [], vec![]).unwrap()
    }

    fn two(memory_mb: u64) -> Result<Vec<Card>, String> {
        Ok(["0", "1"].map(|id| Card { id: id.into(), model: "NVIDIA A10".into(), memory_mb, ..Card::default() }).into())
    }

    fn offered(text: &str, detected: Result<Vec<Card>, String>) -> Result<(u32, u64), String> {
        let mut all = Capabilities::default();
        check(&layered(text), None, || detected).map_err(|error| error.to_string())?.declare(&mut all);
        Ok((all.gpu_count, all.gpu_memory_mb))
    }

    #[test]
    fn cards_may_be_offered_in_part() {
        assert_eq!(offered("", two(23_028)), Ok((2, 23_028)));
        assert_eq!(offered("gpu_count = 1\ngpu_memory_mb = 8000", two(23_028)), Ok((1, 8_000)));
        assert_eq!(offered("use_gpus = false", two(23_028)), Ok((0, 0)));
        for more in ["gpu_count = 3", "gpu_memory_mb = 24000"] {
            let error = offered(more, two(23_028)).unwrap_err();
            assert!(error.contains(": capabilities.gpu_") && error.contains("is not between 0 and"), "{error}");
        }
        assert!(offered("gpu_model = 'H100'", Ok(vec![])).unwrap_err().contains("no NVIDIA GPU was found"));
    }

    #[test]
    fn settings_fill_in_what_the_driver_does_not_say() {
        assert_eq!(offered("gpu_memory_mb = 120000", two(0)), Ok((2, 120_000)));
        assert_eq!(offered("gpu_count = 1", Err("version mismatch".into())), Ok((0, 0)), "the worker starts");
    }

    #[test]
    fn a_limit_on_addresses_beside_cards_is_reported() {
        let layered = layered("[jobs.a]\ncommand = ['true']\nmax_memory_mb = 4000");
        let count = |detected| warnings(&layered.file, &check(&layered, None, || detected).unwrap()).count();
        assert_eq!((count(two(1)), count(Ok(vec![]))), (1, 0));
    }
}
