//! `cluster backup` and `cluster inspect`: writes the complete state to a file, or checks such a file.

use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_backup::read::{Backup, read};
use ciro_backup::{Error, format};
use ciro_domain::basics::plural::counted;
use ciro_domain::files::Usage;
use ciro_submission::json_format::time;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::backup_file::{BackupFile, is_stream};
use crate::Remote;
use crate::connection::client::Client;
use crate::error::{Failure, Kind, cannot, printable};
use crate::terminal::output;
use crate::terminal::output::say;

/// Time without data after which the backup is aborted.
const IDLE: Duration = Duration::from_secs(60);

/// After each such part of a backup, its disk must still have [`FREE_MIN_BYTES`].
const ROOM_CHECK_BYTES: u64 = 256 << 20;
const FREE_MIN_BYTES: u64 = 1 << 30;

#[derive(Debug, clap::Args)]
pub struct TakeArgs {
    /// The file to write, or an older backup to replace. It gets this name only after it is complete, checked and synced; - is standard output
    file: PathBuf,
    /// stale: the node's current state; linearizable: including every write that was acknowledged before
    #[arg(long, value_name = "HOW", default_value = "linearizable", value_parser = ["stale", "linearizable"])]
    consistency: String,
    /// Add the bytes of the files that the nodes store, as by default. Secrets and files in a bucket are never added
    #[arg(long)]
    with_files: bool,
    /// Only list the stored files. A restore then needs the directory `files` of an old node
    #[arg(long, conflicts_with = "with_files")]
    without_files: bool,
}

#[derive(Debug, clap::Args)]
pub struct InspectArgs {
    /// The backup to check; - is standard input
    file: PathBuf,
}

pub async fn take(args: &TakeArgs, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    args.file.file_name().ok_or_else(|| Failure::usage("the path does not end in a file's name"))?;
    if args.file == Path::new("-") && std::io::stdout().is_terminal() {
        return Err(Failure::usage("a backup is not text").hint("name a file, or redirect standard output"));
    }
    ensure_replaceable(args)?;
    let file = BackupFile::to_write(&args.file);
    fetch(&client, args, file.path()).await?;
    let backup = open(&file)?;
    file.publish().map_err(|error| cannot("write", &file.name, &error))?;
    let (_, lacking) = backup.files_included_and_lacking();
    if lacking.files > 0 && !args.without_files {
        let lacking = files_and_size(lacking);
        say(&format!("warning: the backup lacks the bytes of {lacking}: they are lost, or were removed meanwhile"));
    }
    if is_stream(&file.name) {
        // The summary must not get into the backup's stream.
        say(&format!("the backup has {} bytes, and log index {}", backup.written.bytes, backup.header.index));
        return Ok(());
    }
    show(&backup, remote)
}

/// An older backup may be replaced, since the new one is checked first. So may an empty file.
fn ensure_replaceable(args: &TakeArgs) -> Result<(), Failure> {
    let path = &args.file;
    if is_stream(path) || !path.is_file() {
        return Ok(());
    }
    let mut start = Vec::new();
    let begun =
        std::fs::File::open(path).and_then(|file| file.take(format::MAGIC.len() as u64).read_to_end(&mut start));
    begun.map_err(|error| cannot("read", path, &error))?;
    let obstacle = match start.as_slice() {
        [] => return Ok(()),
        start if start != format::MAGIC => "is no backup",
        _ if args.without_files && read(path).is_ok_and(|old| old.files_included_and_lacking().0.files > 0) => {
            "has stored files, which the new backup would lack"
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("{} exists, and {obstacle}", path.display())).hint("name another file"))
}

async fn fetch(client: &Client, args: &TakeArgs, part: &Path) -> Result<(), Failure> {
    let files = if args.without_files { "" } else { "&with_files=true" };
    let mut response = client.open(&format!("/cluster/backup?consistency={}{files}", args.consistency), &[]).await?;
    // Only the owner may read the file, because it contains all jobs.
    let file = tokio::fs::File::options().write(true).create_new(true).mode(0o600).open(part).await;
    let mut file = file.map_err(|error| cannot("write", part, &error))?;
    let bar = output::progress(0, "taking the backup");
    let mut bytes = 0u64;
    let broken = |reason: String| {
        Failure::new(Kind::Unreachable, format!("the backup was interrupted: {reason}"))
            .hint("see the node's log; try again, or use another node")
    };
    loop {
        match tokio::time::timeout(IDLE, response.chunk()).await {
            Ok(Ok(Some(chunk))) => {
                file.write_all(&chunk).await.map_err(|error| cannot("write", part, &error))?;
                if (bytes + chunk.len() as u64) / ROOM_CHECK_BYTES > bytes / ROOM_CHECK_BYTES {
                    ensure_room(part)?;
                }
                bytes += chunk.len() as u64;
                bar.set_message(format!("taking the backup: {:.1} MiB", bytes as f64 / f64::from(1 << 20)));
            }
            Ok(Ok(None)) => break,
            Ok(Err(_)) => return Err(broken(format!("the connection was lost after {bytes} bytes"))),
            Err(_) => return Err(broken(format!("no data for {} s", IDLE.as_secs()))),
        }
    }
    bar.finish_and_clear();
    file.sync_all().await.map_err(|error| cannot("write", part, &error))
}

/// The disk may be that of a node, which stops taking jobs when it is full.
fn ensure_room(part: &Path) -> Result<(), Failure> {
    match ciro_blobs::disk::space(part) {
        Ok(space) if space.free_bytes < FREE_MIN_BYTES => {
            Err(Failure::new(Kind::Failed, format!("the backup would fill the disk of {}", part.display()))
                .hint("name a file on a larger disk, or add --without-files"))
        }
        _ => Ok(()),
    }
}

pub fn inspect(args: &InspectArgs, remote: &Remote) -> Result<(), Failure> {
    let backup = open(&given(&args.file)?)?;
    show(&backup, remote)?;
    // The contents were printed, but a backup that can not be restored is still an error.
    backup.restorable().map_err(|error| refused(&args.file, &error))
}

/// The backup that the user named.
pub(crate) fn given(name: &Path) -> Result<BackupFile, Failure> {
    BackupFile::to_read(name).map_err(|error| cannot("read", name, &error))
}

/// Reads a backup and reports incomplete data. Damage determines the exit code.
pub(crate) fn open(file: &BackupFile) -> Result<Backup, Failure> {
    let backup = read(file.path()).map_err(|error| refused(&file.name, &error))?;
    let lost = backup.header.lost_segments.len();
    if lost > 0 {
        say(&format!(
            "warning: the backup lacks {} of finished jobs that no member has any more",
            counted(lost, "segment")
        ));
    }
    for name in backup.state.names_of_kept_saves() {
        say(&printable(&format!("warning: the backup lacks the last save of {name}: only that worker has it")));
    }
    Ok(backup)
}

pub(crate) fn refused(path: &Path, error: &Error) -> Failure {
    let message = format!("{}: {error}", path.display());
    match error {
        Error::Io(error) => cannot("read", path, error),
        Error::CutShort(_) | Error::Damaged(_) => {
            Failure::new(Kind::Mismatch, message).hint("use another backup; nothing was restored")
        }
        Error::Foreign | Error::Format { .. } | Error::StateFormat { .. } | Error::Section(_) => {
            Failure::new(Kind::Refused, message)
        }
    }
}

pub(crate) fn files_and_size(usage: Usage) -> String {
    format!("{} stored files ({} MiB)", usage.files, usage.bytes.div_ceil(1 << 20))
}

fn show(backup: &Backup, remote: &Remote) -> Result<(), Failure> {
    let summary = summary_of(backup);
    if remote.json { output::json(&summary) } else { output::thing(&summary) }
}

fn summary_of(backup: &Backup) -> Value {
    let header = &backup.header;
    let section = |section: &format::Section| {
        json!({
            "name": section.name,
            "codec": section.codec.as_str(),
            "bytes": section.packed,
            "raw_bytes": section.raw,
            "raw_sha256": hex::encode(section.sha256.0),
        })
    };
    let sections: Vec<Value> = backup.written.sections.iter().filter(|it| !it.is_of_a_file()).map(section).collect();
    let (included, lacking) = backup.files_included_and_lacking();
    let journal = backup.state.journal();
    let waiting =
        journal.cursors().map(|(sink, cursor)| (sink.as_str().to_owned(), json!(journal.count_after(cursor))));
    json!({
        "format": format::FORMAT,
        "state_format": header.state_format,
        "software": header.software,
        "network": header.network,
        "node_id": header.node_id,
        "index": header.index,
        "term": header.term,
        "at": time(ciro_domain::Timestamp(header.at_ms)),
        "taken_at": time(ciro_domain::Timestamp(header.taken_at_ms)),
        "state_hash": header.state_hash,
        "jobs": header.jobs,
        "workers": header.workers,
        "journal_seq": header.journal_seq,
        "cursors": header.cursors,
        "undelivered": waiting.collect::<serde_json::Map<_, _>>(),
        "chain_epoch": header.chain_epoch,
        "lost_segments": header.lost_segments,
        "files": {"included": included, "lacking": lacking},
        "only_on_workers": backup.state.names_of_kept_saves(),
        "bytes": backup.written.bytes,
        "sha256": hex::encode(backup.written.sha256.0),
        "members": header.members,
        "sections": sections,
    })
}
