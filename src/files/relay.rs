//! Passes the parts of an upload on to the member at which it began. A load balancer sends each part to any node.
//!
//! Invariants
//!
//! * Only the member with the draft has state. If it is lost, the client begins again.
//! * The file's entry is made for the client that sent the last part, so its rights are checked as usual.

use bytes::Bytes;
use ciro_base::caller;
use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_base::wire::proto::mesh::v1::{FileReply, UploadPart};
use ciro_domain::access::Caller;
use ciro_domain::files::{FileKey, Kind};
use ciro_domain::{Digest, NodeId, Rejection};
use ciro_mesh::fetch::PART_MAX;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::copies::ANSWER_AFTER;
use super::uploads::LocalUpload;
use super::{Error, Files};

/// A smaller file is sent again in less time than the search for its draft may take.
const SEARCH_ABOVE: u64 = 1 << 20;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Step {
    Find,
    Write { offset: u64 },
    Finish(Option<Caller>),
}

#[derive(Serialize, Deserialize)]
enum Answer {
    /// The draft has this many bytes.
    Received(u64),
    Stored,
    Refused(Rejection),
    WrongDigest(Digest),
    NoRoom,
    NoDraft,
    Failed(String),
}

/// One request's part in an upload.
pub enum Upload {
    Local(LocalUpload),
    Relayed(Relay),
}

pub struct Relay {
    files: Files,
    holder: NodeId,
    file: (FileKey, u64),
    /// The offset of `buffer`.
    position: u64,
    buffer: Vec<u8>,
}

impl Files {
    /// The offset at which an upload continues.
    ///
    /// # Errors
    ///
    /// There is no room for the file.
    pub async fn upload_offset(&self, key: FileKey, size: u64) -> Result<u64, Error> {
        let own = self.0.uploads.received(key, size);
        self.check_room(key, size, own).await?;
        if own > 0 || size <= SEARCH_ABOVE {
            return Ok(own);
        }
        let found = timeout(ANSWER_AFTER, self.find_draft((key, size), 1)).await;
        Ok(found.ok().flatten().map_or(0, |(_, received)| received))
    }

    /// Begins or continues the upload of a file of `size` bytes.
    ///
    /// # Errors
    ///
    /// There is no room for the file, or no member has the bytes before `offset`.
    pub async fn upload(&self, key: FileKey, size: u64, offset: u64) -> Result<Upload, Error> {
        let lacking = match self.local_upload(key, size, offset).await {
            Err(lacking @ Error::Offset(_)) => lacking,
            local => return local.map(Upload::Local),
        };
        let (holder, _) = self.find_draft((key, size), offset).await.ok_or(lacking)?;
        Ok(Upload::Relayed(Relay { files: self.clone(), holder, file: (key, size), position: offset, buffer: vec![] }))
    }

    /// Another member that has at least `least` bytes of the file, and their number.
    async fn find_draft(&self, file: (FileKey, u64), least: u64) -> Option<(NodeId, u64)> {
        let mesh = &self.0.mesh;
        let others: Vec<NodeId> = mesh.members().iter().copied().filter(|it| mesh.is_connected(*it)).collect();
        let ask = |member| async move { (member, self.relay(member, file, Step::Find, Bytes::new()).await) };
        let mut answers: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        loop {
            match answers.next().await? {
                (member, Ok(Some(received))) if received >= least => return Some((member, received)),
                _ => {}
            }
        }
    }

    /// Returns the bytes of the member's draft, or `None` if the file is stored.
    async fn relay(&self, to: NodeId, file: (FileKey, u64), step: Step, data: Bytes) -> Result<Option<u64>, Error> {
        let reply = self.ask(to, Body::Upload(UploadPart { step: encode(&(file, step)), data })).await;
        match reply.and_then(|reply| serde_json::from_str(&reply.upload).ok()) {
            Some(Answer::Received(bytes)) => Ok(Some(bytes)),
            Some(Answer::Stored) => Ok(None),
            Some(Answer::Refused(rejection)) => Err(Error::Refused(rejection)),
            Some(Answer::WrongDigest(digest)) => Err(Error::Digest(digest)),
            Some(Answer::NoRoom) => Err(Error::NoRoom("a member")),
            Some(Answer::Failed(why)) => Err(Error::Unavailable(format!("member {to}: {why}"))),
            Some(Answer::NoDraft) | None => Err(Error::Offset(0)),
        }
    }

    /// `None` if the request is malformed.
    pub(super) async fn answer_relay(&self, part: &UploadPart) -> Option<FileReply> {
        let ((key, size), step) = serde_json::from_str(&part.step).ok()?;
        let answer = self.take_step(key, size, step, &part.data).await.unwrap_or_else(|error| match error {
            Error::Refused(rejection) => Answer::Refused(rejection),
            Error::Digest(digest) => Answer::WrongDigest(digest),
            Error::NoRoom(_) => Answer::NoRoom,
            Error::Offset(_) => Answer::NoDraft,
            other => Answer::Failed(other.to_string()),
        });
        Some(FileReply { upload: encode(&answer), ..FileReply::default() })
    }

    async fn take_step(&self, key: FileKey, size: u64, step: Step, data: &[u8]) -> Result<Answer, Error> {
        match step {
            Step::Find => Ok(Answer::Received(self.0.uploads.received(key, size))),
            Step::Write { offset } => {
                let mut upload = self.local_upload(key, size, offset).await?;
                upload.write(data).await?;
                Ok(Answer::Received(upload.received()))
            }
            Step::Finish(caller) => {
                let stored = timeout(ANSWER_AFTER, self.local_upload(key, size, size).await?.finish(caller)).await;
                stored.map_or(Ok(Answer::Received(size)), |stored| stored.map(|()| Answer::Stored))
            }
        }
    }
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

impl Upload {
    /// Adds the next bytes. The caller keeps them within the file's size.
    ///
    /// # Errors
    ///
    /// The disk is full or has failed, or the member with the draft is lost.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match self {
            Self::Local(upload) => upload.write(bytes).await,
            Self::Relayed(relay) => relay.write(bytes).await,
        }
    }

    /// Returns how many bytes of the file have arrived.
    ///
    /// # Errors
    ///
    /// As [`Self::write`].
    pub async fn flush(&mut self) -> Result<u64, Error> {
        match self {
            Self::Local(upload) => Ok(upload.received()),
            Self::Relayed(relay) => relay.send(relay.buffer.len()).await,
        }
    }

    /// Waits until the file has its entry; call it when all bytes are there. The work goes on without the caller.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn finish(self) -> Result<(), Error> {
        match self {
            Self::Local(upload) => upload.finish(caller::current()).await,
            Self::Relayed(relay) => relay.finish().await,
        }
    }
}

impl Relay {
    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.buffer.extend_from_slice(bytes);
        while self.buffer.len() > PART_MAX as usize {
            self.send(PART_MAX as usize).await?;
        }
        Ok(())
    }

    /// Sends the first bytes of the buffer, and returns how many the draft has then.
    async fn send(&mut self, length: usize) -> Result<u64, Error> {
        let rest = self.buffer.split_off(length);
        let data = std::mem::replace(&mut self.buffer, rest).into();
        let received = self.files.relay(self.holder, self.file, Step::Write { offset: self.position }, data).await?;
        self.position += length as u64;
        Ok(received.unwrap_or(self.file.1))
    }

    async fn finish(self) -> Result<(), Error> {
        let (key, size) = self.file;
        loop {
            match self.files.relay(self.holder, self.file, Step::Finish(caller::current()), Bytes::new()).await {
                Ok(Some(_)) => {}
                // The draft is also gone if it was stored between two questions.
                Ok(None) | Err(Error::Offset(_)) => {
                    self.files.catch_up().await?;
                    return self.files.renew(key, size, Kind::Upload).await?.then_some(()).ok_or(Error::Offset(0));
                }
                Err(error) => return Err(error),
            }
        }
    }
}
