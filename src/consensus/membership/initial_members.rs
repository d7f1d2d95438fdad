//! The members that the configuration names for a new cluster.

use std::collections::BTreeMap;

use ciro_domain::NodeId;

use crate::Error;

/// Parses `/…/p2p/<id>` addresses, and returns them by id.
pub(crate) fn parse(addresses: &[String]) -> Result<BTreeMap<NodeId, String>, Error> {
    let mut members = BTreeMap::new();
    for address in addresses {
        let id = address.rsplit_once("/p2p/").and_then(|(_, id)| id.parse().ok());
        let id = id.ok_or_else(|| Error::Setup(format!("initial member {address} does not end in /p2p/<peer id>")))?;
        if members.insert(id, address.clone()).is_some() {
            return Err(Error::Setup(format!("initial member {id} is listed twice")));
        }
    }
    Ok(members)
}

pub(crate) fn not_listed(node: NodeId, members: &BTreeMap<NodeId, String>) -> Error {
    let known: Vec<String> = members.keys().map(ToString::to_string).collect();
    Error::Setup(format!(
        "this node {node} is not among the initial members {}: add its address, or let it join a running cluster",
        known.join(", ")
    ))
}
