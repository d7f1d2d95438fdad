//! Connects a channel to a process: a shell, a command or the SFTP server.
//!
//! As with OpenSSH, a session on a terminal ends with its process, and another one when its outputs are closed too. If
//! the client leaves first, a terminal is hung up, and a process without one continues.

use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::str::FromStr as _;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use russh::server::Msg;
use russh::{Channel, ChannelMsg, ChannelReadHalf, ChannelWriteHalf, Sig};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use crate::children::{Children, Started};
use crate::descriptor::Descriptor;
use crate::terminal::{self, Terminal};

/// The most that a pipe holds.
const CHUNK: usize = 64 << 10;

/// More than a terminal holds. A background process may keep filling it.
const LAST_OUTPUT_MAX: usize = 256 << 10;

/// The number of standard error among the streams of a channel.
const STDERR: u32 = 1;

pub(crate) struct Session {
    input: Input,
    output: Output,
    exit_code: oneshot::Receiver<u32>,
}

struct Input {
    /// `None` after the end of the input.
    to: Option<Descriptor>,
    is_terminal: bool,
    group: Pid,
}

enum Output {
    Terminal(Descriptor),
    Pipes { stdout: Descriptor, stderr: Descriptor },
}

impl Session {
    pub fn start(children: &Children, mut command: Command, terminal: Option<Terminal>) -> io::Result<Self> {
        let outer = match terminal {
            Some(Terminal { kind, outer, inner }) => {
                command.env("TERM", kind).stdin(inner.try_clone()?).stdout(inner.try_clone()?).stderr(inner);
                Some(outer)
            }
            None => {
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
                None
            }
        };
        let Started { mut process, exit_code } = children.start(command)?;
        let is_terminal = outer.is_some();
        let (to, output) = match outer {
            Some(outer) => (outer.clone(), Output::Terminal(outer)),
            None => (
                pipe(process.stdin.take())?,
                Output::Pipes { stdout: pipe(process.stdout.take())?, stderr: pipe(process.stderr.take())? },
            ),
        };
        let group = Pid::from_raw(process.id().cast_signed());
        Ok(Self { input: Input { to: Some(to), is_terminal, group }, output, exit_code })
    }

    pub async fn run(self, channel: Channel<Msg>) {
        let (from_client, to_client) = channel.split();
        let answer = async {
            let exit_code = self.output.send(&to_client, self.exit_code).await;
            to_client.exit_status(exit_code).await?;
            to_client.eof().await?;
            to_client.close().await
        };
        tokio::select! {
            () = self.input.receive(from_client) => {}
            // Fails only if the connection has ended.
            _ = answer => {}
        }
    }
}

fn pipe(end: Option<impl Into<OwnedFd>>) -> io::Result<Descriptor> {
    Descriptor::new(end.ok_or(io::ErrorKind::BrokenPipe)?)
}

impl Input {
    /// Returns when the client has closed the channel.
    async fn receive(mut self, mut from_client: ChannelReadHalf) {
        while let Some(message) = from_client.wait().await {
            match (message, &mut self.to) {
                // A process need not read its input.
                (ChannelMsg::Data { data }, Some(to)) => drop(to.write_all(&data).await),
                (ChannelMsg::Eof, _) if !self.is_terminal => self.to = None,
                (ChannelMsg::WindowChange { col_width, row_height, .. }, Some(to)) => {
                    terminal::resize(to, col_width, row_height);
                }
                (ChannelMsg::Signal { signal }, _) => self.signal(signal),
                _ => {}
            }
        }
    }

    fn signal(&self, signal: Sig) {
        let name = match signal {
            Sig::Custom(name) => name,
            known => format!("{known:?}"),
        };
        if let Ok(signal) = Signal::from_str(&format!("SIG{name}")) {
            // Fails if the process has ended.
            let _ = killpg(self.group, signal);
        }
    }
}

impl Output {
    /// Sends all output, and returns the exit code.
    async fn send(self, to_client: &ChannelWriteHalf<Msg>, exit_code: oneshot::Receiver<u32>) -> u32 {
        let exit_code = async { exit_code.await.unwrap_or(1) };
        match self {
            Self::Terminal(terminal) => send_until_exit(terminal, to_client, exit_code).await,
            Self::Pipes { stdout, stderr } => {
                tokio::join!(send_all(stdout, to_client, None), send_all(stderr, to_client, Some(STDERR)));
                exit_code.await
            }
        }
    }
}

/// Sends `source` as the channel's data, or as another stream of it, until either ends.
pub(crate) async fn send_all(mut source: impl AsyncRead + Unpin, to: &ChannelWriteHalf<Msg>, stream: Option<u32>) {
    let mut buffer = vec![0; CHUNK];
    while let Ok(size @ 1..) = source.read(&mut buffer).await {
        let data = buffer[..size].to_vec();
        let sent = match stream {
            Some(stream) => to.extended_data_bytes(stream, data).await,
            None => to.data_bytes(data).await,
        };
        if sent.is_err() {
            return;
        }
    }
}

async fn send_until_exit(mut terminal: Descriptor, to: &ChannelWriteHalf<Msg>, exit: impl Future<Output = u32>) -> u32 {
    let mut exit = std::pin::pin!(exit);
    let mut buffer = vec![0; CHUNK];
    let exit_code = loop {
        let read = async {
            match terminal.read(&mut buffer).await {
                Ok(size @ 1..) => size,
                _ => pending().await,
            }
        };
        let size = tokio::select! {
            size = read => size,
            exit_code = &mut exit => break exit_code,
        };
        // If the connection has ended, so does this task.
        let _ = to.data_bytes(buffer[..size].to_vec()).await;
    };
    let mut rest = Vec::new();
    while rest.len() < LAST_OUTPUT_MAX
        && let Ok(size @ 1..) = rustix::io::read(&terminal, &mut buffer)
    {
        rest.extend_from_slice(&buffer[..size]);
    }
    let _ = to.data_bytes(rest).await;
    exit_code
}
