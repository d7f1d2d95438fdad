//! Sends jobs to the workers that have their large files or their image.
//!
//! The leader remembers whom it gave such jobs, so no digest is announced and no worker can claim one. While a holder
//! has room, the bids of other workers that are not cheaper are left out. The cost of a bid does not change. One job
//! makes a stranger a holder, so its cache leaves out no bid of a trusted worker.
//!
//! Absent: jobs with redundancy or a check, whose workers are chosen for independence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_domain::auction::{self, Bid, Bidder, Win};
use ciro_domain::worker::REPUTATION_START;
use ciro_domain::{Digest, Job, JobId, WorkerId};

use super::room::FreeWorker;
use super::round::Round;

/// A smaller file is downloaded too quickly to matter.
const LARGE_BYTES: u64 = 4 << 20;
/// An image counts like a file of this size.
const IMAGE_BYTES: u64 = 256 << 20;
/// After this time without a job that uses it, a worker may have dropped a file.
const HELD_FOR: Duration = Duration::from_secs(6 * 3_600);
/// At this many entries the older half is forgotten.
const ENTRIES_MAX: usize = 100_000;

/// When each worker last won a job with a file or an image.
#[derive(Default)]
pub(super) struct Holders(BTreeMap<(Digest, WorkerId), Instant>);

/// The large files and the image of a job, with their sizes.
fn data_of(job: &Job) -> Vec<(Digest, u64)> {
    let files = job.spec.input_files().filter(|file| file.size >= LARGE_BYTES).map(|file| (file.sha256, file.size));
    files.chain(job.spec.container().map(|container| (Digest::of(container.image.as_bytes()), IMAGE_BYTES))).collect()
}

impl Holders {
    /// Leaves out bids, and returns their number for each job.
    pub fn prefer(&self, round: &Round, bids: &mut Vec<Bid>, now: Instant) -> BTreeMap<JobId, usize> {
        let (mut rooms, mut left_out) = (BTreeMap::<WorkerId, FreeWorker>::new(), BTreeMap::new());
        for job in round.jobs.iter().filter(|job| job.redundancy() == 1 && job.spec.check().is_none()) {
            let data = data_of(job);
            if data.is_empty() {
                continue;
            }
            let held = |bid: &Bid| self.bytes_held(bid.worker, &data, now);
            let room = |bid: &Bid| rooms.get(&bid.worker).or(round.free_workers.get(&bid.worker));
            let able =
                bids.iter().filter(|bid| bid.job == job.id && held(bid) > 0).filter_map(|bid| Some((bid, room(bid)?)));
            let able = able.filter(|(bid, free)| free.has_room_for(job, round.at) && is_reliable(job, bid, free));
            let Some((best, free)) = able.max_by_key(|(bid, _)| (held(bid), std::cmp::Reverse(bid.price))) else {
                continue;
            };
            let (bytes, price, mut free, before) = (held(best), best.price, free.clone(), bids.len());
            let is_stranger = !free.worker.standing.is_trusted;
            let is_trusted =
                |bid: &Bid| round.free_workers.get(&bid.worker).is_some_and(|it| it.worker.standing.is_trusted);
            free.take(job, round.at);
            rooms.insert(free.worker.id, free);
            bids.retain(|bid| {
                bid.job != job.id || bid.price < price || held(bid) >= bytes || (is_stranger && is_trusted(bid))
            });
            left_out.insert(job.id, before - bids.len());
        }
        left_out
    }

    /// The workers that have won a job with some of the data of these jobs.
    pub fn of(&self, jobs: &[&Job]) -> impl Iterator<Item = WorkerId> {
        let digests: BTreeSet<Digest> = jobs.iter().flat_map(|job| data_of(job)).map(|(digest, _)| digest).collect();
        let entries =
            |digest| self.0.range((digest, WorkerId::default())..).take_while(move |((of, _), _)| *of == digest);
        let mut seen = BTreeSet::new();
        digests.into_iter().flat_map(entries).map(|((_, worker), _)| *worker).filter(move |worker| seen.insert(*worker))
    }

    fn bytes_held(&self, worker: WorkerId, data: &[(Digest, u64)], now: Instant) -> u64 {
        let is_held =
            |digest| self.0.get(&(digest, worker)).is_some_and(|at| now.saturating_duration_since(*at) < HELD_FOR);
        data.iter().filter(|(digest, _)| is_held(*digest)).map(|(_, bytes)| bytes).sum()
    }

    pub fn note(&mut self, round: &Round, wins: &[Win], now: Instant) {
        for (job, data) in round.jobs.iter().map(|job| (job.id, data_of(job))).filter(|(_, data)| !data.is_empty()) {
            let Some(win) = wins.iter().find(|win| win.job == job) else { continue };
            self.0.extend(data.into_iter().map(|(digest, _)| ((digest, win.worker), now)));
        }
        if self.0.len() > ENTRIES_MAX {
            let mut times: Vec<Instant> = self.0.values().copied().collect();
            let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
            self.0.retain(|_, at| *at > median);
        }
    }
}

/// A worker that fails its jobs is always idle, and must not attract more of them.
fn is_reliable(job: &Job, bid: &Bid, free: &FreeWorker) -> bool {
    let worker = &*free.worker;
    worker.is_proven()
        && worker.reputation >= REPUTATION_START
        && !auction::let_down(job, worker.id)
        && auction::is_valid(job, bid, &Bidder { worker, room: free.room })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ciro_base::clock;
    use ciro_domain::container::Container;
    use ciro_domain::extension::{JobExtension, WorkerExtension};
    use ciro_domain::files::AcceptedInputs;
    use ciro_domain::resources::Room;
    use ciro_domain::{Price, Worker, fixtures};

    use super::*;

    const JOB: JobId = JobId([1; 16]);

    /// Workers 1 to 3 bid the same for an image, which worker 1 has. Returns those whose bids remain.
    fn remaining(trusted: &[u64]) -> Vec<WorkerId> {
        let state = fixtures::state(1.into(), 1, [JOB], vec![]);
        let mut job = Job::clone(state.job(JOB).unwrap());
        job.spec
            .set_extension(JobExtension::Container(Container { image: "a.io/b".into(), ..Default::default() }.into()));
        let free = |id: u64| {
            let mut worker = Worker { id: id.into(), completed: 1, ..Worker::clone(state.worker(1.into()).unwrap()) };
            worker.standing.is_trusted = trusted.contains(&id);
            let images =
                AcceptedInputs { kind: job.spec.kind.clone(), images: vec!["a.io/".into()], ..Default::default() };
            worker.capabilities.extensions = [WorkerExtension::AcceptedInputs(vec![images])].into();
            (worker.id, FreeWorker::of(&state, &Arc::new(worker), Room::default()))
        };
        let bid = |id: u64| Bid {
            job: JOB,
            attempt: 1,
            worker: id.into(),
            price: Price(5),
            hourly_part: Price(0),
            expected_ms: 0,
            load_permille: 0,
            rtt_us: None,
        };
        let (now, mut bids) = (clock::instant(), [1, 2, 3].map(bid).to_vec());
        let holders = Holders([((data_of(&job)[0].0, 1.into()), now)].into());
        let (involved, asked, vetting, groups, purses) = Default::default();
        let (free_workers, jobs) = ([1, 2, 3].map(free).into(), vec![Arc::new(job)]);
        holders.prefer(
            &Round { at: state.now(), jobs, free_workers, involved, asked, vetting, groups, purses },
            &mut bids,
            now,
        );
        bids.iter().map(|bid| bid.worker).collect()
    }

    #[test]
    fn only_the_data_of_a_trusted_worker_leaves_out_a_trusted_bid() {
        assert_eq!(remaining(&[]), [1.into()]);
        assert_eq!(remaining(&[2]), [1.into(), 2.into()]);
        assert_eq!(remaining(&[1, 2]), [1.into()]);
    }
}
