//! Reads the earnings of a worker from the state.

use super::Account;
use crate::money::chain::Stage;
use crate::money::currency::Currency;
use crate::{Price, State, WorkerId};

impl State {
    /// The token in which jobs are paid. `None` without a chain, and until a leader has read it.
    pub fn currency(&self) -> Option<&Currency> {
        self.accounts.currency.as_ref()
    }

    pub fn account(&self, worker: WorkerId) -> Account {
        self.accounts.workers.get(&worker).copied().unwrap_or_default()
    }

    /// The amount that a worker is owed if its held results pass their checks.
    pub fn held_amount(&self, worker: WorkerId) -> Price {
        let lots = self.lots.iter().filter(|(_, lot)| lot.worker == worker);
        lots.flat_map(|(id, _)| self.held_in(id)).filter_map(|job| job.held_amount()).sum()
    }

    /// The part of [`Account::owed`] whose payments are parked.
    pub fn parked_amount(&self, worker: WorkerId) -> Price {
        let payments = self.chain.parked_after(None).filter(|parked| parked.item.stage == Stage::Settle);
        let shares = payments.filter_map(|parked| self.accounts.dues.get(&parked.item.job)).flat_map(|it| it.iter());
        shares.filter(|(payee, _)| *payee == worker).map(|(_, amount)| *amount).sum()
    }
}
