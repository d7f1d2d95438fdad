//! Finished jobs in the order of their ends, from memory and segments together.
//!
//! Each segment is sorted, but segments may overlap each other and the jobs in memory, because a job with unfinished
//! settlement is archived late. A segment is read only if it can contain one of the wanted jobs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ciro_domain::State;
use ciro_domain::state::archive::{Archived, Segment};
use ciro_domain::state::ends::{EndKey, Order};

use super::index::At;
use super::{Archive, Unreadable, files};

/// Which finished jobs to read.
#[derive(Clone, Debug)]
pub struct Ends {
    pub range: Range<EndKey>,
    pub order: Order,
    /// The most jobs to return.
    pub most: usize,
    /// Inputs and outputs are cut to this many bytes.
    pub bytes_max: usize,
}

/// The first jobs in the wanted order among those seen so far.
struct Found<'a> {
    wanted: &'a Ends,
    jobs: BTreeMap<EndKey, Archived>,
}

impl Found<'_> {
    /// Whether a job at this position would be among them.
    fn takes(&self, key: EndKey) -> bool {
        let is_before_last = match self.wanted.order {
            Order::OldestFirst => self.jobs.last_key_value().is_some_and(|(last, _)| key < *last),
            Order::NewestFirst => self.jobs.first_key_value().is_some_and(|(last, _)| key > *last),
        };
        self.jobs.len() < self.wanted.most || is_before_last
    }

    /// Adds jobs that come in the wanted order.
    fn add(&mut self, jobs: impl Iterator<Item = Archived>) {
        let most = self.wanted.bytes_max;
        let cut = |bytes: Arc<[u8]>| bytes.get(..most).map_or_else(|| Arc::clone(&bytes), Arc::from);
        for job in jobs {
            let key = EndKey::of(&job.job);
            if !self.takes(key) {
                return;
            }
            self.jobs.insert(key, Archived { payload: job.payload.map(cut), output: job.output.map(cut), ..job });
            if self.jobs.len() > self.wanted.most {
                match self.wanted.order {
                    Order::OldestFirst => self.jobs.pop_last(),
                    Order::NewestFirst => self.jobs.pop_first(),
                };
            }
        }
    }
}

impl Archive {
    /// See [`crate::Handle::ended`].
    pub fn ended(&self, view: &State, wanted: &Ends) -> Result<Vec<Archived>, Unreadable> {
        let Ends { range, order, .. } = wanted;
        let bounds = |segment: &Segment| (EndKey::first_at(segment.first), EndKey::first_at(segment.last.after_ms(1)));
        let overlaps = |segment: &&Arc<Segment>| bounds(segment).0 < range.end && bounds(segment).1 > range.start;
        let nearest =
            |segment: &Segment| if *order == Order::OldestFirst { bounds(segment).0 } else { bounds(segment).1 };
        let mut segments: Vec<_> = view.archive().segments().filter(overlaps).collect();
        segments.sort_by_key(|segment| nearest(segment));
        let mut found = Found { wanted, jobs: BTreeMap::new() };
        // Memory has mostly the newest jobs. Taken at the wrong end, they would only be replaced.
        let in_memory = || view.ended_in_memory(range.clone(), *order);
        if *order == Order::NewestFirst {
            found.add(in_memory());
        }
        for segment in in_order(segments, *order) {
            if !found.takes(nearest(segment)) {
                break;
            }
            let jobs = in_order(self.jobs_of(segment)?, *order);
            found.add(jobs.into_iter().filter(|job| range.contains(&EndKey::of(&job.job))));
        }
        if *order == Order::OldestFirst {
            found.add(in_memory());
        }
        Ok(in_order(found.jobs.into_values().collect(), *order))
    }

    /// All jobs of a segment, oldest first. None of one that no member has any more.
    fn jobs_of(&self, segment: &Segment) -> Result<Vec<Archived>, Unreadable> {
        let removed = || Unreadable { segment: segment.name(), why: "retention has just removed it".to_owned() };
        let held = self.held(segment).ok_or_else(removed)?;
        let jobs = match &held.at {
            At::Memory(bytes) => files::all_records(bytes),
            At::Disk => self.shared.files.whole(segment).and_then(|bytes| files::all_records(&bytes)),
            At::Missing(_) if held.lost => return Ok(vec![]),
            At::Missing(why) => return Err(held.unreadable(why)),
        };
        jobs.map_err(|trouble| self.note(&held, trouble))
    }
}

fn in_order<T>(mut oldest_first: Vec<T>, order: Order) -> Vec<T> {
    if order == Order::NewestFirst {
        oldest_first.reverse();
    }
    oldest_first
}
