//! `GET /jobs/{id}/explain`: why a job is in its current state.
//!
//! The answer is made from replicated state and the latest heartbeats, so every node can give it. Bids are not
//! replicated, and the round trips to workers that count are those of the leader. So while a job waits for workers,
//! every node returns the leader's answer ([`ask_leader`]). Without an answer from the leader, a node lists what it
//! does not know.
//!
//! The work is bounded. At most [`WORKERS_MAX`](candidates::WORKERS_MAX) workers are described one by one. The position
//! in the queue is exact up to [`EXACT`](ciro_domain::market::queue_position::EXACT), and a lower bound beyond it. The answer
//! says what it left out. Only a [`JobView`] is taken under the state's lock, so the state is not copied for an answer.

mod absences;
mod ask_leader;
mod ask_workers;
mod bids;
mod candidates;
mod chain;
pub(super) mod coverage;
mod limit;
mod names;
mod occupancy;
mod parents;
pub(super) mod price_wait;
mod reasons;
mod refusals;
mod relaxations;
mod room;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use ciro_bodies::explanation::Explanation;
use warp::reply::Response;

pub use ask_leader::answer;
use candidates::{Candidates, RankedWorker, live};
use ciro_base::clock;
use ciro_bodies::attempts;
use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::job::Cause;
use ciro_domain::jobs::phase::Phase;
use ciro_domain::market::queue_position::QueuePosition;
use ciro_domain::market::unplaced::UnplacedRound;
use ciro_domain::{Digest, Job, JobId, JobState, State, Timestamp};
use ciro_submission::named_module;
use occupancy::Occupancy;
use price_wait::PriceWait;
use reasons::Reason;
pub use reasons::{Reasons, low_balance, price_wait_of};

use super::read::{read_any_job, unknown};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::{Api, Context, json_format, respond};
use ciro_bodies::award::AwardBody;
use ciro_bodies::checks::{self, CheckBody};
use ciro_bodies::job_error::ErrorBody;
use ciro_bodies::job_events::TransitionBody;
use ciro_bodies::parallel_attempts::{RunBody, progress};

pub async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let mut explanation = match as_json(&api, id).await {
        Err(problem) if problem.code == Code::UnknownJob => {
            let (old, _) = read_any_job(&api, id, |state, _| JobView::of(state, None, id, clock::now())).await?;
            serde_json::json!(explain(&old.ok_or(problem)?, &api.context))
        }
        explanation => explanation?,
    };
    ask_workers::add_answers(&api.context, id, &mut explanation).await;
    api.client().read(|state| names::add(state, &mut explanation));
    respond::json(&explanation)
}

/// The leader's explanation if it gives one, and otherwise this node's.
pub(super) async fn as_json(api: &Api, id: JobId) -> Result<serde_json::Value, Problem> {
    let told = ask_leader::explanation(&api.context, id).await.and_then(|json| serde_json::from_slice(&json).ok());
    let context = Arc::clone(&api.context);
    match told {
        Some(told) => Ok(told),
        // On a blocking thread, because the explanation looks at every worker.
        None => api.run_blocking(move || here(&context, id).map(|it| serde_json::json!(it))).await?,
    }
}

/// The explanation as this node knows it.
fn here(context: &Context, id: JobId) -> Result<Explanation, Problem> {
    let chain = context.chain.as_ref().map(ciro_chain::Handle::view);
    let now = clock::now();
    let look = |state: &State| JobView::of(state, chain.as_ref(), id, now);
    let glance = match context.client.read(look) {
        Some(glance) => Some(glance),
        // The job may have moved to the archive.
        None => context.client.load_archived_blocking(id)?.as_ref().and_then(look),
    };
    let mut explanation = explain(&glance.ok_or_else(|| unknown(id))?, context);
    let check =
        |state: &State| JobView::of(state, chain.as_ref(), checks::awaited_check(state, state.job(id)?)?.id, now);
    if let Some(check) = context.client.read(check).filter(|check| lacks_worker(check.job.phase(now))) {
        let Explanation { reason, detail, .. } = explain(&JobView { trust_note: None, ..check }, context);
        let _ = write!(explanation.detail, "; the check waits with the reason {reason}: {detail}");
        explanation.check_reason = Some(reason);
    }
    Ok(explanation)
}

/// The parts of the state that an answer needs.
struct JobView {
    job: Arc<Job>,
    /// The workers that the answer describes; empty if the job does not need any.
    workers: Vec<RankedWorker>,
    /// Only for a job that is offered to workers now.
    place: Option<QueuePosition>,
    open: usize,
    awaited: Option<parents::Awaited>,
    /// Why the job still waits for its registration on chain.
    chain: Option<String>,
    /// The module that the job names if its payload does not contain it.
    module: Option<Digest>,
    /// The size of an output that is being copied from its worker.
    copied: Option<u64>,
    /// See [`room::is_short`].
    lacks_room: bool,
    occupancy: Occupancy,
    /// See [`limit::sentence`].
    limit_wait: Option<String>,
    low_balance: Option<String>,
    /// See [`reasons::outage`].
    outage: Option<String>,
    /// See [`coverage::of_bid`].
    coverage: &'static str,
    check: Option<CheckBody>,
    /// See [`checks::awaited`] and [`checks::note`].
    awaited_check: Option<String>,
    trust_note: Option<String>,
    places: ciro_domain::trust::lots::Places,
    applied: u64,
    now: Timestamp,
}

impl JobView {
    /// `now` is this node's clock, because the state's time stands still while nothing is written.
    fn of(state: &State, chain: Option<&ciro_chain::View>, id: JobId, now: Timestamp) -> Option<Self> {
        let job = Arc::clone(state.job(id)?);
        let now = now.max(state.now());
        let phase = job.phase(now);
        let pending = lacks_worker(phase);
        let known = |worker: &Arc<_>| (Arc::clone(worker), state.worker_state(worker));
        let on_market =
            matches!(phase, Phase::Open | Phase::AwaitsVotes | Phase::Disconnected) && job.next_attempt_at <= now;
        let limit_wait = (on_market && job.needs_attempt()).then(|| limit::sentence(state, &job)).flatten();
        let outage = reasons::outage(state, &job, now);
        let is_offered = on_market && job.needs_attempt() && limit_wait.is_none() && outage.is_none();
        let needs_workers = pending || job.needs_attempt();
        Some(Self {
            workers: if needs_workers { state.expected_workers(now).map(known).collect() } else { vec![] },
            place: is_offered.then(|| state.queue_position(&job, now)),
            open: state.open_count(),
            awaited: (phase == Phase::AwaitsParents).then(|| parents::awaited(state, &job)),
            chain: (phase == Phase::AwaitsChain).then(|| chain::why(state, chain, &job, now)),
            module: state.payload(id).filter(|_| pending).and_then(|payload| named_module(payload)),
            copied: job.attempts.iter().find_map(|it| Some(state.files().produced_by(id, it.number)?.kept_size)),
            lacks_room: on_market && room::is_short(state, &job),
            occupancy: if needs_workers { Occupancy::of(state, &job, is_offered, now) } else { Occupancy::default() },
            limit_wait,
            low_balance: low_balance(state, &job),
            outage,
            coverage: if on_market && job.spec.max_price.is_some() { coverage::of_bid(state, &job) } else { "" },
            check: CheckBody::of(state, &job),
            awaited_check: checks::awaited(state, &job),
            trust_note: checks::note(state, &job),
            places: state.places(),
            applied: state.applied(),
            job,
            now,
        })
    }
}

fn explain(glance: &JobView, context: &Context) -> Explanation {
    let JobView { job, now, place, .. } = glance;
    let (pending, wanting) = (lacks_worker(job.phase(*now)), job.needs_attempt());
    let leads = ask_leader::leads(&context.client);
    let live = |worker| live(context, leads, worker);
    let mut crowd = Candidates::of(job, &glance.workers, &context.heartbeats, &glance.places, live);
    crowd.add_occupancy(job, &glance.occupancy, &context.heartbeats);
    let unjudged = if wanting && !leads { candidates::unjudged(job) } else { vec![] };
    let heard = bids::heard(context, job).filter(|_| pending && leads);
    let (reason, mut detail) = why_pending(glance, &crowd, heard.as_ref()).unwrap_or_else(|| why(job));
    let about_room = about_room(glance, context, reason, leads);
    let has_room = about_room.is_none();
    detail = about_room.unwrap_or(detail);
    detail.extend(glance.module.map(named_module_note));
    let awaits_bids = reason == "in_auction" && has_room;
    let refused = (leads && awaits_bids).then(|| refusals::note(context, job, heard.as_ref(), &glance.workers));
    if !unjudged.is_empty() && place.is_some() {
        let _ = write!(detail, "; more is known only to the leader ({}), which does not answer", unjudged.join(", "));
    } else if let Some(refused) = refused.flatten() {
        let _ = write!(detail, "; {refused}");
    } else if awaits_bids {
        detail.push_str("; the job waits for bids, or for a worker with free capacity");
    }
    if pending {
        let is_told = leads && context.lost_bids.preempting_for(job.id).is_none();
        detail.push_str(&room::notes(job, context.lost_bids.set_aside_for(job.id).filter(|_| is_told)));
    }
    detail.push_str(&notes_on_attempts(glance));
    let changes = if pending && crowd.fitting == 0 { relaxations::find(&glance.workers, live, job) } else { vec![] };
    let told = if wanting { crowd.told } else { vec![] };
    Explanation {
        job_id: job.id.to_string(),
        state: job.state.as_str().to_owned(),
        attempt: job.attempt,
        reason: reason.to_owned(),
        check_reason: None,
        detail,
        awaited_jobs: glance.awaited.iter().flat_map(|awaited| awaited.listed.clone()).collect(),
        queue_position: place.map(|place| place.ahead),
        queue_position_exact: place.is_some_and(|place| place.exact),
        // The state counts a job whose delay is over only from its next entry on.
        queue_length: glance.open.max(place.map_or(0, |place| place.ahead + 1)),
        next_attempt_at: pending.then(|| json_format::time(job.next_attempt_at.max(job.submitted_at))),
        workers_omitted: if wanting { glance.workers.len().saturating_sub(told.len()) } else { 0 },
        workers: told,
        worker_names: BTreeMap::new(),
        price: pending.then(|| bids::offer(job, heard.as_ref(), *now)),
        last_round: heard.as_ref().map(|round| bids::lost_round(job, round, &glance.workers)),
        ask_node: context.client.summary().leader.filter(|_| !unjudged.is_empty()).map(|leader| leader.to_string()),
        unjudged,
        changes,
        attempts: attempts::of(job),
        award: job.leading_attempt().map(|it| AwardBody::of(job, it)),
        winning_prices: bids::winning_prices(job),
        bids_left_out: bids::evidence(job).map_or(0, |evidence| evidence.left_out),
        bids_left_out_because: bids::evidence(job).and_then(|it| it.left_out_for).map(|why| why.describe(None)),
        awards: (job.spec.redundancy > 1).then(|| job.attempts.iter().map(|it| AwardBody::of(job, it)).collect()),
        runs: RunBody::all(job, context.client.read(|state| state.is_free(job))),
        check: glance.check.clone(),
        checkpoint_warnings: ciro_bodies::checkpoints::warnings(job),
        error: job.error.as_deref().map(ErrorBody::of),
        history: job.history.iter().map(TransitionBody::of).collect(),
        applied_index: glance.applied,
    }
}

/// The sentence for a job that is offered to workers, if other jobs use all room for it.
fn about_room(glance: &JobView, context: &Context, reason: &str, leads: bool) -> Option<String> {
    if !["waiting_for_resources", "in_auction"].contains(&reason) {
        return None;
    }
    match context.lost_bids.preempting_for(glance.job.id).filter(|_| leads) {
        Some(worker) => Some(room::being_made(worker)),
        None => room::sentence(&glance.occupancy, &glance.job, &glance.workers, &context.heartbeats),
    }
}

/// Whether the job has neither a run in force nor a result.
fn lacks_worker(phase: Phase) -> bool {
    phase.awaits_result() && phase != Phase::Active
}

/// The reason of a pending job as a code and in words. `None` for any other job.
fn why_pending(glance: &JobView, crowd: &Candidates, heard: Option<&UnplacedRound>) -> Option<(&'static str, String)> {
    let (job, now) = (&glance.job, glance.now);
    let (price_wait, about_price) = heard.and_then(|round| bids::price_wait(job, round, now)).unzip();
    let (is_short, is_limited) = (glance.low_balance.is_some(), glance.limit_wait.is_some());
    let reason = Reason::of(job, now, price_wait, is_short, is_limited, glance.outage.is_some())?;
    let (offer, about_offer) = reasons::offer(job, crowd, glance.lacks_room);
    let detail = match reason {
        Reason::AwaitsJobs => glance.awaited.as_ref()?.detail.clone(),
        Reason::AwaitsChain => glance.chain.clone()?,
        Reason::AwaitsCheck => glance.awaited_check.clone()?,
        Reason::Limit => glance.limit_wait.clone()?,
        Reason::BalanceLow => glance.low_balance.clone()?,
        Reason::Price(PriceWait::TooLow) => about_price? + glance.coverage,
        Reason::Price(PriceWait::ForCheaperWorker) => about_price?,
        Reason::WorkerSilent => glance.outage.clone().or_else(|| reasons::silent_worker(job, now))?,
        Reason::WaitingForRetry => {
            let at = json_format::time(job.next_attempt_at);
            let cause = job.error.as_ref().map(|error| format!(" with {}", error.code)).unwrap_or_default();
            format!("attempt {} failed{cause}; the job is offered to workers again at {at}", job.attempt)
        }
        Reason::Offered => about_offer,
    };
    Some((reason.code(|| Some(offer))?, detail))
}

fn notes_on_attempts(glance: &JobView) -> String {
    let mut notes = progress(&glance.job);
    if let Some(size) = glance.copied {
        let _ = write!(notes, "; a run has ended, and its output of {size} bytes is being copied into the cluster");
    }
    notes.extend(glance.trust_note.iter().chain(&glance.job.checkpoint_warnings()).map(|note| format!("; {note}")));
    let job = &glance.job;
    if job.spec.check().is_some_and(|check| check.judge.is_some())
        && job.history.iter().any(|line| line.cause == Cause::Rejected)
    {
        notes.push_str(
            "; if the judge prints more than its verdict, the check fails with no_verdict, which rejects too",
        );
    }
    notes
}

fn named_module_note(module: Digest) -> String {
    format!(
        "; the job refers to WebAssembly module {module} without including it, so only workers that have stored the \
         module bid"
    )
}

fn why(job: &Job) -> (&'static str, String) {
    let attempt = job.leading_attempt().map_or(job.attempt, |it| it.number);
    let by = job.leading_attempt().map_or_else(String::new, |it| format!(" on worker {}", it.award.worker));
    let error = job.error.as_ref().map_or_else(String::new, |error| match error.detail.is_empty() {
        true => format!(": {}", error.code),
        false => format!(": {} ({})", error.detail, error.code),
    });
    let detail = match job.state {
        JobState::Pending => "the job waits".to_owned(),
        JobState::Assigned => format!("attempt {attempt} is assigned and not yet started{by}"),
        JobState::Running => format!("attempt {attempt} is running{by}"),
        JobState::Completed => format!("attempt {attempt} delivered the result"),
        JobState::Failed if job.attempt == 0 => format!("the job failed before it could run{error}"),
        JobState::Failed if job.attempt == 1 => format!("the job failed after 1 attempt{error}"),
        JobState::Failed => format!("the job failed after {}{error}", counted(job.attempt, "attempt")),
        JobState::Cancelled => match job.error.as_ref().map(|error| error.detail.as_str()) {
            None | Some("") => "the job was cancelled".to_owned(),
            Some(reason) if reason.starts_with("cancelled ") => format!("the job was {reason}"),
            Some(reason) => format!("the job was cancelled: {reason}"),
        },
    };
    (job.state.as_str(), detail)
}
