//! The pages that may use this node from a browser: its own, and those of the other members.

use std::collections::BTreeSet;

use warp::http::{HeaderMap, HeaderValue, Uri, header};

use super::{Context, member_views};

/// The origins of the members' URLs.
pub fn of_members(context: &Context) -> BTreeSet<String> {
    member_views::api_urls(context).values().filter_map(|url| origin_of(url)).collect()
}

/// The origin as browsers write it.
fn origin_of(url: &str) -> Option<String> {
    let url: Uri = url.to_lowercase().parse().ok()?;
    let (scheme, host) = (url.scheme_str()?, url.host()?);
    let port = url.port_u16().filter(|port| *port != if scheme == "https" { 443 } else { 80 });
    Some(format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default()))
}

/// The request's `Origin`, if it is that of a member.
pub fn member_origin<'a>(context: &Context, request: &'a HeaderMap) -> Option<&'a HeaderValue> {
    request.get(header::ORIGIN).filter(|origin| origin.to_str().is_ok_and(|text| of_members(context).contains(text)))
}

/// Lets the page of a member read the response.
pub fn allow(context: &Context, request: &HeaderMap, response: &mut HeaderMap) {
    let Some(origin) = member_origin(context, request) else { return };
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    for (name, value) in [
        (header::VARY, "origin"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, PUT, DELETE"),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            "authorization, content-type, idempotency-key, prefer, range, x-ciro-session",
        ),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "content-range, x-ciro-session"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ] {
        response.append(name, HeaderValue::from_static(value));
    }
}
