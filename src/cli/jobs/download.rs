//! `job result`: downloads an output and compares it with its digest.
//!
//! A large output comes through any node. An interrupted download continues where it stopped, if
//! necessary on another node. The file gets its name only after its contents match the digest that the worker signed.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_base::operator_files::read_text;
use ciro_blobs::outputs::NOTICE;
use ciro_bodies::job_result::ResultBody;

use ciro_base::files::parent;
use ciro_base::hash::Hasher;
use ciro_blobs::archive;
use ciro_domain::Digest;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::Remote;
use crate::connection::client::{Client, fresh, job_path};
use crate::connection::typed::Typed;
use crate::error::{Failure, Kind, cannot, printable};
use crate::terminal::output;
use crate::terminal::terminal_text::indented;

/// Time without data after which the download continues on another node.
const IDLE: Duration = Duration::from_secs(30);

/// Number of consecutive attempts without data after which the download fails.
const EMPTY_ATTEMPTS_MAX: u32 = 3;

/// The largest output that a terminal is shown.
const SHOWN_MAX: u64 = 1 << 20;

pub async fn result(client: &Client, id: &str, to: Option<PathBuf>, raw: bool, remote: &Remote) -> Result<(), Failure> {
    let to = to.filter(|path| path != Path::new("-"));
    deliver(client, id, &read_result(client, id).await?, to.as_deref(), raw, remote).await
}

pub(crate) async fn read_result(client: &Client, id: &str) -> Result<Typed<ResultBody>, Failure> {
    client.read(&fresh(&format!("{}/result", job_path(id)))).await
}

/// Writes the output of a result to a file, or else to standard output.
pub(crate) async fn deliver(
    client: &Client,
    id: &str,
    result: &Typed<ResultBody>,
    to: Option<&Path>,
    raw: bool,
    remote: &Remote,
) -> Result<(), Failure> {
    if remote.json && to.is_none() {
        return output::json(&result.raw);
    }
    Wanted::of(id, result)?.write_to(client, to, raw).await?;
    if remote.json { output::json(&result.raw) } else { Ok(()) }
}

/// Creates the directory for the outputs, before the job costs time and money.
pub(crate) fn empty_directory(path: &Path) -> Result<&Path, Failure> {
    let failed = |error| Failure { kind: Kind::Usage, ..cannot("create", path, &error) };
    std::fs::create_dir_all(path).map_err(failed)?;
    if std::fs::read_dir(path).map_err(failed)?.next().is_some() {
        return Err(Failure::usage(format!("{} is not empty", path.display())).hint("name a new directory"));
    }
    Ok(path)
}

/// The output to download, with its expected digest and size.
pub(crate) struct Wanted {
    path: String,
    sha256: String,
    /// The bytes, if the result contained them.
    inline: Option<Vec<u8>>,
    size: u64,
    shows_progress: bool,
}

impl Wanted {
    pub fn of(id: &str, result: &ResultBody) -> Result<Self, Failure> {
        let nonsense = || Failure::new(Kind::Failed, "the node's answer has neither an output nor a reference to one");
        let sha256 = Some(result.output_sha256.clone()).filter(|it| !it.is_empty()).ok_or_else(nonsense)?;
        let path = format!("{}/output", job_path(id));
        super::checkpoint_warnings::warn(id, &result.checkpoint_warnings);
        if let Some(encoded) = &result.output {
            let bytes = BASE64.decode(encoded).map_err(|error| Failure::because("decode output", &error))?;
            return Ok(Self { path, sha256, size: bytes.len() as u64, inline: Some(bytes), shows_progress: false });
        }
        let size = result.output_ref.as_ref().ok_or_else(nonsense)?.size;
        Ok(Self { path, sha256, inline: None, size, shows_progress: true })
    }

    /// A stored file. Its size is that of a response, whose body is not read.
    pub async fn of_file(client: &Client, path: String, sha256: Digest) -> Result<Self, Failure> {
        let size = client.open(&path, &[]).await?.content_length().unwrap_or(0);
        Ok(Self { path, sha256: sha256.to_string(), inline: None, size, shows_progress: true })
    }

    /// Writes to a file, or else to standard output. A terminal gets only text, unless `raw`.
    pub async fn write_to(&self, client: &Client, to: Option<&Path>, raw: bool) -> Result<(), Failure> {
        match to {
            Some(path) => self.save(client, path).await,
            None if !raw && crate::terminal::screen::is_terminal() => self.show_as_text(client).await,
            None => self.copy(client, &mut tokio::io::stdout()).await,
        }
    }

    async fn show_as_text(&self, client: &Client) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        if self.size <= SHOWN_MAX {
            self.copy(client, &mut bytes).await?;
        }
        if self.size > SHOWN_MAX || bytes.contains(&0) {
            let command = self.path.strip_prefix("/jobs/").map(|rest| {
                format!("job result {} ", crate::terminal::screen::short_ids(rest.trim_end_matches("/output")))
            });
            output::say(&format!(
                "the output is large or binary: `{}--output FILE` saves it",
                command.unwrap_or_default()
            ));
            return Ok(());
        }
        output::line(crate::terminal::terminal_text::TerminalFilter::default().push(&bytes).trim_end_matches('\n'))
    }

    /// As [`Self::save`], but an output that a worker has packed becomes the directory `path`. With `inside`, that
    /// directory exists and is empty, and any other output becomes the file of that name in it.
    pub async fn save_or_unpack(&self, client: &Client, path: &Path, inside: Option<&str>) -> Result<(), Failure> {
        let directory = if inside.is_some() { path } else { parent(path) };
        let staging = tempfile::Builder::new().prefix(".ciro-").tempdir_in(directory);
        let staging = staging.map_err(|error| cannot("write in", directory, &error))?;
        let (file, tree) = (staging.path().join("output"), staging.path().join("tree"));
        self.save(client, &file).await?;
        let written = match inside {
            _ if archive::is_packed(&file) => {
                let unpacked = archive::unpack(&file, &tree);
                unpacked.map_err(|error| {
                    Failure::because("unpack the output", &error).hint("--output saves the archive")
                })?;
                warn_of_gaps(&tree, path);

                if inside.is_some() { move_entries(&tree, path) } else { std::fs::rename(tree, path) }
            }
            Some(name) => std::fs::rename(file, path.join(name)),
            None => inherit_access(&file, path).and_then(|()| std::fs::rename(file, path)),
        };
        written.map_err(|error| cannot("write", path, &error))
    }

    /// For a caller that shows the progress itself.
    pub fn quiet(self) -> Self {
        Self { shows_progress: false, ..self }
    }

    /// Writes a temporary file next to `path`, and renames it when it is complete.
    pub async fn save(&self, client: &Client, path: &Path) -> Result<(), Failure> {
        let cannot = |error: &std::io::Error| Failure::new(Kind::Failed, format!("write {}: {error}", path.display()));
        if !is_replaceable(path) {
            let file = tokio::fs::OpenOptions::new().write(true).open(path).await;
            let mut file = file.map_err(|error| cannot(&error))?;
            return self.copy(client, &mut file).await;
        }
        // A link stays, and its target gets the output. A rename cannot move a file to another disk.
        let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let part = tempfile::Builder::new()
            .prefix(".ciro-")
            .permissions(std::fs::Permissions::from_mode(0o666))
            .tempfile_in(parent(&target));
        let (file, part) = part.map_err(|error| cannot(&error))?.into_parts();
        inherit_access(&part, &target).map_err(|error| cannot(&error))?;
        let mut file = tokio::fs::File::from_std(file);
        self.copy(client, &mut file).await?;
        file.sync_all().await.map_err(|error| cannot(&error))?;
        part.persist(target).map_err(|failed| cannot(&failed.error))
    }

    /// Copies the output to `to`, and checks its digest at the end.
    async fn copy(&self, client: &Client, to: &mut (impl AsyncWrite + Unpin)) -> Result<(), Failure> {
        let mut sink = Sink { to, hash: Hasher::default(), written: 0, size: self.size };
        match &self.inline {
            Some(bytes) => sink.write(bytes).await?,
            None => self.fetch(client, &mut sink).await?,
        }
        sink.to.flush().await.map_err(|error| cannot_write(&error))?;
        let found = sink.hash.digest().to_string();
        if found == self.sha256 {
            return Ok(());
        }
        let message = format!("the output has the digest {found}, but the worker signed {}", printable(&self.sha256));
        Err(Failure::new(Kind::Failed, message).hint("do not use it; try another node, or submit the job again"))
    }

    async fn fetch<W: AsyncWrite + Unpin>(&self, client: &Client, sink: &mut Sink<'_, W>) -> Result<(), Failure> {
        let bar = output::byte_progress(self.size, "fetching", self.shows_progress);
        let mut fruitless = 0;
        while sink.written < self.size {
            let before = sink.written;
            let broken = self.continue_download(client, sink, &bar).await?;
            fruitless = if sink.written > before { 0 } else { fruitless + 1 };
            if let Some(reason) = broken.filter(|_| fruitless >= EMPTY_ATTEMPTS_MAX) {
                bar.finish_and_clear();
                let message =
                    format!("the download was interrupted after {} of {} bytes: {reason}", sink.written, self.size);
                return Err(Failure::new(Kind::Unreachable, message).hint(
                    "a node interrupts the download if the output does not have the signed digest; see the node's log",
                ));
            }
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Continues the download with one response from one node. Returns the reason if it was interrupted.
    async fn continue_download<W: AsyncWrite + Unpin>(
        &self,
        client: &Client,
        sink: &mut Sink<'_, W>,
        bar: &indicatif::ProgressBar,
    ) -> Result<Option<String>, Failure> {
        let range = format!("bytes={}-", sink.written);
        let from_start = sink.written == 0;
        let headers = [("Range", range.as_str())];
        let mut response = client.open(&self.path, if from_start { &[] } else { &headers }).await?;
        if !from_start && response.status().as_u16() != 206 {
            return Err(Failure::new(Kind::Failed, "the node did not resume the interrupted download"));
        }
        loop {
            let reason = match tokio::time::timeout(IDLE, response.chunk()).await {
                Ok(Ok(Some(bytes))) => {
                    bar.inc(bytes.len() as u64);
                    sink.write(&bytes).await?;
                    continue;
                }
                Ok(Ok(None)) if sink.written == self.size => return Ok(None),
                Ok(Ok(None)) => "the answer was too short".to_owned(),
                Ok(Err(_)) => "the connection was lost".to_owned(),
                Err(_) => format!("no data for {} s", IDLE.as_secs()),
            };
            client.pass_over();
            return Ok(Some(reason));
        }
    }
}

/// The destination of the bytes, with their digest and number.
struct Sink<'a, W> {
    to: &'a mut W,
    hash: Hasher,
    written: u64,
    size: u64,
}

impl<W: AsyncWrite + Unpin> Sink<'_, W> {
    async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        if self.written + bytes.len() as u64 > self.size {
            return Err(Failure::new(Kind::Failed, format!("received more than {} bytes", self.size)));
        }
        self.hash.update(bytes);
        self.written += bytes.len() as u64;
        self.to.write_all(bytes).await.map_err(|error| cannot_write(&error))
    }
}

fn move_entries(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::read_dir(from)?
        .try_for_each(|entry| entry.and_then(|entry| std::fs::rename(entry.path(), to.join(entry.file_name()))))
}

fn cannot_write(error: &std::io::Error) -> Failure {
    let silent = error.kind() == std::io::ErrorKind::BrokenPipe;
    Failure { silent, ..Failure::new(Kind::Failed, format!("write output: {error}")) }
}

/// Whether a file may take the place of `path`. A pipe or device, such as /dev/null, must stay, and gets the bytes.
fn is_replaceable(path: &Path) -> bool {
    // Links such as /dev/stdout and /dev/fd/3 lead to a file if the output is redirected.
    let is_open_file = path.is_symlink() && (path.starts_with("/dev") || path.starts_with("/proc"));
    !is_open_file && std::fs::metadata(path).map_or(true, |known| known.is_file())
}

/// Gives `new` the mode and the owner of the file that it will replace, if there is one.
fn inherit_access(new: &Path, old: &Path) -> std::io::Result<()> {
    let Ok(about) = old.metadata() else { return Ok(()) };
    // Only root may change the user, and only a member the group.
    let _ = std::os::unix::fs::chown(new, None, Some(about.gid()));
    let _ = std::os::unix::fs::chown(new, Some(about.uid()), None);
    std::fs::set_permissions(new, std::fs::Permissions::from_mode(about.mode() & 0o777))
}

/// Warns if the unpacked result in `tree`, which is meant for `path`, is empty or not complete.
fn warn_of_gaps(tree: &Path, path: &Path) {
    let shown = path.display();
    if tree.read_dir().is_ok_and(|mut entries| entries.next().is_none()) {
        output::say(&format!(
            "warning: {shown} is empty: a container must write to /work/outputs, a command to {{outputs}}"
        ));
    }
    if let Ok(notice) = std::fs::File::open(tree.join(NOTICE)).and_then(|file| read_text(file, 32 << 10)) {
        output::say(&format!("warning: {shown} lacks these outputs:\n  {}", indented(&notice)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_but_never_a_pipe_or_a_device() {
        let dir = tempfile::tempdir().unwrap();
        let [file, new, pipe] = ["file", "new", "pipe"].map(|name| dir.path().join(name));
        std::fs::write(&file, "").unwrap();
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(is_replaceable(&file) && is_replaceable(&new));
        assert!(is_replaceable(Path::new("/dev/shm/no such file")));
        assert!(!is_replaceable(&pipe) && !is_replaceable(Path::new("/dev/null")));
        assert!(!is_replaceable(Path::new("/dev/stdout")), "a link to a file, if output is redirected");
    }
}
