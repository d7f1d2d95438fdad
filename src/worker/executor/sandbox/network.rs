//! The network of a sandbox. It has its own ports and loopback, and slirp4netns passes on what leaves it.
//!
//! Invariant: nothing on the machine's loopback can be reached, except the name server that the machine itself uses.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use super::{INSTALL, helper, is_of_system, last_words};
use crate::machine::share::Share;
use crate::programs::{rlimits, wasm};

const PROGRAM: &str = "slirp4netns";

/// These addresses are reserved for documentation, so they hide no machine of a LAN.
const NETWORK: &str = "--cidr=198.51.100.0/24";
const NAME_SERVER: &str = "198.51.100.3";

const OPTIONS: [&str; 7] = [
    "--configure",
    "--mtu=65520",
    NETWORK,
    "--disable-host-loopback",
    "--enable-seccomp",
    "--exit-fd=0",
    "--ready-fd=1",
];
/// What it prints when it is ready.
const READY: u8 = b'1';

/// Most links that are followed from a file in `/etc`.
const LINKS_MAX: usize = 8;

/// Connects the network namespace of the process `pid`. The job's traffic is within the owner's share.
pub(super) async fn connect(pid: i32, share: &Share) -> Result<Child, String> {
    let arguments = OPTIONS.map(str::to_owned).into_iter().chain([pid.to_string(), "tap0".to_owned()]);
    let mut arguments = rlimits::Args::default().wrap(Path::new(PROGRAM), &Vec::from_iter(arguments));
    rlimits::add_options(&mut arguments, share.options());
    let mut command = helper(wasm::runner());
    let mut slirp = command.args(&arguments).spawn().map_err(|error| format!("run {PROGRAM}: {error}"))?;
    let mut printed = Vec::new();
    if let Some(output) = slirp.stdout.as_mut() {
        drop(BufReader::new(output).read_until(READY, &mut printed).await);
    }
    if printed.ends_with(&[READY]) {
        return Ok(slirp);
    }
    let said = last_words(slirp).await;
    Err(match rlimits::not_run(&arguments, &said) {
        Some(why) => format!("{INSTALL} ({why})"),
        None => format!("this account must be able to open /dev/net/tun, which usually has the mode 666 ({said})"),
    })
}

/// Writes the sandbox's own `resolv.conf` and `hosts` into `directory`. Returns each with its place. Blocks.
pub(super) fn write_files(directory: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let host = fs::read_to_string("/proc/sys/kernel/hostname")?;
    let resolver = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let others = resolver.lines().filter(|line| !line.starts_with("nameserver"));
    let resolver = format!("nameserver {NAME_SERVER}\n{}\n", Vec::from_iter(others).join("\n"));
    // Programs such as torchrun reach their own ports by the machine's name.
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let is_other = |line: &&str| !line.split_whitespace().any(|name| name == host.trim()) || line.starts_with("127.");
    let others = Vec::from_iter(hosts.lines().filter(is_other)).join("\n");
    let hosts = format!("{others}\n127.0.0.1 {}\n", host.trim());
    let mut written = Vec::new();
    for (name, text) in [("resolv.conf", resolver), ("hosts", hosts)] {
        fs::write(directory.join(name), text)?;
        written.extend(place_of(Path::new("/etc").join(name)).map(|place| (directory.join(name), place)));
    }
    Ok(written)
}

/// Where a job will look for this file. With systemd-resolved, it is a link into `/run`, which the job does not see.
fn place_of(mut path: PathBuf) -> Option<PathBuf> {
    for _ in 0..LINKS_MAX {
        if !is_of_system(&path) {
            return Some(path);
        }
        let Ok(target) = path.read_link() else { return path.exists().then_some(path) };
        path = ciro_base::files::parent(&path).to_owned();
        for part in target.components() {
            match part {
                std::path::Component::ParentDir => _ = path.pop(),
                part => path.push(part),
            }
        }
    }
    None
}
