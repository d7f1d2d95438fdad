//! The program `ciro-worker`, which runs jobs. All of it is in `ciro_cli::worker_program`.
//!
//! The allocator is jemalloc, as in the node: a thousand simulated workers in one process allocate all the time.

#[global_allocator]
#[cfg(feature = "jemalloc")]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    ciro_cli::worker_program::main()
}
