//! Inputs from web servers.
//!
//! Addresses are checked after DNS resolution: the resolver returns only allowed ones to the HTTP client, so the
//! checked address is the one that is connected to. Addresses in the URL itself are checked before the request. A few
//! redirects are followed; each is checked like the first URL, and none may lead from https to http. No proxy, cookies
//! or passwords are used.
//!
//! A download that breaks continues with `Range`, from the first URL, because the link of a redirect may have expired.

use std::sync::Arc;

use ciro_base::clock;
use ciro_base::egress::{self, Resolver, innermost, is_not_public};
use reqwest::{Client, ClientBuilder, Response, StatusCode, Url, header};

use super::overload::{self, Wait};
use super::progress::Progress;
use super::{Policy, Sink, forbidden, mismatch, not_found, refused, unreachable};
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

/// Why a connection has not brought the rest of the file.
struct Break {
    failure: Failure,
    wait: Option<Wait>,
}

impl From<Failure> for Break {
    fn from(failure: Failure) -> Self {
        Self { failure, wait: None }
    }
}

pub async fn read(mut progress: Progress<'_>, client: &Client, url: Url, sink: &mut Sink) -> Result<(), Failure> {
    let policy = progress.policy;
    loop {
        let before = sink.draft.size();
        let Err(Break { failure, wait }) = read_rest(policy, client, &url, sink, &mut progress).await else {
            return Ok(());
        };
        match progress.pause(sink.draft.size() > before, wait) {
            Some(pause) if failure.code == "input_unreachable" => tokio::time::sleep(pause).await,
            _ => return Err(failure),
        }
    }
}

async fn read_rest(
    policy: &Policy,
    client: &Client,
    url: &Url,
    sink: &mut Sink,
    progress: &mut Progress<'_>,
) -> Result<(), Break> {
    let offset = sink.draft.size();
    let mut response = follow(policy, client, url.clone(), offset).await?;
    // The connection broke after the last byte, or the file has shrunk. Its digest tells which.
    if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
        return Ok(());
    }
    let is_part = response.status() == StatusCode::PARTIAL_CONTENT;
    // A server without ranges sends everything again.
    let mut position = if is_part { start_of_part(&response, offset)? } else { 0 };
    if let Some(length) = response.content_length().filter(|_| !is_part) {
        sink.expect("the server's answer", length)?;
    }
    // Without a length, a break looks like the end. A range shows which it was.
    let has_ranges = response.headers().get(header::ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
    let may_be_part = is_part || (has_ranges && response.content_length().is_none());
    while let Some(bytes) = next_bytes(policy, &mut response).await? {
        let known = usize::try_from(sink.draft.size() - position).unwrap_or(usize::MAX);
        sink.write(bytes.get(known..).unwrap_or_default()).await?;
        position += bytes.len() as u64;
        progress.note(sink.draft.size())?;
    }
    let lacks_rest = may_be_part && sink.size.is_some_and(|size| position < size);
    if lacks_rest { Err(unreachable("the server has sent only a part").into()) } else { Ok(()) }
}

fn start_of_part(response: &Response, asked: u64) -> Result<u64, Failure> {
    let range = response.headers().get(header::CONTENT_RANGE).and_then(|value| value.to_str().ok());
    let start = range.and_then(|range| range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok());
    start.filter(|start| *start <= asked).ok_or_else(|| mismatch("the server has sent another range than was asked"))
}

async fn next_bytes(policy: &Policy, response: &mut Response) -> Result<Option<bytes::Bytes>, Failure> {
    let chunk = tokio::time::timeout(policy.idle, response.chunk()).await;
    let chunk = chunk.map_err(|_| unreachable(format!("no data for {} s", policy.idle.as_secs_f32())))?;
    chunk.map_err(|error| unreachable(format!("the download was interrupted: {}", innermost(&error))))
}

/// The first response that is not a redirect, for the bytes from `offset` on.
async fn follow(policy: &Policy, client: &Client, mut url: Url, offset: u64) -> Result<Response, Break> {
    for _ in 0..=REDIRECTS_MAX {
        policy.allows(&url)?;
        check_host(policy, &url)?;
        let response = send(policy, client, &url, offset).await?;
        if !response.status().is_redirection() {
            return judge(policy, response, offset).await;
        }
        let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        let next = location.and_then(|location| url.join(location).ok());
        let next = next.ok_or_else(|| refused(format!("{} without a valid Location", response.status())))?;
        match (url.scheme(), next.scheme()) {
            ("http", "http" | "https") | ("https", "https") => url = next,
            (from, to) => return Err(forbidden(format!("a redirect leads from {from} to {to}")).into()),
        }
    }
    Err(refused(format!("more than {REDIRECTS_MAX} redirects")).into())
}

async fn send(policy: &Policy, client: &Client, url: &Url, offset: u64) -> Result<Response, Failure> {
    let request = client.get(url.clone());
    let request = if offset > 0 { request.header(header::RANGE, format!("bytes={offset}-")) } else { request };
    let limit = policy.connect + policy.idle;
    let sent = tokio::time::timeout(limit, request.send()).await;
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

async fn judge(policy: &Policy, mut response: Response, offset: u64) -> Result<Response, Break> {
    let status = response.status();
    if matches!(status.as_u16(), 200 | 206) || (status == StatusCode::RANGE_NOT_SATISFIABLE && offset > 0) {
        return Ok(response);
    }
    let body =
        if status == StatusCode::FORBIDDEN { next_bytes(policy, &mut response).await.ok().flatten() } else { None };
    let wait = overload::wait_after(status, response.headers(), &body.unwrap_or_default(), clock::now());
    let said = format!("the server answered {status}");
    let failure = match (status.as_u16(), wait) {
        (_, Some(Wait::Named(time))) => unreachable(format!("{said}, and asks to wait for {} s", time.as_secs())),
        (500.., _) | (_, Some(_)) => unreachable(said),
        (404 | 410, _) => not_found(said),
        (400 | 401 | 403, _) if offset > 0 => refused(format!(
            "{said} when the download was continued after {offset} bytes: a signed URL may have expired"
        )),
        _ => refused(said),
    };
    Err(Break { failure, wait })
}
