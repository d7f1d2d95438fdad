//! Where clients and workers reach the cluster: `GET /cluster/addresses`, and the header by which logins learn the members.
//!
//! The header costs a client no request of its own. It names every member, so a client can tell one that was removed
//! from one whose URLs this node does not know.

use std::collections::BTreeMap;

use ciro_domain::NodeId;
use serde::Serialize;
use utoipa::ToSchema;
use warp::http::HeaderValue;
use warp::reply::Response;

use super::{member_views, own_addresses};
use crate::access::Need;
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, Context, respond};

pub const HEADER: &str = "x-ciro-members";

/// Room for URLs in the header. Proxies take about 4 KiB of headers, and the ids of 31 members need 1.7.
const URL_BYTES_MAX: usize = 1_200;

/// A node with an older state may not know the present members, so it names none.
const STALE_MS: u64 = 5_000;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::Token, "/cluster/addresses", "Get the addresses of this node for clients and workers", get)
            .answers::<AddressesBody>(200, "The addresses, as an invitation has them"),
    ]
}

#[derive(Serialize, ToSchema)]
#[schema(as = NodeAddresses)]
struct AddressesBody {
    /// For clients.
    urls: Vec<String>,
    /// For workers.
    multiaddrs: Vec<String>,
}

async fn get(api: Api, _: Request) -> Result<Response, Problem> {
    let own = own_addresses::of(&api.context);
    respond::json(&AddressesBody { urls: own.urls().collect(), multiaddrs: own.multiaddrs().collect() })
}

pub fn asks_for_members(request: &Request) -> bool {
    request.caller.token.is_some() && request.headers.contains_key(HEADER)
}

/// The header's value. `None` if this node is no member, or is behind.
pub async fn members(context: &Context) -> Option<HeaderValue> {
    member_views::refresh_addresses(context).await;
    let status = context.client.status();
    let is_member = status.members.iter().any(|member| member.id == status.node);
    if !is_member || status.staleness_ms.is_none_or(|ms| ms >= STALE_MS) {
        return None;
    }
    let known = member_views::addresses_of_others(context).into_iter().chain([own_addresses::of(context)]);
    let known = known.map(|node| (node.id, node.addresses)).collect();
    let ids = Vec::from_iter(status.members.iter().map(|member| member.id));
    HeaderValue::from_str(&listed(&ids, &known)).ok()
}

/// `ID URL…` for each member, with commas between the members.
fn listed(members: &[NodeId], addresses: &BTreeMap<NodeId, Vec<String>>) -> String {
    let is_url = |address: &&String| {
        address.starts_with("https://") && address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
    };
    let mut room = URL_BYTES_MAX;
    let mut entries = vec![];
    for id in members {
        let mut entry = id.to_string();
        for url in addresses.get(id).into_iter().flatten().filter(is_url) {
            let Some(left) = room.checked_sub(url.len() + 1) else { break };
            room = left;
            entry = format!("{entry} {url}");
        }
        entries.push(entry);
    }
    entries.join(", ")
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    #[test]
    fn every_member_is_named_and_only_encrypted_urls_are() {
        let (a, b) = (PeerId([1; 32]), PeerId([2; 32]));
        let of_a = ["https://@a:1", "http://a:2", "/dns/a/tcp/3", "https://a/x,y"].map(str::to_owned).into();
        assert_eq!(listed(&[a, b], &[(a, of_a)].into()), format!("{a} https://@a:1, {b}"));
    }

    #[test]
    fn the_largest_cluster_fits_the_headers_that_a_proxy_takes() {
        let ids = Vec::from_iter((0..31).map(|n| PeerId([n; 32])));
        let addresses = ids.iter().map(|id| (*id, vec![format!("https://{}", "a".repeat(200)); 3])).collect();
        let text = listed(&ids, &addresses);
        assert!(text.len() < 3_000 && text.split(',').count() == 31, "{text}");
    }
}
