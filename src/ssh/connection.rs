//! Answers the requests of one client. What has no method here is refused, such as remote forwards and an agent.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session as Protocol};
use russh::{Channel, ChannelId, ChannelOpenFailure, MethodKind, Pty};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::children::Children;
use crate::forward;
use crate::invocation::{Child, Options};
use crate::place::Place;
use crate::session::Session;
use crate::terminal::Terminal;

/// Sessions and forwards of one connection. A further one is refused.
const CHANNELS_MAX: usize = 128;

/// Messages that wait for one channel; its window bounds their data. A full queue stops the whole connection, and while
/// a process does not read, each acknowledgement of its output takes a place.
const MESSAGES_MAX: usize = 1 << 16;

pub(crate) fn config() -> Arc<Config> {
    let mut config = Config::default();
    config.methods = [MethodKind::None, MethodKind::Password].as_slice().into();
    config.keys = vec![Ed25519Keypair::from_seed(&rand::random()).into()];
    config.inactivity_timeout = None;
    config.channel_buffer_size = MESSAGES_MAX;
    Arc::new(config)
}

pub(crate) struct Connection {
    options: Options,
    place: Place,
    children: Arc<Children>,
    tasks: Tasks,
    free_channels: Arc<Semaphore>,
    unstarted: HashMap<ChannelId, Unstarted>,
}

/// A session that has no process yet.
struct Unstarted {
    channel: Channel<Msg>,
    terminal: Option<Terminal>,
    permit: OwnedSemaphorePermit,
}

type Handled = Result<(), russh::Error>;

impl Connection {
    pub fn new(options: Options, children: Arc<Children>, tasks: Tasks) -> Self {
        let free_channels = Arc::new(Semaphore::new(CHANNELS_MAX));
        Self { options, place: Place::default(), children, tasks, free_channels, unstarted: HashMap::new() }
    }

    async fn admit(&self, reply: ChannelOpenHandle) -> Option<(ChannelOpenHandle, OwnedSemaphorePermit)> {
        let Ok(permit) = Arc::clone(&self.free_channels).try_acquire_owned() else {
            reply.reject(ChannelOpenFailure::ResourceShortage).await;
            return None;
        };
        Some((reply, permit))
    }

    fn spawn(&self, permit: OwnedSemaphorePermit, channel: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_until_stopped("channel", async move {
            channel.await;
            drop(permit);
        });
    }

    fn start_shell(&mut self, id: ChannelId, command: Option<&[u8]>, protocol: &mut Protocol) -> Handled {
        let terminal = self.unstarted.get(&id).is_some_and(|it| it.terminal.is_some());
        let command = command.map(|command| OsStr::from_bytes(command).to_owned());
        self.start(id, Child::Shell { terminal, command }, protocol)
    }

    fn start(&mut self, id: ChannelId, child: Child, protocol: &mut Protocol) -> Handled {
        let Some(Unstarted { channel, terminal, permit }) = self.unstarted.remove(&id) else {
            return protocol.channel_failure(id);
        };
        protocol.channel_success(id)?;
        match Session::start(&self.children, self.place.command(&self.options, child), terminal) {
            Ok(session) => self.spawn(permit, session.run(channel)),
            Err(error) => self.spawn(permit, explain(error, channel)),
        }
        Ok(())
    }
}

/// A refused request has no room for a reason, so the session fails like a command.
async fn explain(error: io::Error, channel: Channel<Msg>) {
    // These fail only if the connection has ended.
    let _ = channel.extended_data_bytes(1, format!("ciro-worker: start a process in the job: {error}\r\n")).await;
    let _ = channel.exit_status(1).await;
    let _ = channel.close().await;
}

impl Handler for Connection {
    type Error = russh::Error;

    async fn auth_none(&mut self, _user: &str) -> Result<Auth, Self::Error> {
        if let Some(directory) = &self.options.run {
            self.place = Place::of_run(directory).await;
        }
        Ok(Auth::Accept)
    }

    /// The pipe has authenticated the client. Some libraries, such as Paramiko, never try the method `none`.
    async fn auth_password(&mut self, user: &str, _password: &str) -> Result<Auth, Self::Error> {
        self.auth_none(user).await
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Protocol,
    ) -> Handled {
        if let Some((reply, permit)) = self.admit(reply).await {
            self.unstarted.insert(channel.id(), Unstarted { channel, terminal: None, permit });
            reply.accept().await;
        }
        Ok(())
    }

    async fn channel_close(&mut self, id: ChannelId, _: &mut Protocol) -> Handled {
        self.unstarted.remove(&id);
        Ok(())
    }

    async fn pty_request(
        &mut self,
        id: ChannelId,
        kind: &str,
        columns: u32,
        rows: u32,
        _width: u32,
        _height: u32,
        modes: &[(Pty, u32)],
        protocol: &mut Protocol,
    ) -> Handled {
        let (Some(session), Ok(terminal)) = (self.unstarted.get_mut(&id), Terminal::open(kind, columns, rows, modes))
        else {
            return protocol.channel_failure(id);
        };
        session.terminal = Some(terminal);
        protocol.channel_success(id)
    }

    async fn shell_request(&mut self, id: ChannelId, protocol: &mut Protocol) -> Handled {
        self.start_shell(id, None, protocol)
    }

    async fn exec_request(&mut self, id: ChannelId, command: &[u8], protocol: &mut Protocol) -> Handled {
        self.start_shell(id, Some(command), protocol)
    }

    async fn subsystem_request(&mut self, id: ChannelId, name: &str, protocol: &mut Protocol) -> Handled {
        if name == "sftp" { self.start(id, Child::Sftp, protocol) } else { protocol.channel_failure(id) }
    }

    async fn env_request(&mut self, id: ChannelId, _name: &str, _value: &str, protocol: &mut Protocol) -> Handled {
        protocol.channel_failure(id)
    }

    async fn x11_request(
        &mut self,
        id: ChannelId,
        _: bool,
        _: &str,
        _: &str,
        _: u32,
        protocol: &mut Protocol,
    ) -> Handled {
        protocol.channel_failure(id)
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _origin: &str,
        _origin_port: u32,
        reply: ChannelOpenHandle,
        _: &mut Protocol,
    ) -> Handled {
        if let Some((reply, permit)) = self.admit(reply).await {
            let (host, mark) = (host.to_owned(), self.options.mark.clone());
            self.spawn(
                permit,
                async move { forward::run(forward::connect(&host, port, mark).await, channel, reply).await },
            );
        }
        Ok(())
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        channel: Channel<Msg>,
        path: &str,
        reply: ChannelOpenHandle,
        _: &mut Protocol,
    ) -> Handled {
        if let Some((reply, permit)) = self.admit(reply).await {
            let path = path.to_owned();
            self.spawn(permit, async move { forward::run(UnixStream::connect(path).await, channel, reply).await });
        }
        Ok(())
    }
}
