//! The filters of jobs that depend on other jobs or on workers.

use ciro_consensus as consensus;
use ciro_domain::State;

use super::explain::Reasons;
use super::filter::Filter;
use super::pipeline::Graph;
use crate::request::Request;

impl Filter {
    /// Lets a list tell that a job is outdated by an archived parent.
    pub(super) fn with_archive(mut self, client: &consensus::Handle) -> Self {
        self.outdating = super::batches::outdating(client).into();
        self
    }

    /// Applies `replaced`.
    pub(super) fn without_replaced(mut self, request: &Request, state: &State) -> Self {
        if request.text("replaced").is_some() {
            self.batches = Some(state.batches().clone());
        }
        self
    }

    /// Applies `pipeline` and `reason`. Until then a filter with one of them takes no job. Blocking.
    pub(super) fn narrowed(mut self, request: &Request, state: &State, reasons: &mut Reasons<'_>) -> Self {
        self = self.without_replaced(request, state);
        let pipeline = request.text("pipeline").and_then(|id| id.parse().ok());
        if let Some(id) = pipeline {
            let levels = Graph::of(state, request.caller.scope).levels(id).into_iter();
            let wanted = request.integer("level");
            self.only = Some(
                levels.filter(|(_, level)| wanted.is_none_or(|it| it == *level as u64)).map(|(id, _)| id).collect(),
            );
        }
        if let Some(reason) = request.text("reason") {
            self.only = self.only.filter(|_| pipeline.is_some());
            let jobs = state.active_jobs_after(None).filter(|job| self.takes(job) && reasons.of(job) == Some(reason));
            self.only = Some(jobs.map(|job| job.id).collect());
        }
        self
    }
}
