//! An HTTP server that receives callbacks and records them. It fails or hangs for some paths.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ciro_base::tasks::Tasks;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// A received POST request.
#[derive(Clone, Debug)]
pub struct Callback {
    pub path: String,
    /// Names in lower case.
    pub headers: BTreeMap<String, String>,
    pub text: String,
    pub body: Value,
    /// The status of the answer. 0: none.
    pub status: u16,
}

impl Callback {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// Answers by path: `/fine…` with 200; `/flaky…` with 503 for the first requests, then 200; `/hang…` never.
#[derive(Clone)]
pub struct Receiver {
    pub address: String,
    received: Arc<Mutex<Vec<Callback>>>,
    flaky: Arc<Mutex<u32>>,
}

impl Receiver {
    /// `flaky`: how often each event at `/flaky` is refused.
    pub async fn start(flaky: u32, tasks: &Tasks) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let receiver = Self { address, received: Arc::default(), flaky: Arc::new(Mutex::new(flaky)) };
        let (serving, group) = (receiver.clone(), tasks.clone());
        tasks.spawn_until_stopped("receiver", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serving = serving.clone();
                group.spawn_until_stopped("call", async move { while_open(stream, &serving).await });
            }
        });
        receiver
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    pub fn received(&self) -> Vec<Callback> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The requests that were answered with 200, by path.
    pub fn taken(&self) -> BTreeMap<String, Vec<Callback>> {
        let mut taken: BTreeMap<String, Vec<Callback>> = BTreeMap::new();
        for received in self.received().into_iter().filter(|received| received.status == 200) {
            taken.entry(received.path.clone()).or_default().push(received);
        }
        taken
    }

    /// Stops refusing requests.
    pub fn recover(&self) {
        *self.flaky.lock().unwrap_or_else(PoisonError::into_inner) = 0;
    }

    fn answer(&self, mut received: Callback) -> u16 {
        let mut all = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let before = all.iter().filter(|other| other.body["event_id"] == received.body["event_id"]).count();
        let flaky = *self.flaky.lock().unwrap_or_else(PoisonError::into_inner) as usize;
        received.status = match &received.path {
            path if path.starts_with("/hang") => 0,
            path if path.starts_with("/flaky") && before < flaky => 503,
            _ => 200,
        };
        let status = received.status;
        all.push(received);
        status
    }
}

async fn while_open(stream: TcpStream, receiver: &Receiver) {
    let mut stream = BufReader::new(stream);
    while let Some(received) = read(&mut stream).await {
        let status = receiver.answer(received);
        if status == 0 {
            return std::future::pending().await;
        }
        let answer = format!("HTTP/1.1 {status} Said\r\ncontent-length: 2\r\n\r\nok");
        if stream.write_all(answer.as_bytes()).await.is_err() {
            return;
        }
    }
}

async fn read(stream: &mut BufReader<TcpStream>) -> Option<Callback> {
    let mut line = String::new();
    stream.read_line(&mut line).await.ok().filter(|read| *read > 0)?;
    let path = line.strip_prefix("POST ")?.split(' ').next()?.to_owned();
    let mut headers = BTreeMap::new();
    loop {
        line.clear();
        stream.read_line(&mut line).await.ok().filter(|read| *read > 0)?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let mut bytes = vec![0; headers.get("content-length")?.parse().ok().filter(|length| *length < 1 << 20)?];
    stream.read_exact(&mut bytes).await.ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let body = serde_json::from_str(&text).ok()?;
    Some(Callback { path, headers, text, body, status: 0 })
}
