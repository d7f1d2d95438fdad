//! `job result --saved`: downloads the checkpoint of a job, or one that it has given up.

use std::path::Path;

use serde_json::Value;

use super::download::{Wanted, empty_directory};
use crate::Remote;
use crate::connection::client::{Client, fresh, job_path};
use crate::error::{Failure, Kind};
use crate::terminal::output::{self, cell, say};

/// Tries of a download whose checkpoint is replaced before it begins.
const TRIES: usize = 5;

pub async fn job_with_checkpoint(client: &Client, id: &str) -> Result<Value, Failure> {
    let job = client.call(&fresh(&job_path(id))).await?.body;
    let hint = match job["save_every_secs"].as_u64() {
        _ if job["saved"].is_object() => return Ok(job),
        _ if job["save_failure"].is_object() => {
            format!("its last save failed: {}", cell(&job["save_failure"]["detail"]))
        }
        Some(secs) => format!("it is saved every {}, once it has files in outputs", output::duration(secs)),
        None => "only a job with --save-every has one".to_owned(),
    };
    Err(Failure::new(Kind::Refused, format!("job {id} has no checkpoint")).hint(hint))
}

/// Unpacks the checkpoint into `directory`, or else writes its archive to `file` or standard output.
pub async fn fetch(
    client: &Client,
    (id, is_given_up): (&str, bool),
    file: Option<&Path>,
    directory: Option<&Path>,
    raw: bool,
    remote: &Remote,
) -> Result<(), Failure> {
    let file = file.filter(|path| *path != Path::new("-"));
    let (saved, wanted) = newest(client, id, is_given_up).await?;
    say(&format!("the checkpoint is that of attempt {}, from {}", saved["attempt"], cell(&saved["saved_at"])));
    if saved["left_out"].is_string() {
        say(&format!("warning: it has an earlier version, or none, of {}", cell(&saved["left_out"])));
    }
    match directory {
        Some(directory) => wanted.save_or_unpack(client, empty_directory(directory)?, Some("saved.tar")).await?,
        None if remote.json && file.is_none() => {}
        None => wanted.write_to(client, file, raw).await?,
    }
    if remote.json { output::json(&saved) } else { Ok(()) }
}

async fn newest(client: &Client, id: &str, is_given_up: bool) -> Result<(Value, Wanted), Failure> {
    let mut tries = 1..TRIES;
    loop {
        let job = job_with_checkpoint(client, id).await?;
        let saved = if is_given_up { &job["given_up"][0] } else { &job["saved"] }.clone();
        if saved.is_null() {
            return Err(Failure::new(Kind::Refused, format!("job {id} has given up no checkpoint")));
        }
        let sha256 =
            cell(&saved["sha256"]).parse().map_err(|_| Failure::new(Kind::Failed, "the checkpoint has no digest"))?;
        match Wanted::of_file(client, crate::uploads::upload::path(sha256), sha256).await {
            Err(gone) if gone.has_code("unknown_file") && tries.next().is_some() => {}
            wanted => return Ok((saved, wanted?)),
        }
    }
}
