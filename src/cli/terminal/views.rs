//! Jobs, workers and health for a person at a terminal: the most important fact comes first.

use ciro_base::clock;
use ciro_submission::json_format::parse_time;
use indicatif::HumanBytes;
use serde_json::Value;

use super::output::{self, at, cell, counted, duration, milliseconds};
use super::screen::{bold, short_ids, state};
use super::terminal_text::indented;
use crate::error::{Failure, printable};
use crate::money::{amounts, bill};

fn text(item: &Value, path: &str) -> Option<String> {
    let value = at(item, path);
    amounts::of_field(path, value).or_else(|| Some(cell(value))).filter(|text| !["", "-"].contains(&text.as_str()))
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn words(code: &Value) -> String {
    cell(code).replace('_', " ")
}

/// Such as `3 min`.
fn age(time: &Value) -> Option<String> {
    let seconds = clock::now().since(parse_time(time.as_str()?)?) / 1_000;
    Some(duration(seconds).split(' ').take(2).collect::<Vec<_>>().join(" "))
}

fn ago(time: &Value) -> Option<String> {
    Some(format!("{} ago, at {}", age(time)?, cell(time)))
}

/// The last line of an error, where programs usually name the cause.
fn last_words(error: &Value) -> Option<String> {
    let last = indented(error["detail"].as_str()?).lines().last().map(|line| short_ids(&printable(line.trim())));
    match last {
        Some(last) if error["code"] == "exit_code" => Some(last),
        _ => Some(words(&error["code"])),
    }
}

/// A table without the columns that no row has a value for.
fn table<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [Option<String>; N]>) -> Result<(), Failure> {
    let rows: Vec<_> = rows.collect();
    let used: Vec<usize> =
        (0..N).filter(|column| rows.is_empty() || rows.iter().any(|row| row[*column].is_some())).collect();
    let cells =
        |row: &[Option<String>; N]| used.iter().map(|column| row[*column].clone().unwrap_or_default()).collect();
    output::table(&used.iter().map(|column| headings[*column]).collect::<Vec<_>>(), rows.iter().map(cells).collect())
}

fn fields<const N: usize>(all: [(&str, Option<String>); N]) -> Result<(), Failure> {
    output::table(&[], all.into_iter().filter_map(|(label, value)| Some(vec![label.to_owned(), value?])).collect())
}

fn short_id(id: &Value) -> Option<String> {
    id.as_str().map(|id| short_ids(&printable(id)))
}

fn title(kind: &str, item: &Value) -> Result<(), Failure> {
    let name = text(item, "name").unwrap_or_else(|| format!("{kind} {}", short_ids(&cell(&item["id"]))));
    let current = cell(&item["state"]);
    let is_too_long = super::screen::width().is_some_and(|width| name.chars().count() + 2 + current.len() > width);
    let gap = if is_too_long { "\n" } else { "  " };
    output::line(&format!("{}{gap}{}", bold(&name), state(&current)))
}

pub fn jobs(jobs: &[Value]) -> Result<(), Failure> {
    let row = |job: &Value| {
        let failure = || last_words(&job["error"]).filter(|_| job["state"] == "failed");
        let of_check = job.get("check_reason").map(|reason| format!("its check: {}", words(reason)));
        let why = of_check.or(job.get("reason").map(words)).or_else(failure).or_else(|| raised_calls(job));
        let owed = bill::billed(job).map(|owed| amounts::show(owed, &std::io::stdout()));
        let worker = text(job, "worker_name").or(short_id(&job["worker_id"]));
        [
            short_id(&job["id"]),
            text(job, "name"),
            text(job, "state"),
            why,
            text(job, "type"),
            age(&job["submitted_at"]),
            owed,
            worker,
        ]
    };
    table(["id", "name", "state", "reason", "type", "age", "owed", "worker"], jobs.iter().map(row))
}

fn raised_calls(job: &Value) -> Option<String> {
    let calls = usize::try_from(job["raised_calls"].as_u64()?).ok()?;
    Some(ciro_domain::basics::plural::counted_as(calls, "call has", "calls have") + " raised an exception")
}

/// `why` is the explanation of a job that waits.
pub fn job(job: &Value, why: Option<String>) -> Result<(), Failure> {
    title("Job", job)?;
    let error = job["error"]["detail"].as_str().filter(|_| job["state"] == "failed").map(|detail| {
        match job["error"]["code"] == "exit_code" {
            true => indented(detail),
            false => format!("{}: {}", words(&job["error"]["code"]), short_ids(&indented(detail))),
        }
    });
    error.or(why).or_else(|| raised_calls(job)).iter().try_for_each(|lead| output::paragraph(lead))?;
    crate::jobs::checkpoint_warnings::warnings(job)
        .iter()
        .try_for_each(|warning| output::paragraph(&format!("Warning: {warning}")))?;
    let time = |field: &str| parse_time(job[field].as_str()?);
    // A short run has no start of its own in the log.
    let has_own_start =
        job["state"] != "completed" || time("started_at").is_some_and(|it| Some(it) != time("finished_at"));
    let start = time(if has_own_start { "started_at" } else { "assigned_at" });
    let ran = start.map(|start| milliseconds(time("finished_at").unwrap_or_else(clock::now).since(start)));
    let trust = if job["worker_trusted"] == true { "trusted" } else { "a stranger" };
    let name = text(job, "worker_name").map(|name| name + ", ").unwrap_or_default();
    output::line("")?;
    fields([
        ("Id", text(job, "id")),
        ("Type", text(job, "type")),
        ("Image", text(job, "container.image")),
        ("Variables", text(job, "env")),
        ("Input", job["input"]["size"].as_u64().map(|size| HumanBytes(size).to_string())),
        ("Tags", text(job, "tags")),
        ("Client", text(job, "client").or(text(job, "client_address"))),
        ("After", job["after"].as_array().map(|parents| counted(parents.len() as u64, "job"))),
        ("Worker", short_id(&job["worker_id"]).map(|id| format!("{name}{id}, {trust}"))),
        ("Attempts", text(job, "attempt").filter(|_| job["attempt"] != 0)),
        ("Submitted", ago(&job["submitted_at"])),
        ("Run time", ran),
        ("Deadline", text(job, "deadline")),
        ("Checkpoint", ago(&job["saved"]["saved_at"])),
        ("Left out of it", text(job, "saved.left_out")),
        ("Check", text(job, "check.state")),
        ("Highest price", text(job, "max_price")),
        ("Time paid for", job["used_ms"].as_u64().or(job["paid_for_ms"].as_u64()).map(milliseconds)),
        ("Owed", text(job, "owed")),
        ("Settlement", text(job, "settlement.state")),
        ("Callback", text(job, "callback.state")),
    ])?;
    let next = match job["state"].as_str() {
        Some("completed") => "result",
        _ if job["attempt"] == 0 => "explain",
        _ => "logs",
    };
    output::line(&format!(
        "\nMore: `ciro-coordinator job {next} {}`, or --json for all fields",
        short_ids(&cell(&job["id"]))
    ))
}

pub fn summary(summary: &Value) -> Result<(), Failure> {
    let counts = summary["counts"].as_object().into_iter().flatten().filter(|(_, count)| **count != 0);
    let counts: Vec<String> = counts.map(|(name, count)| format!("{count} {}", state(&printable(name)))).collect();
    output::line(&if counts.is_empty() { "There is no job.".to_owned() } else { counts.join(", ") })?;
    if let Some(owed) = text(summary, "totals.owed") {
        let left = summary["totals"]["left_secs"].as_u64().map(|secs| format!(", about {} left", duration(secs)));
        output::line(&format!("{owed} owed{}", left.unwrap_or_default()))?;
    }
    for kind in ["failed", "waiting"].into_iter().filter(|kind| !items(&summary[kind]).is_empty()) {
        let row = |group: &Value| {
            let why = last_words(&group["example_error"])
                .filter(|_| kind == "failed")
                .unwrap_or_else(|| words(&group["reason"]));
            [
                text(group, "count"),
                text(group, "type"),
                text(group, "example_name").or(short_id(&group["example_id"])),
                Some(why),
            ]
        };
        output::line("")?;
        table([kind, "type", "example", "its reason"], items(&summary[kind]).iter().map(row))?;
    }
    Ok(())
}

fn gpus(worker: &Value) -> Option<String> {
    let count = worker["capabilities"]["gpu_count"].as_u64().filter(|count| *count > 0)?;
    let claims = if worker["trusted"] == true { "" } else { "claims " };
    Some(format!("{claims}{count} × {}", text(worker, "capabilities.gpu_model").unwrap_or_default()))
}

fn slots(worker: &Value) -> Option<String> {
    Some(format!("{}/{}", text(worker, "jobs_running")?, text(worker, "max_parallel_jobs")?))
}

pub fn workers(workers: &[Value]) -> Result<(), Failure> {
    let row = |it: &Value| {
        let [name, state, trust, types, reputation, free] =
            ["name", "state", "trust", "capabilities.job_types", "reputation", "free"].map(|path| text(it, path));
        let free_gpus = gpus(it).and(text(it, "free_gpus"));
        [short_id(&it["id"]), name, state, trust, slots(it), free_gpus, gpus(it), types, reputation, free]
    };
    let headings = ["id", "name", "state", "trust", "jobs", "free GPUs", "GPUs", "types", "reputation", "free"];
    table(headings, workers.iter().map(row))
}

pub fn worker(worker: &Value) -> Result<(), Failure> {
    title("Worker", worker)?;
    for off in items(&worker["unavailable"]) {
        output::paragraph(&format!("{} is {}: {}", cell(&off["type"]), words(&off["reason"]), cell(&off["detail"])))?;
    }
    let has = &worker["capabilities"];
    output::line("")?;
    fields([
        ("Id", text(worker, "id")),
        ("Trust", text(worker, "trust")),
        ("Jobs", slots(worker)),
        ("Job types", text(has, "job_types")),
        ("Machine", has["ram_gb"].as_f64().map(|ram| format!("{}, {ram:.1} GiB", counted(&has["cpu_cores"], "CPU")))),
        ("GPUs", gpus(worker)),
        ("Free", text(worker, "free")),
        ("Region", text(worker, "location.region")),
        ("Reputation", text(worker, "reputation").map(|score| format!("{score} of 1000"))),
        ("Paid to", text(worker, "payout_address")),
        ("Last seen", ago(&worker["last_heartbeat_at"])),
        ("Version", text(worker, "version")),
    ])
}

pub fn health(health: &Value) -> Result<(), Failure> {
    output::line(&format!("This node is {}.\n", state(&cell(&health["status"]))))?;
    let mut components: Vec<_> = health["components"].as_object().into_iter().flatten().collect();
    components.sort_by_key(|(_, it)| {
        ["unhealthy", "degraded", "healthy", "disabled"].iter().position(|status| it["status"] == *status)
    });
    let row = |(name, it): (&String, &Value)| {
        let detail = text(it, "detail").map(|detail| format!(": {}", short_ids(&detail))).unwrap_or_default();
        vec![printable(name), state(&cell(&it["status"])) + &detail]
    };
    output::table(&[], components.into_iter().map(row).collect())
}
