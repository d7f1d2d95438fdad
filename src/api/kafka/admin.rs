//! Changes by an operator: move intake to another offset, accept another Kafka cluster, and give delivery up.
//!
//! A change is refused if this node can see that it is a mistake: the offset does not exist, the node is not connected
//! to that cluster, or Kafka is enabled here.

use ciro_domain::Command;
use ciro_domain::access::Right;
use ciro_domain::journal::Sink;
use ciro_domain::journal::kafka::Partition;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::summary::Summary;
use crate::decode::{self, Int};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

const BODY_MAX: usize = 4 << 10;

/// Limits that Kafka sets.
const TOPIC_MAX: usize = 249;
const CLUSTER_MAX: usize = 255;
const PARTITION_MAX: i128 = (1 << 31) - 1;
const OFFSET_MAX: i128 = (1 << 63) - 1;

pub fn routes() -> Vec<Route> {
    vec![
        Route::post(Right::Admin, "/kafka/intake/seek", "Continue reading a partition at another offset", seek)
            .takes::<Seek>(true, BODY_MAX)
            .answers::<SeekBody>(200, "The next record is read from this offset")
            .write(),
        Route::post(
            Right::Admin,
            "/kafka/intake/reset",
            "Accept another Kafka cluster and discard all stored offsets",
            reset,
        )
        .takes::<Reset>(true, BODY_MAX)
        .answers::<WasReset>(200, "Reading starts again in that cluster, as for new topics")
        .write(),
        Route::delete(
            Right::Admin,
            "/kafka/cursor",
            "Stop keeping events for Kafka; undelivered ones are dropped",
            forget,
        )
        .answers::<Forgotten>(200, "No events are kept for Kafka until it is enabled again")
        .write(),
    ]
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = KafkaSeek, example = json!({"topic": "ciro.jobs", "partition": 0, "offset": 1042}))]
pub struct Seek {
    #[schema(pattern = "^[A-Za-z0-9._-]{1,249}$")]
    topic: String,
    #[schema(value_type = u32, minimum = 0, maximum = 2147483647)]
    partition: Int,
    /// Offset of the next record to read.
    #[schema(value_type = u64, minimum = 0, maximum = 9223372036854775807_i64)]
    offset: Int,
}

#[derive(Serialize, ToSchema)]
#[schema(as = KafkaSought)]
struct SeekBody {
    topic: String,
    partition: u32,
    next_offset: u64,
    applied_index: u64,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = KafkaReset, example = json!({"cluster_id": "MkU3OEVBNTcwNTJENDM2Qk"}))]
pub struct Reset {
    /// Id of the cluster that this node is connected to: see `cluster_id` of `/kafka/status`.
    #[schema(pattern = "^[!-~]{1,255}$")]
    cluster_id: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = KafkaWasReset)]
struct WasReset {
    cluster_id: String,
    /// False if the offsets already belonged to this cluster. Then they are kept.
    changed: bool,
    applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = KafkaForgotten)]
struct Forgotten {
    /// False if no events were kept for Kafka.
    changed: bool,
    applied_index: u64,
}

impl Seek {
    /// The partition and the offset, if they are within Kafka's limits.
    pub fn check(&self) -> Result<(Partition, u64), Problem> {
        if !is_topic(&self.topic) {
            let detail = format!("topic must have from 1 to {TOPIC_MAX} characters of a–z, A–Z, 0–9, '.', '_' and '-'");
            return Err(Problem::new(Code::InvalidField, detail).field("topic"));
        }
        let number = within("partition", self.partition, PARTITION_MAX)?;
        let offset = within("offset", self.offset, OFFSET_MAX)?;
        Ok((Partition { topic: self.topic.as_str().into(), number: u32::try_from(number).unwrap_or(u32::MAX) }, offset))
    }
}

fn is_topic(text: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=TOPIC_MAX).contains(&text.len()) && text.bytes().all(known)
}

fn within(field: &'static str, Int(value): Int, max: i128) -> Result<u64, Problem> {
    match u64::try_from(value) {
        Ok(small) if value <= max => Ok(small),
        _ => {
            Err(Problem::new(Code::InvalidField, format!("{field} must be from 0 to {max}, not {value}")).field(field))
        }
    }
}

async fn seek(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Seek = decode::json(&request.body)?;
    let (partition, next) = wish.check()?;
    may_seek(&Summary::of(&api.context), &partition, next)?;
    let (topic, number) = (wish.topic, partition.number);
    let (applied_index, _) = api.write(Command::SeekIntake { partition, next }).await?;
    respond::json(&SeekBody { topic, partition: number, next_offset: next, applied_index })
}

/// Refuses a partition that the cluster does not read, and an offset outside the watermarks that this node knows.
pub fn may_seek(summary: &Summary, partition: &Partition, next: u64) -> Result<(), Problem> {
    let Partition { topic, number } = partition;
    let Some(reading) = summary.readings.iter().find(|reading| reading.partition == *partition) else {
        let problem =
            Problem::new(Code::Conflict, format!("partition {number} of {topic} is not read by this cluster"));
        return Err(problem.hint("GET /kafka/status lists the partitions that this cluster reads."));
    };
    match reading.watermarks {
        Some((low, high)) if !(low..=high).contains(&next) => {
            let detail = format!("{topic} partition {number} has the offsets {low} to {high}, not {next}");
            Err(Problem::new(Code::Conflict, detail).field("offset").hint("Choose an offset in that range."))
        }
        _ => Ok(()),
    }
}

async fn reset(api: Api, request: Request) -> Result<Response, Problem> {
    let Reset { cluster_id } = decode::json(&request.body)?;
    let visible =
        (1..=CLUSTER_MAX).contains(&cluster_id.len()) && cluster_id.bytes().all(|byte| byte.is_ascii_graphic());
    if !visible {
        let detail = format!("cluster_id must have from 1 to {CLUSTER_MAX} visible ASCII characters");
        return Err(Problem::new(Code::InvalidField, detail).field("cluster_id"));
    }
    may_reset(&Summary::of(&api.context), &cluster_id)?;
    let (applied_index, changed) = api.write(Command::ResetIntake { cluster: cluster_id.clone() }).await?;
    respond::json(&WasReset { cluster_id, changed, applied_index })
}

/// Refuses a cluster that this node is not connected to, so that a typing error does not discard the offsets.
pub fn may_reset(summary: &Summary, wanted: &str) -> Result<(), Problem> {
    let refuse = |detail: String, hint: &str| Err(Problem::new(Code::Conflict, detail).field("cluster_id").hint(hint));
    match summary.own.as_ref().map(|own| own.cluster_id.as_deref()) {
        None => refuse(
            "Kafka is disabled on this node, so it cannot check that cluster".to_owned(),
            "Send the request to a node on which Kafka is enabled.",
        ),
        Some(None) => refuse(
            "this node has not connected to Kafka yet, so it cannot check that cluster".to_owned(),
            "Send the request to a node whose GET /kafka/status shows a connection.",
        ),
        Some(Some(found)) if found != wanted => refuse(
            format!("this node is connected to Kafka cluster {found}"),
            "Use the cluster_id that GET /kafka/status shows.",
        ),
        Some(Some(_)) => Ok(()),
    }
}

async fn forget(api: Api, _request: Request) -> Result<Response, Problem> {
    if api.context.kafka.is_some() {
        let problem = Problem::new(Code::Conflict, "Kafka is enabled on this node, which needs its events");
        return Err(problem.hint("Set kafka.enabled = false on every node first, or repair the connection."));
    }
    let (applied_index, changed) = api.write(Command::ForgetSink { sink: Sink::Kafka }).await?;
    respond::json(&Forgotten { changed, applied_index })
}
