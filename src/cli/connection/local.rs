//! `--local`: the socket of a node on this machine.
//!
//! Every user who can open the socket is administrator, without a token: the node's user and root.

use std::path::{Path, PathBuf};

use ciro_api::admin_socket;
use ciro_base::{files, operator_files};
use ciro_config::{Config, Environment, Origin, Sources};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, eaccess};

use crate::error::{Failure, Kind};
use crate::node::node_config::{refused, variables};

/// How to name another node, for messages about a missing socket.
pub const OTHERS: &str = "check that the node is running, and name its data directory: --local=DIRECTORY";

/// The socket that was named: directly, or by its directory. With an empty name, the one of the node that `start` would
/// run here, or else that of a production node.
///
/// # Errors
///
/// There can be no such socket, or this user may not open it.
pub fn socket(named: &str) -> Result<PathBuf, Failure> {
    let socket = if named.is_empty() { configured()? } else { at(named)? };
    check(&socket)?;
    Ok(socket)
}

fn configured() -> Result<PathBuf, Failure> {
    let file = std::env::var_os("CIRO_CONFIG").filter(|path| !path.is_empty()).map(PathBuf::from);
    let sources = Sources { file, variables: variables(), ..Sources::default() };
    let (config, layered) = Config::load(&sources).map_err(|error| refused(&error).hint(OTHERS))?;
    let socket_of = |config: &Config| admin_socket::path(&config.node.admin_socket, &config.node.data_dir);
    let mut socket = socket_of(&config);
    let is_chosen = ["environment", "node.data_dir", "node.admin_socket"]
        .map(|key| layered.origin(key))
        .iter()
        .any(|origin| *origin != Origin::Default);
    let production = Config::defaults(Environment::Production);
    if !is_chosen && !socket.as_deref().is_some_and(Path::exists) && production.node.data_dir.is_dir() {
        socket = socket_of(&production);
    }
    socket.ok_or_else(|| Failure::usage("the node has no socket: node.admin_socket is none"))
}

fn at(named: &str) -> Result<PathBuf, Failure> {
    operator_files::check_path(named).map_err(|problem| Failure::usage(format!("{named:?} {problem}")))?;
    let path = PathBuf::from(named);
    let is_socket = path.extension().is_some_and(|extension| extension == "sock");
    let is_other_file = path.metadata().is_ok_and(|found| !found.is_dir());
    Ok(if is_socket || is_other_file { path } else { path.join(admin_socket::FILE) })
}

/// Fails if the socket can not become usable by itself: this user may not open it, or its directory does not exist.
fn check(socket: &Path) -> Result<(), Failure> {
    let shown = socket.display();
    match eaccess(socket, AccessFlags::W_OK) {
        Err(Errno::EACCES) => Err(Failure::new(Kind::Refused, format!("this user may not open {shown}"))
            .hint("run the command as the node's user, or as root")),
        Err(_) if !files::parent(socket).is_dir() => {
            Err(Failure::new(Kind::Unreachable, format!("there is no {shown}, nor its directory")).hint(OTHERS))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_named_by_its_path_or_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let name = |path: &Path| socket(path.to_str().unwrap());
        assert_eq!(name(dir.path()).unwrap(), dir.path().join("admin.sock"));
        assert_eq!(name(&dir.path().join("other.sock")).unwrap(), dir.path().join("other.sock"));
        std::fs::write(dir.path().join("plain"), "").unwrap();
        assert_eq!(name(&dir.path().join("plain")).unwrap(), dir.path().join("plain"));

        let missing = name(&dir.path().join("no/such")).unwrap_err();
        assert_eq!(missing.code(), 3);
        assert!(missing.message.contains("no/such/admin.sock") && missing.hint.unwrap().contains("--local="));
        assert_eq!(socket("~/data").unwrap_err().code(), 2);
    }
}
