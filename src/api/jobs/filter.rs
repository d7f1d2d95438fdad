//! The filter of a list of jobs, for jobs in memory, in segments and in the history alike.

use std::collections::BTreeSet;
use std::ops::Range;

use ciro_base::clock;
use ciro_database::JobQuery;
use ciro_domain::access::ClientId;
use ciro_domain::jobs::batches::{Batches, Outdating};
use ciro_domain::jobs::job::Source;
use ciro_domain::state::archive::Archived;
use ciro_domain::state::ends::EndKey;
use ciro_domain::{Job, JobId, JobState, State, Timestamp, WorkerId};
use ciro_submission::address;

use crate::access::Scope;
use crate::json_format;
use crate::request::Request;
use crate::request::params::{IdPart, Kind, Param};
use ciro_bodies::callback::CallbackBody;
use ciro_bodies::job::{JobBody, worker_of};

pub(super) fn params() -> [Param; 22] {
    let states = vec!["active", "all", "pending", "assigned", "running", "completed", "failed", "cancelled"];
    let callbacks = vec!["not_due", "waiting", "delivered", "given_up"];
    [
        Param::new(
            "state",
            Kind::Choices(states),
            "Only jobs in these states. active: all that have not ended. That is the default, unless another filter is \
             about the id, the name or the end of a job.",
        ),
        Param::new(
            "dead",
            Kind::Choice(vec!["true", "false"]),
            "true: only failed jobs that can be retried, that is, whose deadline has not passed.",
        ),
        Param::new("id", Kind::IdPart, "Only jobs whose id begins or ends with these 6 or more digits."),
        Param::new("name", Kind::Text(1_024), "Only jobs with exactly this name."),
        Param::new(
            "search",
            Kind::Text(1_024),
            "Only jobs with this text in their name, project, command or values, or with this tag, type or short id.",
        ),
        Param::new("reason", Kind::Name, "Only jobs that wait for this reason, as in their explanation."),
        Param::new("pipeline", Kind::JobId, "Only jobs in memory that are in the pipeline of this job."),
        Param::new("level", Kind::Integer { min: 0, max: 255 }, "With pipeline: only the jobs at this level."),
        Param::new("type", Kind::Name, "Only jobs of this type."),
        Param::new("worker", Kind::PeerId, "Only jobs whose current or last run is by this worker."),
        Param::new("client", Kind::Text(66), "Only jobs with this client or client_address."),
        Param::new("tag", Kind::Text(64), "Only jobs with this tag."),
        Param::new("error", Kind::Text(64), "Only jobs whose last error has this code."),
        Param::new("exit_code", Kind::Integer { min: 0, max: 255 }, "Only jobs whose command failed with this code."),
        Param::new("callback", Kind::Choice(callbacks), "Only jobs whose callback is in this state."),
        Param::new("checks", Kind::Choice(vec!["true"]), "Only jobs that check the result of another."),
        Param::new(
            "replaced",
            Kind::Choice(vec!["false"]),
            "Only jobs that have not left the batch of tag, or all their batches.",
        ),
        Param::new("run", Kind::Choice(vec!["true"]), "Only runs: jobs with the field run."),
        Param::new("map", Kind::Text(255), "Only jobs of the map with this key."),
        Param::new(
            "raised",
            Kind::Choice(vec!["true"]),
            "Only completed jobs in which calls of a function have failed.",
        ),
        Param::new("since", Kind::Time, "Only jobs submitted at or after this time."),
        Param::new("until", Kind::Time, "Only jobs that ended before this time."),
    ]
}

pub(super) struct Filter {
    /// The jobs that the caller may see.
    scope: Scope,
    states: Vec<JobState>,
    id: Option<IdPart>,
    name: Option<String>,
    search: Option<(String, Option<IdPart>)>,
    /// The jobs that pass the filters which depend on other jobs or on workers: see [`Self::narrowed`].
    pub only: Option<BTreeSet<JobId>>,
    /// Set if jobs that have left their batches are not wanted.
    pub batches: Option<Batches>,
    pub outdating: parking_lot::Mutex<Outdating>,
    map: Option<String>,
    only_raised: bool,
    only_runs: bool,
    error: Option<String>,
    exit_code: Option<u64>,
    callback: Option<String>,
    kind: Option<String>,
    worker: Option<Option<WorkerId>>,
    client: Option<String>,
    pub tag: Option<String>,
    only_checks: bool,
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
        let is_about_ends = ["id", "name", "search", "pipeline", "error", "exit_code", "callback", "raised"]
            .iter()
            .any(|name| request.text(name).is_some());
        let usual = if wants_ended || is_about_ends { "all" } else { "active" };
        let named = request.text("state").unwrap_or(if dead { "failed" } else { usual });
        let is_named = |state: &JobState| {
            named
                .split(',')
                .any(|name| name == "all" || name == state.as_str() || name == "active" && !state.is_final())
        };
        Self {
            scope: request.caller.scope,
            states: JobState::ALL.into_iter().filter(is_named).collect(),
            id: request.text("id").and_then(IdPart::parse),
            name: owned("name"),
            search: request.text("search").map(|text| (text.to_owned(), IdPart::parse(text))),
            only: ["reason", "pipeline", "level"].iter().find_map(|name| request.text(name)).map(|_| BTreeSet::new()),
            batches: None,
            outdating: parking_lot::Mutex::default(),
            map: owned("map"),
            only_raised: request.text("raised").is_some(),
            only_runs: request.text("run").is_some(),
            error: owned("error"),
            exit_code: request.integer("exit_code"),
            callback: owned("callback"),
            dead: dead.then(clock::now),
            kind: owned("type"),
            worker: request.worker_filter("worker"),
            client: owned("client").map(|client| address(&client).unwrap_or(client)),
            tag: owned("tag"),
            only_checks: request.text("checks") == Some("true"),
            since: request.text("since").and_then(json_format::parse_time),
            until: request.text("until").and_then(json_format::parse_time),
        }
    }

    /// As [`Self::of`], but a request that names no state means all.
    pub(super) fn or_all_states(request: &Request) -> Self {
        let filter = Self::of(request);
        if request.text("state").is_some() { filter } else { Self { states: JobState::ALL.to_vec(), ..filter } }
    }

    pub(super) fn takes(&self, job: &Job) -> bool {
        let exit_code = || job.error.as_ref()?.exit_code()?.try_into().ok();
        // A check has the name of its job, because the program can read it.
        let is_wanted_by_name = self.only_checks || job.spec.check_of().is_none();
        self.may_take(job.id, job.state)
            && self.name.as_deref().is_none_or(|name| job.spec.name() == Some(name) && is_wanted_by_name)
            && self.search.as_ref().is_none_or(|(text, id)| finds(job, text) || id.is_some_and(|id| id.is_in(job.id)))
            && self.error.as_ref().is_none_or(|code| job.error.as_ref().is_some_and(|error| error.code == *code))
            && self.exit_code.is_none_or(|code| exit_code() == Some(code))
            && self.callback.as_ref().is_none_or(|state| CallbackBody::of(job).is_some_and(|it| it.state == *state))
            && self.scope.lists(job.source)
            && (!self.only_checks || job.spec.check_of().is_some())
            && self.dead.is_none_or(|now| job.is_dead() && job.spec.deadline.is_none_or(|deadline| deadline > now))
            && self.kind.as_ref().is_none_or(|kind| *kind == job.spec.kind)
            && self.client.as_ref().is_none_or(|client| is_of_client(job, client))
            && self.tag.as_ref().is_none_or(|tag| job.spec.tags.contains(tag))
            && self.batches.as_ref().is_none_or(|batches| !batches.has_left(job, self.tag.as_deref()))
            && self.map.as_deref().is_none_or(|map| job.spec.map() == Some(map))
            && (!self.only_raised || job.raised_calls() > 0)
            && (!self.only_runs || job.spec.is_run())
            && self.since.is_none_or(|since| job.submitted_at >= since)
            && self.until.is_none_or(|until| job.finished_at.is_some_and(|ended| ended < until))
            && self.worker.is_none_or(|worker| worker.is_some_and(|worker| runs_on(job, worker)))
    }

    /// A job as the list shows it.
    pub(super) fn body(&self, state: &State, job: &Job) -> JobBody {
        JobBody::of(state, job).in_batch(state, job, self.tag.as_deref(), &mut self.outdating.lock())
    }

    /// See [`JobBody::of_archived`].
    pub(super) fn archived_body(&self, state: &State, archived: Archived, is_old: bool) -> JobBody {
        let job = archived.job.clone();
        JobBody::of_archived(state, archived, is_old).in_batch(
            state,
            &job,
            self.tag.as_deref(),
            &mut self.outdating.lock(),
        )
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
            state: if let [only] = self.states[..] { Some(only.as_str()) } else { None },
            kind: self.kind.as_deref(),
            worker: self.worker.flatten().map(|worker| worker.to_string()),
            client: self.client.as_deref(),
            owner: if let Scope::Client(client) = self.scope { Some(client) } else { None },
            tag: self.tag.as_deref(),
            ..JobQuery::default()
        }
    }

    /// Whether the list may contain a job with this id and state. The index of the archive has both.
    pub(super) fn may_take(&self, id: JobId, state: JobState) -> bool {
        self.id.is_none_or(|part| part.is_in(id))
            && self.states.contains(&state)
            && self.only.as_ref().is_none_or(|only| only.contains(&id))
    }

    /// Whether the list may contain jobs that have ended.
    pub(super) fn wants_finished(&self) -> bool {
        self.states.iter().any(|state| state.is_final())
    }
}

pub(super) fn is_given(request: &Request) -> bool {
    params().iter().any(|param| request.text(param.name).is_some())
}

fn finds(job: &Job, text: &String) -> bool {
    let of_run = job.spec.run_labels().into_iter().flat_map(|labels| [&labels.project, &labels.command]);
    let values = job.spec.sweep().into_iter().flat_map(|sweep| sweep.values.iter().flatten());
    let mut texts = of_run.chain(values).map(String::as_str).chain(job.spec.name());
    texts.any(|it| crate::lists::search::has_part(Some(it), text))
        || job.spec.kind == *text
        || job.spec.tags.contains(text)
}

/// Whether the job has this client address, or was submitted with a token of the client with this name.
fn is_of_client(job: &Job, client: &str) -> bool {
    job.spec.client_address.as_deref() == Some(client)
        || matches!(job.source, Source::Client(id) if id == ClientId::of(client))
}

/// Whether a worker runs the job, or ran it last.
fn runs_on(job: &Job, worker: WorkerId) -> bool {
    let has_saved = job.paid_attempts().iter().any(|paid| paid.attempt.award.worker == worker);
    worker_of(job) == Some(worker) || has_saved || job.spec.redundancy > 1 && job.has_worker(worker)
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;
    use ciro_domain::access::ClientId;
    use ciro_domain::testing::fixtures;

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
    fn a_job_is_found_by_either_end_of_its_id() {
        let id: JobId = "01a2b6ed-8c47-72fe-8a25-9c46da3c9983".parse().unwrap();
        for (part, is_found) in
            [("01a2b6", true), ("01A2B6ED-8c4", true), ("3c9983", true), (&id.to_string(), true), ("1a2b6e", false)]
        {
            let filter = Filter::of(&Request::with_query(vec![("id", part.to_owned())]));
            assert_eq!(filter.may_take(id, JobState::Completed), is_found, "{part}");
        }
        assert!(["01a2b", "+1a2b6e", "01a--2b6", &"0".repeat(33)].iter().all(|part| IdPart::parse(part).is_none()));
    }

    #[test]
    fn a_client_is_found_under_every_spelling_of_its_address() {
        for spelling in ["0xabc", "0x0AbC", "0xABC"] {
            let filter = Filter::of(&Request::with_query(vec![("client", spelling.to_owned())]));
            assert_eq!(filter.client.as_deref(), Some("0xabc"), "{spelling}");
        }
    }
}
