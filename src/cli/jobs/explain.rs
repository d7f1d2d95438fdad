//! `job explain` for people: why a job is where it is in sentences, then tables of its attempts, bids and workers.

use serde_json::{Value, json};

use crate::cluster::share;
use crate::connection::client::Client;
use crate::error::Failure;
use crate::money::amounts;
use crate::terminal::output::{self, at, cell, counted};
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

pub(crate) async fn show(answer: &Value, client: &Client) -> Result<(), Failure> {
    let answer = &if screen::is_terminal() { with_names(answer, &answer["worker_names"]) } else { answer.clone() };
    for sentence in sentences(answer) {
        output::paragraph(&if screen::is_terminal() { screen::short_ids(&sentence) } else { sentence })?;
    }
    table("Waits for", items(answer, "awaited_jobs"), &[("job", "id"), ("type", "type"), ("state", "state")])?;
    table("Attempts", items(answer, "attempts"), if screen::is_terminal() { ATTEMPTS_ON_SCREEN } else { ATTEMPTS })?;
    table("Runs of this round", items(answer, "runs"), RUNS)?;
    table("Best bids", items(answer, "award.ranking.places"), BILLS)?;
    table("Bids of the last round", items(answer, "last_round.lost"), BIDS)?;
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

fn show_workers(answer: &Value) -> Result<(), Failure> {
    let workers: Vec<Value> = items(answer, "workers").iter().map(|it| worker(it, &answer["worker_names"])).collect();
    let mut columns =
        if workers.iter().any(|it| it["gpus"].is_object()) { WORKERS_WITH_GPUS } else { WORKERS }.to_vec();
    columns.retain(|(_, path)| *path != "name" || workers.iter().any(|it| it["name"].is_string()));
    table("Workers", &workers, &columns)?;
    match answer["workers_omitted"].as_u64() {
        None | Some(0) => Ok(()),
        Some(more) => output::line(&format!("and {}", counted(more, "other worker"))),
    }
}

/// Whether the job waits for its limit, or for the GPUs or other resources that running jobs hold.
fn waits_for_other_jobs(answer: &Value) -> bool {
    let lacks_room = |worker: &Value| worker["eligible"] != true || worker["lacks_now"].is_string();
    let workers = items(answer, "workers");
    match answer["reason"].as_str() {
        Some("waiting_for_resources" | "waiting_for_limit") => true,
        Some("in_auction") => {
            workers.iter().all(lacks_room) && workers.iter().any(|it| it["gpus"]["held"].as_u64() > Some(0))
        }
        _ => false,
    }
}

fn items<'a>(answer: &'a Value, path: &str) -> &'a [Value] {
    at(answer, path).as_array().map_or(&[], Vec::as_slice)
}

/// A table under a title; nothing if it would be empty.
fn table(title: &str, items: &[Value], columns: &[(&str, &str)]) -> Result<(), Failure> {
    if items.is_empty() {
        return Ok(());
    }
    output::line(&format!("\n{title}:"))?;
    output::list(items, columns)
}

pub(crate) fn reason(answer: &Value) -> String {
    let detail = sentence(&indented(answer["detail"].as_str().unwrap_or_default()));
    amounts::in_reason(answer["reason"].as_str().unwrap_or_default(), &detail, &std::io::stdout())
}

fn sentences(answer: &Value) -> Vec<String> {
    let first = format!("Job {} is {}.", cell(&answer["job_id"]), cell(&answer["state"]));
    let changes = items(answer, "changes").iter().map(|change| sentence(&cell(&change["detail"])));
    // The reason of a job that waits for other jobs has its turn among them.
    let is_place_needless =
        waits_for_other_jobs(answer) || (screen::is_terminal() && answer["reason"] == "no_worker_fits");

    let told = [
        Some(first),
        Some(reason(answer)),
        handed_back(answer),
        award(answer),
        trial(answer),
        left_out(answer),
        queue_position(answer).filter(|_| !is_place_needless),
        price(answer).map(|text| amounts::in_text(&text)),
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
fn handed_back(answer: &Value) -> Option<String> {
    let is_handed_back = |it: &&Value| it["outcome"] == "declined" && it["started_at"].is_string();
    let attempt = cell(&items(answer, "attempts").iter().rfind(is_handed_back)?["attempt"]);
    Some(format!("Attempt {attempt} was preempted, or stopped by its worker's owner. That is no failure."))
}

/// What the job costs. The runs of a job with redundancy have prices of their own.
fn award(answer: &Value) -> Option<String> {
    let price = at(answer, "award.price").as_str().filter(|_| answer["runs"].is_null()).map(amounts::in_text)?;
    let bids = at(answer, "award.evidence.bids").as_u64().map(|bids| format!(", from {}", counted(bids, "bid")));
    let hourly_part = at(answer, "award.hourly_part").as_str().map(amounts::in_text);
    let hourly = hourly_part.map(|part| format!(" Of that, {part} is charged only for the time used."));
    Some(format!("Its price is {price}{}.{}", bids.unwrap_or_default(), hourly.unwrap_or_default()))
}

/// Why a worker has won although another one was expected to be cheaper.
fn trial(answer: &Value) -> Option<String> {
    let bill = |place: &Value, name: &str| place[name].as_str()?.parse::<u128>().ok();
    let (won, others) = items(answer, "award.ranking.places").split_first()?;
    let (expected, hoped) = (bill(won, "expected_bill")?, bill(won, "scored_bill")?);
    let is_tried = |it: &Value| bill(it, "expected_bill") < Some(expected) && bill(it, "scored_bill") > Some(hoped);
    let hoped = amounts::in_text(&hoped.to_string());
    others.iter().any(is_tried).then(|| format!("It was a trial: the leader hoped for a bill of {hoped}."))
}

fn left_out(answer: &Value) -> Option<String> {
    let bids = answer["bids_left_out"].as_u64().filter(|bids| *bids > 0)?;
    let whose = if bids == 1 { "Its worker" } else { "One of their workers" };
    let why = answer["bids_left_out_because"].as_str().map(|why| format!(" {whose} lost because {}.", indented(why)));
    Some(format!("The leader left out {}.{}", counted(bids, "other bid"), why.unwrap_or_default()))
}

fn queue_position(answer: &Value) -> Option<String> {
    let (ahead, length) = (answer["queue_position"].as_u64()?, answer["queue_length"].as_u64()?);
    let least = if answer["queue_position_exact"] == false { "At least " } else { "" };
    Some(match ahead {
        0 if least.is_empty() => format!("It is the first of {} in the queue.", counted(length, "job")),
        1 => format!("{least}1 of {} in the queue is served before it.", counted(length, "job")),
        _ => format!("{least}{ahead} of {} in the queue are served before it.", counted(length, "job")),
    })
}

fn price(answer: &Value) -> Option<String> {
    let text = |key: &str| at(answer, "price")[key].as_str();
    let Some(offered) = text("offered") else {
        return answer["price"].is_object().then(|| "It pays any price.".to_owned());
    };
    let rises = text("max_price").zip(text("reaches_max_at")).filter(|(most, _)| *most != offered);
    let rises = rises.map(|(most, from)| format!(", and {most} from {from}")).unwrap_or_default();
    let enough = text("would_do").map(|enough| match text("would_do_at") {
        Some(from) => format!(" A worker would run it for {enough}, which it offers from {from}."),
        None => format!(" A worker would run it for {enough}."),
    });
    Some(format!("It offers up to {offered}{rises}.{}", enough.unwrap_or_default()))
}

/// Where to learn what this answer lacks.
fn leader(answer: &Value) -> Option<String> {
    let leader = answer["ask_node"].as_str()?;
    Some(format!("Only the leader, node {leader}, knows more: {}.", cell(&answer["unjudged"])))
}

fn worker(worker: &Value, names: &Value) -> Value {
    let lack = |lack: &Value| {
        let [requirement, wanted, offered] = ["requirement", "wanted", "offered"].map(|key| cell(&lack[key]));
        if requirement == "ready" || requirement == "own_rules" {
            return offered;
        }
        format!("{requirement}: needs {wanted}, has {offered}")
    };
    let unknown = (worker["own_answer"] == "not_known").then(|| "not known".to_owned());
    let in_use = worker.get("lacks_now").map(cell);
    let lacks: Vec<String> = items(worker, "misfits").iter().map(lack).chain(in_use).chain(unknown).collect();
    json!({
        "id": worker["worker_id"],
        "state": worker["state"],
        "may_bid": if worker["eligible"] == true { "yes" } else { "no" },
        "room": worker["room"],
        "gpus": worker["gpus"],
        "name": names[worker["worker_id"].as_str().unwrap_or_default()],
        "lacks": if lacks.is_empty() { Value::Null } else { lacks.join("; ").into() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
            sentences(&answer),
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
        assert_eq!(sentences(&answer), told);
    }

    #[test]
    fn only_an_attempt_that_was_declined_after_its_start_was_handed_back() {
        let told =
            |at: Value| handed_back(&json!({"attempts": [{"attempt": 1, "outcome": "declined", "started_at": at}]}));
        assert!(told("T0".into()).unwrap().starts_with("Attempt 1 was preempted"));
        assert_eq!(told(Value::Null), None);
    }

    #[test]
    fn what_a_worker_lacks_is_in_words() {
        let told = worker(
            &json!({
                "worker_id": "w1", "state": "online", "eligible": false, "room": 2,
                "misfits": [{"requirement": "min_ram_gb", "wanted": "64000 MB", "offered": "32000 MB"}],
            }),
            &Value::Null,
        );
        assert_eq!(told["lacks"], "min_ram_gb: needs 64000 MB, has 32000 MB");
        assert_eq!((&told["may_bid"], &told["room"]), (&json!("no"), &json!(2)));
        assert_eq!(worker(&json!({"eligible": true, "misfits": []}), &Value::Null)["lacks"], Value::Null);
    }
}
