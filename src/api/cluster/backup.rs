//! `GET /cluster/backup`: the whole replicated state as a file, from any node.
//!
//! The state is compressed from a frozen view while it is sent: no other work waits for the reader, and the node never
//! holds more than a few parts of the file. A reader that accepts no data for too long is disconnected. A complete file
//! ends with the SHA-256 of its contents; a truncated one lacks it, and `cluster inspect` reports that.
//!
//! The audit has an entry for each backup before its first byte is sent.

use std::io::{self, Write};

use bytes::Bytes;
use ciro_backup::header::Header;
use ciro_backup::write::{self, WriteLimits};
use ciro_backup::{TOGETHER, format};
use ciro_base::clock;
use ciro_domain::access::Right;
use ciro_domain::files::FileRef;
use futures::StreamExt as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warp::Reply;
use warp::http::HeaderValue;
use warp::reply::Response;

use crate::Api;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;

/// Parts that are buffered for the client.
const WAITING: usize = 4;

const MEDIA: &str = "application/vnd.ciro.backup";

pub fn routes() -> Vec<Route> {
    let bytes = serde_json::json!({"type": "string", "format": "binary"});
    vec![
        Route::get(Right::Admin, "/cluster/backup", "Download a backup: the whole state at one log index", get)
            .param(Param::new(
                "with_files",
                Kind::Choice(vec!["true", "false"]),
                "true: add the bytes of the files that the nodes store.",
            ))
            .fresh()
            .answers_raw(
                200,
                "The backup. X-Ciro-Backup-Index, -Term and -State-Hash identify the state in it",
                vec![(MEDIA, bytes)],
            )
            .problems(&[Code::OutcomeUnknown, Code::Overloaded, Code::ArchiveDamaged]),
    ]
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let crowded = || {
        Problem::new(Code::Overloaded, format!("{TOGETHER} backups are in progress on this node, which is the limit"))
    };
    let place = api.context.backup.try_place().ok_or_else(crowded)?;
    api.note("backup", String::new()).await?;
    let state = api.client().view();
    let has_files = request.text("with_files") == Some("true");
    let (files, view) = (api.context.files.clone(), state.clone());
    let kept = api.run_blocking(move || has_files.then(|| files.keep_copies(&view))).await?;
    let header = Header::of(&state, &api.client().status(), &api.context.network, clock::now());
    let pace = WriteLimits::new(api.context.backup.options.bytes_per_sec, api.tasks.token().clone());
    let (client, view) = (api.client().clone(), state.clone());
    let segments = api.run_blocking(move || client.segment_files(&view)).await??;
    let (out, parts) = mpsc::channel::<io::Result<Bytes>>(WAITING);
    let mut response = warp::reply::stream(ReceiverStream::new(parts)).into_response();
    describe(&mut response, &header);
    let (runtime, shared) = (Handle::current(), api.clone());
    // Nobody awaits this task: it ends when the reader disconnects or the node stops.
    drop(api.tasks.spawn_blocking(move || {
        let source = |file, out: &mut dyn Write| copy_file(&shared, &runtime, file, out);
        write::send(state, &header, &segments, has_files.then_some(&source), &pace, out, runtime.clone());
        drop((place, kept));
    }));
    Ok(response)
}

/// Writes a stored file into a backup. One that is lost or was removed ends early. Blocking.
fn copy_file(api: &Api, runtime: &Handle, file: FileRef, out: &mut dyn Write) -> io::Result<()> {
    let mut parts = api.context.files.read_on_members(file);
    while let Some(part) = runtime
        .block_on(api.tasks.token().run_until_cancelled(parts.next()))
        .ok_or_else(|| io::Error::other("the node is stopping"))?
    {
        match part {
            Ok(part) => out.write_all(&part)?,
            Err(ciro_files::Error::Lost(_)) => break,
            Err(_) if !api.client().read(|state| state.files().is_on_members(file.sha256)) => break,
            Err(error) => return Err(io::Error::other(format!("read the file {}: {error}", file.sha256))),
        }
    }
    Ok(())
}

fn describe(response: &mut Response, of: &Header) {
    let mut set = |name: &'static str, text: String| {
        if let Ok(value) = HeaderValue::from_str(&text) {
            response.headers_mut().insert(name, value);
        }
    };
    let name = format!("{}-{}-{}.ciro-backup", of.network, of.index, of.taken_at_ms);
    set("content-type", MEDIA.to_owned());
    set("content-disposition", format!("attachment; filename=\"{name}\""));
    set("cache-control", "no-store".to_owned());
    set("x-ciro-backup-format", format::FORMAT.to_string());
    set("x-ciro-backup-index", of.index.to_string());
    set("x-ciro-backup-term", of.term.to_string());
    set("x-ciro-backup-state-hash", of.state_hash.clone());
    set("x-ciro-backup-taken-at-ms", of.taken_at_ms.to_string());
}
