//! `file …`: the files that the cluster stores.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::{runs, upload, verify};
use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::connection::names;
use crate::connection::pages::pages;
use crate::error::Failure;
use crate::jobs::download::Wanted;
use crate::submit::files;
use crate::submit::submission_log::until_interrupted;
use crate::terminal::output;

const COLUMNS: &[(&str, &str)] = &[
    ("sha256", "sha256"),
    ("bytes", "size"),
    ("kind", "kind"),
    ("owner", "owner"),
    ("client", "client"),
    ("in use", "in_use"),
    ("expires", "expires_at"),
];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List stored files, and how full the store is
    List {
        /// Maximum number of files to show
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// Upload a file, or a directory as a tar archive, and print its digest. `job submit` uploads by itself
    Put {
        /// - is standard input
        path: PathBuf,
    },
    /// Download a file, and compare it with its digest
    Get {
        /// The file's digest
        #[arg(value_parser = digest)]
        sha256: String,
        /// Write the bytes unchanged to a terminal too
        #[arg(long)]
        raw: bool,
        /// Write to a file, which is created only if it is complete and correct. By default standard output
        #[arg(long, short, value_name = "PATH")]
        output: Option<PathBuf>,
    },
    /// Remove files that no unfinished job or unfetched run needs
    Remove {
        /// Their digests
        #[arg(value_parser = digest, required = true)]
        sha256: Vec<String>,
        /// The owner in `file list`, for files of other clients
        #[arg(long, value_name = "ID")]
        owner: Option<String>,
    },
    /// List the runs whose files wait for their clients, the largest first
    Runs,
    /// Delete the files of unfetched runs, also those that a worker keeps. It first says what is lost
    RemoveRun {
        /// Their ids or names in `file runs`
        #[arg(required = true, value_name = "RUN")]
        runs: Vec<String>,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Have every node read its copies, and repair those that are damaged. Fails unless all copies are intact then
    Verify {
        /// The digests of the files; by default all files
        #[arg(value_parser = digest)]
        sha256: Vec<String>,
    },
}

/// The digits of a digest, or of its start.
fn digest(text: &str) -> Result<String, &'static str> {
    let digits = text.trim().trim_start_matches("0x").to_ascii_lowercase();
    let is_valid = (8..=64).contains(&digits.len()) && digits.chars().all(|digit| digit.is_ascii_hexdigit());
    is_valid.then_some(digits).ok_or("expected 64 hex digits, or at least the first 8")
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    match command {
        Command::List { limit } => list(&client, limit, remote).await,
        Command::Runs => runs::list(&client, remote).await,
        Command::RemoveRun { runs, yes } => runs::remove(&client, &runs, yes).await,
        Command::Put { path } => {
            let content = files::content_of(&path, super::tree::Purpose::Attachment, &[], &client).await?;
            content.upload(&client, true).await?;
            let (sha256, size) = (content.id.sha256.to_string(), content.id.size);
            if remote.json { output::json(&json!({"sha256": sha256, "size": size})) } else { output::line(&sha256) }
        }
        Command::Get { sha256, output, raw } => {
            let sha256 = names::file(&client, &sha256).await?;
            let wanted = Wanted::of_file(&client, upload::path(sha256), sha256).await?;
            until_interrupted(wanted.write_to(&client, output.as_deref().filter(|path| *path != Path::new("-")), raw))
                .await
        }
        Command::Verify { sha256 } => {
            let whole = futures::future::try_join_all(sha256.iter().map(|digits| names::file(&client, digits))).await?;
            verify::run(&client, &whole, remote).await
        }
        Command::Remove { sha256, owner } => {
            for sha256 in sha256 {
                let call = Call::delete(upload::path(names::file(&client, &sha256).await?));
                client.call(&owner.iter().fold(call, |call, owner| call.query("owner", owner))).await?;
            }
            Ok(())
        }
    }
}

async fn list(client: &Client, limit: usize, remote: &Remote) -> Result<(), Failure> {
    let mut files = pages(client, &fresh("/files"), "files", limit).await?;
    for file in files.items.iter_mut().filter(|_| remote.is_for_a_person()) {
        file["sha256"] = format!("{:.14}", output::cell(&file["sha256"])).into();
    }
    files.show("files", COLUMNS, remote)?;
    if !remote.json {
        let totals = client.call(&Call::get("/files").query("limit", 1)).await?.body;
        let mib = |field: &str| totals[field].as_u64().unwrap_or(0).div_ceil(1 << 20);
        output::say(&format!(
            "{}, {} MiB; the store holds {} MiB",
            output::counted(totals["used_files"].as_u64().unwrap_or(0), "file"),
            mib("used_bytes"),
            mib("max_bytes")
        ));
    }
    Ok(())
}
