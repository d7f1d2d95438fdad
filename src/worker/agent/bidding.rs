//! Answers announcements, and counts their jobs for the owner.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ciro_base::wire::proto::mesh::v1::{Announcement, Appraisal, Bids, OpenJob, Payment};
use ciro_base::{clock, wire};
use ciro_domain::market::waiting_slots;
use ciro_domain::{PeerId, Price};
use ciro_mesh::{Audience, Handle, Topic};
use tracing::debug;

use super::Agent;
use crate::attempts::attempt::AttemptRunner;
use crate::bids::bidder::{self, WaitingTerms, WorkerCapacity};
use crate::bids::skip::Skip;
use crate::cluster::registrar::register;

impl Agent {
    pub(super) fn bid(&mut self, leader: PeerId, announcement: Announcement) {
        self.follow_reload();
        self.parts.monitor.learn_unit(announcement.unit.as_ref().and_then(wire::unit_from_proto));
        self.follow_currency();
        let (bids, prices) = self.bids_for(leader, &announcement);
        let monitor = Arc::clone(&self.parts.monitor);
        let count = move |jobs: &[OpenJob], sent: &Bids, otherwise| {
            monitor.activity.lock().note_round(jobs, &prices, &sent.bids, otherwise, clock::instant());
        };
        let Some(mut bids) = bids else { return count(&announcement.jobs, &Bids::default(), Skip::Busy) };
        self.last_offer.note(bids.waiting_slots, clock::instant());
        bids.reach = self.reach();
        let audience = if self.reaches(leader) { Audience::One(leader) } else { Audience::Everyone };
        let (mesh, attempt_runner) = (self.parts.mesh.clone(), Arc::clone(&self.parts.attempt_runner));
        let Some(bid_hook) = self.bid_hook.clone().filter(|_| !bids.bids.is_empty()) else {
            send_bids(&mesh, audience, &attempt_runner, &mut bids);
            return count(&announcement.jobs, &bids, Skip::Busy);
        };
        self.parts.tasks.spawn_until_stopped("bid_hook", async move {
            let mut bids = bid_hook.appraise(&announcement, bids).await;
            count(&announcement.jobs, &bids, Skip::BidHook);
            send_bids(&mesh, audience, &attempt_runner, &mut bids);
        });
    }

    /// Converts the prices that are written in tokens, when a coordinator has named the cluster's token.
    pub(super) fn follow_currency(&mut self) {
        if self.currency.has_changed().unwrap_or_default() && self.settings.price_list.depends_on_currency() {
            self.declare_prices();
        }
    }

    /// Takes the prices and hours of a configuration that the owner has reloaded.
    pub(super) fn follow_reload(&mut self) {
        let Some(new) = self.parts.monitor.reloaded.lock().take() else { return };
        self.settings.take_reloaded(new);
        self.pool.sells_gpus = self.settings.price_list.sells_gpus();
        self.declare_prices();
    }

    fn declare_prices(&mut self) {
        let currency = self.currency.borrow_and_update().clone();
        self.settings.set_prices(currency.as_ref());
        self.parts.monitor.gate.lock().has_prices = self.settings.price_list.problem(currency.as_ref()).is_none();
        self.declare_models();
        self.send_heartbeat();
        self.parts.register.send_replace(register(&self.settings));
    }

    /// The answer to an announcement, if the leader waits for one, and this worker's price for each job.
    fn bids_for(&self, leader: PeerId, announcement: &Announcement) -> (Option<Bids>, Vec<Result<Price, Skip>>) {
        self.with_capacity(leader, |capacity| {
            // The leader does not know that this worker pauses, stops or still ends attempts, so it waits for an answer.
            let has_offered = self.last_offer.may_be_known(clock::instant());
            let room = self.parts.running_attempts.free_slots_for_leader() + u32::from(has_offered);
            let as_known = WorkerCapacity { room, terms: &self.settings.terms, ..*capacity };
            let is_due = bidder::is_due(announcement, &as_known);
            let prices: Vec<_> = announcement.jobs.iter().map(|job| self.price_of(job, capacity)).collect();
            let mut bids = is_due.then(|| bidder::answer(announcement, capacity));
            let refused = Vec::from_iter(announcement.jobs.iter().filter(|job| self.keeps_too_much_for(job)));
            let is_refused = |id: &[u8]| self.lacked_room_for(id) || refused.iter().any(|job| job.id == id);
            bids.iter_mut().for_each(|bids| bids.bids.retain(|bid| !is_refused(&bid.job)));
            (bids, prices)
        })
    }

    /// Why this worker would not bid for a job now.
    pub(super) fn appraisal(&self, asker: PeerId, job: &OpenJob) -> Appraisal {
        self.with_capacity(asker, |capacity| match self.skip_of(job, capacity) {
            None | Some(Skip::Busy) => Appraisal::default(),
            Some(skip) => explain(skip, job, capacity),
        })
    }

    /// The reason for which this worker would make no bid that the job can pay, even with a free slot.
    pub(super) fn skip_of(&self, job: &OpenJob, capacity: &WorkerCapacity<'_>) -> Option<Skip> {
        let offer = wire::price_from_bytes(&job.max_price).filter(|_| !job.any_price);
        match self.price_of(job, capacity) {
            Ok(price) if offer.is_some_and(|offer| price > offer) => Some(Skip::TooExpensive),
            price => price.err(),
        }
    }

    fn price_of(&self, job: &OpenJob, capacity: &WorkerCapacity<'_>) -> Result<Price, Skip> {
        let price = bidder::appraise(job, capacity);
        if price.is_ok() && self.keeps_too_much_for(job) {
            return Err(Skip::KeptSaves);
        }
        if let (Err(Skip::Disk), Some(need)) = (price, &job.disk) {
            self.parts.disk.want(self.disk_room.shortfall(need));
        }
        price.and_then(|price| if self.lacked_room_for(&job.id) { Err(Skip::Disk) } else { Ok(price) })
    }

    pub(super) fn with_capacity<T>(&self, leader: PeerId, decide: impl FnOnce(&WorkerCapacity<'_>) -> T) -> T {
        let (terms, now) = (self.available_terms(), clock::instant());
        let short_ms = waiting_slots::short_ms(self.parts.mesh.rtt_us(leader));
        let is_short = |kind: &&str| self.run_times.is_short(kind, Duration::from_millis(short_ms.into()));
        let short_types: Vec<&str> = terms.keys().map(String::as_str).filter(is_short).collect();
        let takes_jobs = !self.is_stopping() && !self.takes_none();
        let secs_left = self.parts.monitor.gate.lock().secs_left(clock::now());
        let owner = &self.settings.owner;
        let has_token = self.parts.monitor.has_token.load(Ordering::Relaxed);
        let capacity = WorkerCapacity {
            capabilities: &self.settings.capabilities,
            terms: &terms,
            expected_ms: self.run_times.expected_ms(),
            fetched_max: self.settings.transfers.inputs.max_bytes,
            stored_max: self.settings.transfers.stored_max_bytes,
            pool: &self.pool,
            room: self.room(),
            load_permille: self.parts.running_attempts.load_permille(),
            waiting: WaitingTerms {
                slots_max: if takes_jobs { self.settings.capabilities.waiting_slots() } else { 0 },
                short_ms,
                short_types: &short_types,
                short_slots: self.parts.attempt_runner.slots.short_count(now),
            },
            secs_left: secs_left.filter(|_| !owner.run_past_hours),
            hands_back: owner.hands_back_after_hours,
            checkpoint_max: self.settings.transfers.store_bytes,
            is_cluster_too_old: self.cluster_too_old_until.is_some_and(|until| now < until),
            disk: &self.disk_room,
            unpaid_clients: &owner
                .unpaid_limit
                .map(|limit| self.unpaid.refused(limit, has_token, now))
                .unwrap_or_default(),
            unavailable: &self.unavailable_within_types(),
            turn: rand::random(),
        };
        decide(&capacity)
    }
}

/// The reason for a client, with its figures or its remedy where the worker knows them.
pub(super) fn explain(skip: Skip, job: &OpenJob, capacity: &WorkerCapacity<'_>) -> Appraisal {
    let is_downloaded = !["", ciro_domain::files::SCHEME].contains(&job.input_scheme.as_str());
    let largest = job.shared_download_size.max(if is_downloaded { job.input_size } else { 0 });
    let most = capacity.fetched_max;
    let text = match skip {
        Skip::Input if largest > most => {
            format!("have a download of {largest} bytes, while this worker's inputs.max_bytes is {most}")
        }
        Skip::UnpaidClient if bidder::appraise(&as_metered(job), capacity).is_ok() => {
            "are from a client above limits.max_unpaid_percent, unless they have --metered".to_owned()
        }
        _ => skip.text().to_owned(),
    };
    Appraisal { text, ..skip.appraisal() }
}

fn as_metered(job: &OpenJob) -> OpenJob {
    let payment = Payment { metered: true, ..job.payment.clone().unwrap_or_default() };
    OpenJob { payment: Some(payment), ..job.clone() }
}

/// Signs an answer to an announcement and publishes it.
fn send_bids(mesh: &Handle, audience: Audience, attempt_runner: &AttemptRunner, bids: &mut Bids) {
    bids.nonce = rand::random();
    let Some(statement) = wire::signed_bids(bids) else { return };
    bids.signature = attempt_runner.identity.sign(&statement).into();
    let (seq, offered, room) = (bids.seq, bids.bids.len(), bids.room);
    match mesh.publish_to(Topic::Bids, audience, wire::encode(bids)) {
        Ok(()) => debug!(seq, bids = offered, room, "answered announcement"),
        Err(error) => debug!(seq, %error, "bids not sent"),
    }
}
