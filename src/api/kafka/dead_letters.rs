//! Kafka's dead letters, the records that could not become jobs: list, show, replay and drop them.

use ciro_domain::access::Right;
use ciro_domain::journal::Sink;
use ciro_domain::journal::kafka::{Header, QueuedDeadLetter};
use ciro_domain::{Command, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::lists::pagination::{self, Page, after};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

/// Longest code and topic that a filter takes. No code in the log is longer, and no topic of Kafka.
const CODE_MAX: usize = 256;
const TOPIC_MAX: usize = 249;

/// Dead letters that are dropped by one write to the log.
const DROPPED_AT_ONCE: usize = 1_000;

pub fn routes() -> Vec<Route> {
    let known = &[Code::UnknownDeadLetter];
    vec![
        Route::get(
            Right::Read,
            "/kafka/dead-letter-queue",
            "List the dead letters: Kafka records that could not become jobs",
            list,
        )
        .params(pagination::params(&[8]))
        .params(filters())
        .fresh()
        .answers::<DeadLetterList>(200, "The size of the queue and a page of its entries, oldest first"),
        Route::delete(
            Right::Operate,
            "/kafka/dead-letter-queue",
            "Drop all dead letters that match a filter",
            drop_many,
        )
        .params(filters())
        .param(Param::new("all", Kind::Choice(vec!["true"]), "true: drop all. Required without a filter."))
        .answers::<Dropped>(200, "Dropped, except those that are being sent back to their topic")
        .write(),
        Route::get(Right::Operate, "/kafka/dead-letter-queue/{id}", "Get a dead letter with its unchanged record", get)
            .fresh()
            .answers::<WholeLetter>(200, "The dead letter")
            .problems(known),
        Route::post(
            Right::Operate,
            "/kafka/dead-letter-queue/{id}/replay",
            "Send a dead letter back to its topic",
            replay,
        )
        .answers::<DeadLetter>(200, "The record is being sent. It leaves the queue when Kafka has acknowledged it")
        .write()
        .problems(known),
        Route::delete(Right::Operate, "/kafka/dead-letter-queue/{id}", "Drop a dead letter from the queue", drop)
            .answers_raw(204, "Dropped from the queue. A copy on the dead-letter topic remains", vec![])
            .write()
            .problems(known),
    ]
}

/// The parameters of a [`Filter`].
fn filters() -> [Param; 2] {
    [
        Param::new("code", Kind::Text(CODE_MAX), "Only dead letters with this error code."),
        Param::new("topic", Kind::Text(TOPIC_MAX), "Only dead letters whose record is from this topic."),
    ]
}

/// Selects dead letters.
#[derive(Clone, Copy)]
struct Filter<'a> {
    code: Option<&'a str>,
    topic: Option<&'a str>,
}

impl<'a> Filter<'a> {
    fn of(request: &'a Request) -> Self {
        Self { code: request.text("code"), topic: request.text("topic") }
    }

    fn is_none(&self) -> bool {
        self.code.is_none() && self.topic.is_none()
    }

    fn selects(&self, dead: &QueuedDeadLetter) -> bool {
        let letter = &dead.letter;
        self.code.is_none_or(|code| *letter.code == *code)
            && self.topic.is_none_or(|topic| *letter.partition.topic == *topic)
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = DroppedDeadLetters)]
pub struct Dropped {
    pub dropped: u64,
    /// Number of dead letters that are still in the queue.
    pub size: u64,
    pub applied_index: u64,
}

#[derive(Serialize, ToSchema)]
pub struct DeadLetterList {
    /// Number of dead letters in the queue; `bytes` is their total size.
    pub size: u64,
    pub bytes: u64,
    /// The latest `failed_at` in the whole queue; null if it is empty.
    #[schema(format = DateTime)]
    pub last_failed_at: Option<String>,
    pub entries: Vec<DeadLetter>,
    pub next_cursor: Option<String>,
    pub applied_index: u64,
}

#[derive(Serialize, ToSchema)]
pub struct DeadLetter {
    /// Number of the event that created the dead letter; later ones have higher ids.
    pub id: String,
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
    /// A stable code for the reason why the record could not become a job:
    ///
    /// * `empty`: its value has 0 bytes.
    /// * `undecodable`: it does not match its content type. The message says what it seems to be, such as gzip.
    /// * `unknown_content_type`, `unknown_version`: this node does not know its format or the version of its schema.
    /// * `too_large`: it exceeds `api.max_payload_bytes`, 256 headers, or the size of a log entry.
    /// * `invalid_field`, `missing_field`, `unknown_field`, `not_available`, `invalid_header`: `POST /jobs` would
    ///   refuse it too.
    /// * `may_not_spend`, `not_your_account`: tokens are required, and jobs from Kafka may not spend this money.
    /// * `unknown_parent`: it waits for an unknown job, which may be in a partition that was not read yet. It can be
    ///   replayed.
    /// * `cannot_check`: it asks for a check that no trusted worker can run. It can be replayed.
    /// * `expired`: it arrived after its deadline.
    /// * `idempotency_conflict`: it has the identity of a job with another body. If that identity is the record's key,
    ///   send a header `idempotency-key`.
    pub code: String,
    /// The reason as text.
    pub message: String,
    /// When the record failed for the first time.
    #[schema(format = DateTime)]
    pub failed_at: String,
    /// Number of attempts to read the record as a job.
    pub attempts: u32,
    /// Whether the record is being sent back to its topic.
    pub replaying: bool,
    /// Whether the record was published on the dead-letter topic.
    pub published: bool,
    /// Timestamp of the record.
    #[schema(format = DateTime)]
    pub timestamp: Option<String>,
    /// Size in bytes; null if the record has no key.
    pub key_size: Option<u64>,
    pub value_size: Option<u64>,
    pub header_count: u64,
    /// False if the value was too large to be stored. Then the dead letter cannot be replayed.
    pub complete: bool,
}

impl DeadLetter {
    fn of(dead: &QueuedDeadLetter, state: &State) -> Self {
        let letter = &dead.letter;
        let published = state.journal().cursor(Sink::Kafka).is_some_and(|cursor| cursor >= dead.id);
        let value_size = letter.value.as_ref().map(|value| size(value));
        Self {
            id: dead.id.to_string(),
            topic: letter.partition.topic.to_string(),
            partition: letter.partition.number,
            offset: letter.offset,
            code: letter.code.to_string(),
            message: letter.message.to_string(),
            failed_at: json_format::time(dead.failed_at),
            attempts: letter.attempts,
            replaying: dead.replay.is_some(),
            published,
            timestamp: letter.timestamp_ms.map(|ms| json_format::time(ciro_domain::Timestamp(ms))),
            key_size: letter.key.as_ref().map(|key| size(key)),
            value_size: value_size.or((letter.left_out > 0).then_some(letter.left_out)),
            header_count: letter.headers.len() as u64,
            complete: letter.left_out == 0,
        }
    }
}

fn size(bytes: &[u8]) -> u64 {
    bytes.len() as u64
}

/// A dead letter with its record.
#[derive(Serialize, ToSchema)]
#[schema(as = DeadLetterDetail)]
pub struct WholeLetter {
    #[serde(flatten)]
    pub letter: DeadLetter,
    pub key: Option<BytesBody>,
    /// The value; null if the record has none, or if it was too large to be stored.
    pub value: Option<BytesBody>,
    pub headers: Vec<HeaderBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = KafkaBytes)]
pub struct BytesBody {
    pub base64: String,
    /// The bytes as text, if they are UTF-8.
    pub text: Option<String>,
}

impl BytesBody {
    fn of(bytes: &[u8]) -> Self {
        Self { base64: json_format::base64(bytes), text: std::str::from_utf8(bytes).ok().map(str::to_owned) }
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = KafkaHeader)]
pub struct HeaderBody {
    pub name: String,
    pub value: Option<BytesBody>,
}

impl HeaderBody {
    fn of(header: &Header) -> Self {
        Self { name: header.name.to_string(), value: header.value.as_deref().map(BytesBody::of) }
    }
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    respond::json(&api.client().read(|state| list_of(state, &request)))
}

pub fn list_of(state: &State, request: &Request) -> DeadLetterList {
    let kafka = state.kafka();
    let (mut page, filter) = (Page::of(request), Filter::of(request));
    for dead in kafka.letters_after(after::<8>(request).map(u64::from_be_bytes)) {
        if !filter.selects(dead) {
            page.passed(dead.id.to_be_bytes());
        } else if !page.push(dead.id.to_be_bytes(), || DeadLetter::of(dead, state)) {
            break;
        }
    }
    let (entries, next_cursor) = page.finish();
    DeadLetterList {
        size: kafka.letters() as u64,
        bytes: kafka.letter_bytes() as u64,
        last_failed_at: kafka.letters_after(None).map(|dead| dead.failed_at).max().map(json_format::time),
        entries,
        next_cursor,
        applied_index: state.applied(),
    }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.letter()?;
    let view = api.client().view();
    respond::json(&whole_of(&view, id).ok_or_else(|| unknown(id))?)
}

pub fn whole_of(state: &State, id: u64) -> Option<WholeLetter> {
    let dead = state.kafka().letter(id)?;
    Some(WholeLetter {
        letter: DeadLetter::of(dead, state),
        key: dead.letter.key.as_deref().map(BytesBody::of),
        value: dead.letter.value.as_deref().map(BytesBody::of),
        headers: dead.letter.headers.iter().map(HeaderBody::of).collect(),
    })
}

async fn replay(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.letter()?;
    let before = api.client().read(|state| state.kafka().letter(id).map(|dead| DeadLetter::of(dead, state)));
    api.write(Command::ReplayLetter { letter: id }).await?;
    // If Kafka has the record already, the dead letter is no longer in the queue.
    let now = api.client().read(|state| state.kafka().letter(id).map(|dead| DeadLetter::of(dead, state)));
    let body = now.or(before).ok_or_else(|| unknown(id))?;
    respond::json(&DeadLetter { replaying: true, ..body })
}

async fn drop(api: Api, request: Request) -> Result<Response, Problem> {
    api.write(Command::DropLetter { letter: request.letter()? }).await?;
    Ok(respond::empty())
}

async fn drop_many(api: Api, request: Request) -> Result<Response, Problem> {
    let limit = api.limits().write_deadline;
    if Filter::of(&request).is_none() && request.text("all").is_none() {
        let detail = "select the dead letters by code or topic, or drop all of them with all=true";
        return Err(Problem::new(Code::InvalidParameter, detail).field("all"));
    }
    let letters = api.client().read(|state| droppable(state, &request));
    let mut dropped = 0;
    for letters in letters.chunks(DROPPED_AT_ONCE) {
        let commands = letters.iter().map(|letter| Command::DropLetter { letter: *letter }).collect();
        let replies = api.client().submit_many(commands, limit).await?.replies;
        // The others were dropped by somebody else in the meantime.
        dropped += replies.iter().filter(|reply| reply.is_ok()).count() as u64;
    }
    let (size, applied_index) = api.client().read(|state| (state.kafka().letters() as u64, state.applied()));
    respond::json(&Dropped { dropped, size, applied_index })
}

/// Ids of the dead letters that the filter selects, without those that are being replayed: they leave the queue when
/// Kafka has them.
pub fn droppable(state: &State, request: &Request) -> Vec<u64> {
    let filter = Filter::of(request);
    let letters = state.kafka().letters_after(None).filter(|dead| dead.replay.is_none() && filter.selects(dead));
    letters.map(|dead| dead.id).collect()
}

fn unknown(id: u64) -> Problem {
    Problem::new(Code::UnknownDeadLetter, format!("dead letter {id} is not in the queue"))
}
