//! Alarms of settlement. Each ends with its cause.

use std::time::Duration;

use ciro_base::telemetry::alarms::Alarm;
pub(super) use ciro_base::telemetry::alarms::AlarmKind;
use ciro_domain::State;
use ciro_domain::basics::plural::counted_as;
use ciro_domain::journal::Sink;

/// Least time between two texts of an alarm, since most contain numbers that change all the time.
const TEXT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Alarms {
    alarm: Alarm,
    lost: u64,
}

impl Alarms {
    pub fn new(alarm: Alarm) -> Self {
        Self { alarm, lost: 0 }
    }

    /// `None` ends the alarm.
    pub fn note(&mut self, kind: AlarmKind, text: Option<String>) {
        if text.is_none() || !self.alarm.is_younger(kind, TEXT_INTERVAL) {
            self.alarm.note(kind, text);
        }
    }

    /// Raises one of these alarms, and ends the others.
    pub fn only(&mut self, among: &[AlarmKind], told: Option<(AlarmKind, String)>) {
        let kept = told.as_ref().map(|(kind, _)| *kind);
        for kind in among.iter().filter(|kind| Some(**kind) != kept) {
            self.note(*kind, None);
        }
        if let Some((kind, text)) = told {
            self.note(kind, Some(text));
        }
    }

    /// Counts entries that the journal dropped before they were planned.
    pub fn lost(&mut self, entries: u64) {
        self.lost = self.lost.saturating_add(entries);
        let text = format!(
            "{} dropped from the journal without being settled",
            counted_as(self.lost, "event was", "events were")
        );
        self.note(AlarmKind::EventsLost, Some(text));
    }

    /// Raises an alarm if too many entries wait for the chain.
    pub fn check_backlog(&mut self, state: &State) {
        let kept = state.kept_for(Sink::Chain);
        self.note(AlarmKind::Undelivered, kept.and_then(|kept| kept.alarm("the chain")));
    }
}
