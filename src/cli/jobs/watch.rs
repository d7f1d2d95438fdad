//! `job watch`: shows events as they happen.
//!
//! For a single job, the event stream is only a signal to read the job's history again, which is shown from where it
//! stopped. So nothing is lost or shown twice when a node fails and another one continues the stream.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_bodies::cluster::StatusBody;
use ciro_bodies::job_events::{CauseBody, TransitionBody};
use ciro_bodies::logs::ProgressEvent;
use serde_json::Value;

use super::wait;
use crate::connection::client::{Call, Client, fresh, job_path, segment};
use crate::connection::typed::Typed;
use crate::error::{Failure, printable};
use crate::terminal::output;

type Entry = Typed<TransitionBody>;

/// The history is read at least this often, even without events.
const REREAD_INTERVAL: Duration = Duration::from_secs(2);

/// After this silence the stream is considered dead. Nodes send something every 15 seconds.
const SILENCE: Duration = Duration::from_secs(45);

/// Maximum size of an incomplete event in memory.
const EVENT_MAX: usize = 1 << 20;

/// A stream of server-sent events that can change between nodes.
struct Events<'c> {
    client: &'c Client,
    path: String,
    response: Option<reqwest::Response>,
    pending: Vec<u8>,
    last_id: Option<String>,
    heard: Instant,
    silence: Duration,
}

/// One event: its name and its data.
#[derive(Debug, PartialEq)]
struct Event {
    id: Option<String>,
    name: String,
    data: String,
}

impl<'c> Events<'c> {
    fn new(client: &'c Client, path: String) -> Self {
        Self { client, path, response: None, pending: vec![], last_id: None, heard: clock::instant(), silence: SILENCE }
    }

    /// Events from now on. Starts at a known event, so none is missed if the stream breaks before the first one.
    async fn from_now(client: &'c Client, path: String) -> Result<Self, Failure> {
        let status: StatusBody = client.read(&Call::get("/status")).await?.body;
        Ok(Self { last_id: Some(status.journal_seq.to_string()), ..Self::new(client, path) })
    }

    /// The next event. If the stream breaks, it reconnects and continues after the last event. Cancel safe.
    async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            while let Some(end) = find_end(&self.pending) {
                let block: Vec<u8> = self.pending.drain(..end).collect();
                if let Some(event) = parse(&String::from_utf8_lossy(&block)) {
                    self.last_id = event.id.clone().or(self.last_id.take());
                    return Ok(event);
                }
            }
            self.read_more().await?;
        }
    }

    async fn read_more(&mut self) -> Result<(), Failure> {
        let response = match &mut self.response {
            Some(response) => response,
            none => {
                let response = self.client.stream(&self.path, self.last_id.as_deref()).await?;
                self.heard = clock::instant();
                none.insert(response)
            }
        };
        let left = self.silence.saturating_sub(self.heard.elapsed());
        match tokio::time::timeout(left, response.chunk()).await {
            Ok(Ok(Some(chunk))) if self.pending.len() + chunk.len() <= EVENT_MAX => {
                self.heard = clock::instant();
                self.pending.extend_from_slice(&chunk);
            }
            Ok(_) => self.broken().await,
            Err(_) => {
                self.client.pass_over();
                self.broken().await;
            }
        }
        Ok(())
    }

    async fn broken(&mut self) {
        self.response = None;
        self.pending.clear();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The position after the empty line that ends an event.
fn find_end(bytes: &[u8]) -> Option<usize> {
    let unix = bytes.windows(2).position(|two| two == b"\n\n").map(|at| at + 2);
    let dos = bytes.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4);
    unix.into_iter().chain(dos).min()
}

/// Parses an event. `None` for comments, which only keep the connection alive.
fn parse(block: &str) -> Option<Event> {
    let mut event = Event { id: None, name: String::new(), data: String::new() };
    for line in block.lines() {
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" => event.id = Some(value.to_owned()),
            "event" => value.clone_into(&mut event.name),
            "data" if event.data.is_empty() => value.clone_into(&mut event.data),
            "data" => event.data += &format!("\n{value}"),
            _ => {}
        }
    }
    (!event.data.is_empty()).then_some(event)
}

/// Shows all events until interrupted.
pub async fn everything(client: &Client, as_json: bool) -> Result<(), Failure> {
    let mut events = Events::from_now(client, "/events".to_owned()).await?;
    loop {
        let event = events.next().await?;
        let data: Value = serde_json::from_str(&event.data).unwrap_or(Value::String(event.data));
        if as_json {
            output::line(&data.to_string())?;
        } else {
            output::line(&format!("{:<10} {}", output::cell(&Value::String(event.name)), output::cell(&data)))?;
        }
    }
}

/// Shows a job's history, and new entries until the job has ended.
pub async fn job(client: &Client, id: &str, as_json: bool) -> Result<(), Failure> {
    let mut events = Events::new(client, format!("/events?job={}", segment(id)));
    let mut shown = Shown::default();
    loop {
        let job = client.job(id).await?;
        let history = client.call(&fresh(&format!("{}/events", job_path(id)))).await?.body;
        let entries = Entry::all(history["events"].as_array().cloned().unwrap_or_default())?;
        for entry in shown.news(&entries) {
            show(entry, as_json)?;
        }
        if job.state.is_final() {
            super::large_outputs::warn_of_unstored(client, std::slice::from_ref(&job)).await;
            return wait::judge(&[job]);
        }
        // Waits for an event of this job, or for the time to read the history again.
        if let Ok(event) = tokio::time::timeout(REREAD_INTERVAL, events.next()).await {
            let event = event?;
            if event.name == "progress" {
                show_progress(&event.data, as_json)?;
            }
        }
    }
}

/// How far the history was shown. It is identified by log index, because old entries may be removed meanwhile, and one
/// log entry may contain several transitions.
#[derive(Default)]
struct Shown {
    index: u64,
    of_index: usize,
}

impl Shown {
    fn news<'e>(&mut self, entries: &'e [Entry]) -> Vec<&'e Entry> {
        let old = |entry: &&Entry| entry.index < self.index;
        let news: Vec<&Entry> = entries.iter().skip_while(old).collect();
        let seen = news.iter().take_while(|entry| entry.index == self.index).count().min(self.of_index);
        if let Some(last) = news.last() {
            self.index = last.index;
            self.of_index = news.iter().filter(|entry| entry.index == self.index).count();
        }
        news.into_iter().skip(seen).collect()
    }
}

fn show(entry: &Entry, as_json: bool) -> Result<(), Failure> {
    if as_json {
        return output::line(&entry.raw.to_string());
    }
    let TransitionBody { at, state, attempt, cause: CauseBody(cause), worker_id, .. } = &entry.body;
    let worker = worker_id.as_deref().unwrap_or_default();
    output::line(printable(&format!("{at}  {state:<10} attempt {attempt:<3} {cause:<14} {worker}")).trim_end())
}

/// Shows the progress that the attempt reports.
fn show_progress(data: &str, as_json: bool) -> Result<(), Failure> {
    let said = Typed::<ProgressEvent>::of(serde_json::from_str(data).unwrap_or_default())?;
    if as_json {
        return output::line(&said.raw.to_string());
    }
    let share = said.progress.map(|share| format!("{:.1} %", share * 100.0)).unwrap_or_default();
    let message = printable(&said.message);
    output::line(format!("{:24}  progress   attempt {:<3} {share:<14} {message}", "", said.attempt).trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_continues_where_it_stopped() {
        let entries = |indexes: &[u64]| -> Vec<Entry> {
            Entry::all(indexes.iter().map(|index| serde_json::json!({ "index": index })).collect()).unwrap()
        };
        let mut shown = Shown::default();
        assert_eq!(shown.news(&entries(&[1, 4, 4])).len(), 3);
        assert_eq!(shown.news(&entries(&[1, 4, 4])).len(), 0);
        assert_eq!(
            shown.news(&entries(&[1, 4, 4, 4, 6])).len(),
            2,
            "the third line of one log entry, and the next entry"
        );
        assert_eq!(shown.news(&entries(&[1, 9])).len(), 1, "the entries between were removed");
        assert_eq!(shown.news(&[]).len(), 0);
    }

    #[tokio::test]
    async fn a_silent_stream_continues_on_another_node() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n";
        let node = async |text: String| {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let answer = async move {
                let mut stream = listener.accept().await.unwrap().0;
                // Reads the request first, because a response before the request would be a different error.
                assert_ne!(stream.read(&mut [0; 1_024]).await.unwrap(), 0);
                stream.write_all(text.as_bytes()).await.unwrap();
                std::future::pending::<()>().await;
            };
            (url, answer)
        };
        let (silent, first) = node(head.to_owned()).await;
        let (speaking, second) = node(format!("{head}id: 7\nevent: job\ndata: {{}}\n\n")).await;
        let client = Client::new(&[silent, speaking], Duration::from_secs(5), None).unwrap();
        let mut events = Events { silence: Duration::from_secs(2), ..Events::new(&client, "/events".to_owned()) };
        let next = tokio::time::timeout(Duration::from_secs(30), events.next());
        let event = tokio::select! {
            event = next => event.expect("another node is asked").unwrap(),
            ((), ()) = async { tokio::join!(first, second) } => unreachable!("the nodes do not end"),
        };
        assert_eq!(event.id.as_deref(), Some("7"));
    }

    #[tokio::test]
    async fn no_event_is_missed_if_a_stream_breaks_before_its_first_event() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let head = "HTTP/1.1 200 OK\r\nConnection: close\r\n";
        let stream = format!("{head}Content-Type: text/event-stream\r\n\r\n");
        let status = format!("{head}Content-Type: application/json\r\n\r\n{{\"journal_seq\":41}}");
        let node = async move {
            let mut asked = String::new();
            for answer in [status, stream.clone(), format!("{stream}id: 42\nevent: job\ndata: {{}}\n\n")] {
                let mut connection = listener.accept().await.unwrap().0;
                let mut request = [0; 1_024];
                let length = connection.read(&mut request).await.unwrap();
                asked = String::from_utf8_lossy(&request[..length]).to_lowercase();
                connection.write_all(answer.as_bytes()).await.unwrap();
            }
            asked
        };
        let client = Client::new(&[url], Duration::from_secs(5), None).unwrap();
        let watching = async {
            let mut events = Events::from_now(&client, "/events".to_owned()).await.unwrap();
            events.next().await.unwrap()
        };
        let (event, asked) = tokio::join!(watching, node);
        assert_eq!(event.id.as_deref(), Some("42"));
        assert!(asked.contains("last-event-id: 41"), "{asked}");
    }

    #[test]
    fn events_are_cut_at_empty_lines_and_comments_are_skipped() {
        let stream = b"id: 7\nevent: job\ndata: {\"a\":\ndata: 1}\n\n:keep-alive\n\nrest";
        let end = find_end(stream).unwrap();
        let event = parse(std::str::from_utf8(&stream[..end]).unwrap()).unwrap();
        assert_eq!(event, Event { id: Some("7".into()), name: "job".into(), data: "{\"a\":\n1}".into() });
        let rest = &stream[end..];
        let end = find_end(rest).unwrap();
        assert_eq!(parse(std::str::from_utf8(&rest[..end]).unwrap()), None);
        assert_eq!(find_end(&rest[end..]), None);
        assert_eq!(find_end(b"data: x\r\n\r\n"), Some(11));
    }
}
