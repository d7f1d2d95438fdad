//! Fetches inputs that are given by reference.
//!
//! A client names a URI, a digest and a size. The worker fetches the bytes before the job runs, and runs it only if
//! digest and size match. Inputs are cached in a [`BlobStore`]: if an input came from the same URI earlier in this
//! process and is still there, it is verified and used again. Knowing a digest is not enough to use another client's
//! input.
//!
//! A client's URI decides where this machine connects to. So each scheme is off until the operator enables it. Private
//! addresses are refused, after DNS resolution and for every redirect. Files must lie below the operator's roots after
//! links are resolved. Bytes, times and redirects are bounded.
//!
//! Failures that the reference can cause (`input_not_found`, `input_refused`, `input_mismatch`, `input_unreachable`,
//! `input_forbidden`) do not count against the worker.

mod file;
mod http;
mod overload;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_base::egress::Authority;
use ciro_base::tasks::Tasks;
use ciro_base::{clock, hash};
use ciro_domain::Digest;
use ciro_domain::files::FileRef;
use parking_lot::{Mutex, MutexGuard};
use reqwest::Url;
use tracing::{debug, info};

use self::progress::Progress;
use crate::executor::{Attempt, Failure, Reference};
use ciro_blobs::blob_store::{self, BlobStore, BlobWriter, Pin};

/// Most URIs that are remembered. Inputs from others are fetched again.
const ORIGINS_MAX: usize = 1_024;

/// Largest fetched input for job types that need it in memory, in bytes.
pub const LOADED_MAX: u64 = 16 << 20;

const CHUNK: usize = 64 * 1024;

/// The operator's rules for fetching inputs.
#[derive(Clone, Debug)]
pub struct Policy {
    /// A subset of [`crate::settings::transfer_settings::SCHEMES`].
    pub schemes: Vec<String>,
    /// Directories below which `file:` URIs must lie, as real paths.
    pub roots: Vec<PathBuf>,
    /// The same directories as configured, possibly with links. URIs may use these paths too.
    pub roots_named: Vec<PathBuf>,
    /// Whether loopback, link-local and private addresses are allowed.
    pub allow_private: bool,
    /// Certificate authorities that are trusted in addition to the public ones.
    pub authorities: Vec<Authority>,
    pub max_bytes: u64,
    /// Longest time to connect.
    pub connect: Duration,
    /// Longest time without new data.
    pub idle: Duration,
    /// Longest time without [progress], and for reading a local file.
    pub total: Duration,
}

impl Policy {
    /// Whether a path looks like one below a root. Its real path is checked after it was opened.
    fn names_a_root(&self, path: &Path) -> bool {
        let climbs = path.components().any(|part| part == Component::ParentDir);
        !climbs && self.roots.iter().chain(&self.roots_named).any(|root| path.starts_with(root))
    }

    fn allows(&self, url: &Url) -> Result<(), Failure> {
        if self.schemes.iter().any(|scheme| scheme == url.scheme()) {
            return Ok(());
        }
        Err(forbidden(format!("this worker does not support {} references", url.scheme())))
    }
}

#[derive(Debug)]
pub struct Inputs {
    policy: Policy,
    blobs: BlobStore,
    http: reqwest::Client,
    /// Pairs of the URI's digest and the input's digest, oldest first.
    origins: Mutex<VecDeque<(Digest, Digest)>>,
}

impl Inputs {
    /// # Errors
    ///
    /// The HTTP client cannot be created.
    pub fn new(policy: Policy, blobs: BlobStore) -> Result<Self, reqwest::Error> {
        let http = http::client(&policy).build()?;
        Ok(Self { policy, blobs, http, origins: Mutex::default() })
    }

    /// Fetches the input of an attempt. The time counts towards its timeout.
    ///
    /// # Errors
    ///
    /// Why the attempt fails.
    pub async fn bring(&self, reference: &Reference, work: &mut Attempt) -> Result<Pin, Failure> {
        let started = clock::instant();
        let limit = work.timeout;
        let late = |_| unreachable(format!("the input was not downloaded within {} s", limit.as_secs_f32()));
        let fetched = self.fetch(reference, work.input_sha256, Some(started + limit));
        let pin = tokio::time::timeout(limit, fetched).await.map_err(late)??;
        let size = tokio::fs::metadata(pin.path()).await.map_or(reference.size, |about| about.len());
        info!(job = %work.key.0, bytes = size, took_ms = started.elapsed().as_millis(), "input downloaded");
        work.timeout = work.timeout.saturating_sub(started.elapsed());
        if work.timeout < limit / 2 {
            let (took, all) = (started.elapsed().as_secs(), limit.as_secs());
            work.tell(&format!(
                "downloading the input and waiting for its server took {took} s of the timeout of {all} s"
            ));
        }
        Ok(pin)
    }

    /// Fetches a shared file, within the same rules.
    pub(crate) async fn bring_shared(&self, uri: &str, file: FileRef) -> Result<Pin, Failure> {
        let reference = Reference { uri: uri.to_owned(), size: file.size };
        self.fetch(&reference, Some(file.sha256), None).await
    }

    async fn fetch(&self, reference: &Reference, wanted: Option<Digest>, end: Option<Instant>) -> Result<Pin, Failure> {
        let wanted = wanted.ok_or_else(|| Failure::permanent("input_refused", "the reference has no digest"))?;
        if reference.size > self.policy.max_bytes {
            let detail = format!(
                "the input has {} bytes, this worker downloads at most {}",
                reference.size, self.policy.max_bytes
            );
            return Err(Failure::retryable("input_too_large", detail));
        }
        let url = Url::parse(&reference.uri).map_err(|error| refused(format!("not a URI: {error}")))?;
        self.policy.allows(&url)?;
        let origin = (Digest::of(reference.uri.as_bytes()), wanted);
        let size = stated_size(reference, wanted);
        if let Some(pin) = self.cached(origin, size).await {
            debug!(sha256 = %wanted, "input found in the cache");
            return Ok(pin);
        }
        let mut sink = Sink { draft: self.blobs.draft().await.map_err(trouble)?, size, most: self.policy.max_bytes };
        match url.scheme() {
            "file" => {
                let late = |_| unreachable(format!("the file was not read within {} s", self.policy.total.as_secs()));
                tokio::time::timeout(self.policy.total, file::read(&self.policy, &url, &mut sink))
                    .await
                    .map_err(late)??;
            }
            _ => http::read(Progress::new(&self.policy, end), &self.http, url, &mut sink).await?,
        }
        let pin = keep(&self.blobs, sink.whole()?, &wanted).await?;
        self.note(origin);
        Ok(pin)
    }

    pub(crate) fn cache(&self) -> &BlobStore {
        &self.blobs
    }

    /// Downloads a stored file from a URL that a coordinator gave. Only the rule about private addresses applies.
    pub(crate) async fn fetch_link(&self, url: Url, file: FileRef) -> Result<Pin, Failure> {
        let policy = Policy { schemes: vec!["http".to_owned(), "https".to_owned()], ..self.policy.clone() };
        let mut sink =
            Sink { draft: self.blobs.draft().await.map_err(trouble)?, size: Some(file.size), most: file.size };
        // The nodes can send the file too, so an overloaded bucket gets little time.
        let progress = Progress::new(&policy, Some(clock::instant() + policy.idle));
        http::read(progress, &self.http, url, &mut sink).await?;
        keep(&self.blobs, sink.whole()?, &file.sha256).await
    }

    /// The cached input from this URI, if it still exists and matches size and digest.
    async fn cached(&self, origin: (Digest, Digest), size: Option<u64>) -> Option<Pin> {
        if !self.origins().contains(&origin) {
            return None;
        }
        let (_, wanted) = origin;
        let pin = self.blobs.pin(&wanted)?;
        let sized = size.is_none_or(|size| self.blobs.size(&wanted) == Some(size));
        if sized && digest_of(&pin).await.is_ok_and(|digest| digest == wanted) {
            return Some(pin);
        }
        drop(pin);
        self.blobs.discard(&wanted);
        None
    }

    fn note(&self, origin: (Digest, Digest)) {
        let mut origins = self.origins();
        origins.retain(|known| *known != origin);
        if origins.len() >= ORIGINS_MAX {
            origins.pop_front();
        }
        origins.push_back(origin);
    }

    fn origins(&self) -> MutexGuard<'_, VecDeque<(Digest, Digest)>> {
        self.origins.lock()
    }
}

/// Refuses an input that is too large for [`load`], before it is fetched.
///
/// # Errors
///
/// The input is too large.
pub fn check_loadable(size: u64) -> Result<(), Failure> {
    if size <= LOADED_MAX {
        return Ok(());
    }
    let detail = format!("the input has {size} bytes, this job type accepts at most {LOADED_MAX} by reference");
    Err(Failure::retryable("input_too_large", detail))
}

/// The stated size of an input; `None` if it is unknown. References that come from the chain have size 0, which is true
/// for the empty input only.
fn stated_size(reference: &Reference, wanted: Digest) -> Option<u64> {
    (reference.size > 0 || wanted == Digest::of(b"")).then_some(reference.size)
}

/// Reads a fetched input into memory.
///
/// # Errors
///
/// It cannot be read, or is too large and had no stated size.
pub async fn load(pin: &Pin) -> Result<Bytes, Failure> {
    let of_worker = |error: std::io::Error| Failure::of_worker("workspace", format!("read input: {error}"));
    check_loadable(tokio::fs::metadata(pin.path()).await.map_err(of_worker)?.len())?;
    tokio::fs::read(pin.path()).await.map(Bytes::from).map_err(of_worker)
}

async fn digest_of(pin: &Pin) -> std::io::Result<Digest> {
    let path = pin.path();
    let hashed = Tasks::new().spawn_blocking(move || hash::of_reader(std::fs::File::open(path)?)).await?;
    Ok(hashed?.sha256)
}

/// Receives the bytes of an input and enforces its size.
struct Sink {
    draft: BlobWriter,
    /// The stated size; `None` if it is unknown.
    size: Option<u64>,
    /// The worker's limit for fetched inputs, in bytes.
    most: u64,
}

impl Sink {
    /// Checks the length that the source reports, before any data is read.
    fn expect(&self, whose: &str, length: u64) -> Result<(), Failure> {
        match self.size {
            Some(size) if size != length => {
                Err(mismatch(format!("{whose} has {length} bytes, but the reference says {size}")))
            }
            None if length > self.most => Err(self.too_large()),
            _ => Ok(()),
        }
    }

    fn too_large(&self) -> Failure {
        Failure::retryable(
            "input_too_large",
            format!("the input is too large: this worker downloads at most {} bytes", self.most),
        )
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let size = self.draft.size() + bytes.len() as u64;
        match self.size {
            Some(told) if size > told => {
                return Err(mismatch(format!("received more than {told} bytes, the size in the reference")));
            }
            None if size > self.most => return Err(self.too_large()),
            _ => {}
        }
        self.draft.write(bytes).await.map_err(trouble)
    }

    fn whole(self) -> Result<BlobWriter, Failure> {
        let size = self.draft.size();
        match self.size.filter(|told| *told != size) {
            Some(told) => Err(mismatch(format!("received {size} bytes, but the reference says {told}"))),
            None => Ok(self.draft),
        }
    }
}

/// The source has no such input. Other workers would not find it either.
pub(crate) fn not_found(detail: impl Into<String>) -> Failure {
    Failure::permanent("input_not_found", detail)
}

/// The source denies access, or the reference is invalid.
fn refused(detail: impl Into<String>) -> Failure {
    Failure::permanent("input_refused", detail)
}

/// The data does not match the reference. Another worker may get the right data.
pub(crate) fn mismatch(detail: impl Into<String>) -> Failure {
    Failure::retryable("input_mismatch", detail)
}

/// The source cannot be reached now, or not from this worker.
pub(crate) fn unreachable(detail: impl Into<String>) -> Failure {
    Failure::retryable("input_unreachable", detail)
}

/// This worker's operator does not allow it.
fn forbidden(detail: impl Into<String>) -> Failure {
    Failure::retryable("input_forbidden", detail)
}

/// Puts a download into a store, if it has the wanted digest.
pub(crate) async fn keep(blobs: &BlobStore, mut draft: BlobWriter, wanted: &Digest) -> Result<Pin, Failure> {
    let digest = draft.digest().await.map_err(trouble)?;
    if digest != *wanted {
        return Err(mismatch(format!("the input has the digest {digest}, but the reference says {wanted}")));
    }
    draft.keep().await.map_err(trouble)?;
    let removed = || Failure::retryable("input_no_room", "the input was removed from the full cache at once");
    blobs.pin(wanted).ok_or_else(removed)
}

pub(crate) fn trouble(error: blob_store::Error) -> Failure {
    match error {
        blob_store::Error::Full(_) => Failure::retryable("input_no_room", error.to_string()),
        blob_store::Error::File(_) => Failure::of_worker("workspace", format!("store input: {error}")),
    }
}
