//! The SSH server that runs inside a job: a hidden subcommand of the worker, on standard input and output.
//!
//! One process serves one connection. Its pipe is authenticated already, so the method is `none`, and the host key is
//! new each time. The server has the rights of the job and no others, so nothing here protects the worker.
//!
//! Invariants
//!
//! * Every process of a connection stays a descendant of its server, which ends only after the last one ([`children`]).
//! * Nothing of the client reaches the job except through a channel that the client has opened. There are no remote
//!   forwards, no agent, no X11, and no variables but `TERM`.
//! * A side that stalls holds up its own channel, and costs at most that channel's window.

mod children;
mod connection;
mod descriptor;
mod forward;
mod invocation;
mod listeners;
mod place;
mod session;
mod sftp;
mod shell;
mod terminal;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use clap::Parser as _;

use self::children::Children;
use self::connection::Connection;
use self::descriptor::Descriptor;
use self::invocation::{Args, Child};
pub use self::invocation::{GUEST, LOADER_VARIABLES, Options, SUBCOMMAND, hidden_name};

/// Whether this process was started as the server, or as a child of it.
pub fn is_asked_for() -> bool {
    std::env::args_os().nth(1).is_some_and(|word| word == SUBCOMMAND)
}

pub fn main() -> ExitCode {
    let args = Args::parse_from(std::env::args_os().skip(1));
    let done = match &args.child {
        None => serve(args.options),
        Some(Child::Sftp) => shell::leave_server(false).and_then(|()| sftp::serve()),
        Some(Child::Shell { terminal, command }) => {
            let Err(error) = shell::become_shell(&args.options.name, *terminal, command.as_deref());
            Err(error)
        }
    };
    let Err(error) = done else { return ExitCode::SUCCESS };
    // If standard error is closed, the message is lost.
    let _ = writeln!(io::stderr(), "ciro-worker: {error}");
    ExitCode::FAILURE
}

/// All that a client gets from a server that could not start: a greeting, and the message that ends a connection.
/// OpenSSH shows the reason.
pub fn farewell(reason: &str) -> Vec<u8> {
    const DISCONNECT_BY_APPLICATION: [u8; 5] = [1, 0, 0, 0, 11];
    let length = |bytes: &[u8]| (bytes.len() as u32).to_be_bytes();
    let message =
        [&DISCONNECT_BY_APPLICATION[..], &length(reason.as_bytes()), reason.as_bytes(), &length(b"")].concat();
    // At least 4 bytes, and with both lengths a multiple of 8.
    let padding = 4 + (8 - (message.len() + 9) % 8) % 8;
    let packet = [vec![padding as u8], message, vec![0; padding]].concat();
    [&b"SSH-2.0-ciro\r\n"[..], &length(&packet), &packet].concat()
}

fn serve(options: Options) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let served = runtime.block_on(async {
        let children = Arc::new(Children::default());
        let mut reaper = children.adopt_orphans()?;
        let served = tokio::select! {
            served = serve_connection(options, Arc::clone(&children)) => served,
            never = reaper.run() => never,
        };
        close_standard_streams()?;
        reaper.until_none_is_left().await;
        served
    });
    runtime.shutdown_background();
    served
}

async fn serve_connection(options: Options, children: Arc<Children>) -> io::Result<()> {
    let _connected = options.run.as_deref().map(place::show_connection).transpose()?;
    let input = Descriptor::new(io::stdin().as_fd().try_clone_to_owned()?)?;
    let output = Descriptor::new(io::stdout().as_fd().try_clone_to_owned()?)?;
    let channels = Tasks::new();
    let connection = Connection::new(options, children, channels.clone());
    let running = russh::server::run_stream(connection::config(), tokio::io::join(input, output), connection).await;
    // Most connections end with an error, since clients just close them.
    let _ = running.map_err(io::Error::other)?.await;
    // That hangs up the terminals.
    channels.cancel();
    Ok(())
}

/// Tells the worker that the connection is over, although this process may stay.
fn close_standard_streams() -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    nix::unistd::dup2_stdin(&null)?;
    nix::unistd::dup2_stdout(&null)?;
    Ok(nix::unistd::dup2_stderr(&null)?)
}
