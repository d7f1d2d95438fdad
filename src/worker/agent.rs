//! The task that owns the running attempts.
//!
//! It reads messages from the mesh, takes assignments, checks leases, and sends heartbeats and bids. It never waits for
//! a disk, a process or a coordinator; other tasks do (`attempt`, `reporter`, `registrar`).

mod availability;
mod bidding;
mod coordinator_gossip;
mod coordinator_requests;
mod own_view;
mod pay;
mod preemption;
mod room;
mod ssh;
mod terms;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::soft_state::UnavailableType;
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::{Announcement, Register, SharedKey};
use ciro_base::{clock, telemetry, wire};
use ciro_domain::PeerId;
use ciro_domain::money::currency::Currency;
use ciro_mesh::pipe::Incoming;
use ciro_mesh::{Gossip, Handle, Inbox, Lane, Request, Topic};
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tracing::{debug, info, warn};

use self::coordinator_gossip::CoordinatorGossip;
use self::coordinator_requests::Answer;
use super::Settings;
use super::machine::Gauge;
use crate::attempts::attempt::{AttemptRunner, Done};
use crate::attempts::failure_pause::FailurePauses;
use crate::attempts::own_faults::OwnFaults;
use crate::attempts::running_attempts::{Cause, Key, RunningAttempts};
use crate::attempts::slots::LastOffer;
use crate::bids::bid_hook::BidHook;
use crate::bids::run_times::RunTimes;
use crate::bids::unpaid::UnpaidTime;
use crate::cluster::coordinators::Coordinators;
use crate::cluster::heartbeat::{HeartbeatTimer, Status};
use crate::cluster::heartbeat_sender::HeartbeatSender;
use crate::cluster::output_server::OutputServer;
use crate::cluster::registrar::{Registration, register};
use crate::files::disk::Disk;
use crate::files::disk_room::DiskRoom;
use crate::machine::gpu::Gpus;
use crate::machine::resource_pool::ResourcePool;
use crate::owner::monitor::Monitor;

/// Time to deliver reports and unregister, after the remaining jobs were killed. Reports that take longer stay in the
/// outbox until the next start.
const STOP_LIMIT: Duration = Duration::from_secs(3);

/// The time that a service manager is asked for, again and again while the last checkpoints are stored.
const STOP_EXTENSION: Duration = Duration::from_secs(30);

/// Time between the last message and the end of the mesh.
const FAREWELL: Duration = Duration::from_millis(200);

/// Longest pause between dials of a worker that holds jobs and has no coordinator.
const REDIAL_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Parts {
    pub running_attempts: RunningAttempts,
    pub attempt_runner: Arc<AttemptRunner>,
    pub coordinators: Coordinators,
    pub output_server: OutputServer,
    pub heartbeats: HeartbeatSender,
    pub registration: watch::Sender<Registration>,
    pub mesh: Handle,
    pub gauge: Gauge,
    pub disk: Arc<Disk>,
    pub gpus: watch::Receiver<Gpus>,
    pub lab_directories: crate::machine::lab_directories::LabDirectories,
    pub register: watch::Sender<Register>,
    pub monitor: Arc<Monitor>,
    pub tasks: Tasks,
}

pub(super) struct Agent {
    pub(super) parts: Parts,
    settings: Settings,
    pool: ResourcePool,
    disk_room: DiskRoom,
    /// The jobs whose files did not fit, and when that was.
    without_room: std::collections::BTreeMap<ciro_domain::JobId, Instant>,
    /// Until then, jobs with checkpoints get no bid.
    cluster_too_old_until: Option<Instant>,
    heartbeat_timer: HeartbeatTimer,
    bid_hook: Option<BidHook>,
    failure_pauses: FailurePauses,
    own_faults: OwnFaults,
    redial_at: Instant,
    /// Another process has this worker's key, and this one was told to end.
    pub(super) displaced: bool,
    run_times: RunTimes,
    last_offer: LastOffer,
    unpaid: UnpaidTime,
    currency: watch::Receiver<Option<Currency>>,
}

/// The queues and the timer that the agent reads.
pub(super) struct AgentInputs {
    inbox: Inbox,
    pipes: mpsc::Receiver<Incoming>,
    done: mpsc::Receiver<Done>,
    tick: tokio::time::Interval,
}

impl AgentInputs {
    pub fn new(inbox: Inbox, pipes: mpsc::Receiver<Incoming>, done: mpsc::Receiver<Done>, tick: Duration) -> Self {
        let mut tick = tokio::time::interval(tick);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { inbox, pipes, done, tick }
    }
}

impl Agent {
    pub fn new(settings: Settings, parts: Parts) -> Self {
        let heartbeat_timer = HeartbeatTimer::new(settings.heartbeat, parts.gauge.clone());
        let bid_hook = settings.bid_rule.clone().map(BidHook::new);
        let mut pool = ResourcePool::new(&settings.capabilities, &settings.gpus);
        pool.sells_gpus = settings.price_list.sells_gpus();
        pool.gpus_are_used_unasked = !settings.file.capabilities.gpu_reserve;
        let mut currency = parts.monitor.currency.subscribe();
        currency.mark_changed();
        let mut disk_room = DiskRoom::UNLIMITED;
        disk_room.cache_max = settings.transfers.cache_limit();
        disk_room.for_jobs = parts.disk.measured().usage.for_jobs_bytes;
        Self {
            parts,
            pool,
            disk_room,
            without_room: Default::default(),
            cluster_too_old_until: None,
            currency,
            unpaid: UnpaidTime::default(),
            settings,
            heartbeat_timer,
            bid_hook,
            failure_pauses: FailurePauses::default(),
            own_faults: OwnFaults::default(),
            redial_at: clock::instant(),
            displaced: false,
            run_times: RunTimes::default(),
            last_offer: LastOffer::default(),
        }
    }

    /// Handles the next event. Cancel-safe.
    pub async fn step(&mut self, inputs: &mut AgentInputs) {
        let is_idle = self.parts.running_attempts.is_idle() && self.parts.attempt_runner.executor.kept.is_empty();
        let is_at_rest = is_idle && !self.is_stopping();
        let next_heartbeat = self.heartbeat_timer.next_if_unchanged().filter(|_| is_at_rest);
        let tick = async {
            if let Some(due) = next_heartbeat {
                return tokio::time::sleep_until(due.into()).await;
            }
            inputs.tick.tick().await;
        };
        tokio::select! {
            Some(request) = inputs.inbox.requests.recv() => self.answer(request),
            Some(gossip) = inputs.inbox.gossip.recv() => self.on_gossip(gossip, &mut inputs.inbox),
            Some(pipe) = inputs.pipes.recv() => self.on_pipe(pipe),
            Some(done) = inputs.done.recv() => self.finish(done),
            () = tick => self.on_tick(),
        }
    }

    /// Takes no more jobs, lets running ones finish within `grace`, stops the others, and delivers the remaining
    /// reports. Without grace it does not wait for coordinators. Returns the time by which the worker must have ended.
    pub async fn wind_down(&mut self, inputs: &mut AgentInputs, grace: Duration) -> Instant {
        info!(running = self.parts.running_attempts.running().len(), "stopping");
        self.parts.attempt_runner.begin_stop();
        self.send_heartbeat();
        telemetry::extend_stop(grace + STOP_EXTENSION);
        let (grace_ends, give_up) = (clock::instant() + grace, clock::instant() + self.settings.owner.stop_max);
        let finished = self.steps_until(inputs, grace_ends, |agent| agent.parts.running_attempts.is_idle()).await;
        self.steps_until(inputs, grace_ends, |agent| !agent.parts.output_server.is_being_read()).await;
        self.parts.running_attempts.stop_all(Cause::Stopping);
        if !self.parts.attempt_runner.checkpoints.is_idle() {
            info!("storing the last checkpoints of the running jobs");
        }
        self.until_saved(inputs, give_up.max(grace_ends)).await;
        let end = clock::instant() + self.settings.longest_stop_grace() + STOP_LIMIT;
        if !finished {
            self.steps_until(inputs, end, |agent| agent.parts.running_attempts.is_idle()).await;
        }
        self.steps_until(inputs, end, |agent| agent.parts.attempt_runner.executor.kept.is_empty()).await;
        self.parts.attempt_runner.outbox.save().await;
        let until = if grace.is_zero() { clock::instant() } else { end };
        let delivered = self.steps_until(inputs, until, |agent| agent.parts.attempt_runner.outbox.is_empty()).await;
        if !delivered {
            warn!("some reports were not delivered; they will be sent after the next start");
        }
        // Gossip has no acknowledgement: the last messages need a moment to be sent.
        self.steps_until(inputs, clock::instant() + FAREWELL, |_| false).await;
        end
    }

    /// A copy that makes no progress is given up by its node or by its worker, so only the owner's limit is needed here.
    async fn until_saved(&mut self, inputs: &mut AgentInputs, give_up: Instant) {
        let is_saved = |agent: &Self| agent.parts.attempt_runner.checkpoints.is_idle() || agent.displaced;
        loop {
            telemetry::extend_stop(self.settings.longest_stop_grace() + STOP_EXTENSION);
            if self.steps_until(inputs, give_up.min(clock::instant() + STOP_EXTENSION / 6), is_saved).await {
                return;
            } else if clock::instant() >= give_up {
                return warn!("a checkpoint was not stored within worker.max_stop_secs");
            }
        }
    }

    /// Runs until `is_done`; false if `until` came first.
    async fn steps_until(&mut self, inputs: &mut AgentInputs, until: Instant, is_done: impl Fn(&Self) -> bool) -> bool {
        while !is_done(self) {
            if clock::instant() >= until {
                return false;
            }
            self.step(inputs).await;
        }
        true
    }

    /// Handles a request, if it is from a coordinator of this worker.
    fn answer(&mut self, request: Request) {
        let Request { peer, lane, body, reply } = request;
        if !matches!(lane, Lane::Worker | Lane::Fetch) || !self.parts.coordinators.knows(peer) {
            debug!(%peer, "refused an order from a peer that is not a coordinator");
            return reply.refuse("not a coordinator of this worker");
        }
        if lane == Lane::Fetch {
            if !self.parts.output_server.answer(body, reply, &self.parts.tasks) {
                self.parts.mesh.penalise(peer, "malformed_order");
            }
            return;
        }
        if body == wire::ping() && self.parts.coordinators.is_crowd() {
            self.parts.coordinators.note_ping(peer, clock::instant());
            self.heartbeat_timer.wake(clock::instant());
        }
        match wire::decode(body).and_then(|order| coordinator_requests::handle(self, peer, order)) {
            Some(Answer::Ready(answer)) => reply.send(answer),
            Some(Answer::Preemption(preemption)) => {
                self.parts.tasks.spawn_until_stopped("preemption", async move {
                    reply.send(preemption.carry_out().await);
                });
            }
            None => {
                self.parts.mesh.penalise(peer, "malformed_order");
                reply.refuse("malformed order");
            }
        }
    }

    /// Answers only the newest announcement in the queue: earlier rounds are probably over.
    fn on_gossip(&mut self, first: Gossip, inbox: &mut Inbox) {
        let mut last = self.on_announcement(first);
        // Only those that are queued now, so that requests need not wait.
        for _ in 0..inbox.gossip.len() {
            last = inbox.gossip.try_recv().ok().and_then(|next| self.on_announcement(next)).or(last);
        }
        if let Some((leader, announcement)) = last {
            self.bid(leader, announcement);
        }
    }

    /// Handles gossip of a coordinator. Returns it with its sender if it announces a round.
    fn on_announcement(&mut self, gossip: Gossip) -> Option<(PeerId, Announcement)> {
        let Gossip { topic, source, body, validation, .. } = gossip;
        if topic != Topic::Announcements {
            return None;
        }
        let Some(message) = CoordinatorGossip::decode(body) else {
            validation.reject();
            return None;
        };
        // Not forwarded: coordinators reach each other, and every worker would send it to all of them again.
        validation.ignore();
        match message {
            CoordinatorGossip::Restarted { uptime } => self.parts.mesh.close_stale_connections(source, uptime),
            CoordinatorGossip::SharedKey(shared) => self.on_shared_key(&shared),
            CoordinatorGossip::Round(announcement) => {
                let addresses = self.parts.coordinators.learn(source, &announcement.coordinators);
                if !addresses.is_empty() {
                    self.parts.mesh.add_peers(addresses);
                }
                return Some((source, announcement));
            }
        }
        None
    }

    /// Handles the report that another process uses this worker's key. The coordinators decide which process continues.
    fn on_shared_key(&mut self, shared: &SharedKey) {
        if shared.worker != self.parts.mesh.id().0.as_slice() {
            return;
        }
        let own = self.heartbeat_timer.started_ms();
        self.displaced |= shared.ends_ms == own;
        if shared.goes_on_ms == own {
            warn!(
                "another process uses this worker's key and was told to stop: find and remove the copy of this data \
                 directory"
            );
        }
    }

    fn finish(&mut self, done: Done) {
        let running = self.parts.monitor.activity.lock().running.remove(&done.key);
        running.into_iter().for_each(|running| self.count_pay(running, &done));
        self.end_forbidden_pipes();
        self.parts.running_attempts.finish(done.key);
        self.pool.release(done.key);
        self.disk_room.release(done.key);
        self.heartbeat_timer.changed(clock::instant());
        if let Some(failure) = &done.failure {
            self.on_failure(done.key, done.kind, done.model.as_deref(), failure);
        } else if let Some(took) = done.took {
            self.own_faults
                .completed(done.model.as_deref().map(UnavailableType::kind_of_model).as_ref().unwrap_or(&done.kind));
            // The run times of other clients' images say nothing about the next one.
            if self.settings.terms.get(&done.kind).is_some_and(|terms| !terms.images.is_empty()) {
                return;
            }
            self.run_times.record(done.kind, took);
        }
    }

    /// Sends heartbeats that are due. Attempts run on while no coordinator answers, since the leader stops those that it
    /// has given up. Only a worker that the cluster refuses gets no such order, and ends them with their leases.
    fn on_tick(&mut self) {
        let now = clock::instant();
        if *self.parts.registration.borrow() == Registration::Refused {
            for (job, attempt) in self.parts.running_attempts.expire(now) {
                warn!(%job, attempt, "lease expired: attempt stopped");
            }
        }
        self.hand_back_if_due();
        self.stop_preempted();
        self.follow_kept_processes();
        self.follow_disk();
        self.follow_reload();
        self.end_forbidden_pipes();
        self.redial(now);
        self.offer_new_cards();
        self.declare_image_gpus();
        self.declare_directories();
        self.declare_models();
        self.follow_currency();
        if self.heartbeat_timer.is_due(now) {
            let status = self.status();
            if self.heartbeat_timer.is_worth_it(now, &status) {
                self.publish_status(status);
            }
        }
    }

    fn offer_new_cards(&mut self) {
        if !self.parts.gpus.has_changed().unwrap_or_default() {
            return;
        }
        let gpus = self.parts.gpus.borrow_and_update().clone();
        gpus.declare(&mut self.settings.capabilities);
        self.pool.set_cards(&gpus);
        self.parts.monitor.activity.lock().gpu_problems = gpus.problems();
        self.parts.register.send_replace(register(&self.settings));
    }

    /// While no coordinator is connected, running jobs and undelivered results lose their grace. So the back-off of
    /// dials stays short.
    fn redial(&mut self, now: Instant) {
        let Parts { running_attempts, attempt_runner, coordinators, mesh, .. } = &self.parts;
        if now >= self.redial_at && !(running_attempts.is_idle() && attempt_runner.outbox.is_empty()) {
            self.redial_at = now + REDIAL_INTERVAL;
            if !coordinators.any(|peer| mesh.is_connected(peer)) {
                mesh.redial();
            }
        }
    }

    fn send_heartbeat(&mut self) {
        let status = self.status();
        self.publish_status(status);
    }

    fn status(&self) -> Status {
        let mut running = self.parts.running_attempts.running();
        // Finished attempts whose report is undelivered still belong to this worker. Running ones come first, as the
        // list is limited.
        let current: BTreeSet<Key> = running.iter().copied().collect();
        let reported: BTreeSet<Key> = self.parts.attempt_runner.outbox.keys().into_iter().collect();
        running.extend(reported.difference(&current));
        Status {
            load_permille: self.parts.running_attempts.load_permille(),
            room: self.room(),
            running,
            progress: self.parts.attempt_runner.executor.progress().all(),
            utilization: self.parts.attempt_runner.executor.meters.latest(),
            stopping: self.is_stopping(),
            paused: self.is_closed(),
            cannot_run: self.is_paused(),
            unavailable: self.unavailable_types(),
        }
    }

    fn publish_status(&mut self, status: Status) {
        // Coordinators would take it for the state of the other process, which continues.
        if self.displaced {
            return;
        }
        self.parts.monitor.activity.lock().unavailable = self.broken_types();
        let mut heartbeat = self.heartbeat_timer.beat(clock::instant(), status);
        heartbeat.reach = self.reach();
        heartbeat.terms = Some(self.terms());
        heartbeat.rests = heartbeat.running.is_empty() && !heartbeat.stopping && self.parts.coordinators.is_crowd();
        if heartbeat.rests {
            self.heartbeat_timer.rest(clock::instant());
        }
        self.parts.heartbeats.send(&heartbeat);
    }

    /// Notes that the set of running attempts changed.
    pub(super) fn changed(&mut self) {
        self.heartbeat_timer.changed(clock::instant());
    }

    /// The coordinators that get this worker's gossip directly. One that does not answer is left out.
    fn reach(&self) -> u64 {
        wire::reach(&self.parts.coordinators.all(|peer| self.reaches(peer)))
    }

    /// Whether this coordinator gets the worker's gossip directly.
    fn reaches(&self, peer: PeerId) -> bool {
        self.parts.mesh.is_connected(peer) && self.parts.coordinators.answers(peer, clock::instant())
    }

    /// How many more jobs this worker takes now.
    pub(super) fn room(&self) -> u32 {
        if self.is_stopping() || self.takes_none() { 0 } else { self.parts.running_attempts.room() }
    }

    /// Whether jobs are refused regardless of free slots.
    pub(super) fn takes_none(&self) -> bool {
        self.is_closed() || self.is_paused() || self.parts.attempt_runner.outbox.is_full()
    }

    /// Whether this worker was told to stop.
    pub(super) fn is_stopping(&self) -> bool {
        self.parts.attempt_runner.stop.is_cancelled()
    }
}
