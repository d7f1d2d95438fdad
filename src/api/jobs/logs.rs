//! `GET /jobs/{id}/logs`: the standard output and standard error of an attempt, as text or part by part in JSON.
//!
//! Offsets count the bytes that the attempt has printed. They mean the same on every node, so a reader that loses its
//! node continues at another one. Logs are not signed: only the output is.

mod billing;
pub(super) mod reader;

use std::io;
use std::time::Duration;

use self::reader::MERGED;
use bytes::Bytes;
use ciro_bodies::logs::PartBody;
use futures::future::try_join_all;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warp::Reply;
use warp::http::{HeaderValue, header};
use warp::reply::Response;

use self::reader::{LogReader, Part};
use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::server::pools::Holder;
use crate::{Api, json_format, respond};

/// How long a request for JSON waits with `follow`. Shorter than proxies keep a silent connection.
const FOLLOW_WAIT: Duration = Duration::from_secs(20);

const TEXT: &str = "text/plain; charset=utf-8";

pub(super) fn route() -> Route {
    let text = serde_json::json!({"type": "string", "description": "The bytes as they were printed."});
    let mut route = Route::get(Need::SeeJobs, "/jobs/{id}/logs", "Read or follow the log of a job", get);
    let part = route.component::<PartBody>();
    route
        .param(Param::new(
            "attempt",
            Kind::Integer { min: 1, max: u32::MAX.into() },
            "By default the attempt that runs, or whose result counts, or else the last one.",
        ))
        .param(Param::new(
            "stream",
            Kind::Choice(vec!["stdout", "stderr", MERGED]),
            "By default both; with offset or as JSON, stderr. The answer of a model server is stdout. merged has both \
             in the order of printing, or gives no_log if that is not known.",
        ))
        .param(Param::new("offset", Kind::Integer { min: 0, max: 999_999_999_999_999_999 }, "Bytes to skip."))
        .param(Param::new(
            "follow",
            Kind::Choice(vec!["true", "false"]),
            "true: text continues until the attempt has ended, and JSON waits up to 20 s for the next bytes.",
        ))
        .param(Param::new(
            "format",
            Kind::Choice(vec!["text", "json"]),
            "text (the default) has a notice where bytes were dropped. json is one part with its offsets.",
        ))
        .fresh()
        .answers_raw(200, "The log, or a part of it", vec![(TEXT, text), ("application/json", part)])
        .problems(&[
            Code::UnknownJob,
            Code::UnknownAttempt,
            Code::NotFinished,
            Code::NoLog,
            Code::LogUnreachable,
            Code::ArchiveDamaged,
            Code::HistoryUnavailable,
            Code::Overloaded,
            Code::Stopping,
        ])
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let is_json = request.text("format") == Some("json");
    let stream = match request.text("stream") {
        Some(named) => ["stdout", "stderr", MERGED].into_iter().find(|stream| *stream == named),
        None => (is_json || request.text("offset").is_some()).then_some("stderr"),
    };
    let reader = LogReader {
        job: request.job()?,
        attempt: request.integer("attempt").and_then(|attempt| attempt.try_into().ok()),
        stream: stream.unwrap_or(MERGED),
        offset: request.integer("offset").unwrap_or(0),
        follow: request.text("follow") == Some("true"),
        payer: Some(request.caller.source),
        api,
    };
    let holder = request.caller.holder();
    match stream {
        _ if is_json => json(reader, holder).await,
        Some(stream) => text(reader, holder, &[stream]).await,
        // A follower gets both as they grow, from a worker that may not be chosen yet.
        None if reader.follow => text(reader, holder, &["stdout", "stderr"]).await,
        None => match text(reader.clone(), holder, &[MERGED]).await {
            Err(problem) if problem.code == Code::NoLog => text(reader, holder, &["stdout", "stderr"]).await,
            merged => merged,
        },
    }
}

async fn json(mut reader: LogReader, holder: Holder) -> Result<Response, Problem> {
    let _permit = reader.api.waits.take(holder)?;
    let Part { offset, data, size, ended, is_result, .. } = reader.next(FOLLOW_WAIT).await?;
    respond::json(&PartBody {
        attempt: reader.attempt,
        stream: reader.stream.to_owned(),
        offset,
        data: json_format::base64(&data),
        next_offset: reader.offset,
        size,
        ended,
        is_result,
    })
}

async fn text(mut reader: LogReader, holder: Holder, wanted: &[&'static str]) -> Result<Response, Problem> {
    let permit = reader.api.streams.take(holder)?;
    // The first parts are read before the response begins, while an error can still be returned.
    let (offset, mut streams) = (reader.offset, vec![]);
    for &stream in wanted {
        (reader.stream, reader.offset) = (stream, offset);
        let first = reader.next(Duration::ZERO).await?;
        streams.push((reader.clone(), first));
    }
    let (out, body) = mpsc::channel(1);
    reader.api.tasks.spawn("log", async move {
        let sent = tokio::select! {
            sent = send_all(streams, reader.follow, &out) => sent,
            () = out.closed() => Ok(()),
        };
        // An error aborts the response, so that the client does not take it for complete.
        if let Err(problem) = sent {
            let _ = out.send(Err(io::Error::other(problem.detail))).await;
        }
        drop(permit);
    });
    let mut response = warp::reply::stream(ReceiverStream::new(body)).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Without this header, nginx buffers the text until it has a few KiB.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

type Out = mpsc::Sender<io::Result<Bytes>>;

/// Sends the streams as they grow if they are followed, else one after the other.
async fn send_all(streams: Vec<(LogReader, Part)>, follow: bool, out: &Out) -> Result<(), Problem> {
    let sending = streams.into_iter().map(|(reader, first)| send(reader, first, out));
    if follow {
        return try_join_all(sending).await.map(drop);
    }
    for stream in sending.collect::<Vec<_>>() {
        stream.await?;
    }
    Ok(())
}

async fn send(mut reader: LogReader, mut part: Part, out: &Out) -> Result<(), Problem> {
    // A job may print faster than its client reads.
    let until = if reader.follow { u64::MAX } else { part.size };
    loop {
        let notice = (part.dropped > 0).then(|| format!("\n[{} bytes were dropped]\n", part.dropped).into());
        for bytes in notice.into_iter().chain([part.data]).filter(|bytes: &Bytes| !bytes.is_empty()) {
            // A closed channel ends the caller.
            let _ = out.send(Ok(bytes)).await;
        }
        if part.ended || reader.offset >= until {
            return Ok(());
        }
        part = reader.next(FOLLOW_WAIT).await?;
    }
}
