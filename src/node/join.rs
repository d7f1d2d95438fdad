//! Evaluation of the configuration for joining a running cluster.

use std::path::PathBuf;

use ciro_base::operator_files;
use ciro_config::{Config, JoinTargets};
use ciro_consensus::Joining;
use ciro_domain::NodeId;
use ciro_domain::membership::Token;
use tracing::warn;

/// Number of bytes that are read of an invitation. One with the addresses of many members has a few thousand.
const TOKEN_MAX: u64 = 1 << 16;

/// Why there is no node to ask. A node that was told to join must not form a cluster of its own instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the invitation in {} cannot be read: {error}; {ADVICE}", path.display())]
    File { path: PathBuf, error: std::io::Error },
    #[error("the invitation in {} is not valid: it is {why}; {ADVICE}", path.display())]
    NoToken { path: PathBuf, why: &'static str },
    #[error("the invitation has no address of a member: add --join with the address of one")]
    NoAddress,
    #[error("the node should join a cluster, but --join, --invitation and --invitation-file are empty; {ADVICE}")]
    Empty,
}

const ADVICE: &str = "to create a new invitation, run `ciro-coordinator cluster invite` on a member. To start a new \
                      cluster instead, remove all options for joining";

/// `None` if this node does not join a cluster. `told` says whether the command line asks to join, with or without
/// details. `new` says whether this node was never a member of a cluster. A former or current member does not need
/// these settings, so an error in them is only a warning.
pub(super) fn plan(config: &Config, told: bool, new: bool) -> Result<Option<JoinTargets>, Error> {
    match find(config, told) {
        Err(trouble) if !new => {
            warn!(%trouble, "ignoring the options for joining, because this node is already a member");
            Ok(by(config.cluster.join.clone(), None))
        }
        found => found,
    }
}

/// The other nodes that a plan names.
pub(super) fn others(plan: Option<&JoinTargets>, own: NodeId) -> Vec<NodeId> {
    plan.iter().flat_map(|plan| &plan.joining.peers).copied().filter(|peer| *peer != own).collect()
}

fn find(config: &Config, told: bool) -> Result<Option<JoinTargets>, Error> {
    let cluster = &config.cluster;
    let token = token(config)?;
    let named = token.iter().flat_map(|token| token.addresses.iter());
    let plan = by(cluster.join.iter().chain(named).cloned().collect(), token.as_ref());
    match (&plan, &token) {
        (None, Some(_)) => Err(Error::NoAddress),
        (None, None) if told && cluster.initial_members.is_empty() => Err(Error::Empty),
        _ => Ok(plan),
    }
}

fn by(mut addresses: Vec<String>, token: Option<&Token>) -> Option<JoinTargets> {
    addresses.sort();
    addresses.dedup();
    if addresses.is_empty() {
        return None;
    }
    let id = |address: &String| address.rsplit_once("/p2p/").and_then(|(_, id)| id.parse().ok());
    let peers = addresses.iter().filter_map(id).collect();
    Some(JoinTargets { joining: Joining { peers, secret: token.map(|token| token.secret) }, addresses })
}

fn token(config: &Config) -> Result<Option<Token>, Error> {
    let cluster = &config.cluster;
    let path = &cluster.invitation_file;
    let (text, path) = match &cluster.invitation {
        Some(text) => (text.expose().to_owned(), PathBuf::from("the configuration")),
        None if path.as_os_str().is_empty() => return Ok(None),
        None => {
            let text =
                operator_files::read(path).and_then(|bytes| operator_files::read_text(bytes.as_slice(), TOKEN_MAX));
            (
                text.map_err(|error| Error::File { path: operator_files::shown_path(path).to_owned(), error })?,
                path.clone(),
            )
        }
    };
    text.parse().map(Some).map_err(|why| Error::NoToken { path, why })
}

#[cfg(test)]
mod tests {
    use ciro_config::Sources;
    use ciro_domain::PeerId;
    use ciro_domain::membership::Secret;

    use super::*;

    fn config(set: &[(&str, &str)]) -> Config {
        let flags = set.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Config::load(&Sources { flags, ..Sources::default() }).unwrap().0
    }

    fn member() -> String {
        format!("/ip4/10.0.0.1/tcp/4001/p2p/{}", PeerId([1; 32]))
    }

    #[test]
    fn a_node_without_a_readable_invitation_does_not_form_a_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let file = path.to_str().unwrap();
        let whole = Token::new(Secret([7; 32]), [member()]).to_string();
        let alone = Token::new(Secret([7; 32]), []).to_string();
        let (cut, join) = (&whole[..whole.len() - 3], member());
        let bad = [(None, "cannot be read"), (Some(""), "is not valid"), (Some(cut), "is not valid")];
        for (text, why) in bad.into_iter().chain([(Some(alone.as_str()), "has no address of a member")]) {
            if let Some(text) = text {
                std::fs::write(&path, text).unwrap();
            }
            let config = config(&[("cluster.invitation_file", file)]);
            let refused = plan(&config, true, true).unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
            assert!(refused.contains(file) || why == "has no address of a member", "{refused}");
            assert!(plan(&config, true, false).unwrap().is_none(), "a member starts without an invitation");
        }
        // An address alone is not enough, because the configured invitation is unreadable.
        std::fs::write(&path, cut).unwrap();
        let both = config(&[("cluster.invitation_file", file), ("cluster.join", &join)]);
        assert!(plan(&both, true, true).is_err() && plan(&both, true, false).unwrap().is_some());

        std::fs::write(&path, whole).unwrap();
        let found = plan(&config(&[("cluster.invitation_file", file)]), true, true).unwrap().unwrap();
        assert_eq!((found.addresses, found.joining.peers), (vec![member()], vec![PeerId([1; 32])]));
        assert_eq!(found.joining.secret, Some(Secret([7; 32])));
    }

    #[test]
    fn a_node_that_should_join_needs_an_address() {
        let refused = plan(&config(&[("cluster.join", "")]), true, true).unwrap_err().to_string();
        assert!(refused.contains("are empty"), "{refused}");
        assert!(plan(&config(&[]), false, true).unwrap().is_none());
    }
}
