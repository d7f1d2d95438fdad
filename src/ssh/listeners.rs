//! Finds the ports on which the job's own processes listen. Jobs without a sandbox share one loopback.
//!
//! All functions block.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::ffi::OsStrExt as _;

/// The state of a listening socket in /proc/net/tcp.
const LISTEN: &str = "0A";

/// Most ancestors that are searched for the job's mark.
const DEPTH_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
struct Listener {
    address: IpAddr,
    port: u16,
    inode: u64,
}

/// The addresses of loopback at which `port` belongs to the job. `mark` is the variable that marks its processes.
pub(crate) fn own_addresses(port: u16, mark: Option<&str>) -> Vec<IpAddr> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let listeners = tables.iter().flat_map(|table| table.lines()).filter_map(parse).filter(|it| it.port == port);
    let own_sockets = own_sockets(mark);
    let (own, foreign): (Vec<Listener>, Vec<Listener>) = listeners.partition(|it| own_sockets.contains(&it.inode));
    let is_taken = |address: &IpAddr| foreign.iter().any(|it| reached_at(it).first() == Some(address));
    own.iter().flat_map(reached_at).filter(|address| !is_taken(address)).collect()
}

/// The first address is certain. A socket for all of IPv6 may also take IPv4.
fn reached_at(listener: &Listener) -> Vec<IpAddr> {
    match listener.address {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => vec![Ipv4Addr::LOCALHOST.into()],
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => vec![Ipv6Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()],
        address if address.is_loopback() => vec![address],
        _ => vec![],
    }
}

fn parse(line: &str) -> Option<Listener> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let (address, port) = fields.get(1).filter(|_| fields.get(3) == Some(&LISTEN))?.split_once(':')?;
    // The kernel prints each 4 bytes of an address as a number.
    let word = |start: usize| u32::from_str_radix(address.get(start..start + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = (0..address.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(short) => IpAddr::from(short),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(Listener { address, port: u16::from_str_radix(port, 16).ok()?, inode: fields.get(9)?.parse().ok()? })
}

fn own_sockets(mark: Option<&str>) -> BTreeSet<u64> {
    let mark = mark.map(|name| [name.as_bytes(), std::env::var_os(name).unwrap_or_default().as_bytes()].join(&b'='));
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| mark.as_ref().is_none_or(|mark| is_marked(*pid, mark))).flat_map(sockets).collect()
}

/// A process may have replaced its variables, so those of its ancestors count too.
fn is_marked(pid: u32, mark: &[u8]) -> bool {
    let has_mark = |pid: u32| {
        let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|variable| variable == mark)
    };
    std::iter::successors(Some(pid), |pid| parent(*pid)).take(DEPTH_MAX).any(has_mark)
}

fn parent(pid: u32) -> Option<u32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_ascii_whitespace().nth(1)?.parse().ok()
}

fn sockets(pid: u32) -> impl Iterator<Item = u64> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    targets.filter_map(|target| target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok())
}
