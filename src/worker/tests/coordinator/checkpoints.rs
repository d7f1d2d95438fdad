//! The scripted coordinator's part in checkpoints, logs and preemptions.

use bytes::Bytes;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{
    CoordinatorRequest, FetchRange, FetchReply, FileReply, FileRequest, LogRef, Preempt, PreemptReply, file_request,
};
use ciro_domain::PeerId;
use ciro_mesh::{self as mesh, Handle, Lane};
use parking_lot::Mutex;

use super::{ANSWER_LIMIT, Coordinator, Key, Order, State};

/// The coordinator's reaction to the checkpoints of an attempt.
#[derive(Clone, Copy, Debug, Default)]
pub enum SaveTemper {
    #[default]
    Storing,
    Copying,
    Failing,
    Refusing,
}

#[derive(Default)]
pub(super) struct Saves {
    temper: SaveTemper,
    requests: usize,
    stored: Vec<String>,
}

impl Coordinator {
    pub fn set_save_temper(&self, key: Key, temper: SaveTemper) {
        self.state.lock().saves.entry(key).or_default().temper = temper;
    }

    pub fn save_requests(&self, key: Key) -> usize {
        self.state.lock().saves.entry(key).or_default().requests
    }

    /// The text of `outputs/model` in each stored checkpoint.
    pub fn stored(&self, key: Key) -> Vec<String> {
        self.state.lock().saves.entry(key).or_default().stored.clone()
    }

    pub async fn preempt(&self, worker: PeerId, request: Preempt) -> Result<PreemptReply, mesh::Error> {
        let body = wire::encode(&CoordinatorRequest { body: Some(Order::Preempt(request)) });
        Ok(wire::decode(self.ask(worker, Lane::Worker, body).await?).expect("a reply to a preemption"))
    }

    /// The attempt's standard error.
    pub async fn log(&self, worker: PeerId, (job, attempt): Key) -> String {
        let log = Some(LogRef { attempt: Some(wire::attempt_ref(job, attempt)), ..LogRef::default() });
        let range = FetchRange { sha256: Bytes::from_static(&[0; 32]), offset: 0, length: 4_096, log };
        String::from_utf8_lossy(&fetch(&self.mesh, worker, &range).await).into_owned()
    }
}

pub(super) async fn answer(mesh: &Handle, worker: PeerId, body: Bytes, state: &Mutex<State>) -> Bytes {
    let Some(FileRequest { body: Some(file_request::Body::Save(save)) }) = wire::decode(body) else {
        panic!("the request is no save");
    };
    if !save.failure.is_empty() {
        return wire::encode(&FileReply::default());
    }
    let (key, file) = (wire::parse_attempt(save.attempt.as_ref()).unwrap(), save.file.unwrap());
    let range = FetchRange { sha256: file.sha256, offset: 0, length: file.size.try_into().unwrap(), log: None };
    let archive = fetch(mesh, worker, &range).await;
    let mut state = state.lock();
    let saves = state.saves.entry(key).or_default();
    saves.requests += 1;
    let code = match saves.temper {
        SaveTemper::Storing => {
            saves.stored.push(model_in(&archive));
            ""
        }
        SaveTemper::Copying => "copying",
        SaveTemper::Failing => "failed",
        SaveTemper::Refusing => "refused",
    };
    // A worker sends the detail back as the cause of a failed save, so it must not be empty.
    wire::encode(&FileReply { code: code.to_owned(), detail: format!("the test says {code}"), ..FileReply::default() })
}

async fn fetch(mesh: &Handle, worker: PeerId, range: &FetchRange) -> Bytes {
    let answer = mesh.request(worker, Lane::Fetch, wire::encode(range), ANSWER_LIMIT).await.unwrap();
    wire::decode::<FetchReply>(answer).unwrap().data
}

/// In a tar archive, the block after a file's header begins its content.
fn model_in(archive: &[u8]) -> String {
    let mut blocks = archive.chunks(512).map(|block| String::from_utf8_lossy(block));
    blocks.find(|header| header.split('\0').next().is_some_and(|name| name.ends_with("model"))).unwrap();
    blocks.next().unwrap().trim_end_matches(['\0', '\n']).to_owned()
}
