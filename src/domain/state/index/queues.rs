//! The queues of open jobs, one for each flow and class, and their first jobs.

use super::Index;
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::market::fair_queueing::{Client, EVEN_AWARDS, Flow, Owner};
use crate::market::queue_key::{FIRST, LAST, Place, PriorityKey, QueueHead, QueueKey};
use crate::workers::matching::Class;

impl Index {
    /// The first job of a flow in a class.
    pub(crate) fn head(&self, flow: Flow, class: Class) -> Option<PriorityKey> {
        self.next_turn(flow, class, FIRST)
    }

    pub(crate) fn next_turn(&self, flow: Flow, class: Class, after: PriorityKey) -> Option<PriorityKey> {
        let next = self.lines.keys_after(Some((flow, class, after))).next()?;
        ((next.0, next.1) == (flow, class)).then_some(next.2)
    }

    /// Changes the queue of one flow and class, and updates its head. Returns whether it had jobs before and has now.
    fn change_line(&mut self, line: &QueueKey, slice: u64, change: impl FnOnce(&mut Self)) -> (bool, bool) {
        let was = self.head(line.flow, line.class);
        let known = self.knows(line.class);
        change(self);
        let is = self.head(line.flow, line.class);
        if was != is {
            let head = |key| QueueHead { class: line.class, slice, key, flow: line.flow };
            super::swap(&mut self.heads, was.map(head), is.map(head));
            if let Some(client) = line.claimant {
                let [was, is] = [was, is].map(|key| key.map(|key| (client, Place { key, ..line.place(slice) })));
                super::swap(&mut self.claims, was, is);
            }
        }
        match (known, self.knows(line.class)) {
            (false, true) => self.classes += 1,
            (true, false) => self.classes -= 1,
            _ => {}
        }
        (was.is_some(), is.is_some())
    }

    /// Whether a job of this class is open.
    pub(crate) fn knows(&self, class: Class) -> bool {
        self.next_head(QueueHead::before(class)).is_some()
    }

    pub(super) fn enqueue(&mut self, line: &QueueKey, pass: u64) -> (bool, bool) {
        if let Some(deadline) = line.deadline() {
            self.urgent.add((line.class, deadline, line.priority_key.job));
        }
        self.open += 1;
        self.change_line(line, pass / EVEN_AWARDS, |index| index.lines.add((line.flow, line.class, line.priority_key)))
    }

    pub(super) fn dequeue(&mut self, line: &QueueKey, pass: u64) -> (bool, bool) {
        if let Some(deadline) = line.deadline() {
            self.urgent.remove(&(line.class, deadline, line.priority_key.job));
        }
        self.open -= 1;
        let key = (line.flow, line.class, line.priority_key);
        self.change_line(line, pass / EVEN_AWARDS, |index| _ = index.lines.remove(&key))
    }

    /// Moves the heads of a flow's queues to another slice.
    pub(super) fn reslice(&mut self, Owner { client, flow }: Owner, was: u64, is: u64) {
        let mut after = (flow, 0, FIRST);
        while let Some(&(owner, class, turn)) = self.lines.keys_after(Some(after)).next() {
            if owner != flow {
                return;
            }
            self.heads.remove(&QueueHead { class, slice: was, key: turn, flow });
            self.heads.add(QueueHead { class, slice: is, key: turn, flow });
            let place = Place { slice: was, key: turn, class, flow };
            if self.claims.remove(&(client, place)).is_some() {
                self.claims.add((client, Place { slice: is, ..place }));
            }
            after = (flow, class, LAST);
        }
    }

    pub(crate) fn next_head(&self, after: QueueHead) -> Option<QueueHead> {
        self.heads.keys_after(Some(after)).next().filter(|head| head.class == after.class).copied()
    }

    pub(crate) fn next_claim(&self, client: Client, after: Place) -> Option<Place> {
        self.claims.keys_after(Some((client, after))).next().filter(|next| next.0 == client).map(|next| next.1)
    }

    pub(crate) fn next_urgent(&self, after: (Class, Timestamp, JobId)) -> Option<(Class, Timestamp, JobId)> {
        self.urgent.keys_after(Some(after)).next().filter(|next| next.0 == after.0).copied()
    }

    /// Classes with open jobs, each with one of its jobs.
    pub(crate) fn classes(&self) -> impl Iterator<Item = (Class, JobId)> {
        let mut after: Option<QueueHead> = None;
        std::iter::from_fn(move || {
            let head = self.heads.keys_after(after).next().copied()?;
            after = Some(QueueHead { class: head.class, slice: u64::MAX, key: LAST, flow: Flow::MAX });
            Some((head.class, head.key.job))
        })
    }
}
