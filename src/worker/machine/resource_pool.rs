//! The processors, memory and cards that running attempts have reserved.
//!
//! Pure. The leader keeps the same sums, but an attempt that it has cancelled may still be ending here.
//!
//! Invariants
//!
//! * No card is granted to two attempts, and the grants never exceed what the worker offers.
//! * An attempt that reserves nothing is given the cards that are free when it starts. If the owner sells GPUs by
//!   the hour, it gets only the one that it requires and pays for, or none.
//! * Free GPUs with the fewest attempts come first. An attempt that requires a GPU and reserves nothing counts on the
//!   first one that it is given, which programs use by default.

use std::collections::BTreeMap;

use ciro_base::wire;
use ciro_base::wire::proto::job::v1 as proto;
use ciro_domain::jobs::resources::{Resources, is_gpu_model};
use ciro_domain::workers::worker::Capabilities;

use super::gpu::{Card, Gpus};
use crate::attempts::running_attempts::Key;

/// The resources that a job asks for.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    pub resources: Option<&'a proto::Resources>,
    /// The job requires a card, whether it reserves one or not. A request to a server does not: that has its own.
    pub needs_gpu: bool,
}

/// The resources of one attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// `None`: the job reserves nothing.
    pub resources: Option<Resources>,
    /// The ids of the cards that it may use. `None`: all of the machine.
    pub cards: Option<Vec<String>>,
    /// Whether a program on those GPUs counts as the job's, and not as the owner's.
    pub claims_gpus: bool,
}

impl Grant {
    pub fn reserved_cards(&self) -> &[String] {
        self.resources.and(self.cards.as_deref()).unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default)]
pub struct ResourcePool {
    pub sells_gpus: bool,
    /// The cluster has limits, which count only the GPUs that jobs ask for.
    pub gpus_are_limited: bool,
    /// The owner has said that jobs use GPUs without asking for one.
    pub gpus_are_used_unasked: bool,
    total: Resources,
    cards: Vec<Card>,
    /// False if the machine has no working GPU, not even one that its owner is using.
    has_gpus: bool,
    /// The cards for an attempt without a reservation, while none is reserved.
    shared: Option<Vec<String>>,
    reserved: BTreeMap<Key, (Resources, Vec<String>)>,
    /// The first GPU of each attempt that requires one and reserves nothing.
    unreserved: BTreeMap<Key, String>,
}

impl ResourcePool {
    pub fn new(capabilities: &Capabilities, gpus: &Gpus) -> Self {
        let mut pool = Self { total: capabilities.resources(), ..Self::default() };
        pool.set_cards(gpus);
        pool
    }

    pub fn set_cards(&mut self, gpus: &Gpus) {
        self.cards = gpus.offered();
        self.has_gpus = !gpus.working().is_empty();
        self.total.gpus = u32::try_from(self.cards.len()).unwrap_or(u32::MAX);
        // Without a list of cards, the operator's own value is passed on.
        let unresolved = gpus.visible.clone().filter(|_| gpus.found.is_empty()).map(|names| vec![names]);
        let offered = || gpus.is_restricted().then(|| self.cards.iter().map(|card| card.id.clone()).collect());
        self.shared = unresolved.or_else(offered);
    }

    pub fn has_room(&self, wanted: Wanted<'_>) -> bool {
        let Some(asked) = wanted.resources else {
            return !wanted.needs_gpu || !self.has_gpus || !self.free_cards("").is_empty();
        };
        let free = self.reserved.values().fold(self.total, |free, (held, _)| free.minus(*held));
        free.covers(wire::resources_from_proto(asked)) && self.free_cards(&asked.gpu_model).len() >= asked.gpus as usize
    }

    pub fn unreserved_memory_mb(&self) -> u64 {
        self.reserved.values().fold(self.total, |free, (held, _)| free.minus(*held)).ram_mb
    }

    /// Whether there would be room if nothing were reserved.
    pub fn could_hold(&self, asked: &proto::Resources) -> bool {
        let of_model = self.cards.iter().filter(|card| is_gpu_model(&card.model, &asked.gpu_model));
        self.total.covers(wire::resources_from_proto(asked)) && of_model.count() >= asked.gpus as usize
    }

    /// `None` if there is no room.
    pub fn reserve(&mut self, key: Key, wanted: Wanted<'_>) -> Option<Grant> {
        if !self.has_room(wanted) {
            return None;
        }
        let Some(asked) = wanted.resources else {
            let claims_gpus = wanted.needs_gpu || self.gpus_are_used_unasked;
            return Some(Grant { resources: None, cards: self.share(key, wanted.needs_gpu), claims_gpus });
        };
        let mut cards = self.free_cards(&asked.gpu_model);
        cards.truncate(asked.gpus as usize);
        let resources = wire::resources_from_proto(asked);
        self.reserved.insert(key, (resources, cards.clone()));
        Some(Grant { resources: Some(resources), cards: Some(cards), claims_gpus: true })
    }

    /// The GPUs of an attempt that reserves nothing.
    fn share(&mut self, key: Key, needs_gpu: bool) -> Option<Vec<String>> {
        let mut cards = self.free_cards("");
        if needs_gpu {
            self.unreserved.extend(cards.first().map(|first| (key, first.clone())));
        } else {
            // Another order would need another kept process.
            cards.sort_by_key(|id| self.cards.iter().position(|card| card.id == *id));
        }
        if self.sells_gpus || self.gpus_are_limited {
            cards.truncate(needs_gpu.into());
            return Some(cards);
        }
        let is_as_offered = cards.iter().eq(self.cards.iter().map(|card| &card.id));
        if is_as_offered { self.shared.clone() } else { Some(cards) }
    }

    pub fn release(&mut self, key: Key) {
        self.reserved.remove(&key);
        self.unreserved.remove(&key);
    }

    /// The pool after these attempts have ended.
    pub fn without(&self, gone: &[Key]) -> Self {
        let mut pool = self.clone();
        gone.iter().for_each(|key| pool.release(*key));
        pool
    }

    /// The GPUs of this model that are not reserved, those with the fewest attempts first.
    fn free_cards(&self, model: &str) -> Vec<String> {
        let is_free = |card: &&Card| !self.reserved.values().any(|(_, cards)| cards.contains(&card.id));
        let free = self.cards.iter().filter(is_free).filter(|card| is_gpu_model(&card.model, model));
        let mut ids: Vec<String> = free.map(|card| card.id.clone()).collect();
        ids.sort_by_key(|id| self.unreserved.values().filter(|used| *used == id).count());
        ids
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobId;

    use super::*;

    fn gpus() -> Gpus {
        let card = |(id, model): (&str, &str)| Card { id: id.into(), model: model.into(), ..Card::default() };
        Gpus {
            found: [("a", "NVIDIA L4"), ("b", "NVIDIA H100"), ("c", "NVIDIA L4")].map(card).into(),
            ..Gpus::default()
        }
    }

    /// The cards of the grant, or "all".
    fn reserve(pool: &mut ResourcePool, job: u8, asked: Option<(u64, u32, &str)>) -> Option<String> {
        let resources =
            asked.map(|(ram_mb, gpus, model)| proto::Resources { millicpus: 0, ram_mb, gpus, gpu_model: model.into() });
        let grant = pool.reserve((JobId([job; 16]), 1), Wanted { resources: resources.as_ref(), needs_gpu: true })?;
        Some(grant.cards.map_or_else(|| "all".to_owned(), |cards| cards.concat()))
    }

    #[test]
    fn a_card_belongs_to_one_attempt_until_that_has_ended() {
        let pool = &mut ResourcePool::new(&Capabilities { ram_mb: 100, ..Capabilities::default() }, &gpus());
        assert_eq!(reserve(pool, 1, None).unwrap(), "all");
        pool.release((JobId([1; 16]), 1));
        assert_eq!(reserve(pool, 2, Some((60, 2, "l4"))).unwrap(), "ac");
        assert_eq!(reserve(pool, 3, None).unwrap(), "b");
        assert_eq!([reserve(pool, 4, Some((0, 1, "l4"))), reserve(pool, 4, Some((41, 0, "")))], [None, None]);
        assert_eq!(reserve(pool, 4, Some((40, 0, ""))).unwrap(), "");
        assert_eq!(reserve(pool, 5, Some((0, 1, ""))).unwrap(), "b");
        assert_eq!(reserve(pool, 6, None), None, "it needs a card, and all are reserved");
        pool.release((JobId([2; 16]), 1));
        assert_eq!(reserve(pool, 7, Some((60, 1, ""))).unwrap(), "a");
    }

    #[test]
    fn an_attempt_gets_the_gpu_with_the_fewest_attempts() {
        for (sells_gpus, expected) in [(true, ["a", "b", "c", "c", "a"]), (false, ["all", "b", "ca", "ca", "a"])] {
            let pool = &mut ResourcePool { sells_gpus, ..ResourcePool::new(&Capabilities::default(), &gpus()) };
            let one = Some((0, 1, ""));
            let mut given = vec![reserve(pool, 1, None), reserve(pool, 2, one), reserve(pool, 3, None)];
            pool.release((JobId([3; 16]), 1));
            given.extend([reserve(pool, 4, None), reserve(pool, 5, one)]);
            assert_eq!(given, expected.map(|cards| Some(cards.to_owned())));
        }
    }

    #[test]
    fn in_a_cluster_with_limits_an_attempt_sees_only_the_gpus_that_its_limit_counts() {
        let pool = &mut ResourcePool { gpus_are_limited: true, ..ResourcePool::new(&Capabilities::default(), &gpus()) };
        let plain = pool.reserve((JobId([1; 16]), 1), Wanted { resources: None, needs_gpu: false }).unwrap();
        assert_eq!(plain.cards, Some(vec![]));
        assert_eq!(reserve(pool, 2, None).unwrap(), "a");
    }

    #[test]
    fn the_operators_choice_of_cards_holds_for_all_jobs() {
        let seen = |gpus| reserve(&mut ResourcePool::new(&Capabilities::default(), &gpus), 1, None).unwrap();
        assert_eq!(seen(Gpus { visible: Some("1".into()), ..gpus() }), "b");
        assert_eq!(seen(Gpus { count: 1, ..gpus() }), "a");
        assert_eq!(seen(Gpus { visible: Some("1".into()), ..Gpus::default() }), "1");
    }
}
