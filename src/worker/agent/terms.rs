//! The limits and prices that heartbeats tell, so that a client knows before it uploads whether this worker would bid.

use ciro_base::soft_state::terms;
use ciro_base::wire::proto::mesh::v1::{Returns, TypeTerms, WorkerTerms};
use ciro_base::{clock, wire};

use super::Agent;
use crate::bids::bidder::JobTypeTerms;
use crate::executor::Action;

impl Agent {
    pub(super) fn terms(&self) -> WorkerTerms {
        let settings = &self.settings;
        terms::bounded(WorkerTerms {
            cache_bytes: settings.file.limits.within_disk(settings.transfers.stored_max_bytes, 1),
            busy_percent: settings.terms.values().map(|terms| terms.rates.busy_percent).max().unwrap_or(0),
            disk_bytes: Some(self.most_room()),
            secs_left: self.secs_left(),
            types: settings.terms.iter().filter_map(|(kind, terms)| self.terms_of_type(kind, terms)).collect(),
        })
    }

    fn terms_of_type(&self, kind: &str, terms: &JobTypeTerms) -> Option<TypeTerms> {
        let config = self.settings.job_type_configs.get(kind)?;
        let longest_secs = self.settings.owner.hours.longest_secs().filter(|_| self.must_end_within_hours());
        let output_bytes = config.max_output_bytes.max(config.max_stored_output_bytes);
        let fixed_price = terms.rates.fixed_price(terms.price, self.run_times.expected_ms().get(kind).copied());
        let has_prices = self.parts.monitor.gate.lock().has_prices;
        Some(TypeTerms {
            r#type: kind.to_owned(),
            max_run_secs: terms.max_run_secs.min(longest_secs.unwrap_or(u32::MAX)),
            fixed_price: has_prices.then(|| wire::price_to_bytes(fixed_price)),
            has_network: has_network(&config.action),
            returns: returns(&config.action).into(),
            checkpoint_bytes: output_bytes.min(self.settings.transfers.store_bytes),
        })
    }

    fn secs_left(&self) -> Option<u32> {
        let now = clock::now();
        let mut gate = self.parts.monitor.gate.lock();
        if gate.is_outside_hours(now) {
            return Some(0);
        }
        let left = gate.secs_left(now).filter(|_| self.must_end_within_hours())?;
        u32::try_from(left).ok()
    }

    /// Whether the whole timeout of a job with checkpoints must lie within the owner's hours.
    fn must_end_within_hours(&self) -> bool {
        !self.settings.owner.run_past_hours && !self.settings.owner.hands_back_after_hours
    }
}

fn has_network(action: &Action) -> bool {
    matches!(action, Action::Command(_)) || action.container().is_some_and(|container| container.has_network)
}

fn returns(action: &Action) -> Returns {
    match action {
        Action::Command(program) => match program.result_name() {
            Some("outputs") => Returns::Directory,
            Some(_) => Returns::File,
            None => Returns::Stdout,
        },
        Action::Container(_) => Returns::Directory,
        Action::Wasm(_) => Returns::Stdout,
        Action::Noop | Action::Digest | Action::Http(_) => Returns::File,
    }
}
