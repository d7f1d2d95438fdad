//! How much of each limit the state uses.

use super::{Backlog, Limit};
use crate::journal::Sink;
use crate::state::State;

impl State {
    /// Usage caused by one sink, for the limit that is fullest; `None` if the sink is not registered.
    pub fn kept_for(&self, sink: Sink) -> Option<Backlog> {
        let waiting = self.journal.count_after(self.journal.cursor(sink)?);
        let events = Backlog { amount: waiting, ..self.events() };
        let ended = self.ended().into_iter().filter(|_| self.keeps_jobs_for(sink));
        ended.chain([events]).max_by_key(Backlog::percent)
    }

    /// The limit that prevents a new job.
    pub(crate) fn overfull(&self) -> Option<Backlog> {
        let [jobs, bytes] = self.ended();
        let events = self.events();
        let next = Backlog { amount: events.amount.saturating_add(1), ..events };
        [next, jobs, bytes].into_iter().find(|kept| kept.amount > kept.limit)
    }

    fn events(&self) -> Backlog {
        Backlog::new(Limit::Events, self.journal.len(), self.limits.journal_max)
    }

    /// Finished jobs. Up to half of these limits is used even if no sink lags.
    fn ended(&self) -> [Backlog; 2] {
        let (limits, index) = (&self.limits, &self.index);
        [
            Backlog::new(Limit::Jobs, index.unpinned_count(), limits.finished.saturating_mul(2)),
            Backlog::new(Limit::Bytes, index.finished_bytes, limits.finished_bytes.saturating_mul(2)),
        ]
    }
}
