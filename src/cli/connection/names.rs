//! Turns the names and short ids that tables show into whole ids. A whole id costs no request.
//!
//! Commands that grant trust do not come here: anybody can make a key whose id ends like another one.

use ciro_domain::money::books::payouts::Payee;
use ciro_domain::{Digest, JobId, PeerId};
use serde_json::Value;

use super::call::Call;
use super::client::{Client, fresh};
use super::pages::pages;
use crate::error::{Failure, Kind, printable};
use crate::terminal::output::cell;

/// The fewest characters of a short id, and the most matches that an error lists.
const SHORT_MIN: usize = 6;
const LISTED_MAX: usize = 5;

/// Among so many jobs with one name, those that have left their batches do not count.
const NAMESAKES_MAX: usize = 100;

pub fn is_short_job_id(text: &str) -> bool {
    (SHORT_MIN..=32).contains(&text.replace('-', "").len())
        && text.chars().all(|it| it.is_ascii_hexdigit() || it == '-')
}

fn is_part(id: &Value, text: &str) -> bool {
    text.len() >= SHORT_MIN && id.as_str().is_some_and(|id| id.starts_with(text) || id.ends_with(text))
}

pub async fn job(client: &Client, text: &str) -> Result<String, Failure> {
    if text.parse::<JobId>().is_ok() {
        return Ok(text.to_owned());
    }
    let by_name = fresh("/jobs").query("name", text);
    let by_id = is_short_job_id(text).then(|| fresh("/jobs").query("id", text));
    // The last one reads the archive, which is slow.
    for call in by_id.into_iter().chain([by_name.clone().query("order", "newest"), by_name]) {
        let mut found = pages(client, &call, "jobs", NAMESAKES_MAX).await?.items;
        let is_current = |job: &Value| job["replaced"] != true;
        if found.len() < NAMESAKES_MAX && found.iter().all(|job| job["name"] == text) && found.iter().any(is_current) {
            found.retain(is_current);
        }
        if !found.is_empty() {
            return only("job", text, &found, "id");
        }
    }
    only("job", text, &[], "id")
}

pub async fn worker(client: &Client, text: &str) -> Result<String, Failure> {
    if text.parse::<PeerId>().is_ok() {
        return Ok(text.to_owned());
    }
    let call = Call::get("/workers").query("state", "all").query("search", text);
    let mut found = pages(client, &call, "workers", usize::MAX).await?.items;
    found.retain(|worker| worker["name"] == text || is_part(&worker["id"], text));
    only("worker", text, &found, "id")
}

pub async fn member(client: &Client, text: &str) -> Result<String, Failure> {
    if text.parse::<PeerId>().is_ok() {
        return Ok(text.to_owned());
    }
    let mut found = client.call(&Call::get("/status")).await?.body["members"].as_array().cloned().unwrap_or_default();
    found.retain(|member| is_part(&member["id"], text));
    only("member", text, &found, "id")
}

/// An owner chooses a worker's name, so a name that is also another payee's name or short id is refused.
pub async fn payee(client: &Client, text: &str) -> Result<String, Failure> {
    if let Ok(payee) = text.parse::<Payee>() {
        return Ok(payee.to_string());
    }
    let mut found = client.call(&fresh("/payouts")).await?.body["payees"].as_array().cloned().unwrap_or_default();
    found.retain(|payee| payee["worker_name"] == text || is_part(&payee["payee"], text));
    let hint = "`payout list` has the payees, and `invite --list` says whose workers they are";
    only("payee", text, &found, "payee").map_err(|failure| failure.hint(hint))
}

/// `digits` are a digest or its start, without `0x`.
pub async fn file(client: &Client, digits: &str) -> Result<Digest, Failure> {
    let mut text = format!("0x{digits}");
    if digits.len() < 64 {
        let mut found = pages(client, &Call::get("/files"), "files", usize::MAX).await?.items;
        found.retain(|file| is_part(&file["sha256"], &text));
        found.dedup_by_key(|file| file["sha256"].clone());
        text = only("file", &text, &found, "sha256")?;
    }
    text.parse().map_err(|_| Failure::usage(format!("{text} is not a digest")))
}

fn only(kind: &str, text: &str, found: &[Value], key: &str) -> Result<String, Failure> {
    let text = printable(text);
    let describe = |it: &Value| {
        let known = [key, "state", "submitted_at"].into_iter().filter(|field| !it[field].is_null());
        known.map(|field| cell(&it[field])).collect::<Vec<_>>().join("  ")
    };
    match found {
        [one] => Ok(cell(&one[key])),
        [] => Err(Failure::new(Kind::Refused, format!("no {kind} has the name or id {text}"))),
        several => {
            let lines: Vec<String> = several.iter().take(LISTED_MAX).map(describe).collect();
            Err(Failure::new(
                Kind::Refused,
                format!("{text} matches several {kind}s, such as:\n  {}", lines.join("\n  ")),
            ))
        }
    }
}
