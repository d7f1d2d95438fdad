//! Counts which of this worker's runs are paid.

use std::sync::atomic::Ordering;

use ciro_base::clock;
use tracing::info;

use super::Agent;
use crate::attempts::attempt::Done;
use crate::attempts::running_attempts::Key;
use crate::bids::held_results::HeldResult;
use crate::owner::activity::Running;

impl Agent {
    pub(super) fn count_pay(&mut self, Running { payment, price, .. }: Running, done: &Done) {
        let Some(is_billed) = done.is_billed else { return };
        let may_be_free = done.failure.is_some() && done.worked.as_millis() < payment.free_failure_ms.into();
        // In a cluster without a token, what is owed counts as paid.
        let is_unsettled_paid = !self.parts.monitor.has_token.load(Ordering::Relaxed);
        let is_accepted_credit = payment.from_credit && self.settings.price_list.accepts_credit();
        let is_paid = is_billed && !may_be_free && (payment.settled || is_unsettled_paid || is_accepted_credit);
        if payment.checked && done.failure.is_none() {
            let held = HeldResult {
                client: payment.client.clone(),
                worked: done.worked,
                bid: price,
                is_metered: payment.metered,
                counts_as_paid: is_paid,
            };
            self.parts.monitor.activity.lock().held.add(done.key, held);
        }
        if self.settings.owner.unpaid_limit.is_some() {
            self.unpaid.add(payment.client, done.worked, payment.metered, is_paid, clock::instant());
        }
    }

    /// Counts the CPU time of idle processes as unpaid, and ends them while this worker takes no jobs.
    pub(super) fn follow_kept_processes(&mut self) {
        let kept = &self.parts.attempt_runner.executor.kept;
        for (client, time) in kept.take_unpaid().into_iter().filter(|_| self.settings.owner.unpaid_limit.is_some()) {
            // Metered jobs can keep a process too, so this time also counts against them.
            self.unpaid.add(client, time, true, false, clock::instant());
        }
        if !kept.is_empty() && (self.is_closed() || self.is_stopping()) {
            kept.tell_all_to_end();
        }
    }

    /// Notes that a held result was rejected, or could not be checked.
    pub(super) fn on_result_unpaid(&mut self, key: Key) {
        let Some(result) = self.parts.monitor.activity.lock().held.reject(key) else { return };
        info!(job = %key.0, attempt = key.1, "the result has not passed a check, and is not paid");
        if result.counts_as_paid {
            self.unpaid.turn_unpaid(&result.client, result.worked, result.is_metered, clock::instant());
        }
    }
}
