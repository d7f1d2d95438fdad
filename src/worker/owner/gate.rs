//! Decides whether the worker may take jobs at all, by its owner's pause, order to stop, hours and prices.
//!
//! A pause is a file in the data directory, so it holds across restarts.

use std::path::{Path, PathBuf};

use ciro_domain::Timestamp;

use super::hours::{self, Hours, MINUTE_MS, Period};
use super::status::Cause;

#[derive(Default)]
pub(crate) struct Gate {
    pub is_paused: bool,
    /// The owner has paused the worker, and wants the machine back now.
    pub hands_back: bool,
    /// That also holds for the jobs without checkpoints.
    pub hands_back_all: bool,
    pub stops_when_idle: bool,
    /// False while the prices cannot be converted with the cluster's token.
    pub has_prices: bool,
    hours: Hours,
    /// The current period, and the minute in which it was computed.
    period: Option<(u64, Period)>,
}

pub(crate) fn pause_file(data_dir: &Path) -> PathBuf {
    data_dir.join("paused")
}

impl Gate {
    pub fn new(data_dir: &Path, hours: Hours, has_prices: bool) -> Self {
        Self { is_paused: pause_file(data_dir).exists(), hours, has_prices, ..Self::default() }
    }

    pub fn set_hours(&mut self, hours: Hours) {
        (self.hours, self.period) = (hours, None);
    }

    pub fn is_closed(&mut self, now: Timestamp) -> bool {
        self.stops_when_idle || self.is_paused || !self.has_prices || self.is_outside_hours(now)
    }

    pub fn is_outside_hours(&mut self, now: Timestamp) -> bool {
        !self.period(now).is_open
    }

    /// Seconds until the hours end.
    pub fn secs_left(&mut self, now: Timestamp) -> Option<u64> {
        self.period(now).end.map(|end| end.since(now) / 1_000)
    }

    /// The owner's own reasons for which the gate is closed.
    pub fn causes(&mut self, now: Timestamp) -> Vec<Cause> {
        let mut causes = vec![];
        if self.stops_when_idle {
            causes.push(Cause::new("stopping", "the worker stops when its running jobs have ended"));
        }
        if self.is_paused {
            causes.push(Cause::new("paused", "the worker is paused until you run `ciro-worker resume`"));
        }
        if let Period { is_open: false, end } = self.period(now) {
            let until = end.map(|end| format!(" until {}", hours::show(end))).unwrap_or_default();
            causes.push(Cause::new("outside_hours", format!("the worker is outside its hours{until}")));
        }
        causes
    }

    fn period(&mut self, now: Timestamp) -> Period {
        let minute = now.0 / MINUTE_MS;
        self.period.take_if(|(computed_in, _)| *computed_in != minute);
        self.period.get_or_insert_with(|| (minute, self.hours.period(now))).1
    }
}
