//! `job result --saved`: downloads the checkpoint of a job, or one that it has given up.

use std::path::Path;

use ciro_bodies::checkpoints::CheckpointBody;

use super::download::{Wanted, empty_directory};
use crate::Remote;
use crate::connection::client::Client;
use crate::connection::typed::{Job, Typed};
use crate::error::printable;
use crate::error::{Failure, Kind};
use crate::terminal::output::{self, say};

/// Tries of a download whose checkpoint is replaced before it begins.
const TRIES: usize = 5;

pub async fn job_with_checkpoint(client: &Client, id: &str) -> Result<Job, Failure> {
    let job = client.job(id).await?;
    let hint = match (&job.save_failure, job.save_every_secs) {
        _ if job.saved.is_some() => return Ok(job),
        (Some(failure), _) => format!("its last save failed: {}", printable(&failure.detail)),
        (None, Some(secs)) => {
            format!("it is saved every {}, once it has files in outputs", output::duration(secs.into()))
        }
        (None, None) => "only a job with --save-every has one".to_owned(),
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
    say(&format!("the checkpoint is that of attempt {}, from {}", saved.attempt, printable(&saved.saved_at)));
    if let Some(names) = &saved.left_out {
        say(&format!("warning: it has an earlier version, or none, of {}", printable(names)));
    }
    match directory {
        Some(directory) => wanted.save_or_unpack(client, empty_directory(directory)?, Some("saved.tar")).await?,
        None if remote.json && file.is_none() => {}
        None => wanted.write_to(client, file, raw).await?,
    }
    if remote.json { output::json(&saved.raw) } else { Ok(()) }
}

async fn newest(client: &Client, id: &str, is_given_up: bool) -> Result<(Typed<CheckpointBody>, Wanted), Failure> {
    let mut tries = 1..TRIES;
    loop {
        let job = job_with_checkpoint(client, id).await?;
        let saved = if is_given_up { &job.raw["given_up"][0] } else { &job.raw["saved"] }.clone();
        if saved.is_null() {
            return Err(Failure::new(Kind::Refused, format!("job {id} has given up no checkpoint")));
        }
        let saved = Typed::<CheckpointBody>::of(saved)?;
        let sha256 = saved.sha256.parse().map_err(|_| Failure::new(Kind::Failed, "the checkpoint has no digest"))?;
        match Wanted::of_file(client, crate::uploads::upload::path(sha256), sha256).await {
            Err(gone) if gone.has_code("unknown_file") && tries.next().is_some() => {}
            wanted => return Ok((saved, wanted?)),
        }
    }
}
