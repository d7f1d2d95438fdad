//! Asks `nvidia-smi` for the cards of this machine and their load. All functions block.

use std::io::{ErrorKind, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ciro_base::clock;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::Card;

const TOOL: &str = "nvidia-smi";

/// The tool's path in WSL, which is not in the `PATH` of a service.
const WSL_TOOL: &str = "/usr/lib/wsl/lib/nvidia-smi";

/// Loading the driver can take some seconds for each card.
const DETECT_LIMIT: Duration = Duration::from_secs(30);
const LOAD_LIMIT: Duration = Duration::from_secs(2);

/// The load from which a card is in use. A desktop alone stays below it.
const BUSY_PERCENT: u32 = 30;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Largest output of the tool in bytes, and most cards in it.
const ANSWER_MAX: u64 = 64 * 1024;
const CARDS_MAX: usize = 1_024;

fn tool() -> &'static str {
    if Path::new(WSL_TOOL).exists() { WSL_TOOL } else { TOOL }
}

/// The cards; none if the tool is not installed.
///
/// # Errors
///
/// The first line of the tool's message.
pub fn detect() -> Result<Vec<Card>, String> {
    detect_with(tool())
}

fn detect_with(tool: &str) -> Result<Vec<Card>, String> {
    let answer = ask(tool, "name,memory.total,compute_cap,uuid", DETECT_LIMIT).or_else(|message| {
        // Drivers of the 470 series do not know this field.
        if message.contains("compute_cap") { ask(tool, "name,memory.total,uuid", DETECT_LIMIT) } else { Err(message) }
    })?;
    let cards = parse_cards(&answer);
    if cards.is_empty() && !answer.trim().is_empty() { Err(first_line(&answer)) } else { Ok(cards) }
}

pub fn load_permille() -> Option<u32> {
    parse_load(&ask(tool(), "utilization.gpu", LOAD_LIMIT).ok()?)
}

/// The ids of the cards on which a program computes, or that are busy, as with a game.
pub fn in_use() -> Vec<String> {
    let programs = query(tool(), "--query-compute-apps=gpu_uuid", DETECT_LIMIT).unwrap_or_default();
    parse_in_use(&programs, &ask(tool(), "uuid,utilization.gpu", DETECT_LIMIT).unwrap_or_default())
}

fn parse_in_use(programs: &str, loads: &str) -> Vec<String> {
    let cards = loads.lines().filter_map(|line| line.split_once(',')).take(CARDS_MAX);
    let is_busy = |percent: &str| percent.trim().parse().is_ok_and(|percent: u32| percent >= BUSY_PERCENT);
    let used = cards.filter(|(id, percent)| is_busy(percent) || programs.lines().any(|line| line.trim() == *id));
    used.map(|(id, _)| id.to_owned()).collect()
}

fn ask(tool: &str, fields: &str, limit: Duration) -> Result<String, String> {
    query(tool, &format!("--query-gpu={fields}"), limit)
}

/// The tool's output; empty if it is not installed.
fn query(tool: &str, query: &str, limit: Duration) -> Result<String, String> {
    let mut command = Command::new(tool);
    command.args([query, "--format=csv,noheader,nounits"]).process_group(0);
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

/// Parses one card per line: its name, its MiB or a remark in brackets, then the other fields. Names have no commas.
fn parse_cards(answer: &str) -> Vec<Card> {
    let card = |(index, line): (usize, &str)| {
        let fields: Vec<&str> = line.split(',').map(str::trim).collect();
        let [model, memory, others @ ..] = fields.as_slice() else { return None };
        let memory_mb = if memory.starts_with('[') { 0 } else { memory.parse().ok()? };
        let field = |is_it: fn(&str) -> bool| others.iter().find(|field| is_it(field)).map(|field| (*field).to_owned());
        (!model.is_empty()).then(|| Card {
            id: field(|text| text.starts_with("GPU-")).unwrap_or_else(|| index.to_string()),
            model: (*model).to_owned(),
            memory_mb,
            compute_capability: field(|text| text.starts_with(|first: char| first.is_ascii_digit()))
                .unwrap_or_default(),
        })
    };
    answer.lines().enumerate().filter_map(card).take(CARDS_MAX).collect()
}

/// Parses one percentage per line. Returns the average in permille, over the cards that report one.
fn parse_load(answer: &str) -> Option<u32> {
    let percent = |line: &str| line.trim().parse::<u32>().ok().filter(|percent| *percent <= 100);
    let cards: Vec<u32> = answer.lines().filter_map(percent).take(CARDS_MAX).collect();
    (cards.iter().sum::<u32>() * 10).checked_div(u32::try_from(cards.len()).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_card_counts_also_without_a_number_for_its_memory() {
        let answer = "NVIDIA A10, 23028, 8.6, GPU-aa\nNVIDIA GB10, [N/A], 12.1, GPU-bb\n\
                      NVIDIA A100-SXM4-40GB, [Insufficient Permissions], [N/A], [N/A]\n";
        let cards = parse_cards(answer);
        let cards: Vec<_> = cards.iter().map(|it| (&*it.id, it.memory_mb, &*it.compute_capability)).collect();
        assert_eq!(cards, [("GPU-aa", 23_028, "8.6"), ("GPU-bb", 0, "12.1"), ("2", 0, "")]);
        assert_eq!(parse_cards("No devices were found\n, 1, 2\nNVIDIA-SMI has failed, because\n"), []);
    }

    #[test]
    fn the_load_is_the_average_of_all_cards_that_report_one() {
        let answers = ["37\n", "100\n25\n[N/A]\n", "[Not Supported]\n", ""];
        assert_eq!(answers.map(parse_load), [Some(370), Some(625), None, None]);
    }

    #[test]
    fn a_card_is_in_use_if_it_is_busy_or_has_a_program() {
        let loads = "GPU-aa, 0\nGPU-bb, 99\nGPU-cc, 4\nGPU-dd, [N/A]\n";
        assert_eq!(parse_in_use("GPU-aa\n", loads), ["GPU-aa", "GPU-bb"]);
    }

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
            *) echo "Tesla K80, 11441, GPU-aa" ;;
            esac"#,
        );
        assert_eq!(detect_with(path).unwrap()[0].memory_mb, 11_441);
        script(
            "echo 'Failed to initialize NVML: Driver/library version mismatch'; echo 'NVML library version'; exit 18",
        );
        assert_eq!(detect_with(path).unwrap_err(), "Failed to initialize NVML: Driver/library version mismatch");
        script("exec /bin/sleep 600");
        assert!(ask(path, "name", Duration::from_millis(50)).unwrap_err().starts_with("no answer"));
    }
}
