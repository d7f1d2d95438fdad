//! The order in which open jobs are offered to workers.
//!
//! *Between flows*, awards are shared by fair queueing ([`super::fair_queueing`]): the flow with the
//! fewest recent awards is next. Flows within one slice of [`EVEN_AWARDS`] awards count as equal, and
//! among them the job with the lower [`PriorityKey`] goes first. So priority also counts between flows,
//! but only within a slice.
//!
//! *Within a flow*, the lower [`PriorityKey`] goes first: level, then deadline, then arrival. The level is
//! the minute in which the job was queued, plus one for each priority below 10. So a minute of waiting is
//! worth one priority, and no job starves. The key never changes while a job waits, so no queue is re-sorted.
//!
//! *Every fourth award* goes to the job with the nearest deadline, whoever its flow is, if that deadline is
//! less than a minute away. So fairness does not make urgent jobs late, and deadlines do not starve others.
//!
//! *Jobs with a claim*, which reserve resources, take the places that these rules give to such jobs. Their order among
//! each other is that of [`super::shares`].
//!
//! Jobs with the same requirements form a class ([`crate::workers::matching::class`]). A class that no worker fits
//! costs one check, however many jobs it has.
//!
//! Bounds: with `n` waiting clients, a client's first job is served after about `EVEN_AWARDS * n` others at most,
//! plus a third for deadlines, once a worker fits it. That holds for jobs without a claim.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use super::fair_queueing::{EVEN_AWARDS, Flow, Owner, start};
use super::queue_key::{Place, PriorityKey, QueueHead, QueueKey};
use super::shares::order::{FairCursor, FairOrder, NextClaim};
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::jobs::job::{Job, JobSpec, Source};
use crate::state::State;
use crate::workers::matching::{Class, class};

/// A job whose deadline is nearer than this, in milliseconds, may be served out of turn.
pub const URGENT_MS: u64 = 60_000;

/// One award of this many goes to the nearest deadline.
pub const URGENT_EVERY: u64 = 4;

/// At most one in this many examined jobs is taken for its deadline: unwanted ones must not use up the limit.
const URGENT_SHARE: usize = 4;

/// Maximum number of jobs taken whose retry time has passed while the log's clock stood still.
const LATE_MAX: usize = 10_000;

/// How a job came into the heap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// The first job of its queue. The next head of its class is not in the heap yet.
    Head,
    Line,
    /// Not in any queue: its retry time has passed while the log's clock stood still.
    Late,
}

type HeapEntry = (u64, PriorityKey, Class, Flow, Origin);

/// The position at which a scan reached its limit, for the next scan to continue from.
#[derive(Default)]
pub struct ScanCursor(Vec<HeapEntry>, FairCursor);

impl ScanCursor {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty() && self.1.is_empty()
    }
}

/// Iterator over the open jobs in the order of service.
pub struct ServiceOrder<'a, W> {
    state: &'a State,
    now: Timestamp,
    /// Filter; jobs for which it returns false are skipped.
    wanted: W,
    /// The jobs without a claim, and those with one.
    places: BinaryHeap<Reverse<HeapEntry>>,
    claims: FairOrder<'a>,
    urgent: BinaryHeap<Reverse<(Timestamp, JobId, Class)>>,
    /// Virtual time of each flow if all jobs returned so far are awarded.
    passes: BTreeMap<Flow, u64>,
    virtual_now: u64,
    awards: u64,
    served: BTreeSet<JobId>,
    /// Jobs that may still be examined, and how many of them for their deadlines.
    looks: usize,
    urgent_looks: usize,
}

impl<'a, W: FnMut(&Job) -> bool> ServiceOrder<'a, W> {
    fn new(state: &'a State, now: Timestamp, mut classes: impl FnMut(Class, &Job) -> bool, wanted: W) -> Self {
        let mut serving = Self {
            state,
            now,
            wanted,
            places: BinaryHeap::new(),
            claims: FairOrder::new(state, now),
            urgent: BinaryHeap::new(),
            passes: BTreeMap::new(),
            virtual_now: state.shares.now(),
            awards: state.shares.awards(),
            served: BTreeSet::new(),
            looks: usize::MAX,
            urgent_looks: usize::MAX,
        };
        let mut known = BTreeMap::new();
        for (class, example) in state.index.classes() {
            let example = state.job(example).filter(|job| classes(class, job));
            known.insert(class, example.is_some());
            let Some(example) = example else { continue };
            match example.spec.claim() {
                Some(_) => serving.claims.open_class(class),
                None => serving.open_head(QueueHead::before(class)),
            }
            serving.open_urgent((class, now, JobId([u8::MAX; 16])));
        }
        serving.late(known, classes);
        serving
    }

    /// Stops after this many jobs were examined, wanted or not.
    #[must_use]
    pub fn within(mut self, looks: usize) -> Self {
        self.looks = looks;
        self.urgent_looks = looks / URGENT_SHARE;
        self
    }

    /// Continues where an earlier scan reached its limit.
    #[must_use]
    pub fn since(mut self, cursor: ScanCursor) -> Self {
        if cursor.is_empty() {
            return self;
        }
        let ScanCursor(ended, claims) = cursor;
        self.claims.resume(claims);
        let open: BTreeSet<Class> = self.places.iter().map(|Reverse((_, _, class, _, _))| *class).collect();
        self.places.retain(|Reverse((_, _, _, _, origin))| *origin == Origin::Late);
        for (slice, turn, class, flow, origin) in ended {
            let slice = if origin == Origin::Head { slice } else { self.pass(flow) / EVEN_AWARDS };
            if open.contains(&class) {
                self.places.push(Reverse((slice, turn, class, flow, origin)));
            }
        }
        self
    }

    /// The position at which this scan reached its limit; empty if it examined everything.
    pub fn cursor(self) -> ScanCursor {
        if self.looks > 0 {
            return ScanCursor::default();
        }
        let places = self.places.into_iter().map(|Reverse(place)| place);
        ScanCursor(places.filter(|(_, _, _, _, origin)| *origin != Origin::Late).collect(), self.claims.cursor())
    }

    /// Adds the jobs that are due at `now`, but not yet by the log's clock.
    fn late(&mut self, mut known: BTreeMap<Class, bool>, mut classes: impl FnMut(Class, &Job) -> bool) {
        let (state, now) = (self.state, self.now);
        let due = state.index.waiting.keys().take_while(|(due, _)| *due <= now).filter_map(|(_, id)| state.job(*id));
        let mut found = Vec::new();
        for job in due {
            let line = QueueKey::of(job, state.level);
            if *known.entry(line.class).or_insert_with(|| classes(line.class, job)) && (self.wanted)(job) {
                found.push(line);
            }
            if found.len() == LATE_MAX {
                break;
            }
        }
        for line in found {
            let slice = self.pass(line.flow) / EVEN_AWARDS;
            match line.claimant {
                Some(client) => self.claims.add_late(client, line.place(slice)),
                None => self.places.push(Reverse((slice, line.priority_key, line.class, line.flow, Origin::Late))),
            }
        }
    }

    fn open_head(&mut self, after: QueueHead) {
        if let Some(QueueHead { class, slice, key, flow }) = self.state.index.next_head(after) {
            self.places.push(Reverse((slice, key, class, flow, Origin::Head)));
        }
    }

    fn open_urgent(&mut self, after: (Class, Timestamp, JobId)) {
        let near = self.now.after_ms(URGENT_MS);
        if let Some((class, deadline, id)) = self.state.index.next_urgent(after).filter(|(_, at, _)| *at <= near) {
            self.urgent.push(Reverse((deadline, id, class)));
        }
    }

    fn pass(&self, flow: Flow) -> u64 {
        self.passes.get(&flow).copied().unwrap_or_else(|| self.state.shares.pass(flow))
    }

    /// Returns the job if it can be awarded now. Its flow is charged even if the job is filtered out: otherwise a
    /// flow with unwanted jobs would hold up all others.
    fn serve(&mut self, id: JobId, flow: Flow) -> Option<&'a Arc<Job>> {
        self.looks = self.looks.checked_sub(1)?;
        let job = self.state.jobs.get(&id)?;
        let late = job.spec.deadline.is_some_and(|deadline| deadline <= self.now);
        // A job from an earlier scan's cursor may have been awarded since.
        let is_open = job.needs_attempt() && job.next_attempt_at <= self.now.max(self.state.now);
        if late || !is_open || !self.served.insert(id) {
            return None;
        }
        let start = start(self.pass(flow), self.virtual_now);
        self.virtual_now = self.virtual_now.max(start);
        self.passes.insert(flow, start.saturating_add(self.state.shares.stride(flow)));
        let is_served = self.state.has_vote_capacity(job) && (self.wanted)(job);
        self.claims.count(job, is_served);
        self.awards = self.awards.wrapping_add(is_served.into());
        is_served.then_some(job)
    }

    fn next_urgent(&mut self) -> Option<&'a Arc<Job>> {
        while self.looks > 0
            && self.urgent_looks > 0
            && let Some(Reverse((deadline, id, class))) = self.urgent.pop()
        {
            self.urgent_looks -= 1;
            self.open_urgent((class, deadline, id));
            let job = self.state.jobs.get(&id).filter(|job| self.claims.admits(job));
            let owner = job.map(|job| Owner::of(job.source, &job.spec, self.state.level).flow);
            if let Some(job) = owner.and_then(|owner| self.serve(id, owner)) {
                return Some(job);
            }
        }
        None
    }

    fn next_in_turn(&mut self) -> Option<&'a Arc<Job>> {
        while self.looks > 0 {
            let plain = self.first_plain();
            let claim = self.claims.peek(&mut self.looks).filter(|claim| self.is_before(*claim, plain));
            let job = match claim {
                Some(NextClaim { next, .. }) => {
                    self.claims.advance();
                    self.serve(next.job(), next.flow)
                }
                None if plain.is_some() && self.looks > 0 => self.serve_plain(),
                None => return None,
            };
            if job.is_some() {
                return job;
            }
        }
        None
    }

    /// Whether the `next` job with a claim goes before the first job without one. It takes the `earliest` place of any job
    /// with a claim, but its flow gets no more than its share of the awards by that.
    fn is_before(&self, NextClaim { next, earliest }: NextClaim, plain: Option<(u64, PriorityKey)>) -> bool {
        let slice = |place: Place| self.pass(place.flow) / EVEN_AWARDS;
        let Some((plain_slice, plain_key)) = plain else { return true };
        let place = (slice(earliest), earliest.key).min((slice(next), next.key));
        place < (plain_slice, plain_key) && slice(next) <= plain_slice
    }

    /// The slice and the key of the first job without a claim.
    fn first_plain(&mut self) -> Option<(u64, PriorityKey)> {
        loop {
            let &Reverse((slice, turn, class, flow, _)) = self.places.peek()?;
            let present = self.pass(flow) / EVEN_AWARDS;
            if present <= slice {
                return Some((slice, turn));
            }
            let (.., origin) = self.pop_plain()?;
            let origin = if origin == Origin::Head { Origin::Line } else { origin };
            self.places.push(Reverse((present, turn, class, flow, origin)));
        }
    }

    fn pop_plain(&mut self) -> Option<HeapEntry> {
        let Reverse(entry @ (slice, turn, class, flow, origin)) = self.places.pop()?;
        if origin == Origin::Head {
            self.open_head(QueueHead { class, slice, key: turn, flow });
        }
        Some(entry)
    }

    fn serve_plain(&mut self) -> Option<&'a Arc<Job>> {
        let (_, turn, class, flow, origin) = self.pop_plain()?;
        let job = self.serve(turn.job, flow);
        if origin != Origin::Late
            && let Some(next) = self.state.index.next_turn(flow, class, turn)
        {
            let slice = self.pass(flow) / EVEN_AWARDS;
            self.places.push(Reverse((slice, next, class, flow, Origin::Line)));
        }
        job
    }
}

impl<'a, W: FnMut(&Job) -> bool> Iterator for ServiceOrder<'a, W> {
    type Item = &'a Arc<Job>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.awards % URGENT_EVERY == URGENT_EVERY - 1
            && let Some(job) = self.next_urgent()
        {
            return Some(job);
        }
        self.next_in_turn()
    }
}

impl State {
    /// Open jobs in the order of service.
    ///
    /// `now` may be ahead of the log's clock. Jobs whose deadline has passed by `now` are left out, and so are those that
    /// wait for their client's limit.
    pub fn open_jobs(&self, now: Timestamp) -> impl Iterator<Item = &Arc<Job>> {
        self.serving(now, |_, _| true, |_| true)
    }

    /// Like [`Self::open_jobs`], with filters. `classes` is called once for each class, with one of its jobs; if it
    /// returns false, the jobs of that class are not examined.
    pub fn serving<W: FnMut(&Job) -> bool>(
        &self,
        now: Timestamp,
        classes: impl FnMut(Class, &Job) -> bool,
        wanted: W,
    ) -> ServiceOrder<'_, W> {
        ServiceOrder::new(self, now, classes, wanted)
    }

    /// Number of classes among the open jobs of a client, `spec` included.
    pub(crate) fn classes_with(&self, source: Source, spec: &JobSpec) -> usize {
        self.shares.classes_with(Owner::of(source, spec, self.level).client, class(spec))
    }

    /// Number of classes among the open jobs of all clients, `spec` included.
    pub(crate) fn classes_in_all_with(&self, spec: &JobSpec) -> usize {
        self.index.classes + usize::from(!self.index.knows(class(spec)))
    }

    /// Number of jobs that are open by the log's clock.
    pub fn open_count(&self) -> usize {
        self.index.open
    }
}
