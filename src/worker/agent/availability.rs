//! The job types for which this worker does not bid at the moment: paused ones, and those whose server is not ready.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::model::refusal::ModelRequestRefusal;
use ciro_base::soft_state::UnavailableType;
use ciro_base::wire::proto::mesh::v1::Pause;
use ciro_domain::jobs::container::NO_IMAGE_GPUS;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::models::{ModelDetails, ModelTerms, Models};
use tracing::{info, warn};

use super::{Agent, Parts};
use crate::attempts::failure_pause::FAILURE_PAUSE;
use crate::attempts::own_faults::Verdict;
use crate::attempts::running_attempts::{Cause, Key};
use crate::bids::bidder::JobTypeTerms;
use crate::executor::{Failure, FailureScope, Offer};

/// The longest pause that a server can ask for with `Retry-After`.
const ASKED_PAUSE_MAX_SECS: u32 = 60;

impl Agent {
    /// Pauses the jobs that would fail in the same way. One model's failures do not pause the others.
    pub(super) fn on_failure(&mut self, key: Key, kind: String, model: Option<&str>, failure: &Failure) {
        if failure.code == crate::attempts::attempt::NO_ROOM {
            return self.note_lack_of_room(key.0);
        }
        let of_model = model.map(UnavailableType::kind_of_model);
        let refusal = model.and_then(|_| ModelRequestRefusal::parse(&failure.detail));
        if let Some(secs) = refusal.as_ref().and_then(|refusal| refusal.retry_after_secs) {
            let length = Duration::from_secs(secs.min(ASKED_PAUSE_MAX_SECS).into());
            self.pause(of_model.clone(), length, "the server has answered with Retry-After".to_owned());
        }
        let is_of_request =
            refusal.is_some_and(|it| it.status < 500) || (model.is_some() && failure.code == "input_refused");
        let verdict = (!is_of_request)
            .then(|| self.own_faults.failed(key, of_model.as_ref().unwrap_or(&kind), failure))
            .flatten();
        let reason = || format!("a job could not be run ({})", failure.code);
        match (failure.scope, verdict) {
            (FailureScope::Worker, _) => self.pause(None, FAILURE_PAUSE, reason()),
            (FailureScope::JobType, _) => self.pause(Some(kind), FAILURE_PAUSE, reason()),
            (FailureScope::Job, Some(Verdict { kind, length, reason })) => self.pause(Some(kind), length, reason),
            (FailureScope::Job, None) => {}
        }
    }

    /// Notes that another worker has completed the job of an attempt that failed here.
    pub(super) fn on_completed_elsewhere(&mut self, key: Key) {
        if let Some(Verdict { kind, length, reason }) = self.own_faults.completed_elsewhere(key) {
            self.pause(Some(kind), length, reason);
        }
    }

    /// Notes for the owner that the leader gives one client's jobs to other workers. The worker still bids, because the
    /// pause does not hold for other clients.
    pub(super) fn on_paused_by_leader(&mut self, pause: &Pause) {
        if !self.settings.terms.contains_key(&pause.r#type) {
            return;
        }
        let length = Duration::from_millis(pause.length_ms.min(u32::MAX.into()));
        let (kind, failures, seconds) = (&pause.r#type, pause.failures, length.as_secs());
        warn!(kind, failures, seconds, "one client's jobs keep failing here but not elsewhere: check this machine");
        self.parts.monitor.activity.lock().pauses.insert(kind.clone(), (pause.clone(), clock::instant() + length));
    }

    fn pause(&mut self, kind: Option<String>, length: Duration, reason: String) {
        let seconds = length.as_secs();
        match &kind {
            Some(kind) => {
                warn!(
                    kind,
                    seconds, reason, "this worker cannot run jobs of this type now: it takes none of them for a while"
                );
            }
            None => warn!(seconds, reason, "this worker cannot run jobs now: it takes none for a while"),
        }
        self.parts.attempt_runner.slots.give_back_waiting();
        self.failure_pauses.begin(kind, clock::instant() + length, reason);
    }

    /// Whether all job types are paused.
    pub(super) fn is_paused(&self) -> bool {
        self.settings.terms.keys().all(|kind| self.is_type_paused(kind))
    }

    pub(super) fn is_type_paused(&self, kind: &str) -> bool {
        self.failure_pauses.reason(kind, clock::instant()).is_some()
    }

    /// Whether the [gate](crate::owner::gate) lets no jobs in.
    pub(super) fn is_closed(&self) -> bool {
        self.parts.monitor.gate.lock().is_closed(clock::now())
    }

    /// Stops jobs if the owner wants the machine back. Those with checkpoints end as they do when the worker stops. The
    /// others are returned as not ready, which uses no attempt and costs no reputation.
    pub(super) fn hand_back_if_due(&mut self) {
        let Parts { monitor, running_attempts, .. } = &mut self.parts;
        let mut gate = monitor.gate.lock();
        let is_due =
            gate.hands_back || (self.settings.owner.hands_back_after_hours && gate.is_outside_hours(clock::now()));
        let is_due_for_all = gate.hands_back_all;
        drop(gate);
        if !is_due {
            return;
        }
        for (&key, running) in &monitor.activity.lock().running {
            if running.preemptible.is_some() {
                running_attempts.stop(key, Cause::Stopping);
            } else if is_due_for_all && running_attempts.continues(key) {
                info!(job = %key.0, attempt = key.1, "handed back without a checkpoint, as the owner has asked");
                running.log.tell(&format!("attempt {} ends, because the worker's owner needs the machine", key.1));
                running_attempts.stop(key, Cause::Reclaimed);
            }
        }
    }

    /// Whether the owner has told the worker to stop when it is idle, and it is. Reports and outputs must be delivered
    /// first, or their jobs would run again elsewhere.
    pub fn has_finished(&self) -> bool {
        let Parts { monitor, running_attempts, attempt_runner, output_server, .. } = &self.parts;
        running_attempts.is_idle()
            && monitor.gate.lock().stops_when_idle
            && attempt_runner.outbox.is_empty()
            && !output_server.is_being_read()
    }

    pub(super) fn unavailable_types(&self) -> Vec<UnavailableType> {
        if !self.is_closed() {
            return self.broken_types();
        }
        let is_outside_hours = self.parts.monitor.gate.lock().is_outside_hours(clock::now());
        let detail = if is_outside_hours { "by its owner, outside this worker's hours" } else { "by its owner" };
        let paused = |kind: &String| UnavailableType { kind: kind.clone(), paused: true, detail: detail.to_owned() };
        self.settings.terms.keys().map(paused).collect()
    }

    pub(super) fn broken_types(&self) -> Vec<UnavailableType> {
        let now = clock::instant();
        let unavailable = |kind: &String| {
            let paused = self.failure_pauses.reason(kind, now).map(|reason| (true, reason.to_owned()));
            let not_ready = || self.parts.attempt_runner.executor.why_not_ready(kind).map(|why| (false, why));
            paused.or_else(not_ready).map(|(paused, detail)| UnavailableType { kind: kind.clone(), paused, detail })
        };
        self.settings.terms.keys().filter_map(unavailable).chain(self.unavailable_within_types()).collect()
    }

    /// The images and models that cannot be run although their type can.
    pub(super) fn unavailable_within_types(&self) -> Vec<UnavailableType> {
        let paused = |name: &String| {
            let kind = UnavailableType::kind_of_model(name);
            let detail = self.failure_pauses.own_reason(&kind, clock::instant())?.to_owned();
            Some(UnavailableType { kind, paused: true, detail })
        };
        let models = self.settings.capabilities.models().names.iter().filter_map(paused);
        models.chain(self.parts.attempt_runner.executor.unavailable_for_images()).collect()
    }

    /// Tells the leader whether images get GPUs here, so that it sets none aside for a job that this worker skips.
    pub(super) fn declare_image_gpus(&mut self) {
        let lacks =
            self.parts.attempt_runner.executor.unavailable_for_images().iter().any(UnavailableType::is_of_image_gpus);
        if lacks == self.settings.capabilities.has_feature(NO_IMAGE_GPUS) {
            return;
        }
        let feature = lacks.then(|| NO_IMAGE_GPUS.to_owned());
        self.settings.capabilities.replace_features(|old| old == NO_IMAGE_GPUS, feature);
        self.parts.register.send_replace(super::register(&self.settings));
    }

    /// Registers again when the server lists other models, or their prices have changed.
    pub(super) fn declare_models(&mut self) {
        let (served, types) = self.parts.attempt_runner.executor.models();
        let terms_of = |offer: &Offer| ModelTerms {
            context_length: offer.context_length,
            prices: offer.priced_as.as_ref().and_then(|name| self.settings.token_prices.get(name)).copied(),
        };
        let details =
            ModelDetails { has_responses: served.has_responses, terms: served.offers.iter().map(terms_of).collect() };
        let models = Models { names: served.offers.into_iter().map(|offer| offer.name).collect(), types };
        let declared = &mut self.settings.capabilities;
        if models != *declared.models() || details != declared.model_details().cloned().unwrap_or_default() {
            let is_other =
                |it: &&WorkerExtension| !matches!(it, WorkerExtension::Models(_) | WorkerExtension::ModelDetails(_));
            let others = declared.extensions.iter().filter(is_other).cloned();
            declared.extensions = others.chain(models.into_extension()).chain(details.into_extension()).collect();
            self.parts.register.send_replace(super::register(&self.settings));
        }
    }

    /// The terms of the job types that this worker bids for now.
    pub(super) fn available_terms(&self) -> Cow<'_, BTreeMap<String, JobTypeTerms>> {
        let mut terms = Cow::Borrowed(&self.settings.terms);
        for unavailable in self.unavailable_types() {
            terms.to_mut().remove(&unavailable.kind);
        }
        terms
    }
}
