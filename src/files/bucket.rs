//! A client for one S3 bucket. Only nodes have its credentials.
//!
//! An object is named `PREFIX/CLUSTER_ID/UUID`. No error has a URL, since each contains a signature.
//!
//! A key may have some rights and lack others. So an error stays until a request of the same [`Kind`] succeeds.

mod answer;
mod keys;
mod read_ahead;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::secret::Secret;
use ciro_base::{clock, egress};
use ciro_blobs::blob_store::{self, BlobStore};
use ciro_domain::files::{FileRef, Object};
use ciro_mesh::transfer_time;
use parking_lot::Mutex;
use reqwest::RequestBuilder;
use reqwest::header::{CONTENT_LENGTH, RANGE};
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use uuid::Uuid;

use self::answer::{Answer, RequestRefusal, exchange};
use self::keys::Keys;
use self::read_ahead::ReadAhead;
use super::Error;

/// How long a signed URL is valid. A request must begin in this time, by the server's clock.
const SIGNED_FOR: Duration = Duration::from_secs(900);

/// Time limits to connect, and for an answer besides the time of its bytes on the slowest link.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A server may be silent for minutes while it joins the parts of an upload.
const COMPLETION_LIMIT: Duration = Duration::from_secs(600);

/// Tries of one request. An overloaded server is tried for [`PATIENCE`], with pauses that double.
const TRIES: u32 = 3;
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(300);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Least size of a part of an upload, and their greatest number.
const PART_MIN: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;

#[derive(Clone, Debug)]
pub struct Options {
    pub endpoint: String,
    pub name: String,
    pub region: String,
    pub prefix: String,
    pub path_style: bool,
    pub access_key: String,
    pub secret_key: Secret,
    /// Has the credentials in place of the two keys, and is read for each request.
    pub credentials_file: Option<PathBuf>,
    /// Whether workers download from the bucket themselves.
    pub direct: bool,
}

pub(super) struct Bucket {
    http: reqwest::Client,
    bucket: rusty_s3::Bucket,
    keys: Keys,
    prefix: String,
    direct: bool,
    errors: Mutex<BTreeMap<Kind, String>>,
    warned_of_versions: Once,
    pub read_ahead: ReadAhead,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Write,
    Begin,
    Complete,
    Read,
    List,
    Delete,
}

impl Kind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Begin => "begin an upload",
            Self::Complete => "complete an upload",
            Self::Read => "read",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }
}

impl Bucket {
    pub fn new(options: &Options) -> io::Result<Self> {
        let Options { endpoint, name, region, prefix, path_style, access_key, secret_key, credentials_file, direct } =
            options.clone();
        let style = if path_style { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let bucket = rusty_s3::Bucket::new(endpoint.parse().map_err(io::Error::other)?, style, name, region);
        let builder =
            reqwest::Client::builder().connect_timeout(CONNECT_LIMIT).redirect(reqwest::redirect::Policy::none());
        Ok(Self {
            http: egress::operators_client(builder, |name| std::env::var_os(name)).map_err(io::Error::other)?,
            bucket: bucket.map_err(io::Error::other)?,
            keys: credentials_file
                .map_or_else(|| Ok(Keys::fixed(&access_key, secret_key.expose())), |file| Keys::of_file(&file))?,
            prefix: prefix.trim_matches('/').to_owned(),
            direct,
            errors: Mutex::default(),
            warned_of_versions: Once::new(),
            read_ahead: ReadAhead::default(),
        })
    }

    /// Why the last request of some kind failed.
    pub fn error(&self) -> Option<String> {
        self.errors.lock().values().next().cloned()
    }

    /// Makes one request of each kind, for an object of its own.
    pub async fn test(&self, cluster_id: u64) -> Result<(), Error> {
        let object = Object { cluster_id, uuid: clock::uuid().into_bytes() };
        self.put_in_parts(object, 1, |_, _| async { Ok(Bytes::from_static(b"1")) }).await?;
        let (read, listed) = (self.read(object, 0, 1).await, self.list_below(&self.name(object)).await);
        self.delete(object).await?;
        if matches!(read, Err(Error::Lost(_))) {
            return Err(self.note_error(Kind::Read, "it does not return a new object"));
        } else if listed?.is_empty() {
            return Err(
                self.note_error(Kind::List, "a new object is missing: files.s3_endpoint must not name the bucket")
            );
        }
        read.map(drop)
    }

    /// A URL for a worker, if direct downloads are on.
    pub fn link(&self, object: Object) -> Option<String> {
        self.direct
            .then(|| self.bucket.get_object(Some(&self.keys.current()), &self.name(object)).sign(SIGNED_FOR).into())
    }

    pub async fn read(&self, object: Object, offset: u64, length: u32) -> Result<Bytes, Error> {
        let (name, range) = (self.name(object), format!("bytes={offset}-{}", offset + u64::from(length) - 1));
        let get = |keys: &Credentials| self.http.get(self.bucket.get_object(Some(keys), &name).sign(SIGNED_FOR));
        let answer = self.send(Kind::Read, None, |keys| get(keys).header(RANGE, &range)).await?;
        let is_whole = answer.status.is_success() && answer.body.len() == length as usize;
        if is_whole { Ok(answer.body) } else { Err(Error::Lost("the bucket")) }
    }

    /// Uploads a file of `blobs`, a part at a time.
    pub async fn put(&self, object: Object, blobs: &BlobStore, file: FileRef) -> Result<(), Error> {
        let (name, _pin) = (self.name(object), blobs.pin(&file.sha256));
        let read = |offset, length| async move {
            blobs.read(&file.sha256, offset, length).await.map_err(|error| unavailable(&error))
        };
        match u32::try_from(file.size).ok().filter(|_| file.size <= PART_MIN) {
            Some(size) => self
                .write(read(0, size).await?, |keys| self.bucket.put_object(Some(keys), &name).sign(SIGNED_FOR))
                .await
                .map(drop),
            None => self.put_in_parts(object, file.size, read).await,
        }
    }

    async fn put_in_parts<F>(&self, object: Object, size: u64, read: impl Fn(u64, u32) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<Bytes, Error>>,
    {
        let name = &self.name(object);
        let begin =
            |keys: &Credentials| self.http.post(self.bucket.create_multipart_upload(Some(keys), name).sign(SIGNED_FOR));
        let id = self.send(Kind::Begin, Some(Bytes::new()), begin).await?.elements("UploadId").pop();
        let id = &id.ok_or_else(|| self.note_error(Kind::Begin, "its answer has no id"))?;
        let uploaded = async {
            let mut etags = Vec::new();
            for (number, (offset, length)) in
                (1..).zip(blob_store::parts(0..size, PART_MIN.max(size.div_ceil(PARTS_MAX))))
            {
                let url = |keys: &Credentials| self.bucket.upload_part(Some(keys), name, number, id).sign(SIGNED_FOR);
                etags.push(self.write(read(offset, length).await?, url).await?);
            }
            // The upload is also unknown if it was completed, and only the answer was lost.
            if !self.complete(name, id, &etags).await?.status.is_success() {
                self.read(object, size - 1, 1).await.map_err(|_| unavailable(&"it has lost an upload"))?;
            }
            Ok(())
        };
        let uploaded = uploaded.await;
        if uploaded.is_err() {
            let url = self.bucket.abort_multipart_upload(Some(&self.keys.current()), name, id).sign(SIGNED_FOR);
            // If this fails too, the parts stay until a lifecycle rule of the bucket removes them.
            let _ = self.http.delete(url).timeout(ANSWER_LIMIT).send().await;
        }
        uploaded
    }

    /// Writes an object or a part, and returns its ETag.
    async fn write(&self, bytes: Bytes, url: impl Fn(&Credentials) -> reqwest::Url) -> Result<String, Error> {
        let answer = self.send(Kind::Write, Some(bytes), |keys| self.http.put(url(keys))).await?;
        if !answer.status.is_success() {
            return Err(unavailable(&"it has lost an upload"));
        }
        Ok(answer.header("etag").unwrap_or_default().to_owned())
    }

    async fn complete(&self, name: &str, id: &str, etags: &[String]) -> Result<Answer, Error> {
        let body = self.bucket.complete_multipart_upload(None, name, id, etags.iter().map(String::as_str)).body();
        let body = body.map_err(|error| unavailable(&error))?;
        let url = |keys: &Credentials| {
            self.bucket.complete_multipart_upload(Some(keys), name, id, std::iter::empty::<&str>()).sign(SIGNED_FOR)
        };
        self.send(Kind::Complete, Some(body.into()), |keys| self.http.post(url(keys))).await
    }

    pub async fn delete(&self, object: Object) -> Result<(), Error> {
        let url = |keys: &Credentials| self.bucket.delete_object(Some(keys), &self.name(object)).sign(SIGNED_FOR);
        let answer = self.send(Kind::Delete, None, |keys| self.http.delete(url(keys))).await?;
        if answer.header("x-amz-delete-marker") == Some("true") {
            self.warned_of_versions.call_once(|| {
                tracing::warn!("the bucket keeps deleted files as old versions: give it a rule that expires them");
            });
        }
        Ok(())
    }

    /// The objects that a cluster has written.
    pub async fn list(&self, cluster_id: u64) -> Result<Vec<Object>, Error> {
        let uuids = self.list_below(&self.directory(cluster_id)).await?;
        Ok(uuids.into_iter().map(|uuid| Object { cluster_id, uuid: uuid.into_bytes() }).collect())
    }

    async fn list_below(&self, prefix: &str) -> Result<Vec<Uuid>, Error> {
        let (mut uuids, mut token) = (Vec::new(), None::<String>);
        loop {
            let list = |keys: &Credentials| {
                let mut action = self.bucket.list_objects_v2(Some(keys));
                action.with_prefix(prefix);
                token.iter().for_each(|token| action.with_continuation_token(token.as_str()));
                self.http.get(action.sign(SIGNED_FOR))
            };
            let page = self.send(Kind::List, None, list).await?;
            // Servers encode the prefix in different ways.
            let uuid =
                |key: &String| key.get(key.len().checked_sub(uuid::fmt::Hyphenated::LENGTH)?..)?.parse::<Uuid>().ok();
            uuids.extend(page.elements("Key").iter().filter(|_| page.status.is_success()).filter_map(uuid));
            token = page.elements("NextContinuationToken").pop().filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(uuids);
            }
        }
    }

    fn directory(&self, cluster_id: u64) -> String {
        format!("{}/{cluster_id:016x}/", self.prefix).trim_start_matches('/').to_owned()
    }

    fn name(&self, object: Object) -> String {
        format!("{}{}", self.directory(object.cluster_id), Uuid::from_bytes(object.uuid))
    }

    /// Sends a request, which is signed anew for each try.
    async fn send(
        &self,
        kind: Kind,
        body: Option<Bytes>,
        sign: impl Fn(&Credentials) -> RequestBuilder,
    ) -> Result<Answer, Error> {
        let silence = if kind == Kind::Complete { COMPLETION_LIMIT } else { ANSWER_LIMIT };
        let first = silence + transfer_time(body.as_ref().map_or(0, Bytes::len));
        let (mut pause, mut waited, mut tries) = (PAUSE_MIN, Duration::ZERO, 0);
        loop {
            // Google and AWS refuse an empty body without its length, which the HTTP library leaves out.
            let add =
                |request: RequestBuilder, body: &Bytes| request.header(CONTENT_LENGTH, body.len()).body(body.clone());
            let request = body.iter().fold(sign(&self.keys.current()), add);
            let RequestRefusal { why, busy_for } = match exchange(request, first, silence).await {
                Ok(answer) => {
                    self.errors.lock().retain(|other, _| *other != kind || !answer.status.is_success());
                    return Ok(answer);
                }
                Err(refusal) => refusal,
            };
            let wait = pause.mul_f64(rand::random_range(0.5..1.0)).max(busy_for.unwrap_or_default());
            // An overloaded server also breaks connections, so only such failures in a row count.
            tries = if busy_for.is_some() { 0 } else { tries + 1 };
            (waited, pause) = (waited + wait, PAUSE_MAX.min(pause * 2));
            if tries == TRIES || waited > PATIENCE {
                return Err(self.note_error(kind, &why));
            }
            tokio::time::sleep(wait).await;
        }
    }

    fn note_error(&self, kind: Kind, why: &str) -> Error {
        let error = unavailable(&format!("{}: {why}", kind.as_str()));
        if self.errors.lock().insert(kind, error.to_string()).is_none() {
            tracing::warn!(%error, "files cannot be stored or read: check the bucket and the keys files.s3_*");
        }
        error
    }
}

fn unavailable(why: &dyn std::fmt::Display) -> Error {
    Error::Unavailable(format!("the bucket cannot be used: {why}"))
}
