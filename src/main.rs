//! The program `ciro-coordinator`. All of it is in `ciro_cli`.
//!
//! A copy or hard link with the name `ciro-worker` is the worker. The two programs share most of their code, so the
//! image has one file with both names. Started under the name `ciro-sh`, it is the remote shell.
//!
//! The allocator is jemalloc, because it returns the memory of finished jobs to
//! the system (see `.cargo/config.toml`), which the default allocator does not.

#[global_allocator]
#[cfg(feature = "jemalloc")]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    if std::env::args_os().next().is_some_and(|name| std::path::Path::new(&name).ends_with("ciro-sh")) {
        return ciro_cli::shell::main();
    }
    // In a container, the file that runs is the loader.
    let is_worker = is_named_worker() || ciro_cli::worker_program::is_ssh_server();
    if is_worker { ciro_cli::worker_program::main() } else { ciro_cli::main() }
}

/// Reads the name of the file, not the first argument: the worker starts itself as `/proc/self/exe`. Linux appends
/// ` (deleted)` to the name when the file was replaced.
fn is_named_worker() -> bool {
    let file = std::env::current_exe().unwrap_or_default();
    file.ends_with("ciro-worker") || file.ends_with("ciro-worker (deleted)")
}
