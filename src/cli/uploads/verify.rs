//! `file verify`: has every node read its copies of the stored files, and shows those that were not intact.

use std::collections::BTreeMap;

use ciro_bodies::files::{Copies, CopyBody, FileBody};
use ciro_domain::Digest;
use ciro_domain::basics::plural::counted_as;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;

use super::upload;
use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::connection::pages::pages;
use crate::connection::typed::Typed;
use crate::error::{Failure, Kind};
use crate::terminal::output;

/// Files that are checked at the same time.
const AT_ONCE: usize = 4;

const COLUMNS: &[(&str, &str)] = &[("sha256", "sha256"), ("holder", "holder"), ("state", "state")];

#[derive(Clone, serde::Serialize)]
struct Finding {
    sha256: Digest,
    holder: String,
    state: String,
}

pub async fn run(client: &Client, named: &[Digest], remote: &Remote) -> Result<(), Failure> {
    let files = chosen(client, named).await?;
    let bar = output::byte_progress(files.values().map(|file| file.size).sum(), "verifying", true);
    let check = async |(sha256, file): (&Digest, &FileBody)| {
        let copies = copies_of(client, *sha256, file).await;
        bar.inc(file.size);
        copies
    };
    let checked: Result<Vec<Vec<Finding>>, Failure> =
        stream::iter(&files).map(check).buffered(AT_ONCE).try_collect().await;
    bar.finish_and_clear();
    let mut findings = checked?.concat();
    let copies = findings.len();
    findings.retain(|copy| copy.state != "intact");
    let bad = findings.iter().filter(|copy| copy.state != "repaired").count();
    let repaired = findings.len() - bad;
    if remote.json {
        output::json(&json!({"files": files.len(), "copies": copies, "repaired": repaired, "findings": findings}))?;
    } else {
        if !findings.is_empty() {
            output::list_of(&findings, COLUMNS)?;
        }
        output::line(&format!(
            "{}: {} of {} intact, {repaired} of them after a repair",
            output::counted(files.len() as u64, "file"),
            copies - bad,
            counted_as(copies, "copy is", "copies are")
        ))?;
    }
    let failure =
        Failure::new(Kind::Mismatch, format!("{} not known to be intact", counted_as(bad, "copy is", "copies are")));
    if bad == 0 { Ok(()) } else { Err(failure.hint("see `files` in /health on these nodes; upload lost files again")) }
}

/// The entries of the named files, or of all. Owners share the copies of equal files.
async fn chosen(client: &Client, named: &[Digest]) -> Result<BTreeMap<Digest, FileBody>, Failure> {
    let listed = Typed::<FileBody>::all(pages(client, &fresh("/files"), "files", usize::MAX).await?.items)?;
    let by_digest = listed.into_iter().filter_map(|file| Some((file.sha256.parse().ok()?, file.body)));
    let files: BTreeMap<Digest, FileBody> =
        by_digest.filter(|(sha256, _)| named.is_empty() || named.contains(sha256)).collect();
    match named.iter().find(|sha256| !files.contains_key(sha256)) {
        Some(unknown) => {
            Err(Failure::new(Kind::Refused, format!("there is no file {unknown}")).with_code("unknown_file"))
        }
        None => Ok(files),
    }
}

/// None if the file was removed meanwhile. A node answers after a second of waiting, so the loop needs no pause.
async fn copies_of(client: &Client, sha256: Digest, file: &FileBody) -> Result<Vec<Finding>, Failure> {
    let mut begin = true;
    loop {
        let call = Call::post(format!("{}/verify", upload::path(sha256))).idempotent();
        let answer: Copies = match client.read(&call.query("owner", &file.owner).query("begin", begin)).await {
            Err(removed) if removed.has_code("unknown_file") => return Ok(vec![]),
            answer => answer?.body,
        };
        if answer.done {
            let finding = |CopyBody { holder, state }| Finding { sha256, holder, state };
            return Ok(answer.copies.into_iter().map(finding).collect());
        }
        begin = false;
    }
}
