//! Whether settlement has work. Without it, the chain is asked rarely: providers count requests.
//!
//! Parked stages are no work, nor are transactions in closed blocks. Both are still checked, at the idle pace.

use std::time::Duration;

use ciro_chain::State as Connection;
use ciro_domain::money::chain::Confirmation;

use super::{Environment, Settler, plan};

impl<E: Environment> Settler<E> {
    /// Keeps this node busy while there is something to send, or a transaction outside a closed block.
    pub(super) fn note_work(&self) {
        let is_in_flight = self.read_chain(|chain| {
            let mut outcomes = chain.tracked().map(|(_, tracked_nonce)| tracked_nonce.landed.as_ref());
            outcomes.any(|landed| landed.is_none_or(|landed| landed.confirmation == Confirmation::Preconfirmed))
        });
        if self.env.view().state == Connection::Connected && (is_in_flight || self.has_unplanned()) {
            self.env.note_work();
        }
    }

    /// Whether stages may wait for a transaction.
    pub(super) fn has_unplanned(&self) -> bool {
        let seen = self.planned().max(self.skipped.through);
        self.env.read(|state| state.chain().retries_len() > 0 || plan::may_have_items(state, seen))
    }

    /// The interval of a repeated question: `busy` while there is work, else the idle one.
    pub(super) fn paced(&self, busy: Duration) -> Duration {
        if self.env.is_busy() { busy } else { self.options.timing.idle.max(busy) }
    }
}
