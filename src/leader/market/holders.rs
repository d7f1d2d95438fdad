//! Sends jobs to the workers that have their large files, their image, or a kept process for them.
//!
//! The leader remembers whom it gave such jobs, and knows who ran their parents. So no digest is announced and no
//! worker can claim one. While a holder has room, the bids of other workers that are not cheaper are left out. The cost of a bid does not change. One job
//! makes a stranger a holder, so its cache leaves out no bid of a trusted worker.
//!
//! Absent: jobs with redundancy or a check, whose workers are chosen for independence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_domain::market::auction::{Bid, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::workers::worker::REPUTATION_START;
use ciro_domain::{Digest, Job, Price, State, Timestamp, WorkerId};

use super::job_bids::{Candidate, JobBids};
use super::likeness::LARGE_BYTES;
use super::room::FreeWorker;
use super::round::Round;

/// An image counts like a file of this size.
const IMAGE_BYTES: u64 = 256 << 20;
/// A kept process counts for more than all files, because it has them too.
const PROCESS_BYTES: u64 = 1 << 50;
/// After this time without a job that uses it, a worker may have dropped a file.
const HELD_FOR: Duration = Duration::from_secs(6 * 3_600);
/// At this many entries the older half is forgotten.
const ENTRIES_MAX: usize = 100_000;

/// When each worker last won a job with a file or an image.
#[derive(Default)]
pub(super) struct Holders(BTreeMap<(Digest, WorkerId), Instant>);

/// Something that a job leaves on its worker.
struct Data {
    digest: Digest,
    bytes: u64,
    held_for: Duration,
}

/// The large files, the image and the kept process of a job.
fn data_of(job: &Job) -> Vec<Data> {
    let files = job.spec.input_files().filter(|file| file.size >= LARGE_BYTES).map(|file| (file.sha256, file.size));
    let image = job.spec.container().map(|container| (Digest::of(container.image.as_bytes()), IMAGE_BYTES));
    let process = job.spec.keep_warm_secs().and_then(|secs| {
        Some(Data { digest: job.process_digest()?, bytes: PROCESS_BYTES, held_for: Duration::from_secs(secs.into()) })
    });
    files.chain(image).map(|(digest, bytes)| Data { digest, bytes, held_for: HELD_FOR }).chain(process).collect()
}

/// Without bills, the price decides.
fn price(bid: &Bid) -> (u128, Price) {
    (bid.bills.scored, bid.price)
}

/// No hope counts against a kept process, or each worker would load the model in turn. Half the bill does.
fn is_cheaper(bid: &Bid, holder: &Bid, held_bytes: u64) -> bool {
    match held_bytes >= PROCESS_BYTES {
        true => bid.price < holder.price || bid.bills.expected < holder.bills.scored / 2,
        false => price(bid) < price(holder),
    }
}

impl Holders {
    pub fn prefer(&self, all: &mut [JobBids<'_>], at: Timestamp, now: Instant) {
        let mut rooms = BTreeMap::<WorkerId, FreeWorker>::new();
        for bids in all.iter_mut().filter(|bids| bids.job.redundancy() == 1 && bids.job.spec.check().is_none()) {
            let (job, data) = (bids.job, data_of(bids.job));
            let held = |it: &Candidate<'_>| self.bytes_held(it.bid.worker, &data, now);
            let has_room = |it: &Candidate<'_>| rooms.get(&it.bid.worker).unwrap_or(it.free).has_room_for(job, at);
            let able = bids.kept.iter().filter(|it| held(it) > 0 && has_room(it) && it.is_reliable(job));
            let reputable = able.filter(|it| it.free.worker.reputation >= REPUTATION_START);
            let Some(best) = reputable.max_by_key(|it| (held(it), std::cmp::Reverse(price(&it.bid)))) else { continue };
            rooms.entry(best.bid.worker).or_insert_with(|| best.free.clone()).take(job, at);
            let (bytes, holder, is_trusted) = (held(best), best.bid.clone(), best.is_trusted());
            bids.refuse_if(AwardRefusal::LacksData, |it| {
                held(it) < bytes && !is_cheaper(&it.bid, &holder, bytes) && (is_trusted || !it.is_trusted())
            });
        }
    }

    /// The workers that have won a job with some of the data of these jobs.
    pub fn of(&self, jobs: &[&Job]) -> impl Iterator<Item = WorkerId> {
        let digests: BTreeSet<Digest> = jobs.iter().flat_map(|job| data_of(job)).map(|it| it.digest).collect();
        let entries =
            |digest| self.0.range((digest, WorkerId::default())..).take_while(move |((of, _), _)| *of == digest);
        let mut seen = BTreeSet::new();
        digests.into_iter().flat_map(entries).map(|((_, worker), _)| *worker).filter(move |worker| seen.insert(*worker))
    }

    fn bytes_held(&self, worker: WorkerId, data: &[Data], now: Instant) -> u64 {
        let age = |it: &Data| self.0.get(&(it.digest, worker)).map(|at| now.saturating_duration_since(*at));
        data.iter().filter(|it| age(it).is_some_and(|age| age < it.held_for)).map(|it| it.bytes).sum()
    }

    /// The worker of a parent still has the output that the job gets.
    pub fn note_parents(&mut self, state: &State, jobs: &[Arc<Job>], at: Timestamp, now: Instant) {
        let outputs =
            jobs.iter().flat_map(|job| job.spec.output_parents().zip(job.spec.parent_outputs().unwrap_or(&[])));
        let parents = outputs.filter(|(_, output)| output.file.size >= LARGE_BYTES).filter_map(|(id, _)| state.job(id));
        let is_recent = |ended| Duration::from_millis(at.since(ended)) < HELD_FOR;
        let outcomes = parents.filter(|it| it.finished_at.is_some_and(is_recent)).filter_map(|it| it.outcome.as_ref());
        self.0.extend(outcomes.map(|outcome| ((outcome.output_sha256, outcome.worker), now)));
    }

    pub fn note(&mut self, round: &Round, wins: &[Win], now: Instant) {
        for (job, data) in round.jobs.iter().map(|job| (job.id, data_of(job))).filter(|(_, data)| !data.is_empty()) {
            let Some(win) = wins.iter().find(|win| win.job == job) else { continue };
            self.0.extend(data.into_iter().map(|it| ((it.digest, win.worker), now)));
        }
        if self.0.len() > ENTRIES_MAX {
            let mut times: Vec<Instant> = self.0.values().copied().collect();
            let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
            self.0.retain(|_, at| *at > median);
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use ciro_domain::files::AcceptedInputs;
    use ciro_domain::jobs::container::Container;
    use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
    use ciro_domain::jobs::resources::Room;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{JobId, Worker};

    use super::*;

    const JOB: JobId = JobId([1; 16]);

    /// Workers 1 to 3 bid the same for an image, which worker 1 has. Worker 3 has it too if it has won the same job with
    /// `keep_warm_secs` of 60, `warm_secs_ago`. Returns those whose bids remain.
    fn remaining(trusted: &[u64], warm_secs_ago: Option<u64>) -> Vec<WorkerId> {
        let state = fixtures::state(1.into(), 1, [JOB], vec![]);
        let mut job = Job::clone(state.job(JOB).unwrap());
        job.spec
            .set_extension(JobExtension::Container(Container { image: "a.io/b".into(), ..Default::default() }.into()));
        job.spec.set_extension(JobExtension::KeepWarmSecs(60));
        let free = |id: u64| {
            let mut worker = Worker { id: id.into(), completed: 1, ..Worker::clone(state.worker(1.into()).unwrap()) };
            worker.standing.is_trusted = trusted.contains(&id);
            let images =
                AcceptedInputs { kind: job.spec.kind.clone(), images: vec!["a.io/".into()], ..Default::default() };
            worker.capabilities.extensions = [WorkerExtension::AcceptedInputs(vec![images])].into();
            FreeWorker::of(&state, &Arc::new(worker), Room::default())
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
            bills: Default::default(),
        };
        let (won_at, workers) = (clock::instant(), [1, 2, 3].map(free));
        let mut holders = Holders([((data_of(&job)[0].digest, 1.into()), won_at)].into());
        holders
            .0
            .extend(data_of(&job).iter().filter(|_| warm_secs_ago.is_some()).map(|it| ((it.digest, 3.into()), won_at)));
        let now = won_at + Duration::from_secs(warm_secs_ago.unwrap_or(0));
        let kept =
            (1..).zip(&workers).map(|(id, free)| Candidate { bid: bid(id), free, bills: Default::default() }).collect();
        let mut all = [JobBids { job: &Arc::new(job), kept, refused: vec![] }];
        holders.prefer(&mut all, state.now(), now);
        all[0].kept.iter().map(|it| it.bid.worker).collect()
    }

    #[test]
    fn only_the_data_of_a_trusted_worker_leaves_out_a_trusted_bid() {
        assert_eq!(remaining(&[], None), [1.into()]);
        assert_eq!(remaining(&[2], None), [1.into(), 2.into()]);
        assert_eq!(remaining(&[1, 2], None), [1.into()]);
    }

    #[test]
    fn a_kept_process_counts_for_more_than_an_image_until_its_time_is_over() {
        assert_eq!(remaining(&[], Some(59)), [3.into()]);
        assert_eq!(remaining(&[], Some(60)), [1.into(), 3.into()]);
    }
}
