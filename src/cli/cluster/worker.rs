//! `worker …`: list, show, drain and resume workers, and decide which may take part.

use ciro_bodies::worker::WorkerBody;
use serde_json::Value;

use crate::Remote;
use crate::connection::client::{Call, segment};
use crate::connection::names;
use crate::connection::pages::pages;
use crate::connection::typed::Typed;
use crate::error::Failure;
use crate::error::printable;
use crate::rights::admission;
use crate::terminal::output;
use crate::terminal::suggested::Suggested;
use crate::terminal::views;

const COLUMNS: &[(&str, &str)] = &[
    ("id", "id"),
    ("state", "state"),
    ("types", "types"),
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

type Worker = Typed<WorkerBody>;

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
        #[arg(long = "type", short = 't', value_name = "TYPE")]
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
    let table = |workers: &[Worker]| match remote.is_for_a_person() {
        true => views::workers(workers),
        false => output::list(&Vec::from_iter(workers.iter().map(row)), COLUMNS),
    };
    let call = match command {
        Command::List { state, region, search, by_region, job_type, limit } => {
            let filters = [("state", state), ("region", region), ("job_type", job_type), ("search", search)];
            let call = filters
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)))
                .fold(Call::get("/workers"), |call, (name, value)| call.query(name, value));
            let call = if by_region { call.query("group_by", "region") } else { call };
            let listed = pages(&client, &call, "workers", limit).await?;
            if remote.json {
                return listed.show_json("workers");
            }
            let workers = Worker::all(listed.items.clone())?;
            workers.iter().flat_map(causes).take(CAUSES_MAX).for_each(|cause| output::say(&cause));
            if !by_region {
                return table(&workers).map(|()| listed.say_more());
            }
            regions(&workers).try_for_each(|(region, workers)| {
                output::line(&region)?;
                table(workers)?;
                output::line("")
            })?;
            listed.say_more();
            return Ok(());
        }
        Command::Get { id } => Call::get(path(&id, "").await?),
        Command::Drain { id } => Call::post(path(&id, "/drain").await?).idempotent(),
        Command::Resume { id } => Call::post(path(&id, "/resume").await?).idempotent(),
        Command::Trust(command) => return crate::rights::trust::run(command, &client, remote).await,
        Command::Admission(command) => return admission::run(command, &client, remote).await,
    };
    let worker: Worker = client.read(&call).await?;
    if remote.is_for_a_person() {
        return views::worker(&worker);
    }
    if remote.json { output::json(&worker.raw) } else { output::thing(&worker.raw) }
}

/// Most causes that are printed with a list. `worker get` has the others.
const CAUSES_MAX: usize = 20;

/// Why the worker is not ready for some jobs.
fn causes(worker: &Worker) -> impl Iterator<Item = String> {
    let broken = worker.unavailable.iter().filter(|it| it.reason == "not_ready");
    broken.map(|it| printable(&format!("worker {} is not ready for {}: {}", worker.id, it.r#type, it.detail)))
}

/// A worker for [`COLUMNS`].
fn row(worker: &Worker) -> Value {
    let mut row = worker.raw.clone();
    row["types"] = views::job_types(worker).into();
    row["free"] = views::free(worker).into();
    row["trust"] = views::trust(worker).into();
    row
}

/// Groups workers, which are sorted by region, with a heading for each region.
fn regions(workers: &[Worker]) -> impl Iterator<Item = (String, &[Worker])> {
    workers.chunk_by(|one, next| one.location.region == next.location.region).map(|group| {
        let name = Some(printable(&group[0].location.region)).filter(|name| !name.is_empty());
        (format!("{}: {}", name.as_deref().unwrap_or("no region"), group.len()), group)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_region_has_a_heading_and_its_workers() {
        let workers =
            ["", "eu", "eu", "us"].map(|region| Worker::of(json!({ "location": { "region": region } })).unwrap());
        let told: Vec<_> = regions(&workers).map(|(headline, group)| (headline, group.len())).collect();
        let wanted = [("no region: 1", 1), ("eu: 2", 2), ("us: 1", 1)];
        assert_eq!(told, wanted.map(|(headline, count)| (headline.to_owned(), count)));
    }
}
