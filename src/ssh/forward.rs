//! Connects a channel to a socket, for `ssh -L` and `ssh -D`. A forward reaches what the job's own code can.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;

use ciro_base::tasks::Tasks;
use russh::server::{ChannelOpenHandle, Msg};
use russh::{Channel, ChannelMsg, ChannelOpenFailure};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::listeners;
use crate::session::send_all;

/// The host name that means loopback, but only where one of the job's own processes listens.
const OWN_HOST: &str = "job";

/// The code of "connect failed" in RFC 4254.
const CONNECT_FAILED: u32 = 2;

/// `mark` is the variable that marks the job's processes.
pub(crate) async fn connect(host: &str, port: u32, mark: Option<String>) -> io::Result<TcpStream> {
    let port = u16::try_from(port).map_err(|_| io::Error::other(format!("{port} is not a port")))?;
    let stream = match host {
        OWN_HOST => {
            let own = Tasks::new().spawn_blocking(move || listeners::own_addresses(port, mark.as_deref())).await?;
            if own.is_empty() {
                return Err(io::Error::other(format!("no process of the job listens on port {port} of loopback")));
            }
            connect_to_any(&own, port).await?
        }
        // An image may lack the files with which names are resolved.
        "localhost" => connect_to_any(&[Ipv6Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()], port).await?,
        _ => TcpStream::connect((host, port)).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn connect_to_any(addresses: &[IpAddr], port: u16) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = addresses.iter().map(|address| SocketAddr::new(*address, port)).collect();
    TcpStream::connect(addresses.as_slice()).await
}

/// Answers the request for the channel, and passes on each direction until it ends.
pub(crate) async fn run(
    socket: io::Result<impl AsyncRead + AsyncWrite>,
    channel: Channel<Msg>,
    reply: ChannelOpenHandle,
) {
    let (from_socket, mut to_socket) = match socket {
        Ok(socket) => tokio::io::split(socket),
        Err(error) => {
            return reply.reject(ChannelOpenFailure::Other { code: CONNECT_FAILED, reason: error.to_string() }).await;
        }
    };
    reply.accept().await;
    let (mut from_client, to_client) = channel.split();
    let receive = async {
        while let Some(message) = from_client.wait().await {
            match message {
                ChannelMsg::Data { data } if to_socket.write_all(&data).await.is_err() => break,
                ChannelMsg::Eof => break,
                _ => {}
            }
        }
        // Fails if the other side has closed the socket.
        let _ = to_socket.shutdown().await;
    };
    let mut send = pin!(async {
        send_all(from_socket, &to_client, None).await;
        // Like `close`, this fails only if the connection has ended.
        let _ = to_client.eof().await;
    });
    let mut receive = Box::pin(receive);
    tokio::select! {
        () = &mut send => receive.await,
        () = &mut receive => {
            drop(receive);
            tokio::select! {
                () = send => {}
                () = async { while from_client.wait().await.is_some() {} } => return,
            }
        }
    }
    let _ = to_client.close().await;
}
