//! The pages that may use this node from a browser: its own, those of the other members, and below `/v1` those in
//! `api.model_origins`.

use std::collections::BTreeSet;

use warp::http::{HeaderMap, HeaderValue, Uri, header};

use crate::Context;
use crate::cluster::member_views;
use crate::problem::{Code, Problem};

const ANY: &str = "*";

/// The origins of the members' URLs.
pub fn of_members(context: &Context) -> BTreeSet<String> {
    member_views::api_urls(context).values().filter_map(|url| origin_of(url)).collect()
}

/// The origin as browsers write it.
pub fn origin_of(url: &str) -> Option<String> {
    let url: Uri = url.to_lowercase().parse().ok()?;
    let (scheme, host) = (url.scheme_str()?, url.host()?);
    let port = url.port_u16().filter(|port| *port != if scheme == "https" { 443 } else { 80 });
    Some(format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default()))
}

/// The request's `Origin`, if it is that of a member.
fn member_origin<'a>(context: &Context, request: &'a HeaderMap) -> Option<&'a HeaderValue> {
    request.get(header::ORIGIN).filter(|origin| origin.to_str().is_ok_and(|text| of_members(context).contains(text)))
}

/// The pages that may use the models, if the path is theirs.
fn for_models<'a>(context: &'a Context, path: &str) -> &'a [String] {
    if path.starts_with("/v1/") { &context.limits.access.model_origins } else { &[] }
}

/// Whether the request's page may act without a token. `*` does not allow that, or any site could use a local node.
pub fn is_named(context: &Context, path: &str, request: &HeaderMap) -> bool {
    let is_listed =
        |origin: &HeaderValue| origin != ANY && for_models(context, path).iter().any(|listed| origin == listed);
    request.get(header::ORIGIN).is_some_and(is_listed) || member_origin(context, request).is_some()
}

/// Lets the request's page read the response, if it may.
pub fn allow(context: &Context, path: &str, request: &HeaderMap, response: &mut HeaderMap) {
    let is_allowed =
        |origin: &&HeaderValue| for_models(context, path).iter().any(|listed| listed == ANY || *origin == listed);
    match request.get(header::ORIGIN).filter(is_allowed) {
        Some(origin) => allow_for_models(origin, request, response),
        None => allow_member(context, request, response),
    }
}

/// Client libraries add headers of their own, so all that a preflight names are allowed.
fn allow_for_models(origin: &HeaderValue, request: &HeaderMap, response: &mut HeaderMap) {
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    if let Some(asked) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
    }
    for (name, value) in [
        (header::VARY, "origin, access-control-request-headers"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "retry-after, x-ciro-job, x-request-id, x-should-retry"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ] {
        response.append(name, HeaderValue::from_static(value));
    }
}

fn allow_member(context: &Context, request: &HeaderMap, response: &mut HeaderMap) {
    let Some(origin) = member_origin(context, request) else { return };
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    for (name, value) in [
        (header::VARY, "origin"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE"),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            "authorization, content-type, idempotency-key, prefer, range, x-ciro-deadline, x-ciro-session",
        ),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "content-range, x-ciro-session"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ] {
        response.append(name, HeaderValue::from_static(value));
    }
}

/// Refuses writes that a browser sends from another site's page. Other programs send no `Origin`.
///
/// A site can point its own host name to this node, and then its pages have the same origin as the node. So a page may
/// only write if it was opened by an address or by `localhost`, which nobody can point elsewhere.
pub fn same_origin(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(origin) = headers.get(header::ORIGIN) else { return Ok(()) };
    let of = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    if of.is_some() && of == host && host.is_some_and(is_fixed) {
        return Ok(());
    }
    let problem = Problem::new(Code::CrossOrigin, "the request's Origin is not this node's IP address or localhost");
    Err(problem.field("Origin"))
}

/// Whether a host, with or without a port, is an IP address or `localhost`.
fn is_fixed(host: &str) -> bool {
    let Ok(authority) = host.parse::<warp::http::uri::Authority>() else { return false };
    let name = authority.host();
    let bare = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    name.eq_ignore_ascii_case("localhost") || bare.parse::<std::net::IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_may_write_only_to_the_address_it_came_from() {
        let asked = |origin: &str, host: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ORIGIN, origin.parse().unwrap());
            headers.insert(header::HOST, host.parse().unwrap());
            same_origin(&headers).is_ok()
        };
        for host in ["localhost", "localhost:8080", "127.0.0.1:8080", "[::1]:8080", "10.0.0.7"] {
            assert!(asked(&format!("http://{host}"), host), "{host}");
        }
        assert!(!asked("http://127.0.0.1:3000", "127.0.0.1:8080"), "another port is another origin");
        assert!(!asked("null", "127.0.0.1:8080"));
        for host in ["evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example:8080", "[x]"] {
            assert!(!asked(&format!("http://{host}"), host), "the owner of {host} may point it to this node");
        }
        assert!(same_origin(&HeaderMap::new()).is_ok(), "programs send no Origin");
    }
}
