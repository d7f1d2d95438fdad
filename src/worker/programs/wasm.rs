//! Runs a client's WebAssembly module (WASI preview 1).
//!
//! The module runs in its own process: `ciro-worker`, started again with a hidden subcommand ([`child`]). The agent
//! treats this process like any other command: an empty environment, a process group, killed at the timeout, on
//! cancellation and when the lease expires. If the engine fails or memory runs out, only that process ends.
//!
//! A module can read standard input, write standard output and standard error, ask for time and random bytes, and exit.
//! No host function opens a file or socket, so there are no path checks that could be wrong. In addition, the process
//! gives up the right to open files before the module runs.
//!
//! Reasons for `wasmi` instead of `wasmtime`: it interprets, so no machine code generated from untrusted modules runs,
//! and its internal checks are enabled (`extra-checks`). A cold build took 85 s of CPU time (48 s on two busy cores);
//! wasmtime 48 with its WASI was not finished after 390 s, and contains a compiler whose bugs could allow escapes. The
//! few WASI functions are implemented here: `wasmi_wasi` would add file system access, and wasmtime's crates.
//! Instructions are dispatched in the portable way, which does not need tail calls in the Rust compiler. The price is
//! speed: 250 million instructions per second and core, bounded by fuel and time. Operators with heavy modules should
//! offer a command instead.
//!
//! Invariants
//!
//! * Each run uses at most [`Limits::memory_bytes`] of memory and [`Limits::fuel`] instructions.
//! * [`End`] is reported as an exit code of the process that no module can produce itself.
//!
//! Deliberately absent: preopened directories, arguments, environment, sockets, threads, the component model, several
//! memories.

mod engine;
pub mod module_cache;
#[cfg(test)]
mod tests;
mod wasi;

pub use engine::{End, Limits, run};
pub use wasi::Pipes;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::sys::resource::{Resource, setrlimit};

/// Name of the hidden subcommand.
pub const SUBCOMMAND: &str = "run-wasm";

/// Largest exit code of a module; larger ones are reported as this.
pub const EXIT_MAX: i32 = 125;

/// Address space in addition to the module's memory, which may exist twice while it grows.
const HEADROOM: u64 = 512 << 20;

/// Arguments of the hidden subcommand.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    #[arg(long)]
    pub memory_bytes: u64,
    #[arg(long)]
    pub fuel: u64,
    /// CPU seconds after which the kernel kills the process, in case the agent has ended.
    #[arg(long)]
    pub cpu_secs: u64,
    pub module: PathBuf,
}

impl Args {
    pub fn to_vec(&self) -> Vec<String> {
        let flag = |name: &str, value: u64| [format!("--{name}"), value.to_string()];
        let mut all = vec![SUBCOMMAND.to_owned()];
        all.extend(flag("memory-bytes", self.memory_bytes));
        all.extend(flag("fuel", self.fuel));
        all.extend(flag("cpu-secs", self.cpu_secs));
        all.push(self.module.to_string_lossy().into_owned());
        all
    }
}

/// The main function of the process that runs one module, from standard input to standard output.
pub fn child(args: &Args) -> ExitCode {
    let end = std::fs::read(&args.module)
        .map_err(|error| format!("read {}: {error}", args.module.display()))
        .and_then(|module| {
            give_up_rights(args).map_err(|error| format!("set limits: {error}"))?;
            Ok(module)
        })
        .map(|module| run(&module, Limits { memory_bytes: args.memory_bytes, fuel: args.fuel }, Pipes::of_process()));
    let end = end.unwrap_or_else(End::Broken);
    if let Some(detail) = end.detail() {
        // Fails if standard error is closed; then nobody reads the message.
        let _ = writeln!(std::io::stderr(), "{detail}");
    }
    ExitCode::from(end.code())
}

/// Prevents opening files, writing to files, and core dumps from here on.
fn give_up_rights(args: &Args) -> nix::Result<()> {
    let memory = args.memory_bytes.saturating_mul(2).saturating_add(HEADROOM);
    setrlimit(Resource::RLIMIT_AS, memory, memory)?;
    setrlimit(Resource::RLIMIT_CPU, args.cpu_secs, args.cpu_secs)?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    setrlimit(Resource::RLIMIT_FSIZE, 0, 0)?;
    setrlimit(Resource::RLIMIT_NOFILE, 0, 0)
}

/// The program that runs modules: this one, even if its file was replaced by an upgrade.
pub fn runner() -> &'static Path {
    Path::new("/proc/self/exe")
}
