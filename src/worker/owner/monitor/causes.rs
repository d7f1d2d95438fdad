//! Says why a worker gets no jobs, from its own counts and a coordinator's answer. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{Pause, RefusedJob, Standing};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::workers::reputation::FLOOR;

use crate::bids::skip::Skip;
use crate::owner::activity::Activity;
use crate::owner::status::{Cause, Market};

/// A skipped job or a lost bid is named as a cause for this long, or until the next win.
const RECENT: Duration = Duration::from_secs(600);

/// Job types that one cause names.
const TYPES_MAX: usize = 8;

/// Whether every worker has this cause for a moment after its start.
pub(super) fn is_usual_at_start(cause: &Cause) -> bool {
    matches!(cause.code.as_str(), "no_coordinator" | "no_leader" | "unregistered" | "offline" | "invalid_price")
}

/// Why the cluster awards nothing to this worker. `is_joining`: it is about to show an invitation.
pub(super) fn of_standing(standing: &Standing, is_joining: bool) -> Option<Cause> {
    let minutes = standing.banned_for_ms.div_ceil(60_000);
    Some(match standing.state.as_str() {
        _ if !standing.has_leader => Cause::new("no_leader", "the cluster has no leader"),
        "draining" => Cause::new("drained", "the cluster's operator has drained this worker"),
        code @ "blocked" => Cause::new(code, "the cluster's operator has blocked this worker"),
        code @ "banned" => Cause::new(code, format!("this worker is banned for another {minutes} min")),
        "not_admitted" if is_joining => Cause::new("unregistered", "the cluster has not registered this worker yet"),
        code @ "not_admitted" => Cause::new(code, "the cluster is closed: ask its operator for an invitation"),
        code @ "unregistered" => Cause::new(code, "the cluster has not registered this worker yet"),
        code @ "offline" => Cause::new(code, "the leader does not get this worker's heartbeats"),
        code @ "unhealthy" => Cause::new(code, "this worker's memory or disk is nearly full, or it cannot run jobs"),
        _ => {
            let reputation = standing.reputation.filter(|reputation| *reputation < FLOOR)?;
            Cause::new(
                "low_reputation",
                format!("the reputation of {reputation} is below {FLOOR}; it rises every hour"),
            )
        }
    })
}

/// The job types that the worker cannot run at the moment, and those of which it gets none from one client.
pub(super) fn of_types(activity: &Activity, now: Instant) -> Vec<Cause> {
    let details = activity.unavailable.iter().map(|it| format!("the type {} is {}", it.kind, it.describe()));
    let pauses = activity.pauses.values().filter(|(_, until)| *until > now);
    let paused = pauses.map(|(pause, until)| of_pause(pause, until.saturating_duration_since(now)));
    let gpus = activity.gpu_problems.iter().map(|problem| Cause::new("gpu_unavailable", problem));
    let directories = activity.directory_problems.iter().map(|problem| Cause::new("directory_unavailable", problem));
    details.map(|detail| Cause::new("type_unavailable", detail)).chain(gpus).chain(directories).chain(paused).collect()
}

fn of_pause(Pause { r#type: kind, failures, last_job, .. }: &Pause, left: Duration) -> Cause {
    let example = wire::job_id(last_job).map(|job| format!(", such as {job}")).unwrap_or_default();
    let detail = format!(
        "{failures} {kind} jobs of one client have failed here in a row{example}, while other workers complete such jobs; \
         they go to others for another {} s",
        left.as_secs()
    );
    Cause::new("keeps_failing", detail)
}

/// Why a worker that takes jobs has not won recent or waiting ones.
pub(super) fn of_market(
    activity: &Activity,
    standing: &Standing,
    market: &Market,
    own_types: &[String],
    now: Instant,
) -> Vec<Cause> {
    let is_recent = |at: Instant| Some(at) > activity.last_win && now.saturating_duration_since(at) < RECENT;
    let skips = activity
        .last_skips
        .iter()
        .filter(|(skip, at)| !matches!(skip, Skip::Busy | Skip::Unavailable) && is_recent(**at));
    let mut types: BTreeMap<Skip, BTreeSet<&str>> = skips.map(|(skip, _)| (*skip, BTreeSet::new())).collect();
    for waiting in &standing.unsuitable {
        let skip = Skip::of_requirement(&waiting.requirement);
        let is_of_model = skip == Skip::Model && !waiting.model.is_empty();
        types.entry(skip).or_default().insert(if is_of_model { &waiting.model } else { &waiting.r#type });
    }
    // Jobs that other workers take at once never wait, and this worker may not hear of them.
    if !market.going_prices.is_empty()
        && !own_types.iter().any(|kind| market.going_prices.contains_key(kind))
        && activity.bids.is_empty()
    {
        types.entry(Skip::WrongType).or_default().extend(market.going_prices.keys().map(String::as_str));
    }
    let mut causes: Vec<Cause> =
        types.into_iter().map(|(skip, types)| of_skip(skip, types, activity, market)).collect();
    if let Some(RefusedJob { r#type: kind, code, reason }) = &standing.refused {
        causes.push(Cause::new(code, format!("the leader has kept a {kind} job from this worker, because {reason}")));
        if code == AwardRefusal::BilledMore.as_str() {
            // Its prices may be the lowest, so a comparison of prices would mislead.
            return causes;
        }
    }
    for (kind, bids) in activity.bids.iter().filter(|(_, bids)| bids.last_at.is_some_and(is_recent)) {
        let Some(going) = market.going_prices.get(kind) else { continue };
        let (bid, bill) = (bids.last.bill(None), bids.last.bill(market.run_ms.get(kind).copied()));
        let usual =
            if bill < bid { format!(", which comes to {} for a usual job", market.show(bill)) } else { String::new() };
        let prices = format!(
            "this worker bid {} for {kind}{usual}, and the going price is {}",
            market.show(bid),
            market.show(*going)
        );
        causes.push(if bill > *going {
            Cause::new(Skip::TooExpensive.code(), prices)
        } else {
            Cause::new("outbid", format!("{prices}; speed, reputation, load and distance count too"))
        });
    }
    causes
}

fn of_skip(skip: Skip, types: BTreeSet<&str>, activity: &Activity, market: &Market) -> Cause {
    let mut detail = format!("there are jobs that {}", skip.text());
    if skip == Skip::TooExpensive {
        let (asked, offer) = activity.last_too_expensive;
        detail += &format!(": {} instead of {}", market.show(offer), market.show(asked));
    } else if !types.is_empty() {
        detail += &format!(": {}", types.into_iter().take(TYPES_MAX).collect::<Vec<_>>().join(", "));
    }
    Cause::new(skip.code(), detail)
}
