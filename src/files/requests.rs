//! Answers the requests of members and workers about files.
//!
//! A worker gets only the files of runs that it holds, and secrets only while the cluster is closed.

use bytes::Bytes;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_base::wire::proto::mesh::v1::{FetchRange, FetchReply, FileReply, FileRequest};
use ciro_blobs::blob_store::Missing;
use ciro_domain::files::{File, FileKey, Kind, Place};
use ciro_domain::{Digest, PeerId, State, WorkerId};
use ciro_mesh::fetch::PART_MAX;

use super::{Error, Files};

const GONE: &str = "gone";
const FAILED: &str = "failed";

impl Files {
    /// `None` if the request is malformed.
    pub async fn serve(&self, peer: PeerId, request: Bytes) -> Option<Bytes> {
        let is_member = self.0.mesh.members().contains(&peer);
        let reply = match wire::decode::<FileRequest>(request)?.body? {
            Body::Read(range) => return self.serve_read(peer, is_member, &range).await.as_ref().map(wire::encode),
            Body::Link(sha256) => {
                FileReply { url: self.link(peer, wire::digest(&sha256)?).await, ..Default::default() }
            }
            Body::Copy(file) if is_member => self.answer_copy(peer, wire::file_from_proto(&file)?).await,
            Body::CheckCopies(_) if is_member => {
                self.0.repair.wake();
                FileReply { complete_through: self.0.repair.complete_through(), ..Default::default() }
            }
            // This node may not know a new member yet.
            Body::Copy(_) | Body::CheckCopies(_) => FileReply { code: FAILED.to_owned(), ..Default::default() },
        };
        Some(wire::encode(&reply))
    }

    async fn serve_read(&self, peer: PeerId, is_member: bool, range: &FetchRange) -> Option<FetchReply> {
        let sha256 = wire::digest(&range.sha256).filter(|_| range.length <= PART_MAX)?;
        let read = match is_member {
            true => self.read_own(sha256, range.offset, range.length).await.map_err(|missing| match missing {
                Missing::File(_) => FAILED,
                _ => GONE,
            }),
            false => self.read_for_worker(peer, sha256, range).await,
        };
        Some(match read {
            Ok(data) => FetchReply { data, ..FetchReply::default() },
            Err(code) => FetchReply { code: code.to_owned(), ..FetchReply::default() },
        })
    }

    async fn read_for_worker(
        &self,
        worker: WorkerId,
        sha256: Digest,
        range: &FetchRange,
    ) -> Result<Bytes, &'static str> {
        let file = self.file_of_run(worker, sha256).await?;
        if range.length == 0 || range.offset.saturating_add(range.length.into()) > file.size {
            return Err("range");
        }
        let read = self.read_part(sha256, file, range.offset, range.length).await;
        read.map_err(|error| if matches!(error, Error::Lost(_)) { GONE } else { FAILED })
    }

    /// An address at which the worker can download the file from the bucket. Empty if there is none.
    async fn link(&self, worker: WorkerId, sha256: Digest) -> String {
        match (&self.0.bucket, self.file_of_run(worker, sha256).await) {
            (Some(bucket), Ok(File { place: Place::Bucket(object), .. })) => bucket.link(object).unwrap_or_default(),
            _ => String::new(),
        }
    }

    /// The assignment may have reached the worker before this node.
    async fn file_of_run(&self, worker: WorkerId, sha256: Digest) -> Result<File, &'static str> {
        let find = || self.0.client.read(|state| file_of_run(state, worker, sha256));
        if let Some(file) = find() {
            return Ok(file);
        }
        let is_registered = self.0.client.read(|state| state.worker(worker).is_some());
        if !is_registered || self.catch_up().await.is_err() {
            return Err(FAILED);
        }
        find().ok_or(GONE)
    }
}

fn file_of_run(state: &State, worker: WorkerId, sha256: Digest) -> Option<File> {
    let mut jobs = state.jobs_of(worker)?.iter().filter_map(|id| state.job(*id));
    let job = jobs.find(|job| job.spec.input_files().any(|file| file.sha256 == sha256))?;
    let file = state.files().get(&FileKey::of(job.source, sha256))?;
    let access = state.access();
    (access.admits(worker) && (file.kind != Kind::Secrets || access.is_closed())).then_some(file)
}
