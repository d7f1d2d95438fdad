//! Reads the answers of `nvidia-smi`. Pure.

use std::collections::BTreeMap;

use ciro_domain::jobs::cuda::Version;

use super::Card;

/// The fields of the query for cards. Older drivers do not know some of them.
pub(super) const FIELDS: [&str; 8] = [
    "name",
    "memory.total",
    "compute_cap",
    "uuid",
    "pstate",
    "mig.mode.current",
    "gpu_recovery_action",
    "driver_version",
];

const CARDS_MAX: usize = 1_024;

/// The load from which a card is in use. A desktop alone stays below it.
const BUSY_PERCENT: u32 = 30;

/// The MiB that a program may hold on a card that is not busy. Browsers and remote desktops stay below it.
const IDLE_PROGRAM_MB: u64 = 512;

/// The beginnings of the names of a desktop's own programs, which may hold more with many screens.
const DESKTOP: [&str; 8] =
    ["kwin", "plasmashell", "gnome-shell", "gnome-remote-desktop", "mutter", "Xorg", "Xwayland", "cosmic-comp"];

/// Parses one card per line, with a value for each of `fields`. A value in brackets is a remark, such as `[N/A]`.
pub(super) fn cards(answer: &str, fields: &[&str]) -> Vec<Card> {
    let card = |(index, line): (usize, &str)| {
        let values: BTreeMap<&str, &str> = fields.iter().copied().zip(line.split(',').map(str::trim)).collect();
        let known = |field| values.get(field).copied().filter(|value| !value.is_empty() && !value.starts_with('['));
        let memory = values.get("memory.total")?;
        let recovery = known("gpu_recovery_action").filter(|action| !["None", "N/A"].contains(action));
        Some(Card {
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
        })
    };
    answer.lines().enumerate().filter_map(card).take(CARDS_MAX).collect()
}

/// Finds the version in the header that the tool prints without arguments, such as `CUDA Version: 12.2`.
pub(super) fn cuda_version(header: &str) -> Option<Version> {
    header.split_once("CUDA")?.1.split_once("Version:")?.1.split_whitespace().next()?.parse().ok()
}

/// Finds the line `Minor Number : 3` in the report on one card.
pub(super) fn device_number(report: &str) -> Option<u32> {
    report.split_once("Minor Number")?.1.lines().next()?.split_once(':')?.1.trim().parse().ok()
}

/// Parses one percentage per line. Returns the average in permille, over the cards that report one.
pub(super) fn load_permille(answer: &str) -> Option<u32> {
    let percent = |line: &str| line.trim().parse::<u32>().ok().filter(|percent| *percent <= 100);
    let cards: Vec<u32> = answer.lines().filter_map(percent).take(CARDS_MAX).collect();
    (cards.iter().sum::<u32>() * 10).checked_div(u32::try_from(cards.len()).ok()?)
}

/// For each card that is in use, the program that uses it. A line of `programs` has the card, the name and the MiB. A
/// line of `loads` has the card and its percentage.
pub(super) fn users(programs: &str, loads: &str) -> BTreeMap<String, String> {
    let user = |line: &str| {
        let (id, percent) = line.split_once(',')?;
        let is_busy = percent.trim().parse().is_ok_and(|percent: u32| percent >= BUSY_PERCENT);
        let own = programs.lines().filter_map(|line| program(line.strip_prefix(id)?.strip_prefix(',')?));
        let largest = own.max_by_key(|(_, memory_mb)| *memory_mb);
        let counted = largest.filter(|(_, memory_mb)| is_busy || *memory_mb > IDLE_PROGRAM_MB);
        // A game does not compute, so the tool does not list it.
        let name = counted.map(|(name, _)| name).or(is_busy.then_some("a game or another program"))?;
        Some((id.to_owned(), name.to_owned()))
    };
    loads.lines().take(CARDS_MAX).filter_map(user).collect()
}

/// The name and the MiB of a program that is not the desktop's. Unknown memory, as in WSL, counts as a lot.
fn program(line: &str) -> Option<(&str, u64)> {
    let (command, memory) = line.rsplit_once(',')?;
    let name = command.split(" -").next()?.rsplit('/').next()?.trim();
    (!DESKTOP.iter().any(|start| name.starts_with(start))).then_some((name, memory.trim().parse().unwrap_or(u64::MAX)))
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
            let card = cards(line, &FIELDS).remove(0);
            let found = (card.memory_mb, card.compute_capability.as_str(), card.defect.map_or("", |text| &text[..7]));
            assert_eq!(found, (memory_mb, capability, defect), "{line}");
        }
        assert_eq!(cards("No devices were found\n, 1, 2\nNVIDIA-SMI has failed, because\n", &FIELDS), []);
    }

    #[test]
    fn a_desktop_and_small_idle_programs_do_not_use_a_card() {
        for (programs, percent, user) in [
            ("GPU-a, /usr/bin/kwin_wayland, 25", "3", None),
            ("GPU-a, /usr/libexec/gnome-remote-desktop-daemon, 700", "0", None),
            ("GPU-a, /opt/chrome/chrome --type=gpu-process --features=a,b/c, 180", "[N/A]", None),
            ("GPU-ab, python, 9000", "0", None),
            ("GPU-a, /usr/bin/kwin_wayland, 25\nGPU-a, /usr/bin/ollama, 5200", "0", Some("ollama")),
            ("GPU-a, /usr/bin/hashcat, 300", "99", Some("hashcat")),
            ("GPU-a, python3, [N/A]", "0", Some("python3")),
            ("GPU-a, /usr/bin/kwin_wayland, 25", "97", Some("a game or another program")),
        ] {
            assert_eq!(users(programs, &format!("GPU-a, {percent}\n")).get("GPU-a").map(String::as_str), user);
        }
    }

    #[test]
    fn the_load_is_the_average_of_all_cards_that_report_one() {
        let answers = ["37\n", "100\n25\n[N/A]\n", "[Not Supported]\n", ""];
        assert_eq!(answers.map(load_permille), [Some(370), Some(625), None, None]);
    }

    #[test]
    fn the_header_has_the_version_of_cuda() {
        let header =
            |version| format!("| NVIDIA-SMI 535.183.01   Driver Version: 535.183.01   CUDA Version: {version} |");
        assert_eq!(["12.2", "N/A"].map(|it| cuda_version(&header(it))), ["12.2".parse().ok(), None]);
    }
}
