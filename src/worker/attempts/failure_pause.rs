//! Pauses job types that cannot be run on this machine, or all jobs.
//!
//! A worker that cannot run jobs fails them faster than other workers run them. Without a pause, it would get all jobs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a pause lasts after a single failure.
pub(crate) const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// The end and the reason of each pause, by job type. `None` stands for all types.
#[derive(Debug, Default)]
pub(crate) struct FailurePauses(BTreeMap<Option<String>, (Instant, String)>);

impl FailurePauses {
    /// Pauses one job type, or all. A longer pause stays as it is.
    pub fn begin(&mut self, kind: Option<String>, until: Instant, reason: String) {
        if self.0.get(&kind).is_none_or(|(end, _)| *end < until) {
            self.0.insert(kind, (until, reason));
        }
    }

    /// Why jobs of this type are paused. `None` if they are not.
    pub fn reason(&self, kind: &str, now: Instant) -> Option<&str> {
        let mut pauses = self.0.iter().filter(|(paused, _)| paused.as_deref().is_none_or(|paused| paused == kind));
        pauses.find(|(_, (until, _))| now < *until).map(|(_, (_, reason))| reason.as_str())
    }

    /// As [`Self::reason`], without a pause of all types.
    pub fn own_reason(&self, kind: &str, now: Instant) -> Option<&str> {
        self.0.get(&Some(kind.to_owned())).filter(|(until, _)| now < *until).map(|(_, reason)| reason.as_str())
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    #[test]
    fn one_job_type_is_paused_while_others_continue() {
        let (mut pauses, now) = (FailurePauses::default(), clock::instant());
        let end = now + FAILURE_PAUSE;
        pauses.begin(Some("broken".to_owned()), end, "long".to_owned());
        pauses.begin(Some("broken".to_owned()), now, "short".to_owned());
        assert_eq!([pauses.reason("broken", now), pauses.reason("fine", now)], [Some("long"), None]);
        pauses.begin(None, end, "all".to_owned());
        assert_eq!([pauses.reason("fine", now), pauses.reason("broken", end)], [Some("all"), None]);
    }
}
