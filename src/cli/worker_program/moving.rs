//! `move`: writes other coordinators into a worker's configuration, and turns the running worker to them.
//!
//! The worker keeps its key, and so its admission, reputation and earnings. The rest of its configuration keeps its bytes.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ciro_base::{clock, files, operator_files};
use ciro_mesh::Identity;
use ciro_worker::cluster::moving::LEARNED_FILE;
use ciro_worker::config::Layered;
use ciro_worker::config::args::Args;
use ciro_worker::owner::control::Order;
use ciro_worker::owner::survey;
use ciro_worker::{Settings, settings};
use clap::Parser as _;
use nix::unistd::geteuid;
use serde::Deserialize;
use toml::{Spanned, Value};

use super::places::{self, PACKAGE_CONFIG};
use super::{control, package_service};
use crate::connection::cluster_addresses::Addresses;
use crate::error::{Failure, Kind, cannot, chain};
use crate::terminal::output::say;

/// The time for a connection and a first answer on a slow link.
const CONNECT_LIMIT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Moves this account's worker and the package's service, as far as they exist. Returns an outcome for each.
pub(crate) fn move_all(addresses: &Addresses) -> Vec<Result<(), Failure>> {
    let defaults = Args::parse_from(["ciro-worker"]);
    let own = own_config().map(|config| move_one(&defaults, &config, addresses));
    let service = package_service::is_in_use().then(|| match geteuid().is_root() {
        true => move_one(&defaults, Path::new(PACKAGE_CONFIG), addresses),
        false => move_service_with_sudo(addresses),
    });
    own.into_iter().chain(service).collect()
}

pub(super) fn run(args: &Args, typed: &[String]) -> Result<(), Failure> {
    let addresses = Addresses::parse(typed)?;
    let of_service = || package_service::is_in_use().then(|| PACKAGE_CONFIG.into());
    let config = args.config.clone().or_else(own_config).or_else(of_service);
    let config =
        config.ok_or_else(|| Failure::usage("this account has no worker").hint("name its file with --config"))?;
    move_one(args, &config, &addresses)
}

fn own_config() -> Option<PathBuf> {
    places::own_config().ok().filter(|config| config.exists())
}

fn move_service_with_sudo(addresses: &Addresses) -> Result<(), Failure> {
    if addresses.multiaddrs.is_empty() {
        return Err(Addresses::lacks("worker"));
    }
    let order = ["ciro-worker", "move", "--config", PACKAGE_CONFIG].map(str::to_owned);
    let order = [&order[..], &addresses.multiaddrs].concat();
    say("Moving the worker's service, with sudo…");
    if Command::new("sudo").args(&order).status().is_ok_and(|ended| ended.success()) {
        return Ok(());
    }
    Err(Failure::new(Kind::Failed, "the worker's service was not moved").hint(format!("as root: {}", order.join(" "))))
}

fn move_one(args: &Args, config: &Path, addresses: &Addresses) -> Result<(), Failure> {
    if addresses.multiaddrs.is_empty() {
        return Err(Addresses::lacks("worker"));
    }
    let old = fs::read_to_string(config).map_err(|error| cannot("read", config, &error))?;
    let data_dir = control::worker_directory(&Args { config: Some(config.to_owned()), ..args.clone() })?;
    if control::send(&data_dir, Order::Status)?.is_some_and(|status| status.connected) {
        say("The worker still reaches a node of its cluster, so it was left as it is.");
        return Ok(());
    }
    let new = with_coordinators(&old, &addresses.multiaddrs).ok_or_else(|| {
        Failure::usage(format!("{} has no list network.coordinators", config.display()))
            .hint("write the multiaddrs where the worker gets its coordinators, and restart it")
    })?;
    check_cluster(args, config, &data_dir, &addresses.multiaddrs)?;
    rewrite(config, &new).map_err(|error| cannot("write", config, &error))?;
    let learned = data_dir.join(LEARNED_FILE);
    files::remove(&learned).map_err(|error| cannot("remove", &learned, &error))?;
    if control::send(&data_dir, Order::Move)?.is_none() {
        say("The worker is not running. It uses the new addresses at its next start.");
        return Ok(());
    }
    wait_until_connected(&data_dir)
}

/// Fails unless the named node answers, and takes this worker.
fn check_cluster(args: &Args, config: &Path, data_dir: &Path, multiaddrs: &[String]) -> Result<(), Failure> {
    let layered = Layered::read(Some(config), operator_files::variables(), args.flags());
    let old = layered.and_then(|layered| Settings::check(&layered)).map_err(|error| Failure::usage(chain(&error)))?;
    let coordinators = multiaddrs.iter().filter_map(|it| Some((settings::parse_peer(it)?, it.clone()))).collect();
    let key = Identity::load_or_create(&data_dir.join("worker.key"));
    let key = key.map_err(|error| Failure::because("read the worker's key", &error))?;
    let asking = survey::cluster_of_worker(Settings { coordinators, hosts: vec![], ..old }, key);
    let cluster = tokio::runtime::Runtime::new()?.block_on(asking);
    let cluster = cluster.map_err(|why| Failure::new(Kind::Unreachable, format!("the worker was not moved: {why}")))?;
    if !cluster.needs_invitation {
        return Ok(());
    }
    Err(Failure::new(Kind::Refused, "the worker was not moved: that cluster has not admitted it").hint(
        "if it has joined after the cluster's backup, ask the administrator for a new invitation, and use it with \
         `ciro-worker join --overwrite`",
    ))
}

fn wait_until_connected(data_dir: &Path) -> Result<(), Failure> {
    let began = clock::instant();
    while began.elapsed() < CONNECT_LIMIT {
        if control::send(data_dir, Order::Status)?.is_some_and(|status| status.connected) {
            say("The worker has moved, and reaches its cluster.");
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::new(Kind::Failed, "the configuration has the new addresses, but the worker does not reach them")
        .hint("restart it, without other coordinators or another network name in its flags and variables"))
}

/// The configuration with another list of coordinators. `None` if it has none.
fn with_coordinators(text: &str, multiaddrs: &[String]) -> Option<String> {
    #[derive(Deserialize)]
    struct File {
        network: Network,
    }
    #[derive(Deserialize)]
    struct Network {
        coordinators: Spanned<Value>,
    }
    let place = toml::from_str::<File>(text).ok()?.network.coordinators.span();
    Some(format!("{}{}{}", text.get(..place.start)?, Value::from(multiaddrs.to_vec()), text.get(place.end..)?))
}

/// The file keeps its owner and mode, because it may have an invitation, and the service's account must read it.
fn rewrite(config: &Path, text: &str) -> io::Result<()> {
    let config = config.canonicalize()?;
    let old = config.metadata()?;
    files::publish(&files::temporary_name(&config), &config, files::PRIVATE, |file| {
        fchown(&*file, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(old.permissions())?;
        file.write_all(text.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_list_of_coordinators_changes() {
        let changed = |text: &str| with_coordinators(text, &["/b".to_owned()]);
        for (before, list, after) in [
            (
                "# mine\r\n[network]\r\ncoordinators = ",
                "[\r\n  'a', # é\r\n]",
                " # also mine\r\n[worker]\r\nname = 'x'",
            ),
            ("\u{feff}network.coordinators=", "['a']", ""),
            ("network = { name = 'n', coordinators = ", "[]", " }\n"),
        ] {
            assert_eq!(changed(&format!("{before}{list}{after}")), Some(format!("{before}[\"/b\"]{after}")));
        }
        assert_eq!(changed("[network]\n# coordinators = ['a']\n"), None);
    }
}
