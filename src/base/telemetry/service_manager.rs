//! Tells systemd that the program has started, or still stops, for units with `Type=notify`. See sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Does nothing if no service manager waits for the message.
pub fn notify_ready() {
    notify("READY=1\n");
}

/// Asks the service manager not to kill this stopping program within `time` from now.
pub fn extend_stop(time: std::time::Duration) {
    notify(&format!("EXTEND_TIMEOUT_USEC={}\n", time.as_micros()));
}

fn notify(message: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(&socket, message.as_bytes())
    {
        tracing::warn!(%error, "notify the service manager");
    }
}

fn send(socket: &OsStr, message: &[u8]) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(socket),
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(message, &address?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_has_a_path_or_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify").display().to_string();
        let addresses = [SocketAddr::from_pathname(&path), SocketAddr::from_abstract_name(&path)];
        for (name, address) in [path.clone(), format!("@{path}")].iter().zip(addresses) {
            let (manager, mut message) = (UnixDatagram::bind_addr(&address.unwrap()).unwrap(), [0; 5]);
            send(name.as_ref(), b"hello").unwrap();
            manager.recv(&mut message).unwrap();
            assert_eq!(&message, b"hello");
        }
    }
}
