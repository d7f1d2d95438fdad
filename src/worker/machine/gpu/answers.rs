//! Reads the answers of `nvidia-smi`. Pure.

use std::collections::BTreeMap;

use ciro_domain::jobs::cuda::Version;

use super::Card;

/// The fields of the query for cards. Older drivers do not know some of them.
pub(super) const FIELDS: [&str; 10] = [
    "name",
    "memory.total",
    "compute_cap",
    "uuid",
    "pstate",
    "mig.mode.current",
    "gpu_recovery_action",
    "driver_version",
    "utilization.gpu",
    "memory.used",
];

/// The fields of a [`Reading`].
pub(super) const READING: &str = "uuid,utilization.gpu,memory.used";

const CARDS_MAX: usize = 1_024;

/// The load from which a GPU at its full clock is in use.
const BUSY_PERCENT: u32 = 30;

/// The performance states with a low clock. The load is a share of the time, so a desktop alone can make it high in them.
const SLOW_STATES: [&str; 5] = ["P5", "P6", "P7", "P8", "P12"];

/// The MiB that a program may hold on a card that is not busy. File managers and video players stay below it.
const IDLE_PROGRAM_MB: u64 = 512;

/// The beginnings of the names of a desktop's own programs, which may hold more with many screens.
const DESKTOP: [&str; 9] = [
    "kwin",
    "plasmashell",
    "gnome-shell",
    "gnome-remote-desktop",
    "mutter",
    "Xorg",
    "Xwayland",
    "cosmic-comp",
    "firefox",
];

/// The option of the process that draws the windows of Chrome, VS Code, Slack and the like.
const DRAWS_WINDOWS: &str = "--type=gpu-process";

/// How much one GPU is used at one moment. A value that it does not report is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub id: String,
    pub percent: Option<u32>,
    pub used_mb: Option<u32>,
    pub has_low_clock: bool,
}

impl Reading {
    pub fn is_busy(&self) -> bool {
        self.percent >= Some(BUSY_PERCENT) && !self.has_low_clock
    }

    /// False if [`user_of`] would find nobody, whatever programs there are.
    pub fn may_have_user(&self) -> bool {
        self.is_busy() || self.used_mb.is_none_or(|used| u64::from(used) > IDLE_PROGRAM_MB)
    }
}

/// Parses one GPU per line, with a value for each of `fields`. A value in brackets is a remark, such as `[N/A]`.
pub(super) fn cards(answer: &str, fields: &[&str]) -> Vec<(Card, Reading)> {
    let card = |(index, line): (usize, &str)| {
        let values: BTreeMap<&str, &str> = fields.iter().copied().zip(line.split(',').map(str::trim)).collect();
        let known = |field| values.get(field).copied().filter(|value| !value.is_empty() && !value.starts_with('['));
        let memory = values.get("memory.total")?;
        let recovery = known("gpu_recovery_action").filter(|action| !["None", "N/A"].contains(action));
        let card = Card {
            id: known("uuid").map_or_else(|| index.to_string(), str::to_owned),
            model: values.get("name").filter(|name| !name.is_empty())?.to_string(),
            memory_mb: if memory.starts_with('[') { 0 } else { memory.parse().ok()? },
            compute_capability: known("compute_cap").unwrap_or_default().to_owned(),
            driver: known("driver_version").unwrap_or_default().to_owned(),
            defect: if line.contains("requires reset") || line.contains("GPU is lost") || recovery.is_some() {
                Some("needs a reset, or a reboot of this machine")
            } else {
                (known("mig.mode.current") == Some("Enabled"))
                    .then_some("has MIG enabled, and only whole GPUs are sold")
            },
        };
        let reading = Reading {
            id: card.id.clone(),
            percent: known("utilization.gpu").and_then(percent),
            used_mb: known("memory.used").and_then(|used| used.parse().ok()),
            has_low_clock: known("pstate").is_some_and(|state| SLOW_STATES.contains(&state)),
        };
        Some((card, reading))
    };
    answer.lines().enumerate().filter_map(card).take(CARDS_MAX).collect()
}

/// Parses a line with the fields [`READING`].
pub(super) fn reading(line: &str) -> Option<Reading> {
    let mut values = line.split(',').map(str::trim);
    let id = values.next()?.to_owned();
    let percent = percent(values.next()?);
    let used_mb = values.next()?.parse().ok();
    Some(Reading { id, percent, used_mb, has_low_clock: false })
}

fn percent(text: &str) -> Option<u32> {
    text.parse().ok().filter(|percent| *percent <= 100)
}

/// Finds the version in the header that the tool prints without arguments, such as `CUDA Version: 12.2`.
pub(super) fn cuda_version(header: &str) -> Option<Version> {
    header.split_once("CUDA")?.1.split_once("Version:")?.1.split_whitespace().next()?.parse().ok()
}

/// Finds the line `Minor Number : 3` in the report on one card.
pub(super) fn device_number(report: &str) -> Option<u32> {
    report.split_once("Minor Number")?.1.lines().next()?.split_once(':')?.1.trim().parse().ok()
}

/// The mean load in permille, over the GPUs that report one.
pub(super) fn load_permille(readings: &[Reading]) -> Option<u32> {
    let loads: Vec<u32> = readings.iter().filter_map(|reading| reading.percent).collect();
    (loads.iter().sum::<u32>() * 10).checked_div(u32::try_from(loads.len()).ok()?)
}

/// The program that uses a GPU, if there is one. A line of `programs` has the GPU, the name and the MiB.
pub(super) fn user_of(reading: &Reading, programs: &str) -> Option<String> {
    let own = programs.lines().filter_map(|line| program(line.strip_prefix(&reading.id)?.strip_prefix(',')?));
    let largest = own.max_by_key(|(_, memory_mb)| *memory_mb);
    let counted = largest.filter(|(_, memory_mb)| reading.is_busy() || *memory_mb > IDLE_PROGRAM_MB);
    // A game does not compute, so the tool does not list it.
    let name = counted.map(|(name, _)| name).or(reading.is_busy().then_some("a game or another program"))?;
    Some(name.to_owned())
}

/// The name and the MiB of a program that is not the desktop's. Unknown memory, as in WSL, counts as a lot.
fn program(line: &str) -> Option<(&str, u64)> {
    let (command, memory) = line.rsplit_once(',')?;
    let name = command.split(" -").next()?.rsplit('/').next()?.trim();
    let is_of_desktop = command.contains(DRAWS_WINDOWS) || DESKTOP.iter().any(|start| name.starts_with(start));
    (!is_of_desktop).then_some((name, memory.trim().parse().unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_and_working_card_has_no_defect() {
        for (line, memory_mb, capability, defect) in [
            ("NVIDIA GeForce RTX 4080 SUPER, 16376, 8.9, GPU-a, P8, [N/A], None, 595.45", 16_376, "8.9", ""),
            ("NVIDIA GeForce RTX 4090 Laptop GPU, 16376, 8.9, GPU-a, P0, [N/A], [N/A], 550.120", 16_376, "8.9", ""),
            ("NVIDIA H100 80GB HBM3, 81559, 9.0, GPU-a, P0, Disabled, None, 580.95.05", 81_559, "9.0", ""),
            ("NVIDIA GB10, [N/A], 12.1, GPU-a, P8, [N/A], None, 580.95.05", 0, "12.1", ""),
            ("NVIDIA A100-SXM4-40GB, [Insufficient Permissions], [N/A], [N/A]", 0, "", ""),
            ("NVIDIA H100 80GB HBM3, 81559, 9.0, GPU-a, P0, Enabled, None, 580.95.05", 81_559, "9.0", "has MIG"),
            ("NVIDIA GeForce RTX 4090, 24564, 8.9, GPU-a, [GPU requires reset], [N/A]", 24_564, "8.9", "needs a"),
            ("NVIDIA GeForce RTX 4090, 24564, 8.9, GPU-a, P0, [N/A], Reset, 580.95.05", 24_564, "8.9", "needs a"),
        ] {
            let (card, _) = cards(line, &FIELDS).remove(0);
            let found = (card.memory_mb, card.compute_capability.as_str(), card.defect.map_or("", |text| &text[..7]));
            assert_eq!(found, (memory_mb, capability, defect), "{line}");
        }
        assert_eq!(cards("No devices were found\n, 1, 2\nNVIDIA-SMI has failed, because\n", &FIELDS), []);
    }

    #[test]
    fn a_desktop_and_small_idle_programs_do_not_use_a_card() {
        for (programs, state, user) in [
            ("GPU-a, /usr/bin/kwin_wayland, 25", "P0, 3, 900", None),
            ("GPU-a, /usr/bin/kwin_wayland, 25", "P8, 45, 900", None),
            ("GPU-a, /usr/libexec/gnome-remote-desktop-daemon, 700", "P0, 0, 900", None),
            ("GPU-a, /opt/chrome/chrome --type=gpu-process --features=a,b/c, 1800", "P0, [N/A], 2000", None),
            ("GPU-a, /usr/bin/nautilus, 30", "P5, 35, 400", None),
            ("GPU-ab, python, 9000", "P0, 0, 900", None),
            ("GPU-a, /usr/bin/kwin_wayland, 25\nGPU-a, /usr/bin/ollama, 5200", "P8, 0, 5300", Some("ollama")),
            ("GPU-a, /usr/bin/hashcat, 300", "P2, 99, 310", Some("hashcat")),
            ("GPU-a, python3, [N/A]", "P0, 0, [N/A]", Some("python3")),
            ("GPU-a, /usr/bin/kwin_wayland, 25", "P0, 97, 3000", Some("a game or another program")),
        ] {
            let fields = ["name", "memory.total", "uuid", "pstate", "utilization.gpu", "memory.used"];
            let (_, reading) = cards(&format!("L4, 23034, GPU-a, {state}"), &fields).remove(0);
            assert_eq!(user_of(&reading, programs).as_deref(), user, "{programs} {state}");
            assert!(user.is_none() || reading.may_have_user());
        }
    }

    #[test]
    fn the_load_is_the_average_of_all_cards_that_report_one() {
        let load = |answer: &str| load_permille(&Vec::from_iter(answer.lines().filter_map(reading)));
        let answers = ["a, 37, 1\n", "a, 100, 1\nb, 25, [N/A]\nc, [N/A], 1\n", "a, [Not Supported], 1\n", "failed"];
        assert_eq!(answers.map(load), [Some(370), Some(625), None, None]);
    }

    #[test]
    fn the_header_has_the_version_of_cuda() {
        let header =
            |version| format!("| NVIDIA-SMI 535.183.01   Driver Version: 535.183.01   CUDA Version: {version} |");
        assert_eq!(["12.2", "N/A"].map(|it| cuda_version(&header(it))), ["12.2".parse().ok(), None]);
    }
}
