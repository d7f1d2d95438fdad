//! The filter of a list of jobs, for jobs in memory, in segments and in the history alike.

use std::ops::Range;

use ciro_base::clock;
use ciro_database::JobQuery;
use ciro_domain::access::ClientId;
use ciro_domain::archive::FINAL;
use ciro_domain::ends::EndKey;
use ciro_domain::job::Source;
use ciro_domain::{Job, JobState, Timestamp, WorkerId};
use ciro_submission::address;

use super::body::worker_of;
use crate::access::Scope;
use crate::json_format;
use crate::request::Request;

pub(super) struct Filter {
    /// The jobs that the caller may see.
    scope: Scope,
    state: String,
    kind: Option<String>,
    worker: Option<Option<WorkerId>>,
    client: Option<String>,
    tag: Option<String>,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    /// Only jobs that failed and whose deadline has not passed at this time.
    dead: Option<Timestamp>,
}

impl Filter {
    pub(super) fn of(request: &Request) -> Self {
        let owned = |name| request.text(name).map(str::to_owned);
        let dead = request.text("dead") == Some("true");
        let wants_ended = request.text("order") == Some("ended") || request.text("until").is_some();
        let usual = if wants_ended { "all" } else { "active" };
        Self {
            scope: request.caller.scope,
            state: owned("state").unwrap_or_else(|| if dead { "failed" } else { usual }.to_owned()),
            dead: dead.then(clock::now),
            kind: owned("type"),
            worker: request.worker_filter("worker"),
            client: owned("client").map(|client| address(&client).unwrap_or(client)),
            tag: owned("tag"),
            since: request.text("since").and_then(json_format::parse_time),
            until: request.text("until").and_then(json_format::parse_time),
        }
    }

    pub(super) fn takes(&self, job: &Job) -> bool {
        let state = match self.state.as_str() {
            "all" => true,
            "active" => !job.state.is_final(),
            state => job.state.as_str() == state,
        };
        state
            && self.scope.lists(job.source)
            && self.dead.is_none_or(|now| job.is_dead() && job.spec.deadline.is_none_or(|deadline| deadline > now))
            && self.kind.as_ref().is_none_or(|kind| *kind == job.spec.kind)
            && self.client.as_ref().is_none_or(|client| is_of_client(job, client))
            && self.tag.as_ref().is_none_or(|tag| job.spec.tags.contains(tag))
            && self.since.is_none_or(|since| job.submitted_at >= since)
            && self.until.is_none_or(|until| job.finished_at.is_some_and(|ended| ended < until))
            && self.worker.is_none_or(|worker| worker.is_some_and(|worker| runs_on(job, worker)))
    }

    /// The positions at which finished jobs of the list can be.
    pub(super) fn ends(&self) -> Range<EndKey> {
        let is_possible = self.wants_finished() && self.worker != Some(None);
        let end = if is_possible { self.until.map_or(EndKey::MAX, EndKey::first_at) } else { EndKey::default() };
        EndKey::first_at(self.since.unwrap_or_default())..end
    }

    /// The part of the filter that the database can apply.
    pub(super) fn for_history(&self) -> JobQuery<'_> {
        JobQuery {
            state: FINAL.into_iter().map(JobState::as_str).find(|state| *state == self.state),
            kind: self.kind.as_deref(),
            worker: self.worker.flatten().map(|worker| worker.to_string()),
            client: self.client.as_deref(),
            owner: if let Scope::Client(client) = self.scope { Some(client) } else { None },
            tag: self.tag.as_deref(),
            ..JobQuery::default()
        }
    }

    /// Whether the list may contain archived jobs that ended in this state.
    pub(super) fn takes_state(&self, state: JobState) -> bool {
        self.state == "all" || self.state == state.as_str()
    }

    /// Whether the list may contain jobs that have ended.
    pub(super) fn wants_finished(&self) -> bool {
        matches!(self.state.as_str(), "all" | "completed" | "failed" | "cancelled")
    }
}

/// Whether the job has this client address, or was submitted with a token of the client with this name.
fn is_of_client(job: &Job, client: &str) -> bool {
    job.spec.client_address.as_deref() == Some(client)
        || matches!(job.source, Source::Client(id) if id == ClientId::of(client))
}

/// Whether a worker runs the job, or ran it last.
fn runs_on(job: &Job, worker: WorkerId) -> bool {
    worker_of(job) == Some(worker) || job.spec.redundancy > 1 && job.has_worker(worker)
}

#[cfg(test)]
mod tests {
    use ciro_domain::access::ClientId;
    use ciro_domain::{JobId, PeerId, fixtures};

    use super::*;

    #[test]
    fn a_list_has_only_the_jobs_of_the_caller() {
        let id = JobId([1; 16]);
        let state = fixtures::state(PeerId([1; 32]), 1, [id], vec![]);
        let mut job = Job::clone(state.job(id).unwrap());
        let [alice, bob] = ["alice", "bob"].map(ClientId::of);
        let mut request = Request::with_query(vec![("state", "all".to_owned())]);
        for (source, own) in [(Source::Client(alice), true), (Source::Client(bob), false), (Source::Api, false)] {
            job.source = source;
            request.caller.scope = Scope::All;
            assert!(Filter::of(&request).takes(&job), "{source:?}");
            request.caller.scope = Scope::Client(alice);
            assert_eq!(Filter::of(&request).takes(&job), own, "{source:?}");
        }
    }

    #[test]
    fn a_client_is_found_under_every_spelling_of_its_address() {
        for spelling in ["0xabc", "0x0AbC", "0xABC"] {
            let filter = Filter::of(&Request::with_query(vec![("client", spelling.to_owned())]));
            assert_eq!(filter.client.as_deref(), Some("0xabc"), "{spelling}");
        }
    }
}
