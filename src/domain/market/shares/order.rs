//! Decides whose job is next, among the open jobs that reserve resources.
//!
//! Terms
//!
//! * A job's *claim* is the resources that it reserves, and a [`Claimant`] is a client with such jobs waiting.
//! * Jobs with the same requirements form a *class*.
//! * The jobs of one class that a client has submitted under one address form a *queue*. The state's index has the
//!   first job of each queue, as a [`QueueHead`].
//! * A claimant's *line* is all its queues, merged in its own order. A [`Place`] is the position of a job in that line.
//!
//! A [scan of the open jobs](crate::market::queue) repeats three calls:
//!
//! 1. [`FairOrder::peek`] names the first job of the claimant with the lowest [`Rank`].
//! 2. [`FairOrder::advance`] takes that job out of its claimant's line.
//! 3. [`FairOrder::count`] adds the job's claim to what its client holds, which changes the client's rank.
//!
//! For example, Eva holds two GPUs and Ben none, and each has three jobs for one GPU waiting. Two jobs of Ben come
//! first. Then both hold two GPUs, and the one with less recent use is next.
//!
//! Invariants
//!
//! * An examined job counts as held, also if the scan does not want it. Its award may be under way, and a client with
//!   many unwanted jobs must not hold up all others.
//! * The work does not grow with the number of waiting jobs. Claimants are read from the index a few at a time, and
//!   only those that have changed are ranked again.

mod claimant;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use self::claimant::{Claimant, Lines};
use super::amounts;
use crate::basics::time::DAY_MS;
use crate::jobs::resources::Resources;
use crate::market::fair_queueing::{Client, Owner};
use crate::market::queue_key::{Place, QueueHead};
use crate::workers::matching::Class;
use crate::{Job, State, Timestamp};

/// The number of queues whose clients are read at a time: in all, and at least of each class.
const QUEUES_PER_READ: usize = 256;
const QUEUES_PER_CLASS_MIN: usize = 8;

/// The claimant with the lowest rank is next. The first field that differs decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the claimant's first job is preemptible, and would exceed its limit.
    exceeds_limit: bool,
    urgency: Urgency,
    /// The claimant's share of the cluster now.
    held_share: Share,
    /// The claimant's share of the cluster over the last days.
    used_share: Share,
    /// The age of the claimant's first job: an older job has a lower index.
    submitted_index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The job has been its client's first for a day.
    Overdue,
    Normal,
}

/// A client's largest fraction of the cluster's CPUs, memory and GPUs. The value is the bits of that float, which sort
/// as the float does because it is never negative.
type Share = u64;

/// The answer of [`FairOrder::peek`].
///
/// The scan merges the jobs with a claim and those without one, by priority and age. `earliest` decides *when* in that
/// merge a job with a claim is served, and `next` is *which* job that is.
#[derive(Clone, Copy)]
pub(crate) struct NextClaim {
    /// The first job of the claimant with the lowest rank.
    pub next: Place,
    /// Among the first jobs of all claimants, the one that is first by priority and age.
    pub earliest: Place,
}

/// The position at which a scan has stopped, so that the next scan can continue there.
#[derive(Default)]
pub(crate) struct FairCursor {
    lines: BTreeMap<Client, Lines>,
    read_positions: Vec<QueueHead>,
}

/// The order during one scan.
pub(crate) struct FairOrder<'a> {
    state: &'a State,
    now: Timestamp,
    /// The resources of all workers. They are added up at the first use, because that reads every worker.
    capacity: OnceCell<Resources>,

    /// The classes of jobs that the scan examines.
    open_classes: BTreeSet<Class>,
    /// For each class that has unread queues, the last queue that was read.
    read_positions: Vec<QueueHead>,
    has_begun_reading: bool,
    /// The jobs of [`Self::add_late`], until their clients become claimants.
    late_jobs: BTreeMap<Client, Vec<Place>>,

    claimants: BTreeMap<Client, Claimant>,
    /// The claimants that must be ranked again before the next job is named.
    changed: BTreeSet<Client>,
    ranking: Ranking,
}

/// The claimants that have a job to serve, sorted in two ways.
#[derive(Default)]
struct Ranking {
    entries: BTreeMap<Client, (Rank, Place)>,
    by_rank: BTreeSet<(Rank, Client)>,
    first_jobs: BTreeSet<Place>,
}

impl FairCursor {
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.read_positions.is_empty()
    }
}

impl<'a> FairOrder<'a> {
    pub fn new(state: &'a State, now: Timestamp) -> Self {
        Self {
            state,
            now,
            capacity: OnceCell::new(),
            open_classes: BTreeSet::new(),
            read_positions: Vec::new(),
            has_begun_reading: false,
            late_jobs: BTreeMap::new(),
            claimants: BTreeMap::new(),
            changed: BTreeSet::new(),
            ranking: Ranking::default(),
        }
    }

    /// Includes the jobs of a class in the scan.
    pub fn open_class(&mut self, class: Class) {
        self.open_classes.insert(class);
        self.read_positions.push(QueueHead::before(class));
    }

    /// Includes a *late* job: one whose retry is due, but that is in no queue yet. Only a log entry moves such a job into
    /// its queue, and an idle cluster writes none.
    pub fn add_late(&mut self, client: Client, place: Place) {
        self.open_classes.insert(place.class);
        self.late_jobs.entry(client).or_default().push(place);
    }

    /// Names the next job. `looks_left` is how many jobs and queues the scan may still examine.
    pub fn peek(&mut self, looks_left: &mut usize) -> Option<NextClaim> {
        if !self.has_begun_reading {
            self.has_begun_reading = true;
            self.read_more_claimants(looks_left);
        }
        // Each pass does one piece of the work that is left before the ranking is complete.
        while *looks_left > 0 {
            if let Some(&client) = self.late_jobs.keys().next() {
                // This moves the client's late jobs into its line.
                self.mark_changed(client);
            } else if let Some(client) = self.changed.pop_first() {
                self.rank_again(client, looks_left);
            } else if self.ranking.is_empty() && !self.read_positions.is_empty() {
                // No claimant so far has a job that can be served, but the index has further queues.
                self.read_more_claimants(looks_left);
            } else {
                return self.ranking.next_claim();
            }
        }
        None
    }

    /// Removes the job that [`Self::peek`] has named.
    pub fn advance(&mut self) {
        let state = self.state;
        if let Some(client) = self.ranking.first_client() {
            self.mark_changed(client).lines.remove_first(state);
        }
    }

    /// Counts an examined job as held by its client.
    pub fn count(&mut self, job: &Job, is_served: bool) {
        if let Some(claimant) = self.claimant_of(job) {
            claimant.count(job, is_served);
        }
    }

    /// Whether its client's limit lets a job be served out of turn.
    pub fn admits(&mut self, job: &Job) -> bool {
        self.claimant_of(job).is_none_or(|claimant| claimant.admits(job))
    }

    /// Ends the scan, and returns where it has stopped.
    pub fn cursor(self) -> FairCursor {
        let lines = self.claimants.into_iter().map(|(client, claimant)| (client, claimant.lines));
        let with_jobs = lines.filter(|(_, lines)| lines.first().is_some());
        FairCursor { lines: with_jobs.collect(), read_positions: self.read_positions }
    }

    /// Continues where an earlier scan has stopped.
    pub fn resume(&mut self, cursor: FairCursor) {
        self.has_begun_reading = true;
        self.read_positions = cursor.read_positions;
        self.read_positions.retain(|position| self.open_classes.contains(&position.class));
        for (client, lines) in cursor.lines {
            self.mark_changed(client).lines = lines;
        }
    }

    /// Returns `None` for a job without a claim.
    fn claimant_of(&mut self, job: &Job) -> Option<&mut Claimant> {
        job.spec.claim()?;
        let owner = Owner::of(job.source, &job.spec, self.state.level);
        Some(self.mark_changed(owner.client))
    }

    /// Notes that a client must be ranked again, and makes it a claimant if it is none yet.
    fn mark_changed(&mut self, client: Client) -> &mut Claimant {
        self.changed.insert(client);
        let late_jobs = self.late_jobs.remove(&client).unwrap_or_default();
        self.claimants.entry(client).or_insert_with(|| Claimant::new(self.state, client, late_jobs))
    }

    /// Reads the next queues of each class, and makes their clients claimants.
    fn read_more_claimants(&mut self, looks_left: &mut usize) {
        let classes = self.read_positions.len().max(1);
        let queues_per_class = (QUEUES_PER_READ / classes).max(QUEUES_PER_CLASS_MIN);
        for position in std::mem::take(&mut self.read_positions) {
            if let Some(new_position) = self.read_queues(position, queues_per_class) {
                self.read_positions.push(new_position);
                *looks_left = looks_left.saturating_sub(1);
            }
        }
    }

    /// Reads `count` queues behind `position`. Returns the last one, or `None` if the class has fewer.
    fn read_queues(&mut self, mut position: QueueHead, count: usize) -> Option<QueueHead> {
        for _ in 0..count {
            position = self.state.index.next_head(position)?;
            let client = self.state.shares.client_of(position.flow);
            self.mark_changed(client);
        }
        Some(position)
    }

    /// Finds a claimant's first job that can be served, and ranks the claimant with it.
    fn rank_again(&mut self, client: Client, looks_left: &mut usize) {
        self.ranking.remove(client);
        let Some(claimant) = self.claimants.get_mut(&client) else { return };
        claimant.skip_to_servable_job(self.state, &self.open_classes, looks_left);
        if let Some(first_job) = claimant.lines.first() {
            let rank = self.rank(client, first_job);
            self.ranking.insert(client, rank, first_job);
        }
    }

    fn rank(&self, client: Client, first_job: Place) -> Rank {
        let claimant = &self.claimants[&client];
        let held = amounts(claimant.holding.all()).map(u128::from);
        let used_share = claimant.used_share.get_or_init(|| {
            let used = self.state.index.holdings.recent_use(client, self.now);
            self.share(used)
        });
        let is_overdue = !claimant.was_served && self.has_been_first_for_a_day(client, first_job);
        Rank {
            exceeds_limit: claimant.lines.within_limit.first().is_none(),
            urgency: if is_overdue { Urgency::Overdue } else { Urgency::Normal },
            held_share: self.share(held),
            used_share: *used_share,
            submitted_index: first_job.key.submitted_index,
        }
    }

    /// Whether the job has waited for a day, in which no earlier job of its client has started.
    fn has_been_first_for_a_day(&self, client: Client, place: Place) -> bool {
        let day_ago = Timestamp(self.now.0.saturating_sub(DAY_MS));
        let has_waited = self.state.job(place.job()).is_some_and(|job| job.next_attempt_at <= day_ago);
        has_waited && !self.state.index.holdings.has_started_earlier_job(client, place.key, day_ago)
    }

    /// `of_client` has a client's CPUs, memory and GPUs, in the order of [`amounts`].
    fn share(&self, of_client: [u128; 3]) -> Share {
        // A lone claimant is next in any case, so the capacity is not needed.
        if self.claimants.len() == 1 && self.read_positions.is_empty() {
            return 0;
        }
        let capacity = self.capacity.get_or_init(|| self.state.capacity());
        let mut largest = 0.0_f64;
        for (part, whole) in of_client.into_iter().zip(amounts(*capacity)) {
            largest = largest.max(part as f64 / whole.max(1) as f64);
        }
        largest.to_bits()
    }
}

impl Ranking {
    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn first_client(&self) -> Option<Client> {
        self.by_rank.first().map(|&(_, client)| client)
    }

    fn next_claim(&self) -> Option<NextClaim> {
        let &(_, next) = self.entries.get(&self.first_client()?)?;
        let &earliest = self.first_jobs.first()?;
        Some(NextClaim { next, earliest })
    }

    fn insert(&mut self, client: Client, rank: Rank, first_job: Place) {
        self.entries.insert(client, (rank, first_job));
        self.by_rank.insert((rank, client));
        self.first_jobs.insert(first_job);
    }

    fn remove(&mut self, client: Client) {
        if let Some((rank, first_job)) = self.entries.remove(&client) {
            self.by_rank.remove(&(rank, client));
            self.first_jobs.remove(&first_job);
        }
    }
}
