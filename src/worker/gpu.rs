//! NVIDIA GPUs, as reported by `nvidia-smi`.
//!
//! If the tool is missing, too slow or prints something unexpected, the worker has no GPUs. Capabilities contain the
//! number of GPUs and the memory of the smallest, so that a job fits on any of them.
//!
//! The tool takes up to a second, so the load of the GPUs is measured in the background ([`watch`]).

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tracing::warn;

use super::machine::Gauge;

const TOOL: &str = "nvidia-smi";

/// A query and its time limit.
struct Question {
    query: &'static str,
    limit: Duration,
}

/// Loading the driver can take some seconds.
const WHICH: Question = Question { query: "--query-gpu=name,memory.total,compute_cap", limit: Duration::from_secs(10) };
const HOW_BUSY: Question = Question { query: "--query-gpu=utilization.gpu", limit: Duration::from_secs(2) };
const FORMAT: &str = "--format=csv,noheader,nounits";

/// Interval of load measurements, and the pause after a failed one.
const WATCH_EVERY: Duration = Duration::from_secs(5);
const SILENT_PAUSE: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Largest output of the tool in bytes, and most GPUs in it.
const ANSWER_MAX: u64 = 64 * 1024;
const CARDS_MAX: usize = 1_024;

/// The GPUs of a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Gpus {
    pub count: u32,
    /// Model of the first GPU.
    pub model: String,
    /// Memory of the smallest GPU, in MiB.
    pub memory_mb: u64,
    /// Compute capability of the first GPU, such as "8.6"; empty if the driver does not report it.
    pub compute_capability: String,
}

/// Detects the GPUs of this machine. Blocks until the tool has answered.
pub(super) fn detect() -> Gpus {
    ask(TOOL, &WHICH).as_deref().map(parse).unwrap_or_default()
}

/// Regularly updates the GPU load in `gauge`.
pub(super) async fn watch(gauge: Gauge, tasks: Tasks) {
    loop {
        let asked = tasks.spawn_blocking(|| ask(TOOL, &HOW_BUSY).as_deref().and_then(busy));
        let usage = asked.await.ok().flatten();
        gauge.note_gpu(usage);
        tokio::time::sleep(if usage.is_some() { WATCH_EVERY } else { SILENT_PAUSE }).await;
    }
}

fn ask(tool: &str, question: &Question) -> Option<String> {
    let mut command = Command::new(tool);
    command
        .args([question.query, FORMAT])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0);
    let mut child = command.spawn().ok()?;
    if !ended_well(&mut child, question.limit) {
        kill(&mut child);
        warn!(tool, question = question.query, "the tool failed: graphics cards are not detected");
        return None;
    }
    let mut said = String::new();
    // The tool has ended, so its output is in the pipe's buffer.
    child.stdout.take()?.take(ANSWER_MAX).read_to_string(&mut said).ok()?;
    Some(said)
}

fn ended_well(child: &mut Child, limit: Duration) -> bool {
    let start = clock::instant();
    while start.elapsed() < limit {
        match child.try_wait() {
            Ok(Some(status)) => return status.success(),
            Ok(None) => std::thread::sleep(POLL_INTERVAL),
            Err(_) => return false,
        }
    }
    false
}

fn kill(child: &mut Child) {
    if let (Ok(None), Ok(pid)) = (child.try_wait(), i32::try_from(child.id())) {
        let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        let _ = child.wait();
    }
}

/// Parses one GPU per line: name, MiB, compute capability. Names have no commas.
fn parse(answer: &str) -> Gpus {
    let card = |line: &str| {
        let mut fields = line.split(',').map(str::trim);
        let (name, memory) = (fields.next()?, fields.next()?.parse::<u64>().ok()?);
        let known = |text: &&str| text.starts_with(|first: char| first.is_ascii_digit());
        (!name.is_empty()).then(|| (name.to_owned(), memory, fields.next().filter(known).unwrap_or("").to_owned()))
    };
    let cards: Vec<_> = answer.lines().filter_map(card).take(CARDS_MAX).collect();
    let Some((model, _, compute_capability)) = cards.first().cloned() else { return Gpus::default() };
    Gpus {
        count: u32::try_from(cards.len()).unwrap_or(u32::MAX),
        model,
        memory_mb: cards.iter().map(|(_, memory, _)| *memory).min().unwrap_or(0),
        compute_capability,
    }
}

/// Parses one percentage per line. Returns the average in permille, over the GPUs that report one.
fn busy(answer: &str) -> Option<u32> {
    let percent = |line: &str| line.trim().parse::<u32>().ok().filter(|percent| *percent <= 100);
    let cards: Vec<u32> = answer.lines().filter_map(percent).take(CARDS_MAX).collect();
    (cards.iter().sum::<u32>() * 10).checked_div(u32::try_from(cards.len()).ok()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_output_of_nvidia_smi_is_parsed() {
        let two = parse("NVIDIA GeForce RTX 3090, 24576, 8.6\nNVIDIA A10, 23028, 8.6\n");
        assert_eq!(two.count, 2);
        assert_eq!((two.model.as_str(), two.memory_mb), ("NVIDIA GeForce RTX 3090", 23_028));
        assert_eq!(two.compute_capability, "8.6");
        assert_eq!(parse("NVIDIA H100 80GB HBM3, 81559, 9.0\n").memory_mb, 81_559);
        let old = parse("Tesla K80, 11441, [N/A]\n");
        assert_eq!((old.count, old.compute_capability.as_str()), (1, ""), "a driver that does not report it");
    }

    #[test]
    fn unexpected_output_means_no_gpu() {
        for answer in [
            "",
            "No devices were found\n",
            "NVIDIA-SMI has failed because it couldn't communicate with the NVIDIA driver.\n",
            "NVIDIA A10, [N/A], 8.6\n",
            ", 1, 2\n",
        ] {
            assert_eq!(parse(answer), Gpus::default(), "{answer:?}");
        }
    }

    #[test]
    fn the_load_is_the_average_of_all_gpus_that_report_one() {
        assert_eq!(busy("37\n"), Some(370));
        assert_eq!(busy("100\n25\n[N/A]\n"), Some(625));
        assert_eq!(busy("[Not Supported]\n"), None);
        assert_eq!(busy(""), None);
    }

    #[test]
    fn the_tool_may_be_missing_fail_or_hang() {
        let directory = tempfile::tempdir().unwrap();
        let tool = directory.path().join("nvidia-smi");
        let path = tool.to_str().unwrap();
        assert_eq!(ask(path, &WHICH), None);
        let script = |text: &str| {
            // Written by another process: a file that is open for writing can not be executed, and processes that other
            // tests start at this moment inherit this process's open files.
            let draft = directory.path().join("draft");
            let write = ["-c", r#"printf '#!/bin/sh\n%s\n' "$1" > "$0""#];
            assert!(Command::new("/bin/sh").args(write).arg(&draft).arg(text).status().unwrap().success());
            std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(0o755)).unwrap();
            std::fs::rename(&draft, &tool).unwrap();
        };
        script(
            r#"case "$1 $2" in
            "--query-gpu=name,memory.total,compute_cap --format=csv,noheader,nounits") echo "NVIDIA L4, 23034, 8.9" ;;
            "--query-gpu=utilization.gpu --format=csv,noheader,nounits") echo 42 ;;
            *) exit 1 ;;
            esac"#,
        );
        assert_eq!(ask(path, &WHICH).as_deref().map(parse).unwrap().model, "NVIDIA L4");
        let patient = Question { limit: WHICH.limit, ..HOW_BUSY };
        assert_eq!(ask(path, &patient).as_deref().and_then(busy), Some(420));
        script("echo 'NVIDIA L4, 23034, 8.9'; exit 9");
        assert_eq!(ask(path, &WHICH), None, "the tool failed");
        script("exec /bin/sleep 600");
        assert_eq!(ask(path, &Question { limit: Duration::from_millis(50), ..HOW_BUSY }), None, "the tool hangs");
    }
}
