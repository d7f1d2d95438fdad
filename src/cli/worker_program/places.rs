//! Finds a worker's configuration and data directory for the commands of its owner.

use std::path::{Path, PathBuf};

use ciro_base::operator_files;
use ciro_worker::config::args::Args;
use ciro_worker::config::{self, Layered};
use ciro_worker::owner::control::is_running;

use crate::error::{Failure, chain};

pub(super) const PACKAGE_CONFIG: &str = "/etc/ciro-coordinator/worker.toml";
pub(super) const PACKAGE_DATA_DIR: &str = "/var/lib/ciro-worker";

/// The configuration that `setup` writes by default.
pub(super) fn own_config() -> Result<PathBuf, Failure> {
    Ok(of_user("XDG_CONFIG_HOME", ".config")?.join("ciro/worker.toml"))
}

/// The directory of this account's own systemd units.
pub(super) fn own_units() -> Result<PathBuf, Failure> {
    Ok(of_user("XDG_CONFIG_HOME", ".config")?.join("systemd/user"))
}

pub(super) fn own_data_dir() -> Result<PathBuf, Failure> {
    Ok(of_user("XDG_DATA_HOME", ".local/share")?.join("ciro/worker"))
}

/// The data directory of the worker that these arguments would start. If they name none, it is the first of these in which
/// a worker runs, or else the first that exists: the default one, that of [`own_config`], and the package's.
pub(super) fn data_dir(args: &Args) -> Result<PathBuf, Failure> {
    let named = data_dir_in(args.config.as_deref(), args)?;
    if args.config.is_some() || args.data_dir.is_some() || named != config::Worker::default().data_dir {
        // The worker may have been started beside its configuration.
        let beside = args.config.as_deref().filter(|_| args.data_dir.is_none() && !named.exists());
        return Ok(beside
            .map(|it| ciro_base::files::parent(it).join(&named))
            .filter(|it| it.exists())
            .unwrap_or(named));
    }
    let own = own_config().ok().filter(|own| own.exists()).map(|own| data_dir_in(Some(&own), args)).transpose()?;
    let packaged = data_dir_in(Some(Path::new(PACKAGE_CONFIG)), args).unwrap_or_else(|_| PACKAGE_DATA_DIR.into());
    let known: Vec<PathBuf> = own.into_iter().chain(Some(packaged).filter(|path| path.exists())).collect();
    let running = [&named].into_iter().chain(&known).find(|path| is_running(path));
    Ok(running.or(known.first()).unwrap_or(&named).clone())
}

pub(super) fn data_dir_in(config: Option<&Path>, args: &Args) -> Result<PathBuf, Failure> {
    let layered = Layered::read(config, operator_files::variables(), args.flags());
    Ok(layered.map_err(|error| Failure::usage(chain(&error)))?.file.worker.data_dir)
}

fn of_user(variable: &str, below_home: &str) -> Result<PathBuf, Failure> {
    let named = std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let found = named.or_else(|| Some(std::env::home_dir()?.join(below_home)));
    found.ok_or_else(|| Failure::usage("this user has no home directory").hint("set --config and --data-dir"))
}
