//! An HTTP server that receives callbacks and records them. It fails or hangs for some paths.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, response};
use serde_json::Value;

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
        let listener = Listener::bind().await;
        let address = listener.address().to_string();
        let receiver = Self { address, received: Arc::default(), flaky: Arc::new(Mutex::new(flaky)) };
        let serving = receiver.clone();
        listener.serve(tasks, move |connection| while_open(connection, serving.clone()));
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

async fn while_open(mut connection: Connection, receiver: Receiver) -> std::io::Result<()> {
    loop {
        let request = connection.request().await?;
        assert_eq!(request.method, "POST");
        let body = request.json();
        let text = String::from_utf8(request.body).unwrap();
        let status = receiver.answer(Callback { path: request.path, headers: request.headers, text, body, status: 0 });
        if status == 0 {
            return std::future::pending().await;
        }
        connection.send(response(status, &[], "ok")).await?;
    }
}
