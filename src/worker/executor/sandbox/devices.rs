//! The devices of a job's GPUs. CUDA numbers the GPUs whose devices it finds from 0.

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;

use crate::machine::gpu;

/// What every program needs beside the device of its GPU.
const OF_DRIVER: [&str; 4] = ["nvidiactl", "nvidia-uvm", "nvidia-uvm-tools", "nvidia-modeset"];

/// The numbers of the devices, by the ids of their GPUs. They do not change while the driver is loaded.
#[derive(Debug, Default)]
pub(super) struct Devices(Mutex<BTreeMap<String, u32>>);

impl Devices {
    /// The devices for these GPUs, and whether they are all of the machine. That is so if a GPU has no device of its
    /// own, as a MIG slice and under WSL. Blocks.
    pub fn of(&self, cards: Option<&[String]>) -> (Vec<PathBuf>, bool) {
        let numbers: Option<Vec<u32>> = cards.and_then(|cards| cards.iter().map(|id| self.number_of(id)).collect());
        let Some(numbers) = numbers else { return (all_devices(), true) };
        let own = numbers.iter().map(|number| format!("nvidia{number}"));
        let of_driver = OF_DRIVER.into_iter().filter(|_| !numbers.is_empty()).map(str::to_owned);
        (own.chain(of_driver).map(|name| format!("/dev/{name}").into()).collect(), false)
    }

    fn number_of(&self, id: &str) -> Option<u32> {
        let known = self.0.lock().get(id).copied();
        let number = known.or_else(|| gpu::device_number(id))?;
        self.0.lock().insert(id.to_owned(), number);
        Some(number)
    }
}

fn all_devices() -> Vec<PathBuf> {
    let is_of_gpu = |name: &str| name.starts_with("nvidia") || name == "dxg";
    let entries = std::fs::read_dir("/dev").into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_of_gpu)).map(|entry| entry.path()).collect()
}
