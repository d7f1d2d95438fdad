//! A client for one S3 bucket. Only nodes have its credentials.
//!
//! An object is named `PREFIX/CLUSTER_ID/UUID`. No error has a URL, since each contains a signature.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::egress;
use ciro_base::secret::Secret;
use ciro_blobs::blob_store::{self, BlobStore};
use ciro_domain::files::{FileRef, Object};
use ciro_mesh::transfer_time;
use parking_lot::Mutex;
use reqwest::header::{ETAG, RANGE};
use reqwest::{RequestBuilder, StatusCode};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use uuid::Uuid;

use super::Error;

/// How long a signed URL is valid. A request must begin in this time, by the server's clock.
const SIGNED_FOR: Duration = Duration::from_secs(900);

/// Time limits to connect, and for an answer besides the time of its bytes on the slowest link.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// Tries of one request.
const TRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(300);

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
    /// Whether workers download from the bucket themselves.
    pub direct: bool,
}

pub(super) struct Bucket {
    http: reqwest::Client,
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
    prefix: String,
    direct: bool,
    error: Mutex<Option<String>>,
}

struct Answer {
    status: StatusCode,
    etag: String,
    body: Bytes,
}

impl Bucket {
    pub fn new(options: &Options) -> io::Result<Self> {
        let Options { endpoint, name, region, prefix, path_style, access_key, secret_key, direct } = options.clone();
        let style = if path_style { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let bucket = rusty_s3::Bucket::new(endpoint.parse().map_err(io::Error::other)?, style, name, region);
        let builder =
            reqwest::Client::builder().connect_timeout(CONNECT_LIMIT).redirect(reqwest::redirect::Policy::none());
        Ok(Self {
            http: egress::operators_client(builder, |name| std::env::var_os(name)).map_err(io::Error::other)?,
            bucket: bucket.map_err(io::Error::other)?,
            credentials: Credentials::new(access_key, secret_key.expose()),
            prefix: prefix.trim_matches('/').to_owned(),
            direct,
            error: Mutex::default(),
        })
    }

    /// Why the last request failed.
    pub fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// A URL for a worker, if direct downloads are on.
    pub fn link(&self, object: Object) -> Option<String> {
        self.direct.then(|| self.bucket.get_object(Some(&self.credentials), &self.name(object)).sign(SIGNED_FOR).into())
    }

    pub async fn read(&self, object: Object, offset: u64, length: u32) -> Result<Bytes, Error> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.name(object)).sign(SIGNED_FOR);
        let range = format!("bytes={offset}-{}", offset + u64::from(length) - 1);
        let answer = self.send(self.http.get(url).header(RANGE, range), length as usize).await?;
        let is_whole = answer.status.is_success() && answer.body.len() == length as usize;
        if is_whole { Ok(answer.body) } else { Err(Error::Lost("the bucket")) }
    }

    /// Uploads a file of `blobs`, a part at a time.
    pub async fn put(&self, object: Object, blobs: &BlobStore, file: FileRef) -> Result<(), Error> {
        let (name, credentials) = (self.name(object), Some(&self.credentials));
        let _pin = blobs.pin(&file.sha256);
        let put = async |url, offset, length: u32| {
            let bytes = blobs.read(&file.sha256, offset, length).await.map_err(|error| unavailable(&error))?;
            Ok::<_, Error>(self.send(self.http.put(url).body(bytes), length as usize).await?.etag)
        };
        if let Some(size) = u32::try_from(file.size).ok().filter(|_| file.size <= PART_MIN) {
            return put(self.bucket.put_object(credentials, &name).sign(SIGNED_FOR), 0, size).await.map(drop);
        }
        let url = self.bucket.create_multipart_upload(credentials, &name).sign(SIGNED_FOR);
        let created = self.send(self.http.post(url).body(""), 0).await?.body;
        let id = upload_id(&created).ok_or_else(|| unavailable(&"it begins no upload in parts"))?;
        let uploaded = async {
            let mut etags = Vec::new();
            let parts = blob_store::parts(0..file.size, PART_MIN.max(file.size.div_ceil(PARTS_MAX)));
            for (number, (offset, length)) in (1..).zip(parts) {
                let url = self.bucket.upload_part(credentials, &name, number, id).sign(SIGNED_FOR);
                etags.push(put(url, offset, length).await?);
            }
            let (url, body) = self.completion(&name, id, &etags);
            self.send(self.http.post(url).body(body), 0).await
        };
        let uploaded = uploaded.await;
        if uploaded.is_err() {
            let url = self.bucket.abort_multipart_upload(credentials, &name, id).sign(SIGNED_FOR);
            // If this fails too, the parts stay until a lifecycle rule of the bucket removes them.
            let _ = self.http.delete(url).timeout(ANSWER_LIMIT).send().await;
        }
        uploaded.map(drop)
    }

    fn completion(&self, name: &str, id: &str, etags: &[String]) -> (reqwest::Url, String) {
        let action =
            self.bucket.complete_multipart_upload(Some(&self.credentials), name, id, etags.iter().map(String::as_str));
        (action.sign(SIGNED_FOR), action.body())
    }

    pub async fn delete(&self, object: Object) -> Result<(), Error> {
        let url = self.bucket.delete_object(Some(&self.credentials), &self.name(object)).sign(SIGNED_FOR);
        self.send(self.http.delete(url), 0).await.map(drop)
    }

    /// The objects that a cluster has written.
    pub async fn list(&self, cluster_id: u64) -> Result<Vec<Object>, Error> {
        let (directory, mut objects, mut token) = (self.directory(cluster_id), Vec::new(), None);
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(directory.as_str());
            token.into_iter().for_each(|token: String| action.with_continuation_token(token));
            let answer = self.send(self.http.get(action.sign(SIGNED_FOR)), 1 << 20).await?;
            if !answer.status.is_success() {
                return Ok(objects);
            }
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&answer.body));
            let page = page.map_err(|error| unavailable(&error))?;
            let uuids = page.contents.iter().filter_map(|entry| entry.key.strip_prefix(&directory)?.parse().ok());
            objects.extend(uuids.map(|uuid: Uuid| Object { cluster_id, uuid: uuid.into_bytes() }));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(objects);
            }
        }
    }

    fn directory(&self, cluster_id: u64) -> String {
        format!("{}/{cluster_id:016x}/", self.prefix).trim_start_matches('/').to_owned()
    }

    fn name(&self, object: Object) -> String {
        format!("{}{}", self.directory(object.cluster_id), Uuid::from_bytes(object.uuid))
    }

    /// Sends a request that moves about `bytes`. A missing object is an answer, and no failure of the bucket.
    async fn send(&self, request: RequestBuilder, bytes: usize) -> Result<Answer, Error> {
        let request = request.timeout(ANSWER_LIMIT + transfer_time(bytes));
        let mut why = String::new();
        for tried in 0..TRIES {
            tokio::time::sleep(RETRY_DELAY * tried).await;
            let Some(request) = request.try_clone() else { break };
            match exchange(request).await {
                Ok(answer) => {
                    *self.error.lock() = None;
                    return Ok(answer);
                }
                Err(failure) => why = failure,
            }
        }
        let error = unavailable(&why);
        if self.error.lock().replace(error.to_string()).is_none() {
            tracing::warn!(%error, "files can not be stored or read: check the bucket and the keys files.s3_*");
        }
        Err(error)
    }
}

async fn exchange(request: RequestBuilder) -> Result<Answer, String> {
    let failed = |error: reqwest::Error| egress::innermost(&error.without_url());
    let response = request.send().await.map_err(failed)?;
    let (status, etag) = (response.status(), response.headers().get(ETAG).and_then(|etag| etag.to_str().ok()));
    let etag = etag.unwrap_or_default().to_owned();
    let body = response.bytes().await.map_err(failed)?;
    // The end of an upload in parts reports its failure with status 200.
    let code = Some(&body).filter(|_| status != StatusCode::PARTIAL_CONTENT).and_then(|body| error_code(body));
    match code.as_deref() {
        None if status.is_success() => Ok(Answer { status, etag, body }),
        Some("NoSuchKey" | "InvalidRange") if !status.is_success() => Ok(Answer { status, etag, body }),
        code => Err(format!("it answers {status} {}", code.unwrap_or_default())),
    }
}

/// The library's parser requires the root element of AWS, which other servers name differently.
fn upload_id(body: &[u8]) -> Option<&str> {
    Some(std::str::from_utf8(body).ok()?.split_once("<UploadId>")?.1.split_once('<')?.0)
}

fn error_code(body: &[u8]) -> Option<String> {
    let (_, error) = std::str::from_utf8(body).ok()?.split_once("<Error")?;
    let code = error.split_once("<Code>")?.1.chars().take_while(char::is_ascii_alphanumeric);
    Some(code.take(64).collect())
}

fn unavailable(why: &dyn std::fmt::Display) -> Error {
    Error::Unavailable(format!("the bucket can not be used: {why}"))
}
