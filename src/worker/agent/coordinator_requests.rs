//! Requests of coordinators: assignments, orders to stop, lease extensions, and preemptions.
//!
//! Coordinators repeat each request until they get an answer, so handling must be idempotent.

use std::time::Duration;

use ciro_base::telemetry::traces::Parent;
use ciro_base::wire::proto::mesh::v1::coordinator_request::Body;
use ciro_base::wire::proto::mesh::v1::{Assignment, CoordinatorRequest, ItemReply, Payment, Renewal, Stop};
use ciro_base::{clock, wire};
use ciro_domain::files::{self, FileRef};
use ciro_domain::jobs::models::{ModelPath, ModelRequest};
use ciro_domain::market::waiting_slots::WAIT_FACTOR;
use tracing::{debug, info};

use super::Agent;
use super::own_view::Wish;
use super::preemption::Preemption;
use crate::attempts::running_attempts::{AssignmentAnswer, Cause, Key};
use crate::attempts::slots::Turn;
use crate::cluster::registrar::Registration;
use crate::executor::{Attempt, Extras, InputSource, KeepWarm, Reference};
use crate::machine::resource_pool::Wanted;
use crate::owner::activity::Running;

/// How long a worker bids for no job with checkpoints after its cluster has turned out to be below the floor.
const OLD_CLUSTER_PAUSE: Duration = Duration::from_mins(5);

/// The reason in a [`Stop`] that tells the worker to register again.
const UNKNOWN_WORKER: &str = "unknown_worker";

/// Longest URI of an input, in bytes.
const URI_MAX: usize = 4 * 1024;

pub(super) enum Answer {
    /// The encoded reply.
    Ready(bytes::Bytes),
    /// The reply may have to wait for the bid hook.
    Preemption(Box<Preemption>),
}

/// Handles a request. Returns `None` if it is malformed.
pub(super) fn handle(agent: &mut Agent, peer: ciro_domain::PeerId, order: CoordinatorRequest) -> Option<Answer> {
    let items: Vec<ItemReply> = match order.body? {
        Body::Appraise(job) => return Some(Answer::Ready(wire::encode(&agent.appraisal(peer, &job)))),
        Body::Preempt(request) => {
            bounded(request.attempts.len())?;
            return Some(Answer::Preemption(Box::new(agent.preemption(peer, request)?)));
        }
        Body::Assign(assign) => {
            bounded(assign.assignments.len())?;
            assign.assignments.into_iter().map(|assignment| answer_to(agent, assignment)).collect()
        }
        Body::Stop(stop) => {
            bounded(stop.attempts.len())?;
            stop_attempts(agent, &stop).into_iter().map(item).collect()
        }
        Body::Renew(renew) => {
            bounded(renew.renewals.len())?;
            renew.renewals.iter().map(|renewal| item(extend(agent, renewal))).collect()
        }
    };
    agent.changed();
    Some(Answer::Ready(wire::encode(&wire::proto::mesh::v1::CoordinatorReply { items })))
}

fn bounded(items: usize) -> Option<()> {
    (items <= wire::RUNNING_MAX).then_some(())
}

fn item(result: Result<(), &'static str>) -> ItemReply {
    match result {
        Ok(()) => ItemReply { accepted: true, ..Default::default() },
        Err(code) => wire::refused(code),
    }
}

fn answer_to(agent: &mut Agent, assignment: Assignment) -> ItemReply {
    // A cluster below the floor would refuse the checkpoints, and the work would be lost.
    if assignment.save_every_secs > 0 && !assignment.takes_small_parts {
        tracing::warn!("a job with checkpoints is refused: the operator must raise the cluster to feature level 8");
        agent.cluster_too_old_until = Some(clock::instant() + OLD_CLUSTER_PAUSE);
        return wire::refused(wire::NOT_READY);
    }
    let kept = &agent.parts.attempt_runner.executor.kept;
    let has_quick_process = wire::digest(&assignment.process_digest).is_some_and(|it| kept.has_quick_process(it));
    ItemReply { has_quick_process, ..item(take(agent, assignment)) }
}

/// Checks an assignment and starts the attempt, unless it is already known.
fn take(agent: &mut Agent, assignment: Assignment) -> Result<(), &'static str> {
    let lease = Duration::from_millis(assignment.lease_ms.into());
    let resources = assignment.resources.clone();
    let is_served = agent.settings.terms.get(&assignment.r#type).is_some_and(|terms| terms.is_served);
    let needs_gpu = assignment.needs_gpu && !is_served;
    let wait = Duration::from_millis(assignment.wait_ms.into());
    let price = wire::price_from_bytes(&assignment.price).unwrap_or_default();
    let (payment, disk) = (assignment.payment.clone().unwrap_or_default(), assignment.disk.clone());
    let turn = Turn { client: payment.client.clone(), priority: assignment.priority };
    let pays_as_declared = wire::pays_as_declared(&assignment, &agent.settings.capabilities);
    let (permits_ssh, wish) = (assignment.permits_ssh, Wish::of(&assignment));
    agent.pool.gpus_are_limited = assignment.gpus_are_limited;
    let mut work = parse(assignment).ok_or("malformed")?;
    work.extras.entrance = (permits_ssh && agent.settings.capabilities.allows_ssh(&work.kind)).then(Default::default);
    work.extras.share = agent.parts.monitor.share.clone();
    let key @ (job, attempt) = work.key;
    let now = clock::instant();
    if agent.parts.running_attempts.renew(key, lease, now).is_ok() {
        return Ok(());
    }
    if agent.is_stopping() {
        return Err("stopping");
    }
    if !pays_as_declared {
        agent.parts.registration.send_replace(Registration::Unregistered);
        return Err(wire::NOT_READY);
    }
    check_readiness(agent, &work, &payment, &wish)?;
    // Two jobs of one round may each have fitted alone.
    agent.disk_room.check(disk.as_ref()).map_err(|_| wire::NOT_READY)?;
    work.extras.grant =
        agent.pool.reserve(key, Wanted { resources: resources.as_ref(), needs_gpu }).ok_or("no_room")?;
    work.extras.unreserved_memory_mb = agent.pool.unreserved_memory_mb();
    let waiting_slots = if wait.is_zero() { 0 } else { agent.settings.capabilities.waiting_slots() };
    let must_wait = waiting_slots > 0 && agent.parts.running_attempts.room() == 0;
    match agent.parts.running_attempts.take(key, lease, now, waiting_slots) {
        AssignmentAnswer::Known => {}
        AssignmentAnswer::Refused(code) => {
            info!(%job, attempt, code, "assignment refused");
            agent.pool.release(key);
            return Err(code);
        }
        AssignmentAnswer::New(stop) => {
            let short_for = Some(wait / WAIT_FACTOR).filter(|limit| agent.run_times.is_short(&work.kind, *limit));
            if short_for.is_some() {
                debug!(%job, attempt, kind = work.kind, "assigned");
            } else {
                let price = ciro_domain::money::currency::show(price, agent.currency.borrow().as_ref());
                info!(%job, attempt, kind = work.kind, price, settled = payment.settled, metered = payment.metered, "assigned");
            }
            work.extras.view = agent.view_for(&work, wish);
            agent.disk_room.hold(key, disk);
            agent.follow_disk();
            agent.parts.monitor.activity.lock().note_win(key, Running::new(&work, price, payment, permits_ssh, now));
            let attempt_runner = agent.parts.attempt_runner.clone();
            let claim = attempt_runner.slots.claim(turn, must_wait.then_some(wait), short_for.unwrap_or_default());
            agent.parts.tasks.spawn("attempt", async move { attempt_runner.run(work, claim, stop).await });
        }
    }
    Ok(())
}

/// Whether the worker can and may run this attempt now, apart from the resources that it needs.
fn check_readiness(agent: &Agent, work: &Attempt, payment: &Payment, wish: &Wish) -> Result<(), &'static str> {
    let executor = &agent.parts.attempt_runner.executor;
    if !executor.knows(&work.kind) {
        return Err("unknown_type");
    }
    // The module was evicted after the bid. Other workers may have it, so this is not the job's failure.
    if !executor.has_module(work) {
        return Err("module_unknown");
    }
    if agent.is_closed() || executor.why_not_ready(&work.kind).is_some() {
        return Err(wire::NOT_READY);
    }
    if !crate::bids::bidder::takes_client(&agent.settings.capabilities, &work.kind, payment) || !agent.offers(wish) {
        return Err(wire::NOT_READY);
    }
    if agent.takes_none() || agent.is_type_paused(&work.kind) {
        return Err("no_room");
    }
    Ok(())
}

fn parse(assignment: Assignment) -> Option<Attempt> {
    let key: Key = wire::parse_attempt(assignment.attempt.as_ref())?;
    let input = assignment.input.unwrap_or_default();
    if input.uri.len() > URI_MAX || input.uri.contains('\0') || assignment.timeout_secs == 0 {
        return None;
    }
    let attachments = assignment.attachments.into_iter().map(|from| Some((wire::attachment_from_proto(from)?, None)));
    let outputs = assignment.parent_outputs.into_iter().map(|from| Some((wire::parent_output_from_proto(from)?, None)));
    let keep_warm = wire::digest(&assignment.process_digest).map(|digest| KeepWarm {
        digest,
        idle: Duration::from_secs(assignment.keep_warm_secs.into()),
        client: assignment.payment.as_ref().map(|payment| payment.client.clone()).unwrap_or_default(),
    });
    let extras = Extras {
        keep_warm,
        attachments: attachments.collect::<Option<_>>()?,
        parent_outputs: outputs.collect::<Option<_>>()?,
        env: assignment.env.into_iter().map(|variable| (variable.name, variable.value)).collect(),
        secrets_file: assignment.secrets.as_ref().map_or(Some(None), |file| wire::file_from_proto(file).map(Some))?,
        model: ModelPath::parse(&assignment.model_path).map(|path| ModelRequest { name: assignment.model, path }),
        shared: wire::shared_from_proto(assignment.shared)?,
        shared_uris: assignment.shared_uris.into_iter().map(|it| (it.name, it.value)).collect(),
        save_every: Some(Duration::from_secs(assignment.save_every_secs.into())).filter(|every| !every.is_zero()),
        outage_time: Default::default(),
        requested_save: (assignment.save_every_secs > 0).then(Default::default),
        checkpoint: assignment.checkpoint.as_ref().map_or(Some(None), |file| wire::file_from_proto(file).map(Some))?,
        save_grace: Duration::from_secs(assignment.save_grace_secs.into()),
        idle_timeout: Some(Duration::from_secs(assignment.idle_timeout_secs.into())).filter(|it| !it.is_zero()),
        may_repeat: assignment.may_repeat,
        is_run: assignment.is_run,
        client: assignment.payment.as_ref().map(|payment| payment.client.clone()).unwrap_or_default(),
        checkpoint_notes: assignment.notes,
        directories: Some(assignment.directories)
            .filter(|all| all.iter().all(|name| files::is_attachment_name(name)))?,
        name: Some(assignment.name).filter(|name| !name.is_empty() && !name.contains('\0')),
        file_max_bytes: assignment.file_max_bytes,
        image_options: assignment.container.as_ref().map(wire::image_options_from_proto).unwrap_or_default(),

        container: assignment.container.map_or(Some(None), |from| wire::container_from_proto(from).map(Some))?,
        token_limits: assignment.payment.as_ref().and_then(wire::token_limits),
        is_metered: assignment.payment.is_some_and(|payment| payment.metered),
        ..Extras::default()
    };
    let claimed = if input.sha256.is_empty() { None } else { Some(wire::digest(&input.sha256)?) };
    let input_source = match input.uri.as_str() {
        "" => InputSource::Inline,
        files::URI => InputSource::Stored(FileRef { sha256: claimed?, size: input.size }),
        _ => InputSource::Fetched(Reference { uri: input.uri, size: input.size }),
    };
    Some(Attempt {
        key,
        kind: assignment.r#type,
        input: input.inline,
        input_source,
        input_file: None,
        input_sha256: claimed,
        timeout: Duration::from_secs(assignment.timeout_secs.into()),
        trace: Parent::parse(assignment.traceparent.as_bytes()),
        log: Default::default(),
        extras,
    })
}

/// Stops attempts. An attempt that is not running counts as stopped.
fn stop_attempts(agent: &mut Agent, stop: &Stop) -> Vec<Result<(), &'static str>> {
    if stop.reason == UNKNOWN_WORKER {
        agent.parts.registration.send_replace(Registration::Unregistered);
    }
    if let Some(pause) = &stop.pause {
        agent.on_paused_by_leader(pause);
    }
    let mut stop_one = |attempt| {
        let key = wire::parse_attempt(Some(attempt)).ok_or("malformed")?;
        if stop.reason == wire::COMPLETED_ELSEWHERE {
            agent.on_completed_elsewhere(key);
            return Ok(());
        } else if stop.reason == wire::RESULT_UNPAID {
            agent.on_result_unpaid(key);
            return Ok(());
        }
        debug!(job = %key.0, attempt = key.1, reason = stop.reason, "stopping the attempt as requested by the leader");
        agent.parts.running_attempts.stop(key, Cause::Cancelled);
        Ok(())
    };
    stop.attempts.iter().map(&mut stop_one).collect()
}

fn extend(agent: &mut Agent, renewal: &Renewal) -> Result<(), &'static str> {
    let key = wire::parse_attempt(renewal.attempt.as_ref()).ok_or("malformed")?;
    agent.parts.running_attempts.renew(key, Duration::from_millis(renewal.lease_ms.into()), clock::instant())
}
