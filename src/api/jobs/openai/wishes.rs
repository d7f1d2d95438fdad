//! What the client of a request has asked of the node, in its body and in the header `X-Ciro-Options`.

use std::time::Duration;

use ciro_domain::jobs::models::{ModelPath, QUEUE_MAX_SECS};
use serde_json::{Map, Value};
use warp::http::HeaderMap;

use super::OPTIONS;
use crate::problem::{Code, Problem};

const TIMEOUT_SECS: u64 = 600;

/// The time for the first token of a stream, while another worker could take the request.
const FIRST_TOKEN: Duration = Duration::from_secs(120);

/// The fields that a client may set. The last two are no fields of the job.
const FIELDS: [&str; 13] = [
    "max_price",
    "max_price_factor",
    "metered",
    "timeout_secs",
    "priority",
    "policy",
    "requirements",
    "tags",
    "name",
    "settlement",
    "client_address",
    "queue_secs",
    "first_token_secs",
];

#[derive(Clone, Copy)]
pub(super) struct Wishes {
    pub path: ModelPath,
    pub is_stream: bool,
    pub wants_usage: bool,
    /// The time for each wait for a worker.
    pub queue: Duration,
    pub first_token: Option<Patience>,
}

#[derive(Clone, Copy)]
pub(super) struct Patience {
    pub time: Duration,
    pub is_default: bool,
}

impl Patience {
    pub const DEFAULT: Self = Self { time: FIRST_TOKEN, is_default: true };
}

pub(super) struct Options {
    pub job: Map<String, Value>,
    pub queue_secs: Option<u32>,
    pub first_token_secs: Option<u32>,
}

fn invalid(rule: &str) -> Problem {
    Problem::new(Code::InvalidHeader, format!("{} {rule}", OPTIONS.name)).field(OPTIONS.name)
}

impl Options {
    pub fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let given = headers.get(OPTIONS.name).map_or(Ok(Map::new()), |value| serde_json::from_slice(value.as_bytes()));
        let known = given.ok().filter(|options| options.keys().all(|name| FIELDS.contains(&name.as_str())));
        let mut job = known.ok_or_else(|| {
            invalid(&format!("must be a JSON object with some of these fields: {}", FIELDS.join(", ")))
        })?;
        job.retain(|_, value| !value.is_null());
        job.entry("timeout_secs").or_insert(TIMEOUT_SECS.into());
        let mut seconds = |name: &str| {
            let Some(given) = job.remove(name) else { return Ok(None) };
            let secs =
                given.as_u64().and_then(|secs| secs.try_into().ok()).filter(|secs| (1..=QUEUE_MAX_SECS).contains(secs));
            secs.map(Some).ok_or_else(|| invalid(&format!("must have a {name} from 1 to {QUEUE_MAX_SECS}")))
        };
        let (queue_secs, first_token_secs) = (seconds("queue_secs")?, seconds("first_token_secs")?);
        Ok(Self { job, queue_secs, first_token_secs })
    }
}
