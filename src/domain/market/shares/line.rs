//! One client's open jobs with a claim, in that client's own order.
//!
//! The order is that of [`crate::market::queue`]: the flow's slice, then the priority key. The jobs of one flow and class form a
//! queue, and have the same claim, so a whole queue can be skipped at once.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::State;
use crate::market::fair_queueing::Client;
use crate::market::queue_key::{FIRST, Place};

pub(crate) struct Line {
    client: Client,
    /// The head that was read last from the index. `None`: this line has only what is pushed into it.
    last_head: Option<Place>,
    /// Each place, and whether the rest of its queue follows it.
    places: BinaryHeap<Reverse<(Place, bool)>>,
}

impl Line {
    pub fn of(state: &State, client: Client) -> Self {
        let mut line =
            Self { last_head: Some(Place { slice: 0, key: FIRST, class: 0, flow: 0 }), ..Self::empty(client) };
        line.read_head(state);
        line
    }

    pub fn empty(client: Client) -> Self {
        Self { client, last_head: None, places: BinaryHeap::new() }
    }

    /// Adds a job that is in no queue yet.
    pub fn push(&mut self, place: Place) {
        self.places.push(Reverse((place, false)));
    }

    pub fn first(&self) -> Option<Place> {
        self.places.peek().map(|Reverse((place, _))| *place)
    }

    /// Removes the first job.
    pub fn advance(&mut self, state: &State) {
        if let Some((place, true)) = self.pop(state)
            && let Some(key) = state.index.next_turn(place.flow, place.class, place.key)
        {
            self.places.push(Reverse((Place { key, ..place }, true)));
        }
    }

    /// Removes the first job and the rest of its queue.
    pub fn skip_queue(&mut self, state: &State) {
        self.pop(state);
    }

    /// Moves the first job and the rest of its queue to another line.
    pub fn move_queue(&mut self, state: &State, to: &mut Self) {
        to.places.extend(self.pop(state).map(Reverse));
    }

    fn pop(&mut self, state: &State) -> Option<(Place, bool)> {
        let Reverse(first) = self.places.pop()?;
        if Some(first.0) == self.last_head {
            self.read_head(state);
        }
        Some(first)
    }

    fn read_head(&mut self, state: &State) {
        self.last_head = self.last_head.and_then(|last| state.index.next_claim(self.client, last));
        self.places.extend(self.last_head.map(|head| Reverse((head, true))));
    }
}
