//! The alarms about publishing. An alarm lasts until its cause is gone; one about lost events or records that were left
//! out lasts until the term ends.

use std::time::Duration;

use parking_lot::Mutex;

use crate::TermContext;
use ciro_base::telemetry::alarms::Alarm;
pub(super) use ciro_base::telemetry::alarms::AlarmKind;
use ciro_domain::basics::plural::counted_as;
use ciro_domain::journal::Sink;

/// Time between two checks of how much is undelivered.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Alarms {
    alarm: Alarm,
    lost: Mutex<u64>,
    skipped: Mutex<u64>,
}

impl Alarms {
    pub fn new(alarm: Alarm) -> Self {
        Self { alarm, lost: Mutex::default(), skipped: Mutex::default() }
    }

    /// `None` ends the alarm.
    pub fn note(&self, kind: AlarmKind, text: Option<String>) {
        self.alarm.note(kind, text);
    }

    /// Raises the alarm that entries were dropped from the journal before Kafka had them.
    pub fn lost(&self, entries: u64) {
        let mut lost = self.lost.lock();
        *lost += entries;
        self.note(
            AlarmKind::EventsLost,
            Some(format!(
                "{} dropped from the journal before reaching Kafka",
                counted_as(lost, "event was", "events were")
            )),
        );
    }

    /// Raises the alarm that Kafka accepts a record in no form, not even in the dead-letter topic.
    pub fn skipped(&self, cluster: &str, seq: u64) {
        let mut skipped = self.skipped.lock();
        *skipped += 1;
        let text = format!(
            "{} skipped, the last one {cluster}-{seq}, because Kafka refuses such records permanently, \
             also on the dead-letter topic. Check the settings of the topics; GET /jobs still has the data",
            counted_as(skipped, "record was", "records were")
        );
        self.note(AlarmKind::RecordsLeftOut, Some(text));
    }

    /// Raises the alarm that Kafka has entries of another cluster's journal under this cluster's name.
    pub fn foreign(&self, mark: u64, newest: u64, cluster: &str) {
        let text = format!(
            "nothing is published: Kafka already has events up to {mark} of a cluster {cluster:?}, but the journal of \
             this cluster ends at {newest}. Another cluster publishes, or has published, with this name. Change \
             network.name of this cluster, or delete the consumer group {cluster}.journal in Kafka"
        );
        self.note(AlarmKind::ForeignRecords, Some(text));
    }

    /// Raises the alarm that another Kafka cluster answers than the recorded one.
    pub fn other_cluster(&self, known: &str, found: &str) {
        let text = format!(
            "nothing is published: this node is connected to Kafka cluster {found}, but the events are for {known}. If \
             the change is intended, run `ciro-coordinator kafka reset {found}`; otherwise correct \
             kafka.bootstrap_servers"
        );
        self.note(AlarmKind::OtherCluster, Some(text));
    }

    /// Checks until the term ends how much is undelivered.
    pub async fn watch(&self, term: &TermContext) {
        loop {
            let kept = term.context.client.read(|state| state.kept_for(Sink::Kafka));
            self.note(AlarmKind::Undelivered, kept.and_then(|kept| kept.alarm("Kafka")));
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
