//! The order of the open jobs with a claim among each other. [`crate::market::queue`] decides when one of them is served.
//!
//! The client with the lowest [`Rank`] is next, with the first job of its [`Line`]. Each examined job counts as held
//! from then on, also if the scan does not want it: its award may be under way, and a client with many unwanted jobs must
//! not hold up all others.
//!
//! Jobs that wait for their client's limit are left out. The work does not grow with their number.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::admission::Admission;
use super::amounts;
use super::line::Line;
use super::{Holding, Limit};
use crate::basics::time::DAY_MS;
use crate::jobs::resources::Resources;
use crate::market::fair_queueing::{Client, Owner};
use crate::market::queue_key::{FIRST, Place, QueueHead};
use crate::workers::matching::{Class, class};
use crate::{Job, State, Timestamp};

/// The queues whose clients are compared at a time: in all, and at least of each class. They are the first by
/// [`crate::market::fair_queueing`].
const HEADS: usize = 256;
const HEADS_OF_CLASS_MIN: usize = 8;

/// Earlier fields weigh more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The job is preemptible, and would pass its client's limit.
    passes_limit: bool,
    /// False if the job has been its client's first for a day.
    can_wait: bool,
    /// The client's largest fraction of the cluster's CPUs, memory and GPUs: now, and over time.
    holds: Fraction,
    has_used: Fraction,
    submitted_index: u64,
}

/// The bits of a float that is not negative. They have its order.
type Fraction = u64;

/// A client with waiting jobs.
struct Claimant {
    line: Line,
    /// The preemptible jobs that would pass the limit. They follow `line`.
    beyond: Line,
    limit: Limit,
    admission: Option<Admission>,
    /// Includes the examined jobs.
    holding: Holding,
    has_used: OnceCell<Fraction>,
    was_served: bool,
    /// Its entries in [`FairOrder::ranks`] and [`FairOrder::places`].
    listed: Option<(Rank, Place)>,
}

/// The position at which a scan reached its limit.
#[derive(Default)]
pub(crate) struct FairCursor {
    lines: BTreeMap<Client, (Line, Line)>,
    unread: Vec<QueueHead>,
}

pub(crate) struct FairOrder<'a> {
    state: &'a State,
    now: Timestamp,
    /// The classes with a claim that the scan examines.
    open: BTreeSet<Class>,
    /// For each of them that may have further queues, the last head that was read.
    unread: Vec<QueueHead>,
    has_begun: bool,
    late: BTreeMap<Client, Vec<Place>>,
    claimants: BTreeMap<Client, Claimant>,
    /// The claimants whose first jobs or ranks may have changed.
    unlisted: BTreeSet<Client>,
    ranks: BTreeSet<(Rank, Client)>,
    places: BTreeSet<Place>,
    capacity: OnceCell<Resources>,
}

impl FairCursor {
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.unread.is_empty()
    }
}

impl<'a> FairOrder<'a> {
    pub fn new(state: &'a State, now: Timestamp) -> Self {
        Self {
            state,
            now,
            open: BTreeSet::new(),
            unread: Vec::new(),
            has_begun: false,
            late: BTreeMap::new(),
            claimants: BTreeMap::new(),
            unlisted: BTreeSet::new(),
            ranks: BTreeSet::new(),
            places: BTreeSet::new(),
            capacity: OnceCell::new(),
        }
    }

    pub fn open_class(&mut self, class: Class) {
        self.open.insert(class);
        self.unread.push((class, 0, FIRST, 0));
    }

    /// Adds a job that is due, but not yet by the log's clock.
    pub fn add_late(&mut self, client: Client, place: Place) {
        self.open.insert(place.class);
        self.late.entry(client).or_default().push(place);
    }

    pub fn resume(&mut self, FairCursor { lines, mut unread }: FairCursor) {
        unread.retain(|head| self.open.contains(&head.0));
        (self.unread, self.has_begun) = (unread, true);
        for (client, (line, beyond)) in lines {
            let claimant = self.claimant(client);
            (claimant.line, claimant.beyond) = (line, beyond);
        }
    }

    pub fn cursor(self) -> FairCursor {
        let left = self.claimants.into_iter().filter(|(_, it)| it.first().is_some());
        FairCursor { lines: left.map(|(client, it)| (client, (it.line, it.beyond))).collect(), unread: self.unread }
    }

    /// The place of the next job, and the best place that any client's first job has. Skipped queues use up `looks`.
    pub fn peek(&mut self, looks: &mut usize) -> Option<(Place, Place)> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.read_heads(looks);
        }
        while *looks > 0 {
            if let Some(&client) = self.late.keys().next() {
                self.claimant(client);
            } else if let Some(client) = self.unlisted.pop_first() {
                self.list(client, looks);
            } else if self.ranks.is_empty() && !self.unread.is_empty() {
                self.read_heads(looks);
            } else {
                let (_, client) = self.ranks.first()?;
                return Some((self.claimants.get(client)?.first()?, *self.places.first()?));
            }
        }
        None
    }

    /// Removes the job that [`Self::peek`] has returned.
    pub fn advance(&mut self) {
        let (state, Some(&(_, client))) = (self.state, self.ranks.first()) else { return };
        let claimant = self.claimant(client);
        if claimant.line.first().is_some() { claimant.line.advance(state) } else { claimant.beyond.advance(state) }
    }

    /// Whether its client's limit lets a job be served out of turn.
    pub fn admits(&mut self, job: &Job) -> bool {
        let Some(claim) = job.spec.claim() else { return true };
        let admission = &self.claimant(self.client_of(job)).admission;
        admission.as_ref().is_none_or(|it| it.wait_of(job.id, class(&job.spec), claim).is_none())
    }

    /// Counts an examined job as held.
    pub fn count(&mut self, job: &Job, is_served: bool) {
        let Some(claim) = job.spec.claim() else { return };
        let claimant = self.claimant(self.client_of(job));
        let holding = &mut claimant.holding;
        let sum = if job.spec.is_preemptible() { &mut holding.preemptible } else { &mut holding.ordinary };
        *sum = sum.plus(claim);
        claimant.was_served |= is_served;
    }

    fn client_of(&self, job: &Job) -> Client {
        Owner::of(job.source, &job.spec, self.state.level).client
    }

    fn read_heads(&mut self, looks: &mut usize) {
        let (state, most) = (self.state, (HEADS / self.unread.len().max(1)).max(HEADS_OF_CLASS_MIN));
        for last in std::mem::take(&mut self.unread) {
            let heads = std::iter::successors(state.index.next_head(last), |head| state.index.next_head(*head));
            for (count, head) in (1..=most).zip(heads) {
                self.claimant(state.shares.client_of(head.3));
                if count == most {
                    self.unread.push(head);
                    *looks = looks.saturating_sub(1);
                }
            }
        }
    }

    /// The claimant is ranked again before the next job is served.
    fn claimant(&mut self, client: Client) -> &mut Claimant {
        self.unlisted.insert(client);
        let late = self.late.remove(&client).unwrap_or_default();
        self.claimants.entry(client).or_insert_with(|| Claimant::new(self.state, client, late))
    }

    fn list(&mut self, client: Client, looks: &mut usize) {
        let Some(mut claimant) = self.claimants.remove(&client) else { return };
        if let Some((rank, place)) = claimant.listed.take() {
            self.ranks.remove(&(rank, client));
            self.places.remove(&place);
        }
        claimant.skip_unservable(self.state, &self.open, looks);
        claimant.listed = claimant.first().map(|place| (self.rank(client, &claimant, place), place));
        if let Some((rank, place)) = claimant.listed {
            self.ranks.insert((rank, client));
            self.places.insert(place);
        }
        self.claimants.insert(client, claimant);
    }

    fn rank(&self, client: Client, claimant: &Claimant, first: Place) -> Rank {
        let holdings = &self.state.index.holdings;
        let passes_limit = claimant.line.first().is_none();
        let day_ago = Timestamp(self.now.0.saturating_sub(DAY_MS));
        let is_overdue = !claimant.was_served
            && self.state.job(first.job()).is_some_and(|job| job.next_attempt_at <= day_ago)
            && !holdings.has_started_earlier_job(client, first.key, day_ago);
        Rank {
            passes_limit,
            can_wait: !is_overdue,
            holds: self.fraction(amounts(claimant.holding.all()).map(u128::from)),
            has_used: *claimant.has_used.get_or_init(|| self.fraction(holdings.recent_use(client, self.now))),
            submitted_index: first.key.2,
        }
    }

    fn fraction(&self, of_client: [u128; 3]) -> Fraction {
        // A lone client is next in any case, and the capacity costs a look at every worker.
        if self.claimants.is_empty() && self.unread.is_empty() {
            return 0;
        }
        let capacity = amounts(*self.capacity.get_or_init(|| self.state.capacity()));
        let fractions = of_client.into_iter().zip(capacity).map(|(part, all)| part as f64 / all.max(1) as f64);
        fractions.fold(0.0, f64::max).to_bits()
    }
}

impl Claimant {
    fn new(state: &State, client: Client, late: Vec<Place>) -> Self {
        let mut line = Line::of(state, client);
        late.into_iter().for_each(|place| line.push(place));
        let example = line.first().and_then(|place| state.job(place.job()));
        let limit = example.map(|job| state.limit_for(job.source)).unwrap_or_default();
        let holding = state.index.holdings.of(client);
        let admission = (!limit.is_none()).then(|| Admission::of(state, client, limit));
        let (beyond, has_used) = (Line::empty(client), OnceCell::new());
        Self { line, beyond, limit, admission, holding, has_used, was_served: false, listed: None }
    }

    fn first(&self) -> Option<Place> {
        self.line.first().or_else(|| self.beyond.first())
    }

    /// Goes on to the first job of `line` that is in an open class, and within the limit.
    fn skip_unservable(&mut self, state: &State, open: &BTreeSet<Class>, looks: &mut usize) {
        while let Some(place) = self.line.first().filter(|_| *looks > 0) {
            let job = self.admission.as_ref().and_then(|_| state.job(place.job()));
            let claim = job.and_then(|job| job.spec.claim()).unwrap_or_default();
            let is_preemptible = job.is_some_and(|job| job.spec.is_preemptible());
            let is_within_limit = match &self.admission {
                Some(_) if is_preemptible => self.limit.allows(self.holding.all(), claim),
                Some(admission) => admission.wait_of(place.job(), place.class, claim).is_none(),
                None => true,
            };
            match (open.contains(&place.class), is_within_limit) {
                (true, true) => return,
                (true, false) if is_preemptible && self.holding.unsaved == 0 => {
                    self.line.move_queue(state, &mut self.beyond);
                }
                _ => self.line.skip_queue(state),
            }
            *looks -= 1;
        }
    }
}
