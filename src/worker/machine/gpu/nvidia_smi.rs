//! Asks `nvidia-smi` for the cards of this machine and their load. All functions block, except those of [`Readings`].

use std::io::{ErrorKind, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::jobs::cuda::Version;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};

use super::{Card, Reading, answers};

const TOOL: &str = "nvidia-smi";
const CSV: &str = "--format=csv,noheader,nounits";

/// The tool's path in WSL, which is not in the `PATH` of a service.
const WSL_TOOL: &str = "/usr/lib/wsl/lib/nvidia-smi";

/// Loading the driver can take some seconds for each card.
const DETECT_LIMIT: Duration = Duration::from_secs(30);

/// A GPU reports its load over the last sixth of a second, or up to the last second.
const READ_EVERY: &str = "--loop-ms=500";

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Largest output of the tool in bytes.
const ANSWER_MAX: u64 = 64 * 1024;

fn tool() -> &'static str {
    if Path::new(WSL_TOOL).exists() { WSL_TOOL } else { TOOL }
}

/// Where the tool is installed.
pub fn tool_path() -> Option<PathBuf> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&directories).map(|directory| directory.join(tool())).find(|path| path.is_file())
}

/// The N in the card's `/dev/nvidiaN`. `None` if it has no such device.
pub fn device_number(id: &str) -> Option<u32> {
    answers::device_number(&run(tool(), &["--query", &format!("--id={id}")], DETECT_LIMIT).ok()?)
}

/// The cards; none if the tool is not installed.
///
/// # Errors
///
/// The first line of the tool's message.
pub fn detect() -> Result<Vec<Card>, String> {
    Ok(survey()?.into_iter().map(|(card, _)| card).collect())
}

/// As [`detect`], with a reading of each GPU.
pub(super) fn survey() -> Result<Vec<(Card, Reading)>, String> {
    detect_with(tool())
}

fn detect_with(tool: &str) -> Result<Vec<(Card, Reading)>, String> {
    let mut fields = answers::FIELDS.to_vec();
    let answer = loop {
        match ask(tool, &fields.join(","), DETECT_LIMIT) {
            Ok(answer) => break answer,
            // The message names a field that this driver does not know.
            Err(message) => match fields.iter().position(|field| message.contains(&format!("\"{field}\""))) {
                Some(unknown) => fields.remove(unknown),
                None => return Err(message),
            },
        };
    };
    let cards = answers::cards(&answer, &fields);
    if cards.is_empty() && !answer.trim().is_empty() { Err(first_line(&answer)) } else { Ok(cards) }
}

/// The newest CUDA version that the driver supports.
pub fn cuda_version() -> Option<Version> {
    answers::cuda_version(&run(tool(), &[], DETECT_LIMIT).ok()?)
}

/// The programs that compute on a GPU, for [`answers::user_of`].
pub(super) fn programs() -> String {
    run(tool(), &["--query-compute-apps=gpu_uuid,process_name,used_memory", CSV], DETECT_LIMIT).unwrap_or_default()
}

/// A running tool that reads all GPUs twice a second. That costs less than one start of the tool in five seconds.
pub struct Readings {
    _tool: tokio::process::Child,
    lines: Lines<BufReader<tokio::process::ChildStdout>>,
}

impl Readings {
    /// `None` if the tool cannot be started.
    pub fn start() -> Option<Self> {
        let mut command = tokio::process::Command::new(tool());
        command.args([&format!("--query-gpu={}", answers::READING), CSV, READ_EVERY]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut tool = command.process_group(0).kill_on_drop(true).spawn().ok()?;
        let lines = BufReader::new(tool.stdout.take()?).lines();
        Some(Self { _tool: tool, lines })
    }

    /// `None` when the tool has ended, or hangs.
    pub async fn next(&mut self) -> Option<Reading> {
        loop {
            let line = tokio::time::timeout(DETECT_LIMIT, self.lines.next_line()).await.ok()?.ok()??;
            if let Some(reading) = answers::reading(&line) {
                return Some(reading);
            }
        }
    }
}

fn ask(tool: &str, fields: &str, limit: Duration) -> Result<String, String> {
    run(tool, &[&format!("--query-gpu={fields}"), CSV], limit)
}

/// The tool's output; empty if it is not installed.
fn run(tool: &str, arguments: &[&str], limit: Duration) -> Result<String, String> {
    let mut command = Command::new(tool);
    command.args(arguments).process_group(0);
    let mut child = match command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        spawned => spawned.map_err(|error| error.to_string())?,
    };
    let status = wait_or_kill(&mut child, limit).ok_or_else(|| format!("no answer within {} s", limit.as_secs()))?;
    // The tool has ended, so its output is in the pipes' buffers.
    let (stdout, stderr) = (read(child.stdout), read(child.stderr));
    if status.success() { Ok(stdout) } else { Err(first_line(&format!("{stdout}\n{stderr}\n{status}"))) }
}

fn read(pipe: Option<impl Read>) -> String {
    pipe.and_then(|pipe| std::io::read_to_string(pipe.take(ANSWER_MAX)).ok()).unwrap_or_default()
}

fn first_line(text: &str) -> String {
    text.trim_start().lines().next().unwrap_or_default().to_owned()
}

fn wait_or_kill(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let start = clock::instant();
    while start.elapsed() < limit {
        if let Some(status) = child.try_wait().ok()? {
            return Some(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // Both fail only if the tool has ended meanwhile.
    let _ = killpg(Pid::from_raw(i32::try_from(child.id()).ok()?), Signal::SIGKILL);
    let _ = child.wait();
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tool_may_be_missing_old_broken_or_hang() {
        let directory = tempfile::tempdir().unwrap();
        let tool = directory.path().join("nvidia-smi");
        let path = tool.to_str().unwrap();
        assert_eq!(detect_with(path), Ok(vec![]));
        let script = |text: &str| {
            // Written by another process: a file that is open for writing can not be executed, and processes that other
            // tests start at this moment inherit this process's open files.
            let write = ["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#];
            assert!(Command::new("/bin/sh").args(write).args([path, text]).status().unwrap().success());
        };
        script(
            r#"case $1 in
            *compute_cap*) printf 'Field "compute_cap" is not a valid field to query.\n\n'; exit 2 ;;
            *gpu_recovery*) echo 'Field "gpu_recovery_action" is not a valid field to query.'; exit 2 ;;
            *) echo "Tesla K80, 11441, GPU-aa" ;;
            esac"#,
        );
        assert_eq!(detect_with(path).unwrap()[0].0.id, "GPU-aa");
        script(
            "echo 'Failed to initialize NVML: Driver/library version mismatch'; echo 'NVML library version'; exit 18",
        );
        assert_eq!(detect_with(path).unwrap_err(), "Failed to initialize NVML: Driver/library version mismatch");
        script("exec /bin/sleep 600");
        assert!(ask(path, "name", Duration::from_millis(50)).unwrap_err().starts_with("no answer"));
    }
}
