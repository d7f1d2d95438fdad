//! Uploads files to the cluster, in parts. After a break an upload continues where its node has stopped.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::{clock, hash};
use ciro_blobs::archive;
use ciro_blobs::outputs::{Omitted, Outputs};
use ciro_domain::Digest;
use ciro_domain::files::{FileRef, URI};
use serde_json::{Value, json};

use super::known_digests::KnownDigests;
use super::tree::Tree;
use crate::connection::client::{Call, Client, fresh};
use crate::error::{Failure, Kind, cannot};
use crate::terminal::output;

/// Bounds of a part. Its size follows the link, so that it takes about [`PART_TIME`].
const PART_MIN: u64 = 64 << 10;
const PART_MAX: u64 = 8 << 20;
const PART_TIME: Duration = Duration::from_secs(2);

/// Time limit for a part. What has arrived by then is not sent again.
const PART_LIMIT: Duration = Duration::from_secs(45);

/// How long a node may wait for the copies before it answers.
const WAIT_SECS: u64 = 10;

/// A smaller file is read in about the time of a question for the limit.
const ASK_ABOVE: u64 = 16 << 20;

/// Breaks in a row without progress after which an upload fails.
const BREAKS_MAX: u32 = 5;

/// An open file with its digest.
#[derive(Clone, Debug)]
pub struct Content {
    file: Arc<File>,
    pub id: FileRef,
}

impl Content {
    pub async fn of_file(path: &Path) -> Result<Self, Failure> {
        let unreadable = |error| Failure { kind: Kind::Usage, ..cannot("read", path, &error) };
        let file = File::open(path).map_err(unreadable)?;
        Self::hashed(file, |file| KnownDigests::of_user().of(file)).await.map_err(unreadable)
    }

    pub async fn of_bytes(bytes: &[u8]) -> Result<Self, Failure> {
        let mut file = temporary()?;
        file.write_all(bytes).map_err(no_temporary)?;
        Self::of(file).await.map_err(no_temporary)
    }

    /// The files of the directory `path` as an archive.
    pub async fn of_tree(tree: Tree, path: &Path, client: &Client) -> Result<Self, Failure> {
        let limit = size_limit(client).await;
        if tree.bytes > limit {
            let hint = "a directory is sent as one file: attach its parts separately, or use --exclude";
            return Err(too_large(&format!("{} has more than {limit} bytes", path.display()), limit).hint(hint));
        }
        Self::of_archive(path, move |file| archive::pack(&tree.entries, file, u64::MAX)).await
    }

    /// The directory as the archive that a worker makes of it.
    pub async fn of_outputs(path: &Path) -> Result<Self, Failure> {
        let root = std::path::absolute(path)?;
        let pack = move |file: &File| {
            Outputs {
                root: &root,
                seen_as: &root,
                max_bytes: u64::MAX,
                leaves_out_large: false,
                omitted: &Omitted::default(),
            }
            .pack(file)
            .map(drop)
        };
        Self::of_archive(path, pack).await
    }

    async fn of_archive(
        path: &Path,
        pack: impl FnOnce(&File) -> Result<(), archive::Error> + Send + 'static,
    ) -> Result<Self, Failure> {
        let (file, bar) = (temporary()?, output::progress(1, "packing"));
        let packed = Tasks::new().spawn_blocking(move || pack(&file).map(|()| file)).await;
        bar.finish_and_clear();
        let file = packed.map_err(|error| Failure::because("pack a directory", &error))?;
        let file = file.map_err(|error| Failure::usage(format!("pack {}: {error}", path.display())))?;
        Self::of(file).await.map_err(no_temporary)
    }

    /// A temporary file.
    pub async fn of(mut file: File) -> io::Result<Self> {
        file.rewind()?;
        Self::hashed(file, |file| hash::of_reader(file)).await
    }

    async fn hashed(file: File, id_of: fn(&File) -> io::Result<FileRef>) -> io::Result<Self> {
        Tasks::new().spawn_blocking(move || Ok(Self { id: id_of(&file)?, file: Arc::new(file) })).await?
    }

    /// The `input` of a submission.
    pub fn as_input(&self) -> Value {
        json!({"uri": URI, "sha256": self.id.sha256.to_string(), "size": self.id.size})
    }

    /// An item of a submission's `files`.
    pub fn as_attachment(&self, name: &str, unpack: bool) -> Value {
        json!({"name": name, "sha256": self.id.sha256.to_string(), "size": self.id.size, "unpack": unpack})
    }

    /// Makes sure that the cluster has the file. Nothing is sent if it has.
    pub async fn upload(&self, client: &Client, shows_progress: bool) -> Result<(), Failure> {
        let Some(offset) = self.offset(client).await? else { return Ok(()) };
        let bar = output::byte_progress(self.id.size, "uploading", shows_progress);
        let sent = self.send(client, offset, &bar).await;
        bar.finish_and_clear();
        if sent.as_ref().is_err_and(|failure| failure.has_code("digest_mismatch")) {
            KnownDigests::of_user().forget(&self.file);
        }
        sent
    }

    /// Where the upload continues. `None`: the file is stored.
    async fn offset(&self, client: &Client) -> Result<Option<u64>, Failure> {
        let call = Call::post(format!("{}/upload", path(self.id.sha256))).query("size", self.id.size);
        let answer = client.call(&call.idempotent().final_on("files_full")).await?;
        Ok(offset_in(&answer.body))
    }

    async fn send(&self, client: &Client, mut offset: u64, bar: &indicatif::ProgressBar) -> Result<(), Failure> {
        let (mut part, mut part_max, mut furthest, mut breaks) = (4 * PART_MIN, PART_MAX, offset, 0);
        loop {
            bar.set_position(offset);
            let begun = clock::instant();
            let next = match client.call(&self.part(offset, part)?).await {
                Ok(answer) => offset_in(&answer.body),
                // A proxy has a limit for requests.
                Err(failure) if failure.is_too_large() && part > PART_MIN => {
                    part_max = part / 2;
                    Some(offset)
                }

                Err(failure) if is_break(&failure) && breaks < BREAKS_MAX => {
                    breaks += 1;
                    self.offset(client).await?
                }
                Err(failure) => return Err(failure),
            };
            let Some(next) = next else { return Ok(()) };
            if next > furthest {
                (furthest, breaks) = (next, 0);
            }
            let is_quick = begun.elapsed() < PART_TIME;
            (offset, part) = (next, if is_quick { part * 2 } else { part / 2 }.clamp(PART_MIN, part_max));
        }
    }

    fn part(&self, offset: u64, most: u64) -> Result<Call, Failure> {
        let mut bytes = vec![0; usize::try_from(self.id.size.saturating_sub(offset).min(most)).unwrap_or_default()];
        let read = self.file.read_exact_at(&mut bytes, offset);
        read.map_err(|error| Failure::because("read a file again for its upload", &error))?;
        let call = Call::put(path(self.id.sha256), bytes.into()).query("size", self.id.size).query("offset", offset);
        // A node that could not store the file has dropped the upload, so a repeat of the part would hide the cause.
        Ok(call.query("wait_secs", WAIT_SECS).limit(PART_LIMIT).final_on("files_full").final_on("files_unavailable"))
    }
}

/// The size of the largest file that the cluster stores. If it does not tell, the upload finds out.
pub async fn size_limit(client: &Client) -> u64 {
    let answer = client.call(&fresh("/files").query("limit", 1)).await;
    answer.ok().and_then(|answer| answer.body["max_file_bytes"].as_u64()).unwrap_or(u64::MAX)
}

/// Refuses a file that is too large for the cluster, before all of it is read for its digest.
pub async fn check_size(client: &Client, size: u64) -> Result<(), Failure> {
    let limit = if size > ASK_ABOVE { size_limit(client).await } else { u64::MAX };
    if size > limit { Err(too_large(&format!("the file has {size} bytes"), limit)) } else { Ok(()) }
}

/// The same failure as a node's refusal.
fn too_large(what: &str, limit: u64) -> Failure {
    Failure::new(Kind::Refused, format!("{what}, the limit is {limit}"))
        .with_code("file_too_large")
        .hint("split the input, or ask the operator to raise files.max_file_mb")
}

pub fn path(sha256: Digest) -> String {
    format!("/files/{}", hex::encode(sha256.0))
}

fn offset_in(answer: &Value) -> Option<u64> {
    (answer["stored"] != true).then(|| answer["offset"].as_u64().unwrap_or(0))
}

/// Whether the upload may go on: at another offset, or on another node.
fn is_break(failure: &Failure) -> bool {
    failure.kind == Kind::Unreachable
        || ["upload_offset", "files_unavailable", "body_timeout", "unreadable_body"]
            .iter()
            .any(|code| failure.has_code(code))
}

/// A file without a name, which is gone when the program ends.
pub fn temporary() -> Result<File, Failure> {
    tempfile::tempfile().map_err(no_temporary)
}

pub fn no_temporary(error: io::Error) -> Failure {
    cannot("write a temporary file in", &std::env::temp_dir(), &error).hint("set TMPDIR to a directory with room")
}
