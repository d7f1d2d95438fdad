//! Limits on what is kept in memory for lagging sinks.
//!
//! An event leaves the journal, and a finished job leaves memory, only when every sink has it. So a sink that lags or
//! is switched off fills three limits: events, finished jobs, and their bytes. When the first one is reached, new
//! jobs are refused, however they are submitted. With large outputs that is the limit on bytes.

mod usage;

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    Events,
    Jobs,
    /// Bytes of finished jobs.
    Bytes,
}

/// Usage of a limit, in percent, from which an alarm is raised.
pub const NEAR_PERCENT: u64 = 80;

/// Usage of one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub what: Limit,
    pub amount: u64,
    pub limit: u64,
}

impl Backlog {
    fn new(what: Limit, amount: usize, limit: usize) -> Self {
        let wide = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        Self { what, amount: wide(amount), limit: wide(limit) }
    }

    /// Usage in percent; above 100 new jobs are refused.
    pub fn percent(&self) -> u64 {
        self.amount.saturating_mul(100) / self.limit.max(1)
    }

    /// The alarm text if the limit is nearly reached. `whom` names the lagging sink.
    pub fn alarm(&self, whom: &str) -> Option<String> {
        (self.percent() >= NEAR_PERCENT).then(|| {
            // Rounded to 5 %, so that the text does not change every second.
            let (shown, what) = (self.percent() / 5 * 5, self.what);
            format!(
                "the limit for {what} that {whom} has not received is {shown} % used; at 100 % new jobs are refused"
            )
        })
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Events => "events",
            Self::Jobs => "finished jobs",
            Self::Bytes => "bytes of finished jobs",
        })
    }
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {}", self.amount, self.limit, self.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_comes_before_the_bound() {
        let said = |amount| Backlog { what: Limit::Bytes, amount, limit: 1_000 }.alarm("Kafka");
        assert_eq!((said(0), said(799)), (None, None));
        assert!(said(800).unwrap().contains("bytes of finished jobs that Kafka has not received is 80 % used"));
        assert_eq!(said(830), said(800));
        assert!(said(2_000).unwrap().contains("200 %"));
    }
}
