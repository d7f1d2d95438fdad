//! Alarms about external systems, such as Kafka and the chain.
//!
//! A [`SystemAlarm`] follows from what a node knows of a system; operators see it in the API and in the metrics. An
//! [`Alarm`] is raised by a leader duty that cannot do its work. It ends with the duty, so a node that no longer leads
//! has none. The system alarm `duty` shows the alarms of all duties.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tracing::{info, warn};
use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, Type};
use utoipa::openapi::{Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::histogram::as_f64;
use super::metric::{Metric, Unit, Value};
use crate::clock;

/// Says what is wrong and what to do; `None` if all is well.
pub type Check<S> = fn(&S) -> Option<String>;

/// An external system, as one node sees it.
pub trait Monitored: Sized + 'static {
    /// Name of the alarms' schema in the API.
    const SCHEMA: &'static str;
    /// The codes of all alarms, which are stable, and the check that raises each. The comment above an entry is its
    /// text in `docs/reference/alarms.md`.
    const ALARMS: &'static [(&'static str, Check<Self>)];

    /// The alarms of this node's duties.
    fn duties(&self) -> &[DutyAlarm];
}

/// An alarm about the system `S`.
#[derive(Serialize)]
pub struct SystemAlarm<S> {
    pub code: &'static str,
    pub detail: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub duties: Vec<DutyAlarm>,
    #[serde(skip)]
    system: PhantomData<S>,
}

impl<S: Monitored> SystemAlarm<S> {
    /// The alarms that are raised.
    pub fn all(system: &S) -> Vec<Self> {
        let raised = |&(code, check): &(&'static str, Check<S>)| {
            let duties = if code == "duty" { system.duties().to_vec() } else { vec![] };
            Some(Self { code, detail: check(system)?, duties, system: PhantomData })
        };
        S::ALARMS.iter().filter_map(raised).collect()
    }
}

impl<S: Monitored> ToSchema for SystemAlarm<S> {
    fn name() -> Cow<'static, str> {
        S::SCHEMA.into()
    }

    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((DutyAlarm::name().into(), DutyAlarm::schema()));
        DutyAlarm::schemas(schemas);
    }
}

impl<S: Monitored> PartialSchema for SystemAlarm<S> {
    fn schema() -> RefOr<Schema> {
        let codes: Vec<&str> = S::ALARMS.iter().map(|(code, _)| *code).collect();
        let text = |about| ObjectBuilder::new().schema_type(Type::String).description(Some(about));
        let duties = ArrayBuilder::new().items(Ref::from_schema_name(DutyAlarm::name()));
        let properties = ObjectBuilder::new()
            .property("code", text("Stable, for machines.").pattern(Some(format!("^({})$", codes.join("|")))))
            .property("detail", text("What is wrong, and what to do."))
            .property("duties", duties.description(Some("Of `duty`: the single alarms of the leader's duties.")));
        properties.required("code").required("detail").into()
    }
}

/// The check of the alarm `duty`.
pub fn duty<S: Monitored>(system: &S) -> Option<String> {
    (!system.duties().is_empty()).then(|| text(system.duties()))
}

/// Whether each alarm is raised, by code.
pub fn gauges<S: Monitored>(system: &S) -> BTreeMap<&'static str, bool> {
    S::ALARMS.iter().map(|(code, check)| (*code, check(system).is_some())).collect()
}

/// The same as a metric.
pub(super) fn metric(name: &'static str, alarms: &BTreeMap<&'static str, bool>) -> Metric {
    let value = |raised: bool| Value::Gauge(as_f64(u64::from(raised)));
    let samples = alarms.iter().map(|(code, raised)| (vec![("alarm", (*code).to_owned())], value(*raised)));
    let help = "1 while the alarm is raised; see docs/reference/alarms.md";
    Metric::new(name, Unit::None, help, samples.collect())
}

/// Why a duty does not do its work. The alarms of a duty are shown in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlarmKind {
    /// Jobs are not read from Kafka.
    Intake,
    /// Another cluster publishes to Kafka under this cluster's name, so nothing is published.
    ForeignRecords,
    /// Another Kafka cluster answers than the recorded one.
    OtherCluster,
    /// Another contract, account or chain is configured than the recorded one.
    OtherChain,
    /// The account is not deployed, or this node has no key for it.
    AccountUnusable,
    /// The contract accepts nothing from this account.
    Paused,
    /// Another cluster uses this cluster's account.
    EpochTaken,
    /// The chain does not answer.
    Down,
    /// There is no room for jobs that were submitted on chain.
    NoRoom,
    /// Requests to the chain fail.
    RequestsFail,
    /// The account has too little of the fee token.
    BalanceLow,
    /// The account cannot pay an escrow.
    EscrowLow,
    /// A transaction costs more than `max_fee`.
    FeeTooHigh,
    /// `max_spend_per_hour` is used up.
    SpendLimit,
    /// A transaction is refused for an unexpected reason, or the payment token is paused.
    TransactionRefused,
    /// A transaction gets into no block, although its fee was raised.
    TransactionLate,
    /// The vault cannot be used or names another coordinator, or it refuses a charge or a payout.
    Vault,
    /// There is no room for more parked stages.
    ParkedFull,
    /// Events were dropped before they were delivered.
    EventsLost,
    /// Kafka refuses some records in every form.
    RecordsLeftOut,
    /// Many events are not delivered yet.
    Undelivered,
    /// Kafka does not accept records now.
    PublishingFails,
}

/// An alarm that a duty of this node has raised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct DutyAlarm {
    /// `ingest` reads jobs from Kafka, `publish` writes events to Kafka, `settle` sends transactions, `follow` reads
    /// the contract's events, and `vault` reads the vault.
    pub duty: &'static str,
    pub code: AlarmKind,
    /// What is wrong, and what to do.
    pub detail: String,
}

#[cfg(any(test, feature = "testing"))]
pub fn example() -> DutyAlarm {
    DutyAlarm { duty: "publish", code: AlarmKind::ForeignRecords, detail: "why".to_owned() }
}

/// All alarms as one text, each duty named once.
pub fn text(alarms: &[DutyAlarm]) -> String {
    let duties = alarms.chunk_by(|one, other| one.duty == other.duty).map(|alarms| {
        let details: Vec<&str> = alarms.iter().map(|alarm| alarm.detail.as_str()).collect();
        format!("{}: {}", alarms[0].duty, details.join("; "))
    });
    duties.collect::<Vec<_>>().join("; ")
}

/// The raised alarms, by duty and kind, and when each got its text.
type Raised = BTreeMap<(&'static str, AlarmKind), (String, Instant)>;

/// The alarms about one external system. Cheap to clone; clones share the alarms.
#[derive(Clone, Debug)]
pub struct Alarms {
    /// Name of the system.
    of: &'static str,
    raised: Arc<Mutex<Raised>>,
}

impl Alarms {
    pub fn new(of: &'static str) -> Self {
        Self { of, raised: Arc::default() }
    }

    pub fn all(&self) -> Vec<DutyAlarm> {
        let alarm = |(&(duty, code), (detail, _)): (&(&'static str, AlarmKind), &(String, Instant))| DutyAlarm {
            duty,
            code,
            detail: detail.clone(),
        };
        self.raised().iter().map(alarm).collect()
    }

    /// The alarms of one duty.
    pub fn for_duty(&self, duty: &'static str) -> Alarm {
        Alarm { board: self.clone(), duty }
    }

    fn raised(&self) -> MutexGuard<'_, Raised> {
        self.raised.lock()
    }
}

/// The alarms of one duty. Dropping it ends them.
#[derive(Debug)]
pub struct Alarm {
    board: Alarms,
    duty: &'static str,
}

impl Alarm {
    /// Raises an alarm with this text; `None` ends it. Only changes are logged.
    pub fn note(&self, kind: AlarmKind, text: Option<String>) {
        let (mut raised, of, duty) = (self.board.raised(), self.board.of, self.duty);
        let Some(text) = text else {
            if raised.remove(&(duty, kind)).is_some() {
                info!(of, duty, ?kind, "alarm ended");
            }
            return;
        };
        let before = raised.insert((duty, kind), (text.clone(), clock::instant()));
        if before.is_none_or(|(before, _)| before != text) {
            warn!(of, duty, ?kind, alarm = text, "alarm");
        }
    }

    /// Raises this alarm and ends all others of the duty; `None` ends all.
    pub fn set(&self, alarm: Option<(AlarmKind, String)>) {
        let kept = alarm.as_ref().map(|(kind, _)| *kind);
        let raised: Vec<AlarmKind> =
            self.board.raised().keys().filter(|(duty, _)| *duty == self.duty).map(|(_, kind)| *kind).collect();
        for kind in raised.into_iter().filter(|kind| Some(*kind) != kept) {
            self.note(kind, None);
        }
        if let Some((kind, text)) = alarm {
            self.note(kind, Some(text));
        }
    }

    /// Whether the alarm is raised, and got its text less than `age` ago.
    pub fn is_younger(&self, kind: AlarmKind, age: Duration) -> bool {
        self.board.raised().get(&(self.duty, kind)).is_some_and(|(_, at)| at.elapsed() < age)
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        self.board.raised().retain(|(duty, _), _| *duty != self.duty);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_of_a_duty_have_codes_and_end_separately() {
        let alarms = Alarms::new("kafka");
        let (ingest, publish) = (alarms.for_duty("ingest"), alarms.for_duty("publish"));
        publish.note(AlarmKind::PublishingFails, Some("timed out".to_owned()));
        publish.note(AlarmKind::EventsLost, Some("2 events were dropped".to_owned()));
        ingest.note(AlarmKind::Intake, Some("no room".to_owned()));
        let codes = || alarms.all().iter().map(|alarm| serde_json::json!([alarm.duty, alarm.code])).collect::<Vec<_>>();
        let expected = [["ingest", "intake"], ["publish", "events_lost"], ["publish", "publishing_fails"]];
        assert_eq!(codes(), expected.map(|alarm| serde_json::json!(alarm)));
        assert_eq!(text(&alarms.all()), "ingest: no room; publish: 2 events were dropped; timed out");
        publish.set(Some((AlarmKind::EventsLost, "3 events were dropped".to_owned())));
        drop(ingest);
        assert_eq!(text(&alarms.all()), "publish: 3 events were dropped");
        publish.set(None);
        assert_eq!(alarms.all(), []);
    }
}
