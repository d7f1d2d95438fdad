//! `GET /events`: everything that happened, as server-sent events.
//!
//! The id of an event is its number in the replicated journal, which is the same on every node. So a client may
//! continue on another node with its `Last-Event-ID`. A node that lags waits until it has caught up. A node that no
//! longer has the requested events reports that with an event named `gap`. The same event is sent if the number was
//! never assigned in this cluster, because it then comes from another cluster.
//!
//! Browsers resume a stream with the id of its last event. So a stream that starts at the current end of the journal
//! first sends that number, in an event named `start`.
//!
//! The stream of one job also has `progress` events, at most one per second, with the progress that the current attempt
//! reports. They are not in the journal, have no number and are not repeated.
//!
//! A caller who may see only the jobs of its own client gets only their events. Events that a stream leaves out still
//! advance its position: after [`SKIPPED_MAX`] of them, the stream sends a `start` event with the new one.
//!
//! A stream reads from the journal at the speed of its client, and buffers at most [`AHEAD`] events for it.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_domain::JobId;
use ciro_domain::journal::{Entry, Event};
use ciro_domain::workers::worker::WorkerState;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use warp::Reply;
use warp::http::HeaderValue;
use warp::reply::Response;
use warp::sse::Event as Sent;

use super::jobs::read::source_of;
use super::problem::{Code, Problem};
use super::request::Request;
use super::request::params::{Kind, Param};
use super::route::{Header, Route};
use super::server::pools::Permit;
use super::{Api, json_format};
use crate::access::{Need, Scope};
use ciro_bodies::logs::ProgressEvent;

/// Events read from the journal at once, and buffered for a slow client.
const AHEAD: usize = 256;

/// Events that a stream may leave out before it tells its position again. The journal keeps several times as many, so a
/// client that continues there misses none.
const SKIPPED_MAX: u64 = 10_000;

/// Interval between checks of the attempt's progress, and between retries of a linearizable read while there is no
/// leader.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

const LAST_EVENT_ID: Header = Header {
    name: "Last-Event-ID",
    pattern: "^[0-9]{1,18}$",
    about: "Number of the last event that the client received. The stream continues after it.",
};

pub fn routes() -> Vec<Route> {
    let schema =
        serde_json::json!({"type": "string", "description": "Server-sent events; see docs/reference/http.md."});
    vec![
        Route::get(Need::SeeJobs, "/events", "Stream all events of jobs and workers as server-sent events", stream)
            .follows_session()
            .header(LAST_EVENT_ID)
            .param(Param::new(
                "after",
                Kind::Integer { min: 0, max: 999_999_999_999_999_999 },
                "Start after the event with this number; 0 starts with the oldest. The header Last-Event-ID wins over \
                 it. Without both, only new events are sent.",
            ))
            .param(Param::new("job", Kind::JobId, "Only events of this job."))
            .answers_raw(200, "The stream, which does not end by itself", vec![("text/event-stream", schema)])
            .problems(&[Code::InvalidHeader, Code::Overloaded]),
    ]
}

#[derive(Serialize)]
struct Data<'a> {
    seq: u64,
    at: String,
    index: u64,
    term: u64,
    #[serde(flatten)]
    what: What<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum What<'a> {
    Job {
        job_id: String,
        state: &'a str,
        attempt: u32,
        cause: ciro_domain::jobs::job::Cause,
        worker_id: Option<String>,
    },
    Worker {
        worker_id: String,
        state: &'a str,
    },
    Letter {
        letter: String,
        state: &'a str,
    },
}

/// The events that a stream has.
#[derive(Clone, Copy)]
struct Selection {
    /// Only those of this job.
    job: Option<JobId>,
    /// The jobs that the caller may see.
    scope: Scope,
}

impl Selection {
    /// Leaves out what the stream does not have.
    async fn select(self, api: &Api, mut entries: Vec<Entry>) -> Vec<Entry> {
        if self.job.is_some() {
            entries.retain(|entry| job_of(entry) == self.job);
        }
        if self.scope == Scope::All {
            return entries;
        }
        let mut visible = BTreeSet::new();
        for job in entries.iter().filter_map(job_of).collect::<BTreeSet<_>>() {
            if self.shows(api, job).await {
                visible.insert(job);
            }
        }
        entries.retain(|entry| job_of(entry).is_some_and(|job| visible.contains(&job)));
        entries
    }

    /// Whether the caller may see this job's events. A job that is not known any more is not shown.
    async fn shows(self, api: &Api, job: JobId) -> bool {
        let source = source_of(api, job).await.ok().flatten();
        source
            .is_some_and(|source| if self.job.is_some() { self.scope.finds(source) } else { self.scope.lists(source) })
    }
}

fn job_of(entry: &Entry) -> Option<JobId> {
    match entry.event {
        Event::Job { job, .. } => Some(job),
        _ => None,
    }
}

async fn stream(api: Api, request: Request) -> Result<Response, Problem> {
    let (start, told) = start(&api, &request)?;
    let permit = api.streams.take(request.caller.holder())?;
    let job = request.text("job").and_then(|text| text.parse().ok());
    let selection = Selection { job, scope: request.caller.scope };
    let (out, events) = mpsc::channel(AHEAD);
    if !told {
        // The channel is still empty, so this can not fail.
        let _ = out.try_send(started(start));
    }
    let tasks = api.tasks.clone();
    tasks.spawn_until_stopped("event stream", feed(api, start, selection, out, permit));
    let events = ReceiverStream::new(events).map(Ok::<_, !>);
    let mut response = warp::sse::reply(warp::sse::keep_alive().stream(events)).into_response();
    // Without this header, nginx buffers events until it has a few KiB.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// The number of the event after which the stream starts, and whether the client specified it.
fn start(api: &Api, request: &Request) -> Result<(u64, bool), Problem> {
    if let Some(value) = request.headers.get("last-event-id") {
        let digits = value
            .to_str()
            .ok()
            .filter(|text| (1..=18).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit()));
        return digits.and_then(|digits| digits.parse().ok()).map(|number| (number, true)).ok_or_else(|| {
            Problem::new(Code::InvalidHeader, "Last-Event-ID must be the number of an event").field("Last-Event-ID")
        });
    }
    Ok(match request.integer("after") {
        Some(number) => (number, true),
        None => (api.client().read(|state| state.journal().last_seq()), false),
    })
}

/// Sends events until the client disconnects. When the node stops, this future is dropped, which ends the stream.
async fn feed(api: Api, start: u64, selection: Selection, out: mpsc::Sender<Sent>, permit: Permit) {
    let mut applied = api.client().applied();
    let mut cursor = begin(&api, start, &out).await;
    // The last number that the client knows.
    let mut known = cursor;
    let mut look = tokio::time::interval(PROGRESS_EVERY);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut told: Option<ProgressEvent> = None;
    loop {
        applied.borrow_and_update();
        let (first, entries) = api.client().read(|state| {
            let journal = state.journal();
            (journal.first_seq(), journal.after(cursor, AHEAD))
        });
        let oldest = entries.first().map_or(first, |entry| entry.seq);
        if cursor + 1 < oldest {
            if out.send(gap(cursor, oldest)).await.is_err() {
                break;
            }
            (cursor, known) = (oldest - 1, oldest - 1);
            continue;
        }
        let (count, last) = (entries.len(), entries.last().map(|entry| entry.seq));
        cursor = last.unwrap_or(cursor);
        let selected = selection.select(&api, entries).await;
        match send(&out, &selected, known, cursor).await {
            Some(now_known) => known = now_known,
            None => break,
        }
        if count == AHEAD {
            continue;
        }
        let ended = tokio::select! {
            changed = applied.changed() => changed.is_err(),
            () = out.closed() => true,
            _ = look.tick(), if selection.job.is_some() => {
                let now = selection.job.and_then(|job| crate::jobs::progress::event(&api, job, selection.scope));
                let now = now.filter(|now| told.as_ref() != Some(now));
                let event = now.as_ref().and_then(|now| Sent::default().event("progress").json_data(now).ok());
                told = now.or(told);
                match event {
                    Some(event) => out.send(event).await.is_err(),
                    None => false,
                }
            }
        };
        if ended {
            break;
        }
    }
    drop(permit);
}

/// Sends the selected events of those up to `cursor`, and the position if many were left out since `known`. Returns the
/// last number that the client knows then; `None` if it has disconnected.
async fn send(out: &mpsc::Sender<Sent>, selected: &[Entry], mut known: u64, cursor: u64) -> Option<u64> {
    for entry in selected {
        let Some(event) = event(entry) else { continue };
        out.send(event).await.ok()?;
        known = entry.seq;
    }
    if cursor.saturating_sub(known) >= SKIPPED_MAX {
        out.send(started(cursor)).await.ok()?;
        known = cursor;
    }
    Some(known)
}

/// The number after which to continue. A number from another cluster may be higher than any that this cluster will ever
/// reach. Its client is then told so with a `gap` event, and gets all available events.
async fn begin(api: &Api, start: u64, out: &mpsc::Sender<Sent>) -> u64 {
    let foreign = tokio::select! {
        () = out.closed() => false,
        foreign = is_foreign(api, start) => foreign,
    };
    if !foreign {
        return start;
    }
    let oldest = api.client().read(|state| state.journal().first_seq());
    // The caller's loop notices if the client has disconnected.
    let _ = out.send(gap(start, oldest)).await;
    oldest - 1
}

/// Whether `number` is above all that this cluster has assigned, so that it must come from another cluster. Never true
/// between a restore and the next event, whose number will be above all earlier ones.
async fn is_foreign(api: &Api, number: u64) -> bool {
    let beyond = || {
        api.client().read(|state| {
            let journal = state.journal();
            journal.last_seq() < number && !journal.may_reuse_numbers()
        })
    };
    while beyond() {
        // A node that lags catches up here. Without a leader, the node can not decide, so it tries again.
        match api.client().wait_linearizable(api.limits().read_deadline).await {
            Ok(_) => return beyond(),
            Err(_) => tokio::time::sleep(PROGRESS_EVERY).await,
        }
    }
    false
}

/// Reports that the events from `after` to the one before `oldest` are not available, or that `after` comes from
/// another cluster.
fn gap(after: u64, oldest: u64) -> Sent {
    let data = serde_json::json!({"after": after, "first_available": oldest});
    Sent::default().event("gap").id((oldest - 1).to_string()).data(data.to_string())
}

/// Reports after which event the stream starts or continues. Browsers store an id only if the event has data.
fn started(after: u64) -> Sent {
    Sent::default().event("start").id(after.to_string()).data(serde_json::json!({"after": after}).to_string())
}

fn event(entry: &Entry) -> Option<Sent> {
    let (name, what) = match &entry.event {
        Event::Job { job, state, attempt, cause, worker } => {
            let what = What::Job {
                job_id: job.to_string(),
                state: state.as_str(),
                attempt: *attempt,
                cause: *cause,
                worker_id: worker.map(|worker| worker.to_string()),
            };
            ("job", what)
        }
        Event::Worker { worker, state } => {
            ("worker", What::Worker { worker_id: worker.to_string(), state: state.as_str() })
        }
        Event::WorkerCame { worker } => {
            ("worker", What::Worker { worker_id: worker.to_string(), state: WorkerState::Online.as_str() })
        }
        Event::WorkerGone { worker } => {
            ("worker", What::Worker { worker_id: worker.to_string(), state: "unregistered" })
        }
        Event::Letter => ("dead_letter", What::Letter { letter: entry.seq.to_string(), state: "queued" }),
        Event::Replay { letter } => ("dead_letter", What::Letter { letter: letter.to_string(), state: "replayed" }),
    };
    let data = Data { seq: entry.seq, at: json_format::time(entry.at), index: entry.index, term: entry.term, what };
    Sent::default().event(name).id(entry.seq.to_string()).json_data(data).ok()
}

#[cfg(test)]
mod tests {
    use ciro_domain::Timestamp;

    use super::*;

    #[tokio::test]
    async fn events_that_are_left_out_advance_the_position() {
        let (out, mut events) = mpsc::channel(4);
        let letter = Entry { seq: 7, at: Timestamp(1), index: 1, term: 1, event: Event::Letter };
        assert_eq!(send(&out, &[letter], 5, 9).await, Some(7));
        assert!(events.try_recv().unwrap().to_string().contains("id:7"));
        assert_eq!(send(&out, &[], 7, SKIPPED_MAX + 6).await, Some(7));
        assert!(events.try_recv().is_err(), "few events were left out");
        assert_eq!(send(&out, &[], 7, SKIPPED_MAX + 7).await, Some(SKIPPED_MAX + 7));
        assert!(events.try_recv().unwrap().to_string().contains(&format!("id:{}", SKIPPED_MAX + 7)));
        drop(events);
        assert_eq!(send(&out, &[], 7, SKIPPED_MAX + 7).await, None);
    }
}
