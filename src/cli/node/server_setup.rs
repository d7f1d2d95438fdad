//! `setup`: makes the package's node a closed production cluster that other machines can reach, and starts it.
//!
//! Invariants
//!
//! * Data and a configuration of the operator are never changed.
//! * The cluster's first log entry closes it and requires tokens, and the node serves nothing before that entry.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ciro_base::files;
use ciro_blobs::disk::{self, Space};
use ciro_domain::files::Quotas;
use ciro_mesh::Host;
use nix::unistd::geteuid;
use toml::{Table, toml};

use super::service_manager;
use crate::Remote;
use crate::cluster::share;
use crate::connection::client::{Call, Client};
use crate::connection::local;
use crate::error::{Failure, Kind, cannot};
use crate::terminal::output::{self, say};

const SERVICE: &str = "ciro-coordinator";
const CONFIG: &str = "/etc/ciro-coordinator/node.toml";
const VARIABLES: &str = "/etc/ciro-coordinator/node.env";
const DATA_DIR: &str = "/var/lib/ciro-coordinator";
const MESH_PORT: u16 = 4001;

/// The highest value of `files.store_mb`.
const STORE_MAX_MB: u64 = 1 << 30;

const HEADER: &str =
    "# Written by `ciro-coordinator setup`. `ciro-coordinator generate-config production -` shows all keys.\n";

const PUBLIC_SHARES: &str = "People see each other's names and how many GPUs each one holds, but not their jobs. \
                             `ciro-coordinator share private` hides that.";
const PRIVATE_SHARES: &str =
    "warning: people cannot see who holds the GPUs until you run `ciro-coordinator share public`";

const HAS_DATA: &str = "setup makes only new clusters. `systemctl enable --now ciro-coordinator` starts this one. After a \
                        purge, first put back your node.toml: see docs/operations/backup.md";

const BY_HAND: &str = "without the package: ciro-coordinator start --environment production --data-dir DIRECTORY \
                       --api-bind 0.0.0.0:8080 --set cluster.closed=true";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The name or IP address by which other machines reach this one; by default the address of its default route
    #[arg(long, value_name = "HOST", value_parser = host)]
    address: Option<String>,
    /// The port of the API
    #[arg(long, value_name = "PORT", default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1024..))]
    api_port: u16,
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_name = !text.contains([':', '[']) && text.parse::<Host>().is_ok();
    let is_valid = text.parse::<IpAddr>().map_or(is_name, |address| !address.is_unspecified());
    is_valid.then(|| text.to_owned()).ok_or("expected a name or an IP address, without https:// and without a port")
}

pub async fn run(args: &Args, remote: &Remote) -> Result<(), Failure> {
    check_machine()?;
    check_ports(args.api_port)?;
    let host = args.address.clone().map_or_else(own_address, Ok)?;
    let config = Path::new(CONFIG);
    let store_mb = store_mb(data_space()?);
    write(config, &configuration(&host, args.api_port, store_mb)).map_err(|error| cannot("write", config, &error))?;
    say(&format!("Stored files, such as data and checkpoints, may take {store_mb} MiB. files.store_mb changes that."));
    say("Starting the service…");
    let started = service_manager::run("systemctl", &["enable", "--now", SERVICE]);
    started.map_err(|failure| failure.hint("see: journalctl -u ciro-coordinator"))?;
    let client = Client::local(&local::socket(DATA_DIR)?, remote.patience())?;
    client.call(&Call::get("/admission").query("consistency", "linearizable")).await?;
    match client.call(&share::visibility(true)).await {
        Ok(_) => say(PUBLIC_SHARES),
        Err(failure) => say(&format!("{PRIVATE_SHARES}: {}", failure.message)),
    }
    output::line(&format!(
        "The cluster runs at {host}, also after each boot. Only people whom you invite can use it.\n\
         If this machine has a firewall, open these ports:\n  \
         {} (TCP) for clients\n  {MESH_PORT} (TCP and UDP) for workers\n\
         Then make a line for each person:\n  sudo ciro-coordinator --local invite NAME",
        args.api_port
    ))
}

fn check_machine() -> Result<(), Failure> {
    if !service_manager::has_unit(SERVICE) {
        return Err(Failure::usage("setup needs systemd and the package").hint(BY_HAND));
    }
    if !geteuid().is_root() {
        return Err(Failure::usage("setup needs root").hint("run: sudo ciro-coordinator setup"));
    }
    let refused = |what: String| {
        let hint = "setup makes only new clusters. To let other machines reach this one, see docs/guides/deploy.md";
        Err(Failure::new(Kind::Refused, what).hint(hint))
    };
    if fs::read_dir(DATA_DIR).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::new(Kind::Refused, format!("{DATA_DIR} has the data of a node")).hint(HAS_DATA));
    }
    if fs::read(VARIABLES).is_ok_and(|text| !text.trim_ascii().is_empty()) {
        return refused(format!("{VARIABLES} has your own settings"));
    }
    match fs::read(CONFIG) {
        Ok(bytes) if !is_replaceable(&String::from_utf8_lossy(&bytes)) => {
            refused(format!("{CONFIG} has your own settings"))
        }
        _ => Ok(()),
    }
}

/// Whether this is the package's file, or that of a `setup` whose node never started.
fn is_replaceable(text: &str) -> bool {
    let packaged = toml! { environment = "production" cluster = {} };
    text.starts_with(HEADER) || text.parse::<Table>().is_ok_and(|table| table == packaged)
}

/// A node that fails at its ports has already made its data, so `setup` could not be repeated.
fn check_ports(api_port: u16) -> Result<(), Failure> {
    let in_use = |port: u16| Failure::new(Kind::Refused, format!("port {port} is in use"));
    let here = Ipv4Addr::LOCALHOST;
    let _api = TcpListener::bind((here, api_port)).map_err(|_| in_use(api_port).hint("choose one with --api-port"))?;
    let mesh = TcpListener::bind((here, MESH_PORT)).and_then(|_| UdpSocket::bind((here, MESH_PORT)));
    mesh.map(drop).map_err(|_| in_use(MESH_PORT).hint("stop the program that has it: `ss -tulpn` names it"))
}

/// Looks for a route to an address for examples. That sends no packet.
fn own_address() -> Result<String, Failure> {
    let found = UdpSocket::bind("0.0.0.0:0").and_then(|socket| socket.connect("192.0.2.1:9").and(socket.local_addr()));
    let unknown = |_| Failure::usage("this machine has no default route").hint("name its address with --address");
    found.map(|address| address.ip().to_string()).map_err(unknown)
}

/// The volume on which the node will keep its data.
fn data_space() -> Result<Space, Failure> {
    let existing = Path::new(DATA_DIR).ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    disk::space(existing).map_err(|error| cannot("measure the free space of", existing, &error))
}

/// Half of what is free, and no less than a node takes without this setting.
fn store_mb(space: Space) -> u64 {
    let usual = Quotas::default().total_bytes.min(space.total_bytes / 4);
    ((space.free_bytes / 2).max(usual) >> 20).min(STORE_MAX_MB)
}

fn configuration(host: &str, api_port: u16, store_mb: u64) -> String {
    let (protocol, in_url, any) = match host.parse() {
        Ok(IpAddr::V4(_)) => ("ip4", host.to_owned(), "0.0.0.0"),
        Ok(IpAddr::V6(_)) => ("ip6", format!("[{host}]"), "[::]"),
        Err(_) => ("dns", host.to_owned(), "0.0.0.0"),
    };
    format!(
        "{HEADER}environment = \"production\"\n\n\
         [api]\nbind = \"{any}:{api_port}\"\npublic_url = \"https://{in_url}:{api_port}\"\n\n\
         [network]\nexternal_addresses = [\n  \"/{protocol}/{host}/tcp/{MESH_PORT}\",\n  \
         \"/{protocol}/{host}/udp/{MESH_PORT}/quic-v1\",\n]\n\n\
         [files]\nstore_mb = {store_mb}\n\n\
         [cluster]\nclosed = true\ntokens = \"required\"\n"
    )
}

/// The node's user must be able to read the file, whatever root's umask is.
fn write(path: &Path, text: &str) -> std::io::Result<()> {
    files::replace(path, text.as_bytes())?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use ciro_config::{Config, Sources};

    use super::*;

    #[test]
    fn the_configuration_is_valid_and_closed_for_every_kind_of_address() {
        for address in ["server.example", "192.0.2.1", "2001:db8::1"] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, configuration(&host(address).unwrap(), 8443, STORE_MAX_MB)).unwrap();
            let (config, _) = Config::load(&Sources { file: Some(file.path().into()), ..Sources::default() }).unwrap();
            assert!(config.cluster.closed && config.api.bind.ip().is_unspecified());
            assert_eq!(config.warnings(), [""; 0]);
        }
        assert!(["https://a", "a:8080", "0.0.0.0", "a\"b", ""].into_iter().all(|text| host(text).is_err()));
    }

    #[test]
    fn the_store_gets_half_of_the_free_disk_and_never_less_than_by_default() {
        let gib = |total: u64, free: u64| store_mb(Space { total_bytes: total << 30, free_bytes: free << 30 }) >> 10;
        assert_eq!([gib(1_000, 800), gib(1_000, 30), gib(40, 10), gib(1 << 30, 1 << 30)], [400, 20, 10, 1 << 20]);
    }

    #[test]
    fn only_a_file_without_settings_of_the_operator_is_replaced() {
        let packaged = include_str!("../../../deploy/etc/node.toml");
        assert!(is_replaceable(packaged) && is_replaceable(&configuration("a", 8080, 1)));
        assert!(!is_replaceable(&format!("{packaged}expect = 3\n")));
    }
}
