//! Ports that are free for TCP and UDP, and stay free until their process starts or restarts.
//!
//! They are below the range from which the kernel takes ports for `connect`. Tests and scripts (`free_port` in
//! `scripts/lib.sh`) take them in turn from one counter in the cache, so a port is given again only after all others.

use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::path::PathBuf;

use nix::fcntl::{Flock, FlockArg};

const PORTS: Range<u16> = 20_000..32_000;

pub fn free() -> u16 {
    let is_free = |port| TcpListener::bind(("0.0.0.0", port)).is_ok() && UdpSocket::bind(("0.0.0.0", port)).is_ok();
    PORTS.map(|_| next()).find(|port| is_free(*port)).unwrap_or_else(|| panic!("no free port in {PORTS:?}"))
}

fn next() -> u16 {
    let directory = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = directory("XDG_CACHE_HOME").unwrap_or_else(|| directory("HOME").unwrap().join(".cache")).join("ciro");
    fs::create_dir_all(&cache).unwrap();
    let path = cache.join("next-port");
    let file = File::options().append(true).create(true).open(&path).unwrap();
    let _lock = Flock::lock(file, FlockArg::LockExclusive).unwrap();
    let stored = fs::read_to_string(&path).unwrap().trim().parse().ok();
    let port = stored.filter(|port| PORTS.contains(port)).unwrap_or_else(|| rand::random_range(PORTS));
    fs::write(&path, if port + 1 < PORTS.end { port + 1 } else { PORTS.start }.to_string()).unwrap();
    port
}
