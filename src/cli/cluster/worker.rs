//! `worker …`: list, show, drain and resume workers, and decide which may take part.

use ciro_domain::basics::plural::counted;
use serde_json::Value;

use crate::Remote;
use crate::connection::client::{Call, segment};
use crate::connection::names;
use crate::connection::pages::pages;
use crate::error::Failure;
use crate::rights::admission;
use crate::terminal::output;
use crate::terminal::suggested::Suggested;
use crate::terminal::views;

const COLUMNS: &[(&str, &str)] = &[
    ("id", "id"),
    ("state", "state"),
    ("types", "capabilities.job_types"),
    ("running", "jobs_running"),
    ("parallel", "max_parallel_jobs"),
    ("load", "load"),
    ("reputation", "reputation"),
    ("heartbeat", "last_heartbeat_at"),
    ("version", "version"),
    ("free", "free"),
    ("trust", "trust"),
    ("name", "name"),
];

const STATES: &[&str] = &["online", "busy", "draining", "unhealthy", "offline", "banned", "all"];

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List workers that are neither offline nor banned; --state all includes every registered worker
    List {
        /// Only workers in this state
        #[arg(long, value_parser = Suggested(STATES))]
        state: Option<String>,
        /// Only workers in this region
        #[arg(long)]
        region: Option<String>,
        /// Only workers with this text in their name, or with this short id
        #[arg(long, short, value_name = "TEXT")]
        search: Option<String>,
        /// Print one table for each region
        #[arg(long)]
        by_region: bool,
        /// Only workers that run this job type
        #[arg(long = "type", short = 't', alias = "job-type", value_name = "TYPE")]
        job_type: Option<String>,
        /// Maximum number of workers to show
        #[arg(long, default_value_t = 1_000)]
        limit: usize,
    },
    /// Show a worker
    Get {
        /// The worker: its id, short id or name
        id: String,
    },
    /// Give the worker no new jobs; running jobs finish
    Drain {
        /// The worker: its id, short id or name
        id: String,
    },
    /// Give the worker new jobs again
    Resume {
        /// The worker: its id, short id or name
        id: String,
    },
    #[command(flatten)]
    Admission(admission::Command),
    #[command(flatten)]
    Trust(crate::rights::trust::Command),
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    let path = async |id: &str, verb: &str| {
        names::worker(&client, id).await.map(|id| format!("/workers/{}{verb}", segment(&id)))
    };
    let table = |workers: &[Value]| {
        if remote.is_for_a_person() { views::workers(workers) } else { output::list(workers, COLUMNS) }
    };
    let call = match command {
        Command::List { state, region, search, by_region, job_type, limit } => {
            let filters = [("state", state), ("region", region), ("job_type", job_type), ("search", search)];
            let call = filters
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)))
                .fold(Call::get("/workers"), |call, (name, value)| call.query(name, value));
            let call = if by_region { call.query("group_by", "region") } else { call };
            let mut workers = pages(&client, &call, "workers", limit).await?;

            if remote.json {
                return workers.show("workers", COLUMNS, remote);
            }
            workers.items.iter_mut().for_each(put_in_words);
            workers.items.iter().flat_map(causes).take(CAUSES_MAX).for_each(|cause| output::say(&cause));
            if !by_region {
                return table(&workers.items).map(|()| workers.say_more());
            }
            regions(&workers.items).try_for_each(|(region, workers)| {
                output::line(&region)?;
                table(workers)?;
                output::line("")
            })?;
            workers.say_more();
            return Ok(());
        }
        Command::Get { id } => Call::get(path(&id, "").await?),
        Command::Drain { id } => Call::post(path(&id, "/drain").await?).idempotent(),
        Command::Resume { id } => Call::post(path(&id, "/resume").await?).idempotent(),
        Command::Trust(command) => return crate::rights::trust::run(command, &client, remote).await,
        Command::Admission(command) => return admission::run(command, &client, remote).await,
    };
    let mut answer = client.call(&call).await?;
    if remote.is_for_a_person() {
        put_in_words(&mut answer.body);
        return views::worker(&answer.body);
    }
    if remote.json { output::json(&answer.body) } else { output::thing(&answer.body) }
}

/// Most causes that are printed with a list. `worker get` has the others.
const CAUSES_MAX: usize = 20;

/// Why the worker is not ready for some jobs.
fn causes(worker: &Value) -> impl Iterator<Item = String> {
    let broken = worker["unavailable"].as_array().into_iter().flatten().filter(|it| it["reason"] == "not_ready");
    broken.map(|it| {
        let [id, kind, detail] = [&worker["id"], &it["type"], &it["detail"]].map(output::cell);
        format!("worker {id} is not ready for {kind}: {detail}")
    })
}

fn put_in_words(worker: &mut Value) {
    mark_unavailable(worker);
    summarize_free(worker);
    name_trust(worker);
}

/// Adds "(not ready)" or "(paused)" to the types that the worker does not bid for.
fn mark_unavailable(worker: &mut Value) {
    let unavailable = worker["unavailable"].as_array().cloned().unwrap_or_default();
    for kind in worker["capabilities"]["job_types"].as_array_mut().into_iter().flatten() {
        if let Some(found) = unavailable.iter().find(|found| found["type"] == *kind) {
            *kind = format!("{} ({})", output::cell(kind), output::cell(&found["reason"]).replace('_', " ")).into();
        }
    }
}

fn name_trust(worker: &mut Value) {
    let name = ["trusted", "blocked"].into_iter().find(|flag| worker[*flag] == true);
    worker["trust"] = name.unwrap_or("stranger").into();
}

/// Puts the free resources into one cell.
fn summarize_free(worker: &mut Value) {
    let free = &worker["free"];
    let (Some(cpus), Some(ram_mb)) = (free["cpus"].as_f64(), free["ram_mb"].as_f64()) else { return };
    // Nodes of earlier versions tell only which GPUs are not reserved.
    let free_gpus = worker.get("free_gpus").unwrap_or(&free["gpus"]).clone();
    let gpus = match worker["capabilities"]["gpu_count"].as_u64() {
        Some(all @ 1..) if worker["trusted"] != true => format!(", {free_gpus}/{all} GPUs (claimed)"),
        Some(all @ 1..) => format!(", {free_gpus}/{all} GPUs"),
        _ => String::new(),
    };
    worker["free"] = format!("{}, {:.1} GiB{gpus}", counted(cpus, "CPU"), ram_mb / 1_024.0).into();
    worker["free_gpus"] = free_gpus;
}

/// Groups workers, which are sorted by region, with a heading for each region.
fn regions(workers: &[Value]) -> impl Iterator<Item = (String, &[Value])> {
    let region = |worker: &Value| output::cell(output::at(worker, "location.region"));
    workers.chunk_by(move |one, next| region(one) == region(next)).map(move |group| {
        let name = group.first().map(region).filter(|name| !name.is_empty());
        (format!("{}: {}", name.as_deref().unwrap_or("no region"), group.len()), group)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_region_has_a_heading_and_its_workers() {
        let workers = ["", "eu", "eu", "us"].map(|region| json!({ "location": { "region": region } }));
        let told: Vec<_> = regions(&workers).map(|(headline, group)| (headline, group.len())).collect();
        let wanted = [("no region: 1", 1), ("eu: 2", 2), ("us: 1", 1)];
        assert_eq!(told, wanted.map(|(headline, count)| (headline.to_owned(), count)));
    }
}
