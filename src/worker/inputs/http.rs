//! Inputs from web servers.
//!
//! Addresses are checked after DNS resolution: the resolver returns only allowed ones to the HTTP client, so the
//! checked address is the one that is connected to. Addresses in the URL itself are checked before the request. A few
//! redirects are followed; each is checked like the first URL, and none may lead from https to http. No proxy, cookies
//! or passwords are used.

use std::sync::Arc;

use ciro_base::egress::{self, Resolver, innermost, is_not_public};
use reqwest::{Client, ClientBuilder, Response, StatusCode, Url, header};

use super::{Policy, Sink, forbidden, not_found, refused, unreachable};
use crate::executor::Failure;

/// Most redirects that are followed.
const REDIRECTS_MAX: usize = 4;

pub fn client(policy: &Policy) -> ClientBuilder {
    egress::trusting(Client::builder(), &policy.authorities)
        .user_agent(concat!("ciro-worker/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .referer(false)
        .pool_max_idle_per_host(0)
        .connect_timeout(policy.connect)
        .dns_resolver(Arc::new(Resolver::new(policy.allow_private)))
}

pub async fn read(policy: &Policy, client: &Client, url: Url, sink: &mut Sink) -> Result<(), Failure> {
    let mut response = follow(policy, client, url).await?;
    if let Some(length) = response.content_length() {
        sink.expect("the server's answer", length)?;
    }
    loop {
        let chunk = tokio::time::timeout(policy.idle, response.chunk()).await;
        match chunk.map_err(|_| unreachable(format!("no data for {} s", policy.idle.as_secs_f32())))? {
            Ok(Some(bytes)) => sink.write(&bytes).await?,
            Ok(None) => return Ok(()),
            Err(error) => return Err(unreachable(format!("the download was interrupted: {}", innermost(&error)))),
        }
    }
}

/// The first response that is not a redirect.
async fn follow(policy: &Policy, client: &Client, mut url: Url) -> Result<Response, Failure> {
    for _ in 0..=REDIRECTS_MAX {
        policy.allows(&url)?;
        check_host(policy, &url)?;
        let response = send(policy, client, &url).await?;
        if !response.status().is_redirection() {
            return judge(response);
        }
        let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let next = location.and_then(|location| url.join(location).ok());
        let next = next.ok_or_else(|| refused(format!("{} without a valid Location", response.status())))?;
        match (url.scheme(), next.scheme()) {
            ("http", "http" | "https") | ("https", "https") => url = next,
            (from, to) => return Err(forbidden(format!("a redirect leads from {from} to {to}"))),
        }
    }
    Err(refused(format!("more than {REDIRECTS_MAX} redirects")))
}

async fn send(policy: &Policy, client: &Client, url: &Url) -> Result<Response, Failure> {
    let limit = policy.connect + policy.idle;
    let sent = tokio::time::timeout(limit, client.get(url.clone()).send()).await;
    let sent = sent.map_err(|_| unreachable(format!("no answer within {} s", limit.as_secs_f32())))?;
    sent.map_err(|error| match is_not_public(&error) {
        true => not_public(),
        false if error.is_timeout() => unreachable("the connection timed out"),
        false => unreachable(innermost(&error)),
    })
}

/// Checks an address that stands in the URL in place of a host name, since the resolver does not see it.
fn check_host(policy: &Policy, url: &Url) -> Result<(), Failure> {
    url.host_str().ok_or_else(|| refused("the URI names no host"))?;
    if egress::refuses(url, policy.allow_private) { Err(not_public()) } else { Ok(()) }
}

fn not_public() -> Failure {
    forbidden("this worker does not download from loopback, link-local or private addresses")
}

fn judge(response: Response) -> Result<Response, Failure> {
    let status = response.status();
    let said = || format!("the server answered {status}");
    match status {
        StatusCode::OK => Ok(response),
        StatusCode::NOT_FOUND | StatusCode::GONE => Err(not_found(said())),
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => Err(unreachable(said())),
        status if status.is_server_error() => Err(unreachable(said())),
        _ => Err(refused(said())),
    }
}
