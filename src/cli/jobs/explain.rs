//! `job explain` for people: why a job is where it is in sentences, then tables of its attempts, bids and workers.

use ciro_bodies::award::PlaceBody;
use ciro_bodies::explanation::{Explanation, MisfitBody, PriceBody, WorkerFit};
use serde_json::{Value, json};

use crate::cluster::share;
use crate::connection::client::Client;
use crate::connection::typed::Typed;
use crate::error::Failure;
use crate::error::printable;
use crate::money::amounts;
use crate::terminal::output::{self, counted};
use crate::terminal::screen;
use crate::terminal::terminal_text::indented;

const ATTEMPTS: &[(&str, &str)] = &[
    ("attempt", "attempt"),
    ("worker", "worker_id"),
    ("outcome", "outcome"),
    ("awarded", "awarded_at"),
    ("started", "started_at"),
    ("ended", "ended_at"),
    ("error", "error.detail"),
];

const ATTEMPTS_ON_SCREEN: &[(&str, &str)] = &[
    ("attempt", "attempt"),
    ("worker", "worker_id"),
    ("outcome", "outcome"),
    ("ended", "ended_at"),
    ("error", "error.code"),
];

const RUNS: &[(&str, &str)] = &[
    ("attempt", "attempt"),
    ("worker", "worker_id"),
    ("state", "state"),
    ("region", "region"),
    ("price", "price"),
    ("owed", "owed"),
];

const BIDS: &[(&str, &str)] = &[("worker", "worker_id"), ("price", "price"), ("why it lost", "detail")];

const BILLS: &[(&str, &str)] =
    &[("worker", "worker_id"), ("fate", "fate"), ("price", "price"), ("expected bill", "expected_bill")];

const WORKERS: &[(&str, &str)] = &[
    ("worker", "id"),
    ("state", "state"),
    ("may bid", "may_bid"),
    ("free slots", "room"),
    ("lacks", "lacks"),
    ("name", "name"),
];

const WORKERS_WITH_GPUS: &[(&str, &str)] = &[
    ("worker", "id"),
    ("state", "state"),
    ("may bid", "may_bid"),
    ("held GPUs", "gpus.held"),
    ("free GPUs", "gpus.free"),
    ("lacks", "lacks"),
    ("name", "name"),
];

pub(crate) async fn show(answer: Value, client: &Client) -> Result<(), Failure> {
    let answer = if screen::is_terminal() { with_names(&answer, &answer["worker_names"]) } else { answer };
    let answer: &Explanation = &Typed::of(answer)?.body;
    for sentence in sentences(answer) {
        output::paragraph(&if screen::is_terminal() { screen::short_ids(&sentence) } else { sentence })?;
    }
    table("Waits for", &answer.awaited_jobs, &[("job", "id"), ("type", "type"), ("state", "state")])?;
    table("Attempts", &answer.attempts, if screen::is_terminal() { ATTEMPTS_ON_SCREEN } else { ATTEMPTS })?;
    table("Runs of this round", answer.runs.as_deref().unwrap_or_default(), RUNS)?;
    table("Best bids", places(answer), BILLS)?;
    table("Bids of the last round", answer.last_round.as_ref().map_or(&[][..], |round| &round.lost), BIDS)?;
    show_workers(answer)?;
    if waits_for_other_jobs(answer)
        && let Some(shares) = share::fetch(client).await
    {
        output::line("")?;
        share::show_holdings(&shares)?;
    }
    Ok(())
}

/// Replaces the ids of workers by their names. A pipe gets the ids, because names need not be unique.
fn with_names(value: &Value, names: &Value) -> Value {
    match value {
        Value::String(text) => names.get(text).unwrap_or(value).clone(),
        Value::Array(items) => items.iter().map(|item| with_names(item, names)).collect(),
        Value::Object(fields) => fields.iter().map(|(key, field)| (key.clone(), with_names(field, names))).collect(),
        _ => value.clone(),
    }
}

fn show_workers(Explanation { workers, worker_names, workers_omitted, .. }: &Explanation) -> Result<(), Failure> {
    let name = |it: &WorkerFit| worker_names.get(&it.worker_id);
    let mut columns = if workers.iter().any(|it| it.gpus.is_some()) { WORKERS_WITH_GPUS } else { WORKERS }.to_vec();
    columns.retain(|(_, path)| *path != "name" || workers.iter().any(|it| name(it).is_some()));
    table("Workers", &Vec::from_iter(workers.iter().map(|it| worker(it, name(it)))), &columns)?;
    if *workers_omitted == 0 {
        Ok(())
    } else {
        output::line(&format!("and {}", counted(workers_omitted, "other worker")))
    }
}

/// Whether the job waits for its limit, or for the GPUs or other resources that running jobs hold.
fn waits_for_other_jobs(answer: &Explanation) -> bool {
    let lacks_room = |worker: &WorkerFit| !worker.eligible || worker.lacks_now.is_some();
    let holds_gpus = |worker: &WorkerFit| worker.gpus.as_ref().is_some_and(|gpus| gpus.held > 0);
    match answer.reason.as_str() {
        "waiting_for_resources" | "waiting_for_limit" => true,
        "in_auction" => answer.workers.iter().all(lacks_room) && answer.workers.iter().any(holds_gpus),
        _ => false,
    }
}

fn places(answer: &Explanation) -> &[PlaceBody] {
    answer.award.as_ref().and_then(|award| award.ranking.as_ref()).map_or(&[], |ranking| &ranking.places)
}

/// A table under a title; nothing if it would be empty.
fn table(title: &str, items: &[impl serde::Serialize], columns: &[(&str, &str)]) -> Result<(), Failure> {
    if items.is_empty() {
        return Ok(());
    }
    output::line(&format!("\n{title}:"))?;
    output::list_of(items, columns)
}

pub(crate) fn reason(answer: &Explanation) -> String {
    amounts::in_reason(&answer.reason, &sentence(&indented(&answer.detail)), &std::io::stdout())
}

fn sentences(answer: &Explanation) -> Vec<String> {
    let first = printable(&format!("Job {} is {}.", answer.job_id, answer.state));
    let changes = answer.changes.iter().map(|change| sentence(&printable(&change.detail)));
    // The reason of a job that waits for other jobs has its turn among them.
    let is_place_needless =
        waits_for_other_jobs(answer) || (screen::is_terminal() && answer.reason == "no_worker_fits");
    let told = [
        Some(first),
        Some(reason(answer)),
        handed_back(answer),
        award(answer).as_deref().map(printable),
        trial(answer),
        left_out(answer),
        queue_position(answer).filter(|_| !is_place_needless),
        answer.price.as_ref().map(|offer| amounts::in_text(&printable(&price(offer)))),
    ];
    told.into_iter().flatten().chain(changes).chain(leader(answer)).collect()
}

/// A clause of a node's answer, with a capital letter and a full stop.
fn sentence(clause: &str) -> String {
    let mut letters = clause.chars();
    let first = letters.next().map(|first| first.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}{}", letters.as_str().trim_end_matches('.'), if clause.ends_with('?') { "" } else { "." })
}

/// The history does not say which of the two it was.
fn handed_back(answer: &Explanation) -> Option<String> {
    let attempt = answer.attempts.iter().rfind(|it| it.outcome == "declined" && it.started_at.is_some())?.attempt;
    Some(format!("Attempt {attempt} was preempted, or stopped by its worker's owner. That is no failure."))
}

/// What the job costs. The runs of a job with redundancy have prices of their own.
fn award(answer: &Explanation) -> Option<String> {
    let award = answer.award.as_ref().filter(|_| answer.runs.is_none())?;
    let bids = award.evidence.as_ref().map(|evidence| format!(", from {}", counted(evidence.bids, "bid")));
    let hourly_part = award.hourly_part.as_deref().map(amounts::in_text);
    let hourly = hourly_part.map(|part| format!(" Of that, {part} is charged only for the time used."));
    let price = amounts::in_text(&award.price);
    Some(format!("Its price is {price}{}.{}", bids.unwrap_or_default(), hourly.unwrap_or_default()))
}

/// Why a worker has won although another one was expected to be cheaper.
fn trial(answer: &Explanation) -> Option<String> {
    let bill = |text: &str| text.parse::<u128>().ok();
    let (won, others) = places(answer).split_first()?;
    let (expected, hoped) = (bill(&won.expected_bill)?, bill(&won.scored_bill)?);
    let is_tried = |it: &PlaceBody| bill(&it.expected_bill) < Some(expected) && bill(&it.scored_bill) > Some(hoped);
    let hoped = amounts::in_text(&won.scored_bill);
    others.iter().any(is_tried).then(|| format!("It was a trial: the leader hoped for a bill of {hoped}."))
}

fn left_out(answer: &Explanation) -> Option<String> {
    let bids = Some(answer.bids_left_out).filter(|bids| *bids > 0)?;
    let whose = if bids == 1 { "Its worker" } else { "One of their workers" };
    let why = answer.bids_left_out_because.as_ref().map(|why| format!(" {whose} lost because {}.", indented(why)));
    Some(format!("The leader left out {}.{}", counted(bids, "other bid"), why.unwrap_or_default()))
}

fn queue_position(answer: &Explanation) -> Option<String> {
    let least = if answer.queue_position_exact { "" } else { "At least " };
    let all = counted(answer.queue_length, "job");
    Some(match answer.queue_position? {
        0 if least.is_empty() => format!("It is the first of {all} in the queue."),
        1 => format!("{least}1 of {all} in the queue is served before it."),
        ahead => format!("{least}{ahead} of {all} in the queue are served before it."),
    })
}

fn price(PriceBody { offered, max_price, reaches_max_at, would_do, would_do_at }: &PriceBody) -> String {
    let Some(offered) = offered else { return "It pays any price.".to_owned() };
    let rises = max_price.as_ref().zip(reaches_max_at.as_ref()).filter(|(most, _)| *most != offered);
    let rises = rises.map(|(most, from)| format!(", and {most} from {from}")).unwrap_or_default();
    let enough = would_do.as_ref().map(|enough| match would_do_at {
        Some(from) => format!(" A worker would run it for {enough}, which it offers from {from}."),
        None => format!(" A worker would run it for {enough}."),
    });
    format!("It offers up to {offered}{rises}.{}", enough.unwrap_or_default())
}

/// Where to learn what this answer lacks.
fn leader(answer: &Explanation) -> Option<String> {
    let leader = answer.ask_node.as_ref()?;
    Some(printable(&format!("Only the leader, node {leader}, knows more: {}.", answer.unjudged.join(", "))))
}

fn worker(worker: &WorkerFit, name: Option<&String>) -> Value {
    let lack = |MisfitBody { requirement, wanted, offered }: &MisfitBody| match requirement.as_str() {
        "ready" | "own_rules" => offered.clone(),
        _ => format!("{requirement}: needs {wanted}, has {offered}"),
    };
    let unknown = (worker.own_answer.as_deref() == Some("not_known")).then(|| "not known".to_owned());
    let lacks: Vec<String> = worker.misfits.iter().map(lack).chain(worker.lacks_now.clone()).chain(unknown).collect();
    json!({
        "id": worker.worker_id,
        "state": worker.state,
        "may_bid": if worker.eligible { "yes" } else { "no" },
        "room": worker.room,
        "gpus": worker.gpus,
        "name": name,
        "lacks": (!lacks.is_empty()).then(|| lacks.join("; ")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: serde::de::DeserializeOwned>(answer: Value) -> T {
        Typed::of(answer).unwrap().body
    }

    #[test]
    fn a_job_that_waits_is_told_of_in_sentences() {
        let answer = json!({
            "job_id": "j1", "state": "pending", "detail": "none of 2 workers meets the job's requirements",
            "queue_position": 3, "queue_position_exact": true, "queue_length": 9, "award": null, "runs": null,
            "price": {
                "offered": "10", "max_price": "50", "reaches_max_at": "T1", "would_do": "20", "would_do_at": "T0",
            },
            "changes": [{"detail": "if min_ram_gb were 8, 1 worker would fit"}],
            "ask_node": "n2", "unjudged": ["bids"],
        });
        assert_eq!(
            sentences(&read(answer)),
            [
                "Job j1 is pending.",
                "None of 2 workers meets the job's requirements.",
                "3 of 9 jobs in the queue are served before it.",
                "It offers up to 10, and 50 from T1. A worker would run it for 20, which it offers from T0.",
                "If min_ram_gb were 8, 1 worker would fit.",
                "Only the leader, node n2, knows more: bids.",
            ]
        );
    }

    #[test]
    fn a_job_that_has_ended_has_a_price_and_no_place() {
        let answer = json!({
            "job_id": "j1", "state": "completed", "detail": "attempt 1 brought the result", "queue_position": null,
            "queue_length": 0, "price": null, "award": {"price": "7", "evidence": {"bids": 1}},
        });
        let told = ["Job j1 is completed.", "Attempt 1 brought the result.", "Its price is 7, from 1 bid."];
        assert_eq!(sentences(&read(answer)), told);
    }

    #[test]
    fn only_an_attempt_that_was_declined_after_its_start_was_handed_back() {
        let told = |at: Value| {
            handed_back(&read(json!({"attempts": [{"attempt": 1, "outcome": "declined", "started_at": at}]})))
        };
        assert!(told("T0".into()).unwrap().starts_with("Attempt 1 was preempted"));
        assert_eq!(told(Value::Null), None);
    }

    #[test]
    fn what_a_worker_lacks_is_in_words() {
        let told = worker(
            &read(json!({
                "worker_id": "w1", "state": "online", "eligible": false, "room": 2,
                "misfits": [{"requirement": "min_ram_gb", "wanted": "64000 MB", "offered": "32000 MB"}],
            })),
            None,
        );
        assert_eq!(told["lacks"], "min_ram_gb: needs 64000 MB, has 32000 MB");
        assert_eq!((&told["may_bid"], &told["room"]), (&json!("no"), &json!(2)));
        assert_eq!(worker(&read(json!({"eligible": true})), None)["lacks"], Value::Null);
    }
}
