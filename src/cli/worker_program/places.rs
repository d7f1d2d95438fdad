//! Finds a worker's configuration and data directory for the commands of its owner.

use std::path::{Path, PathBuf};

use ciro_base::operator_files;
use ciro_worker::args::Args;
use ciro_worker::config::{self, Layered};

use crate::error::{Failure, chain};

/// The configuration that `setup` writes by default.
pub(super) fn own_config() -> Result<PathBuf, Failure> {
    Ok(of_user("XDG_CONFIG_HOME", ".config")?.join("ciro/worker.toml"))
}

pub(super) fn own_data_dir() -> Result<PathBuf, Failure> {
    Ok(of_user("XDG_DATA_HOME", ".local/share")?.join("ciro/worker"))
}

/// The data directory of the worker that these arguments would start. If they name none, and no worker runs on the
/// default one, it is that of [`own_config`].
pub(super) fn data_dir(args: &Args) -> Result<PathBuf, Failure> {
    let named = data_dir_in(args.config.as_deref(), args)?;
    let is_default = args.config.is_none() && args.data_dir.is_none() && named == config::Worker::default().data_dir;
    match own_config() {
        Ok(own) if is_default && own.exists() && !ciro_worker::control::is_running(&named) => {
            data_dir_in(Some(&own), args)
        }
        _ => Ok(named),
    }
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
