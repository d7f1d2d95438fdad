//! Rounds with a near and a far worker, on a clock that the tests set.

use ciro_base::soft_state::LastHeartbeat;
use ciro_base::{clock, wire};
use ciro_domain::apply::Position;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::testing::fixtures;
use ciro_domain::{Digest, JobSpec, LogEntry, Price};
use ciro_mesh::Identity;

use super::*;
use crate::market::planner::PlannerInput;

const WINDOW: Duration = Duration::from_millis(200);
const FAR_MS: u64 = 1_100;
const NEAR: u8 = 1;
const FAR: u8 = 2;

fn id(worker: u8) -> WorkerId {
    Identity::from_secret([worker; 32]).id()
}

fn round_trip(worker: WorkerId) -> Duration {
    Duration::from_millis(if worker == id(FAR) { FAR_MS } else { 10 })
}

/// Two workers with one slot each. No award is committed, so their slots stay free.
struct Story {
    auctioneer: Auctioneer,
    state: State,
    now: Instant,
    submitted: u8,
}

impl Story {
    fn new() -> Self {
        let state = fixtures::state(id(NEAR), 1, [], vec![]);
        let capabilities = Box::new(state.worker(id(NEAR)).unwrap().capabilities.clone());
        let mut story = Self { auctioneer: Auctioneer::new(1, 0, WINDOW), state, now: clock::instant(), submitted: 0 };
        let (location, version) = Default::default();
        story.apply(Command::RegisterWorker { worker: id(FAR), capabilities, location, version });
        story
    }

    fn apply(&mut self, command: Command) {
        let position = Position { index: self.state.applied() + 1, term: 1 };
        self.state.apply(position, &LogEntry { at: self.state.now(), commands: vec![command] })[0].as_ref().unwrap();
    }

    fn submit(&mut self, max_price: Option<Price>) -> JobId {
        self.submitted += 1;
        let (id, spec) = (JobId([self.submitted; 16]), JobSpec { max_price, ..fixtures::spec() });
        let (payload, fingerprint) = (Some(fixtures::INPUT.to_vec()), Digest::default());
        self.apply(Command::Submit(Box::new(Submit { id, spec, payload, fingerprint, source: Source::Api })));
        id
    }

    fn cancel(&mut self, job: JobId) {
        self.apply(Command::Cancel { job, reason: String::new() });
    }

    /// Opens a round, lets the near worker bid `price` for all its jobs, and closes it.
    fn round(&mut self, price: u128) -> Decision {
        let (heartbeats, now, state) = (Heartbeats::default(), self.now, &self.state);
        for worker in [NEAR, FAR] {
            let heard = LastHeartbeat::from_proto(proto::Heartbeat::default(), state.now(), now).unwrap();
            heartbeats.record(id(worker), heard, true);
        }
        self.auctioneer.seq += 1;
        let round = self.auctioneer.plan(&heartbeats, now, |planner, fresh, pending_awards| {
            let (at, offline_after, announced_max) = (state.now(), Duration::from_secs(4), 64);
            let (connected, is_far, has_ended) = (&|_| true, &|worker| worker == id(FAR), &|_| false);
            let input = PlannerInput {
                now,
                at,
                fresh,
                pending_awards,
                offline_after,
                announced_max,
                connected,
                is_far,
                has_ended,
                outage_waits: Default::default(),
            };
            planner.plan(state, &input)
        });
        let mut open = self.auctioneer.begin(round.unwrap(), now, &round_trip);
        let answer = answer(NEAR, self.auctioneer.seq, open.jobs.iter().map(|job| (job.id, price)).collect());
        self.auctioneer.receive(Some(&mut open), answer, None, now).unwrap();
        assert_eq!(self.auctioneer.deadline(&open), None, "the round waits for the far worker");
        self.auctioneer.close(open, now, &mut |_| panic!("all bids are signed"))
    }

    /// Lets the far worker answer round `seq` after its round trip. Returns the winners.
    fn far_answers(&mut self, seq: u64, bids: Vec<(JobId, u128)>) -> Vec<WorkerId> {
        self.now += Duration::from_millis(FAR_MS);
        self.auctioneer.receive(None, answer(FAR, seq, bids), Some(1_100_000), self.now).unwrap();
        self.decide()
    }

    fn decide(&mut self) -> Vec<WorkerId> {
        self.auctioneer.decide_waiting(&self.state, self.now, &mut |_| {}).iter().flat_map(winners).collect()
    }
}

fn answer(worker: u8, seq: u64, bids: Vec<(JobId, u128)>) -> BidMessage {
    let bid = |(job, price): (JobId, u128)| proto::Bid {
        job: job.0.to_vec().into(),
        attempt: 1,
        price: wire::price_to_bytes(Price(price)),
        ..Default::default()
    };
    let mut bids =
        proto::Bids { term: 1, seq, room: 1, bids: bids.into_iter().map(bid).collect(), ..Default::default() };
    bids.signature = Identity::from_secret([worker; 32]).sign(&wire::signed_bids(&bids).unwrap()).into();
    BidMessage { worker: id(worker), bids }
}

fn winners(decision: &Decision) -> Vec<WorkerId> {
    decision.wins.iter().map(|win| win.worker).collect()
}

#[test]
fn a_job_waits_for_a_far_worker_as_long_as_that_is_the_cheapest() {
    let mut story = Story::new();
    for (seq, price, winner) in [(1, 1, FAR), (2, 1, FAR), (3, 100, NEAR)] {
        let job = story.submit(None);
        assert_eq!(winners(&story.round(10)), []);
        assert_eq!(story.far_answers(seq, vec![(job, price)]), [id(winner)]);
        story.cancel(job);
    }
    let job = story.submit(None);
    assert_eq!(winners(&story.round(10)), [id(NEAR)], "the far worker's last price would lose");
    assert_eq!(story.far_answers(4, vec![(job, 1)]), [], "the job is decided");
    assert_eq!(winners(&story.round(10)), [], "the late bid has shown the new price");
}

#[test]
fn no_job_waits_for_the_far_bidder_of_another() {
    let mut story = Story::new();
    let first = story.submit(None);
    story.round(10);
    let second = story.submit(None);
    let decision = story.round(10);
    assert_eq!((decision.wins[0].job, winners(&decision)), (second, vec![id(NEAR)]), "the far slot is reserved");
    assert_eq!(story.far_answers(1, vec![(first, 1)]), [id(FAR)]);
}

#[test]
fn a_far_worker_that_does_not_answer_delays_one_job() {
    let mut story = Story::new();
    story.submit(None);
    story.round(10);
    let deadline = story.auctioneer.next_far_deadline().unwrap();
    assert_eq!((deadline - story.now, story.decide()), (Duration::from_millis(FAR_MS) + WINDOW, vec![]));
    story.now = deadline;
    assert_eq!(story.decide(), [id(NEAR)]);
    assert_eq!(winners(&story.round(10)), [id(NEAR)]);
}

#[test]
fn a_job_that_is_cancelled_while_it_waits_is_not_awarded() {
    let mut story = Story::new();
    let job = story.submit(None);
    story.round(10);
    story.cancel(job);
    assert_eq!(story.far_answers(1, vec![(job, 1)]), []);
    assert!(story.auctioneer.pending_awards.reserved.is_empty() && story.auctioneer.next_far_deadline().is_none());
}

#[test]
fn a_price_is_too_low_only_if_no_bid_is_late() {
    let too_low = |decision: &Decision| decision.unplaced.iter().filter_map(|(_, note)| note.enough()).min();
    let mut story = Story::new();
    let first = story.submit(Some(Price(5)));
    assert_eq!(too_low(&story.round(10)), None);
    story.submit(Some(Price(5)));
    assert_eq!(too_low(&story.round(10)), None, "the far worker was not asked, but its bid is under way");
    story.now += Duration::from_millis(FAR_MS);
    story.auctioneer.receive(None, answer(FAR, 1, vec![(first, 7)]), Some(1_100_000), story.now).unwrap();
    let decisions = story.auctioneer.decide_waiting(&story.state, story.now, &mut |_| {});
    assert_eq!(too_low(&decisions[0]), Some(Price(7)));
}
