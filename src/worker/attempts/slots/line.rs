//! The order in which waiting attempts get slots. Pure.
//!
//! As in the leader's queue, clients take turns, and one client's attempts go by priority, then by arrival. So a
//! high priority takes nothing from other clients.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// The client and the priority, which decide an attempt's place together with its arrival.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    pub client: String,
    pub priority: u32,
}

type OfClient<T> = BTreeMap<(Reverse<u32>, u64), T>;

/// The waiting attempts of a worker. Simulated workers use it too.
pub struct Line<T> {
    /// The next client is first. Each has at least one item.
    clients: VecDeque<(String, OfClient<T>)>,
    arrivals: u64,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        Self { clients: VecDeque::new(), arrivals: 0 }
    }
}

impl<T> Line<T> {
    /// Returns the number of the arrival.
    pub fn push(&mut self, turn: &Turn, item: T) -> u64 {
        self.arrivals += 1;
        let place = (Reverse(turn.priority), self.arrivals);
        match self.clients.iter_mut().find(|(client, _)| *client == turn.client) {
            Some((_, items)) => _ = items.insert(place, item),
            None => self.clients.push_back((turn.client.clone(), BTreeMap::from([(place, item)]))),
        }
        self.arrivals
    }

    pub fn pop(&mut self) -> Option<T> {
        let (client, mut items) = self.clients.pop_front()?;
        let (_, item) = items.pop_first()?;
        if !items.is_empty() {
            self.clients.push_back((client, items));
        }
        Some(item)
    }

    pub fn remove(&mut self, turn: &Turn, arrival: u64) {
        self.clients.retain_mut(|(_, items)| {
            items.remove(&(Reverse(turn.priority), arrival));
            !items.is_empty()
        });
    }

    pub fn clear(&mut self) {
        self.clients.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.clients.iter().map(|(_, items)| items.len()).sum()
    }

    /// Whether an item of this client and priority waits.
    pub fn has(&self, turn: &Turn) -> bool {
        let like = (Reverse(turn.priority), 0)..=(Reverse(turn.priority), u64::MAX);
        self.clients.iter().any(|(client, items)| *client == turn.client && items.range(like.clone()).next().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_urgent_attempt_passes_those_of_its_client_and_clients_take_turns() {
        let turn = |client: &str, priority| Turn { client: client.to_owned(), priority };
        let mut line = Line::default();
        for (client, priority, name) in [("a", 5, "a1"), ("a", 5, "a2"), ("a", 9, "a!"), ("b", 1, "b1"), ("b", 1, "b2")]
        {
            line.push(&turn(client, priority), name);
        }
        let cancelled = line.push(&turn("c", 5), "c1");
        line.remove(&turn("c", 5), cancelled);
        assert_eq!((line.len(), line.has(&turn("a", 9)), line.has(&turn("b", 9))), (5, true, false));
        assert_eq!(std::iter::from_fn(|| line.pop()).collect::<Vec<_>>(), ["a!", "b1", "a1", "b2", "a2"]);
    }
}
