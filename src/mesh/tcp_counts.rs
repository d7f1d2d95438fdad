//! Asks Linux how many segments its TCP connections to an address have sent and lost.
//!
//! The messages are those of sock_diag(7), and the fields those of `struct tcp_info`.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const REQUEST_AND_DUMP: u16 = 0x301;
const INET_DIAG_INFO: u16 = 2;
const ESTABLISHED: u32 = 1 << 1;

/// Sizes of the head of a message, of a request with its head, and of the description of a socket.
const HEAD: usize = 16;
const REQUEST: u32 = 72;
const SOCKET: usize = 72;

/// Offsets in the description of a socket, and in `tcp_info`. Linux has the last one since 4.19.
const REMOTE_IP: usize = 24;
const TOTAL_RETRANS: usize = 100;
const DATA_SEGS_OUT: usize = 156;
const DSACK_DUPS: usize = 216;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub sent: u64,
    /// Segments that were sent again, without those that the receiver has reported as duplicates.
    pub lost: u64,
}

/// The sum of the connections that exist now. It blocks.
pub(super) fn to(remote: SocketAddr) -> io::Result<Counts> {
    let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    kernel.send(&request(remote))?;
    let (mut buffer, mut sum) = (vec![0; 32 << 10], Counts::default());
    loop {
        let length = kernel.read(&mut buffer)?;
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let Some(socket) = next_socket(&mut rest) else { return Ok(sum) };
            let counts = counts_of(socket, remote.ip()).unwrap_or_default();
            sum = Counts { sent: sum.sent + counts.sent, lost: sum.lost + counts.lost };
        }
    }
}

/// The kernel selects by the port, but not by the address.
fn request(remote: SocketAddr) -> Vec<u8> {
    let (family, tcp) = (if remote.is_ipv4() { 2 } else { 10 }, 6);
    let head =
        [&REQUEST.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &REQUEST_AND_DUMP.to_ne_bytes(), &[0; 8]];
    let wanted = [family, tcp, 1 << (INET_DIAG_INFO - 1), 0];
    let body = [&wanted[..], &ESTABLISHED.to_ne_bytes(), &[0; 2], &remote.port().to_be_bytes(), &[0; 44]];
    [head.concat(), body.concat()].concat()
}

/// Takes the body of the next message. `None` at the end of the answer, and after an error.
fn next_socket<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, kind) = (u32::from_ne_bytes(at(rest, 0)?) as usize, u16::from_ne_bytes(at(rest, 4)?));
    let body = rest.get(HEAD..length).filter(|_| kind == SOCK_DIAG_BY_FAMILY)?;
    *rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some(body)
}

fn counts_of(socket: &[u8], remote: IpAddr) -> Option<Counts> {
    let ip = match remote {
        IpAddr::V4(_) => IpAddr::from(at::<4>(socket, REMOTE_IP)?),
        IpAddr::V6(_) => IpAddr::from(at::<16>(socket, REMOTE_IP)?),
    };
    let info = attribute(socket.get(SOCKET..)?, INET_DIAG_INFO).filter(|_| ip == remote)?;
    let field = |offset| at(info, offset).map(u32::from_ne_bytes).map(u64::from);
    Some(Counts { sent: field(DATA_SEGS_OUT)?, lost: field(TOTAL_RETRANS)?.saturating_sub(field(DSACK_DUPS)?) })
}

fn attribute(mut rest: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let (length, kind) = (usize::from(u16::from_ne_bytes(at(rest, 0)?)), u16::from_ne_bytes(at(rest, 2)?));
        let value = rest.get(4..length)?;
        if kind == wanted {
            return Some(value);
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
}

fn at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_the_segments_to_that_address_are_counted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = listener.local_addr().unwrap();
        let mut sender = TcpStream::connect(remote).unwrap();
        let mut receiver = listener.accept().unwrap().0;
        for _ in 0..3 {
            sender.write_all(b"x").unwrap();
            receiver.read_exact(&mut [0]).unwrap();
        }
        assert_eq!(to(remote).unwrap(), Counts { sent: 3, lost: 0 });
        assert_eq!(to(SocketAddr::from(([127, 0, 0, 2], remote.port()))).unwrap(), Counts::default());
    }
}
