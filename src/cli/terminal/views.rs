//! Jobs, workers and health for a person at a terminal: the most important fact comes first.

use ciro_base::clock;
use ciro_bodies::job::JobBody;
use ciro_bodies::job_error::ErrorBody;
use ciro_bodies::summary::{GroupBody, Summary};
use ciro_bodies::worker::{CapabilitiesBody, WorkerBody};
use ciro_domain::JobState;
use ciro_domain::basics::plural::counted_as;
use ciro_submission::json_format::parse_time;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::output::{self, cell, counted, duration, milliseconds};
use super::screen::{bold, short_ids, state};
use super::terminal_text::indented;
use crate::connection::typed::{Job, Typed};
use crate::error::{Failure, printable};
use crate::money::{amounts, bill};

const FREE: &str = "nothing, because no balance pays for this job";

/// `None` for an empty text.
fn text(text: &str) -> Option<String> {
    Some(printable(text)).filter(|text| !["", "-"].contains(&text.as_str()))
}

fn maybe(given: &Option<String>) -> Option<String> {
    text(given.as_deref()?)
}

fn amount(given: &str) -> Option<String> {
    text(&amounts::in_text(given))
}

fn words(code: &str) -> String {
    printable(code).replace('_', " ")
}

/// Such as `3 min`.
fn age(time: &str) -> Option<String> {
    let seconds = clock::now().since(parse_time(time)?) / 1_000;
    Some(duration(seconds).split(' ').take(2).collect::<Vec<_>>().join(" "))
}

fn ago(time: &str) -> Option<String> {
    Some(format!("{} ago, at {}", age(time)?, printable(time)))
}

/// The last line of an error, where programs usually name the cause.
fn last_words(error: &ErrorBody) -> String {
    let last = indented(&error.detail).lines().last().map(|line| short_ids(&printable(line.trim())));
    last.filter(|_| error.code == "exit_code").unwrap_or_else(|| words(&error.code))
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

fn short_id(id: &str) -> String {
    short_ids(&printable(id))
}

fn title(kind: &str, id: &str, name: &Option<String>, current: &str) -> Result<(), Failure> {
    let name = maybe(name).unwrap_or_else(|| format!("{kind} {}", short_id(id)));
    let is_too_long = super::screen::width().is_some_and(|width| name.chars().count() + 2 + current.len() > width);
    let gap = if is_too_long { "\n" } else { "  " };
    output::line(&format!("{}{gap}{}", bold(&name), state(&printable(current))))
}

pub fn jobs(jobs: &[Job]) -> Result<(), Failure> {
    let shows_clients = jobs.iter().any(|job| job.client != jobs[0].client || gpus_of_job(job).is_some());
    let row = |job: &Job| {
        let of_check = job.check_reason.as_deref().map(|reason| format!("its check: {}", words(reason)));
        let why = of_check.or(job.reason.as_deref().map(words)).or(failure(job).map(last_words));
        [
            Some(short_id(&job.id)),
            maybe(&job.name),
            maybe(&job.client).filter(|_| shows_clients),
            text(job.state.as_str()),
            why.or_else(|| raised_calls(job)),
            text(&job.r#type),
            gpus_of_job(job),
            age(&job.submitted_at),
            bill::billed(job).map(|owed| amounts::show(owed, &std::io::stdout())),
            maybe(&job.worker_name).or(job.worker_id.as_deref().map(short_id)),
        ]
    };
    table(["id", "name", "client", "state", "reason", "type", "GPUs", "age", "owed", "worker"], jobs.iter().map(row))
}

/// Such as `2 (85% busy)`.
fn gpus_of_job(job: &JobBody) -> Option<String> {
    let count = job.resources.as_ref().map(|reserved| reserved.gpus).filter(|count| *count > 0)?;
    let percent = job.utilization.as_ref().and_then(|used| used.gpu_percent);
    Some(percent.map_or_else(|| count.to_string(), |percent| format!("{count} ({percent}% busy)")))
}

fn failure(job: &JobBody) -> Option<&ErrorBody> {
    job.error.as_ref().filter(|_| job.state == JobState::Failed)
}

fn raised_calls(job: &JobBody) -> Option<String> {
    Some(counted_as(job.raised_calls?, "call has", "calls have") + " raised an exception")
}

fn run_time(job: &JobBody) -> Option<String> {
    let [assigned, started, finished] =
        [&job.assigned_at, &job.started_at, &job.finished_at].map(|time| parse_time(time.as_deref()?));
    // A short run has no start of its own in the log.
    let has_own_start = job.state != JobState::Completed || (started.is_some() && started != finished);
    let start = if has_own_start { started } else { assigned }?;
    Some(milliseconds(finished.unwrap_or_else(clock::now).since(start)))
}

/// `why` is the explanation of a job that waits.
pub fn job(job: &JobBody, why: Option<String>) -> Result<(), Failure> {
    title("Job", &job.id, &job.name, job.state.as_str())?;
    let error = failure(job).map(|error| match error.code == "exit_code" {
        true => indented(&error.detail),
        false => format!("{}: {}", words(&error.code), short_ids(&indented(&error.detail))),
    });
    error.or(why).or_else(|| raised_calls(job)).iter().try_for_each(|lead| output::paragraph(lead))?;
    for warning in job.checkpoint_warnings.iter().flatten() {
        output::paragraph(&format!("Warning: {}", printable(warning)))?;
    }
    let trust = if job.worker_trusted { "trusted" } else { "a stranger" };
    let name = maybe(&job.worker_name).map(|name| name + ", ").unwrap_or_default();
    output::line("")?;
    fields([
        ("Id", text(&job.id)),
        ("Type", text(&job.r#type)),
        ("Image", job.container.as_ref().and_then(|container| text(&container.image))),
        ("Variables", text(&cell(&json!(job.env)))),
        ("Input", Some(HumanBytes(job.input.size).to_string())),
        ("Tags", text(&job.tags.join(", "))),
        ("Client", maybe(&job.client).or(maybe(&job.client_address))),
        ("After", job.after.as_ref().map(|parents| counted(parents.len(), "job"))),
        ("Worker", job.worker_id.as_ref().map(|id| format!("{name}{}, {trust}", short_id(id)))),
        ("Attempts", (job.attempt > 0).then(|| job.attempt.to_string())),
        ("Submitted", ago(&job.submitted_at)),
        ("Run time", run_time(job)),
        ("Deadline", maybe(&job.deadline)),
        ("Checkpoint", job.saved.as_ref().and_then(|saved| ago(&saved.saved_at))),
        ("Left out of it", job.saved.as_ref().and_then(|saved| maybe(&saved.left_out))),
        ("Check", job.check.as_ref().and_then(|check| text(&check.state))),
        ("Highest price", job.max_price.as_deref().and_then(amount)),
        ("Time paid for", job.used_ms.or(job.paid_for_ms).map(milliseconds)),
        ("Owed", bill::is_free(job).then(|| FREE.to_owned()).or(job.owed.as_deref().and_then(amount))),
        ("Settlement", maybe(&job.settlement.state)),
        ("Callback", job.callback.as_ref().and_then(|callback| text(&callback.state))),
    ])?;
    let next = match job.attempt {
        _ if job.state == JobState::Completed => "result",
        0 => "explain",
        _ => "logs",
    };
    output::line(&format!("\nMore: `ciro-coordinator job {next} {}`, or --json for all fields", short_id(&job.id)))
}

pub fn summary(summary: &Summary) -> Result<(), Failure> {
    let counts = summary.counts.iter().filter(|(_, count)| **count != 0);
    let counts: Vec<String> = counts.map(|(name, count)| format!("{count} {}", state(&printable(name)))).collect();
    output::line(&if counts.is_empty() { "There is no job.".to_owned() } else { counts.join(", ") })?;
    if let Some(totals) = &summary.totals {
        let left = totals.left_secs.map(|secs| format!(", about {} left", duration(secs)));
        output::line(&format!("{} owed{}", amount(&totals.owed).unwrap_or_default(), left.unwrap_or_default()))?;
    }
    for (kind, groups) in [("failed", &summary.failed), ("waiting", &summary.waiting)] {
        let row = |group: &GroupBody| {
            let error = group.example_error.as_ref().filter(|_| kind == "failed");
            let why = error.map_or_else(|| words(&group.reason), last_words);
            let example = maybe(&group.example_name).unwrap_or_else(|| short_id(&group.example_id));
            [Some(group.count.to_string()), text(&group.r#type), Some(example), Some(why)]
        };
        if !groups.is_empty() {
            output::line("")?;
            table([kind, "type", "example", "its reason"], groups.iter().map(row))?;
        }
    }
    Ok(())
}

fn gpus(worker: &WorkerBody) -> Option<String> {
    let CapabilitiesBody { gpu_count, gpu_model, .. } = &worker.capabilities;
    let claims = if worker.trusted { "" } else { "claims " };
    (*gpu_count > 0).then(|| format!("{claims}{gpu_count} × {}", printable(gpu_model)))
}

fn slots(worker: &WorkerBody) -> Option<String> {
    Some(format!("{}/{}", worker.jobs_running, worker.max_parallel_jobs))
}

pub fn trust(worker: &WorkerBody) -> &'static str {
    match (worker.trusted, worker.blocked) {
        (true, _) => "trusted",
        (false, true) => "blocked",
        (false, false) => "stranger",
    }
}

/// Adds "(not ready)" or "(paused)" to the types that the worker does not bid for.
pub fn job_types(worker: &WorkerBody) -> Option<String> {
    let marked = |kind: &String| match worker.unavailable.iter().find(|it| it.r#type == *kind) {
        Some(found) => format!("{kind} ({})", words(&found.reason)),
        None => kind.clone(),
    };
    text(&Vec::from_iter(worker.capabilities.job_types.iter().map(marked)).join(", "))
}

/// The free resources in one cell.
pub fn free(worker: &WorkerBody) -> Option<String> {
    let (free, free_gpus) = (worker.free.as_ref()?, worker.free_gpus?);
    let gpus = match worker.capabilities.gpu_count {
        0 => String::new(),
        all => format!(", {free_gpus}/{all} GPUs{}", if worker.trusted { "" } else { " (claimed)" }),
    };
    Some(format!("{}, {:.1} GiB{gpus}", counted(free.cpus, "CPU"), free.ram_mb as f64 / 1_024.0))
}

pub fn workers(workers: &[Typed<WorkerBody>]) -> Result<(), Failure> {
    let row = |it: &Typed<WorkerBody>| {
        let (id, reputation) = (Some(short_id(&it.id)), Some(it.reputation.to_string()));
        let (name, state, trust) = (maybe(&it.name), text(&it.state), text(trust(it)));
        let free_gpus = gpus(it).and(it.free_gpus).map(|count| count.to_string());
        [id, name, state, trust, slots(it), free_gpus, gpus(it), job_types(it), reputation, free(it)]
    };
    let headings = ["id", "name", "state", "trust", "jobs", "free GPUs", "GPUs", "types", "reputation", "free"];
    table(headings, workers.iter().map(row))
}

pub fn worker(worker: &WorkerBody) -> Result<(), Failure> {
    title("Worker", &worker.id, &worker.name, &worker.state)?;
    for off in &worker.unavailable {
        output::paragraph(&printable(&format!("{} is {}: {}", off.r#type, words(&off.reason), off.detail)))?;
    }
    let has = &worker.capabilities;
    output::line("")?;
    fields([
        ("Id", text(&worker.id)),
        ("Trust", text(trust(worker))),
        ("Jobs", slots(worker)),
        ("Job types", job_types(worker)),
        ("Machine", Some(format!("{}, {:.1} GiB", counted(has.cpu_cores, "CPU"), has.ram_gb))),
        ("GPUs", gpus(worker)),
        ("Free", free(worker)),
        ("Region", text(&worker.location.region)),
        ("Reputation", Some(format!("{} of 1000", worker.reputation))),
        ("Paid to", maybe(&worker.payout_address)),
        ("Last seen", worker.last_heartbeat_at.as_deref().and_then(ago)),
        ("Version", text(&worker.version)),
    ])
}

pub fn health(health: &Value) -> Result<(), Failure> {
    output::line(&format!("This node is {}.\n", state(&cell(&health["status"]))))?;
    let mut components: Vec<_> = health["components"].as_object().into_iter().flatten().collect();
    components.sort_by_key(|(_, it)| {
        ["unhealthy", "degraded", "healthy", "disabled"].iter().position(|status| it["status"] == *status)
    });
    let row = |(name, it): (&String, &Value)| {
        let detail = text(&cell(&it["detail"])).map(|detail| format!(": {}", short_ids(&detail))).unwrap_or_default();
        vec![printable(name), state(&cell(&it["status"])) + &detail]
    };
    output::table(&[], components.into_iter().map(row).collect())
}
