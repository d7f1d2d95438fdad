//! Graphics cards in the simulation: jobs that reserve them, and the check that no card is ever shared.

use std::collections::BTreeMap;

use ciro_base::wire::proto::mesh::v1::Assignment;
use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
use ciro_domain::jobs::resources::{FEATURE, Resources};
use ciro_domain::workers::worker::Capabilities;
use ciro_worker::machine::gpu::{Card, Gpus};
use ciro_worker::machine::resource_pool::{ResourcePool, Wanted};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::sim_duties::Key;

const CARDS: u32 = 2;

pub(super) fn declare(capabilities: &mut Capabilities) {
    capabilities.gpu_count = CARDS;
    capabilities.extensions = [WorkerExtension::Features(vec![FEATURE.to_owned()])].into();
}

/// The extensions of a job that reserves no, one or both cards.
pub(super) fn draw_reservation(rng: &mut StdRng) -> Box<[JobExtension]> {
    let resources = |gpus| JobExtension::Resources(Resources { millicpus: 1_500, ram_mb: 1_024, gpus });
    rng.random_ratio(3, 4).then(|| resources(rng.random_range(0..=CARDS))).into_iter().collect()
}

/// A worker's real pool, and the attempt that computes on each card.
pub(super) struct SimCards {
    pub pool: ResourcePool,
    users: BTreeMap<String, Key>,
}

impl SimCards {
    pub fn new(capabilities: &Capabilities) -> Self {
        let found = (0..capabilities.gpu_count).map(|id| Card { id: id.to_string(), ..Card::default() }).collect();
        Self { pool: ResourcePool::new(capabilities, &Gpus { found, ..Gpus::default() }), users: BTreeMap::new() }
    }

    /// False if the worker refuses the attempt.
    pub fn begin(&mut self, key: Key, assignment: &Assignment) -> bool {
        let wanted = Wanted { resources: assignment.resources.as_ref(), needs_gpu: false };
        let Some(grant) = self.pool.reserve(key, wanted) else { return false };
        let Some(asked) = wanted.resources else { return true };
        let cards = grant.cards.unwrap();
        assert_eq!(cards.len(), asked.gpus as usize);
        for card in cards {
            assert_eq!(self.users.insert(card, key), None, "{key:?} shares a card");
        }
        true
    }

    pub fn end(&mut self, key: Key) {
        self.pool.release(key);
        self.users.retain(|_, user| *user != key);
    }
}
