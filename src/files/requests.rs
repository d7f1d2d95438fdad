//! Answers the requests of members and workers about files.
//!
//! A worker gets only the files of attempts that it holds, and only while their jobs allow it. A node below the floor
//! serves no worker.

use std::time::Duration;

use bytes::Bytes;
use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_base::wire::proto::mesh::v1::{FetchRange, FetchReply, FileReply, FileRequest, VerifyCopy};
use ciro_base::{clock, wire};
use ciro_blobs::blob_store::{Condition, Missing};
use ciro_domain::files::{File, FileKey, FileRef, Place};
use ciro_domain::trust::check::CheckOf;
use ciro_domain::{Digest, JobId, PeerId, State, WorkerId};
use ciro_mesh::fetch::{PART_MAX, SENDING};
use tokio::time::timeout;

use super::copies::{ANSWER_AFTER, COPYING};
use super::copy_order::LARGE_BYTES;
use super::{Error, Files};

const GONE: &str = "gone";
const FAILED: &str = "failed";

/// How long the uplink counts as used after a part was sent. It only makes workers prefer an equally near node.
const SENDING_FOR: Duration = Duration::from_secs(1);

impl Files {
    /// `None` if the request is malformed.
    pub async fn serve(&self, peer: PeerId, request: Bytes) -> Option<Bytes> {
        let is_member = self.0.mesh.members().contains(&peer);
        let reply = match wire::decode::<FileRequest>(request)?.body? {
            Body::Read(range) => return self.serve_read(peer, is_member, &range).await.as_ref().map(wire::encode),
            _ if !is_member && self.is_below_floor() => FileReply { code: FAILED.to_owned(), ..Default::default() },
            Body::Link(sha256) => self.answer_link(peer, wire::digest(&sha256)?).await,
            Body::Save(save) => self.answer_save(peer, &save).await?,
            Body::Copy(file) if is_member => self.answer_copy(peer, wire::file_from_proto(&file)?).await,
            Body::CheckCopies(question) if is_member => self.answer_check(&question),
            Body::Verify(VerifyCopy { file, begin }) if is_member => {
                let code = self.verify_own(wire::file_from_proto(&file?)?, begin).await.as_str().to_owned();
                FileReply { code, ..Default::default() }
            }
            Body::Upload(part) if is_member => self.answer_relay(&part).await?,

            // This node may not know a new member yet.
            Body::Copy(_) | Body::CheckCopies(_) | Body::Verify(_) | Body::Upload(_) => {
                FileReply { code: FAILED.to_owned(), ..Default::default() }
            }
        };
        Some(wire::encode(&reply))
    }

    fn is_below_floor(&self) -> bool {
        self.0.client.read(State::is_below_floor)
    }

    async fn serve_read(&self, peer: PeerId, is_member: bool, range: &FetchRange) -> Option<FetchReply> {
        let sha256 = wire::digest(&range.sha256).filter(|_| range.length <= PART_MAX)?;
        let read = match is_member {
            true => self.read_for_member(peer, sha256, range).await,
            false if self.is_below_floor() => Err(FAILED),
            false => self.read_for_worker(peer, sha256, range).await,
        };
        if read.is_ok() {
            *self.0.sent_at.lock() = Some(clock::instant());
        }
        Some(match read {
            Ok(data) => FetchReply { data, ..FetchReply::default() },
            Err(code) => FetchReply { code: code.to_owned(), ..FetchReply::default() },
        })
    }

    /// A block counts as gone only when the copy is known to be damaged, and not just the digests of its blocks.
    async fn read_for_member(&self, member: PeerId, sha256: Digest, range: &FetchRange) -> Result<Bytes, &'static str> {
        let mut read = self.read_own(sha256, range.offset, range.length).await;
        if matches!(read, Err(Missing::Damaged)) {
            let _ = timeout(ANSWER_AFTER, self.examine_own(sha256)).await;
            read = self.read_own(sha256, range.offset, range.length).await;
        }
        if read.is_ok() {
            self.0.uplink.lock().note_sent(member, range.length.into(), clock::instant());
        }
        let is_suspect = self.0.disk.blobs.condition(&sha256) == Some(Condition::Suspect);
        read.map_err(|missing| if is_suspect || matches!(missing, Missing::File(_)) { FAILED } else { GONE })
    }

    async fn read_for_worker(
        &self,
        worker: WorkerId,
        sha256: Digest,
        range: &FetchRange,
    ) -> Result<Bytes, &'static str> {
        let (size, location) = self.file_of_attempt(worker, sha256).await?;
        if range.length == 0 || range.offset.saturating_add(range.length.into()) > size {
            return Err("range");
        }
        let (key, file) = match location {
            Location::Stored(key, file) => (key, file),
            Location::Parent(parent) => return self.read_output(parent, range).await,
        };
        let mut read = Vec::new();
        let pieces = self.pieces(key, file, range.offset..range.offset + u64::from(range.length));
        for (sha256, piece, own) in pieces.map_err(|_| FAILED)? {
            let length = u32::try_from(own.end - own.start).unwrap_or(range.length);
            let bytes = self.read_in_order(sha256, piece, own.start, length).await;
            read.push(bytes.map_err(|error| if matches!(error, Error::Lost(_)) { GONE } else { FAILED })?);
        }
        Ok(if read.len() == 1 { read.remove(0) } else { read.concat().into() })
    }

    /// A part of an output that is kept with its job, in memory or in the archive.
    async fn read_output(&self, job: JobId, range: &FetchRange) -> Result<Bytes, &'static str> {
        let part = |state: &State| {
            let rest = state.output(job).or(state.held_output(job))?.get(usize::try_from(range.offset).ok()?..)?;
            rest.get(..range.length as usize).map(Bytes::copy_from_slice)
        };
        if let Some(part) = self.0.client.read(part) {
            return Ok(part);
        }
        self.0.client.load_archived(job).await.map_err(|_| FAILED)?.as_ref().and_then(part).ok_or(GONE)
    }

    /// Has an address at which the worker can download the file from the bucket, or says why another node may be faster.
    async fn answer_link(&self, worker: WorkerId, sha256: Digest) -> FileReply {
        let Ok((size, Location::Stored(_, file))) = self.file_of_attempt(worker, sha256).await else {
            return FileReply::default();
        };
        match (file.place, &self.0.bucket) {
            (Place::Bucket(object), Some(bucket)) => {
                FileReply { url: bucket.link(object).unwrap_or_default(), ..FileReply::default() }
            }
            (Place::Members, _) if !self.0.disk.has(FileRef { sha256, size }) => {
                FileReply { code: COPYING.to_owned(), ..FileReply::default() }
            }
            (Place::Members, _) if size >= LARGE_BYTES && !self.claim_uplink() => {
                FileReply { code: SENDING.to_owned(), ..FileReply::default() }
            }
            _ => FileReply::default(),
        }
    }

    /// Only one of several workers that ask at once finds the uplink free. Otherwise all would choose this node.
    fn claim_uplink(&self) -> bool {
        let (mut sent_at, now) = (self.0.sent_at.lock(), clock::instant());
        let is_free = sent_at.is_none_or(|at| now >= at + SENDING_FOR);
        if is_free {
            *sent_at = Some(now);
        }
        is_free
    }

    /// The assignment may have reached the worker before this node.
    async fn file_of_attempt(&self, worker: WorkerId, sha256: Digest) -> Result<(u64, Location), &'static str> {
        let find = || self.0.client.read(|state| file_of_attempt(state, worker, sha256));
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

/// Where the bytes of a job's file are.
enum Location {
    Stored(FileKey, File),
    /// With this job, whose output they are.
    Parent(JobId),
}

/// The size and the location of a file that an attempt of this worker needs.
fn file_of_attempt(state: &State, worker: WorkerId, sha256: Digest) -> Option<(u64, Location)> {
    let access = state.access();
    let known = state.worker(worker)?;
    let jobs = state.jobs_of(worker).filter(|_| access.admits(worker))?.iter().filter_map(|id| state.job(*id));
    jobs.filter(|job| job.spec.objection_to(known).is_none()).find_map(|job| {
        let key = FileKey::of(job.source, sha256);
        if let Some(&CheckOf { job: checked, claimed: Some(claimed), .. }) = job.spec.check_of()
            && claimed.sha256 == sha256
        {
            let stored = state.files().get(&key.held()).map(|file| Location::Stored(key.held(), file));
            return Some((claimed.size, stored.unwrap_or(Location::Parent(checked))));
        }
        if job.spec.input_files().any(|file| file.sha256 == sha256) {
            let file = state.files().get(&key)?;
            return Some((file.size, Location::Stored(key, file)));
        }
        if let Some((earlier, file)) = job.spec.inline_start().filter(|(_, file)| file.sha256 == sha256) {
            return Some((file.size, Location::Parent(earlier)));
        }
        let mut outputs = job.spec.output_parents().zip(job.spec.parent_outputs()?);
        let (parent, output) = outputs.find(|(_, output)| output.file.sha256 == sha256)?;
        Some((output.file.size, Location::Parent(parent)))
    })
}
