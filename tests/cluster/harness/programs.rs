//! The programs under test, and the configuration of their workers.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The program of this build, or the one in `CIRO_BIN_DIR`.
pub fn coordinator() -> PathBuf {
    binary("ciro-coordinator", env!("CARGO_BIN_EXE_ciro-coordinator"))
}

pub fn worker() -> PathBuf {
    binary("ciro-worker", env!("CARGO_BIN_EXE_ciro-worker"))
}

fn binary(name: &str, built: &str) -> PathBuf {
    std::env::var_os("CIRO_BIN_DIR").map_or_else(|| PathBuf::from(built), |dir| PathBuf::from(dir).join(name))
}

/// A command without the environment variables of this project.
pub fn clean(program: PathBuf) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CIRO")) {
        command.env_remove(name);
    }
    let level = std::env::var("CIRO_TEST_LOG")
        .unwrap_or_else(|_| "info,openraft=warn,ciro::consensus::rpc_server=debug".to_owned());
    command.env("RUST_LOG", level);
    command
}

/// Runs the command, which must succeed, and returns its output.
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("run {command:?}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{said}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

/// Job types: `mark` records its execution, sleeps as the payload says and answers with the job's name; `steps` reports
/// progress; `large` has an output of the requested size; `wasm` runs modules from clients.
pub fn worker_configuration(executions: &Path) -> String {
    let script = format!(
        "read name first later; echo \"$name\" >> {file}; \
         if [ \"$(/bin/grep -cx -- \"$name\" {file})\" -gt 1 ]; then /bin/sleep \"$later\"; else /bin/sleep \"$first\"; fi; \
         echo \"done $name\"",
        file = executions.display(),
    );
    let steps = "echo '25% a first step' >> \"$CIRO_PROGRESS_FILE\"; /bin/sleep 15; echo done";
    // Prints as many mebibytes as the payload says, all of them different.
    let large = "read -r mebibytes; /usr/bin/seq -f %07.0f 1 $((mebibytes * 131072))";
    format!(
        "[worker]\nmax_parallel_jobs = 8\n\n[wasm]\nmax_memory_mb = 16\nmax_fuel = 50000000\n\n\
         [jobs.mark]\ncommand = [\"/bin/sh\", \"-c\", '''{script}''']\n\n\
         [jobs.steps]\ncommand = [\"/bin/sh\", \"-c\", '''{steps}''']\n\n\
         [jobs.large]\ncommand = [\"/bin/sh\", \"-c\", '''{large}''']\n\n[jobs.wasm]\nbuiltin = \"wasm\"\n"
    )
}

/// A worker that answers jobs of type `mark` at once with a wrong result.
pub fn lying_worker_configuration(executions: &Path) -> String {
    let file = executions.display();
    let script = format!("read name first later; echo \"$name\" >> {file}; echo \"lie $name\"");
    format!("[worker]\nmax_parallel_jobs = 8\n\n[jobs.mark]\ncommand = [\"/bin/sh\", \"-c\", '''{script}''']\n")
}
