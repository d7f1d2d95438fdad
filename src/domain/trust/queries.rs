//! What the state says about trust.

use std::sync::Arc;

use super::{Standing, Trust};
use crate::basics::feature_level::{MARKET, Rule};
use crate::basics::felt::Felt;
use crate::basics::ids::WorkerId;
use crate::state::State;
use crate::workers::worker::Worker;

impl State {
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// The registered workers that are trusted.
    pub fn trusted_workers(&self) -> impl Iterator<Item = &Arc<Worker>> {
        self.trust.trusted().filter_map(|id| self.worker(id))
    }

    /// The last payout address that a worker declared, also after it has left.
    pub fn payout_address(&self, id: WorkerId) -> Option<Felt> {
        match self.worker(id) {
            Some(worker) => worker.capabilities.payout_address,
            None => self.trust.departed.get(&id)?.payout_address,
        }
    }

    pub(crate) fn standing(&self, id: WorkerId) -> Standing {
        let is_trusted = self.trust.trusted.contains(&id);
        let is_outsider = self.level >= MARKET && !is_trusted && !self.access.admitted.contains(&id);
        let is_blocked = self.trust.blocked.contains(&id);
        let is_in_closed_cluster = self.access.is_closed();
        let may_take_any_variable = self.follows(Rule::AnyVariable);
        let needs_sandbox = self.follows(Rule::SandboxedCode);
        Standing { is_trusted, is_blocked, is_outsider, is_in_closed_cluster, may_take_any_variable, needs_sandbox }
    }

    pub(crate) fn update_standing(&mut self, id: WorkerId) {
        let standing = self.standing(id);
        if let Some(worker) = self.workers.get_mut(&id) {
            Arc::make_mut(worker).standing = standing;
        }
    }

    pub(crate) fn update_all_standings(&mut self) {
        let ids: Vec<WorkerId> = self.workers().map(|worker| worker.id).collect();
        for id in ids {
            self.update_standing(id);
        }
    }
}
