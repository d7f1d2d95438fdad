//! The addresses at which people and workers on other machines reach this node, in the form of an
//! [invitation](ciro_domain::access::Invitation).

use std::net::SocketAddr;

use ciro_domain::access::NodeAddresses;

use crate::Context;

/// A machine with containers has many addresses, and each makes an invitation longer.
const HOSTS_MAX: usize = 3;

pub fn of(context: &Context) -> NodeAddresses {
    let mesh = best(&context.mesh.own_addresses());
    // A proxy in front has a certificate of its own.
    let has_proxy = !context.limits.access.trusted_proxies.is_empty() || context.info.api_bound.ip().is_loopback();
    let proves_id = context.certificates.is_own();
    let urls = match context.info.public_url.as_str() {
        "" => direct_urls(context.info.api_bound, &mesh, proves_id),
        url if has_proxy || !proves_id => vec![url.to_owned()],
        url => vec![format!("https://@{}", url.split_once("://").map_or(url, |(_, rest)| rest))],
    };
    NodeAddresses { id: context.identity.id(), addresses: [urls, mesh].concat() }
}

/// The first multiaddr of each host, without the peer id. Loopback is left out unless there is nothing else.
fn best(multiaddrs: &[String]) -> Vec<String> {
    let is_local = multiaddrs.iter().all(|address| ciro_mesh::is_loopback(address));
    let mut chosen: Vec<String> = vec![];
    for address in multiaddrs.iter().filter(|address| is_local || !ciro_mesh::is_loopback(address)) {
        if chosen.len() < HOSTS_MAX && chosen.iter().all(|known| host_of(known) != host_of(address)) {
            chosen.extend(address.split("/p2p/").next().map(str::to_owned));
        }
    }
    chosen
}

fn host_of(multiaddr: &str) -> &str {
    multiaddr.split('/').nth(2).unwrap_or_default()
}

fn direct_urls(bound: SocketAddr, mesh: &[String], proves_id: bool) -> Vec<String> {
    let scheme = if proves_id { "https://@" } else { "https://" };
    if !bound.ip().is_unspecified() {
        return vec![format!("{scheme}{bound}")];
    }
    let url = |host: &str| match host.contains(':') {
        true => bound.is_ipv6().then(|| format!("{scheme}[{host}]:{}", bound.port())),
        false => Some(format!("{scheme}{host}:{}", bound.port())),
    };
    mesh.iter().filter_map(|address| url(host_of(address))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_is_named_once_and_only_where_the_api_listens() {
        let own = ["/dns/a/tcp/1", "/dns/a/udp/1/quic-v1", "/ip6/2001:db8::1/tcp/1", "/ip4/127.0.0.1/tcp/1"];
        let mesh =
            best(&own.map(|address| format!("{address}/p2p/{}", ciro_mesh::Identity::from_secret([1; 32]).id())));
        assert_eq!(mesh, [own[0], own[2]]);
        let urls = |bound: &str, proves_id| direct_urls(bound.parse().unwrap(), &mesh, proves_id);
        assert_eq!(urls("0.0.0.0:8", true), ["https://@a:8"]);
        assert_eq!(urls("[::]:8", false), ["https://a:8", "https://[2001:db8::1]:8"]);
        assert_eq!(urls("127.0.0.1:8", true), ["https://@127.0.0.1:8"]);
    }
}
