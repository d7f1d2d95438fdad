//! The options that choose a job's workers, and that have its results checked.

use serde_json::{Map, Value, json};

use super::{merge, texts};
use crate::connection::client::Client;
use crate::error::Failure;

#[derive(Debug, Default, clap::Args)]
#[group(id = "trust")]
pub struct Args {
    /// Only workers that the operator trusts hear of the job and run it
    #[arg(long)]
    trusted: bool,
    /// Only this worker, by its id, short id or name; repeat the option for several
    #[arg(long = "worker", value_name = "ID")]
    only: Vec<String>,
    /// Not this worker; repeat the option for several
    #[arg(long = "not-worker", value_name = "ID")]
    except: Vec<String>,
    /// Hold the results of strangers until trusted workers have run a sample again. The next four options imply it.
    /// An image needs its digest, unless you give --check-with
    #[arg(long)]
    check: bool,
    /// The mean fraction of wrong results that may get through, by default 0.01. With 0, every result is checked
    #[arg(long, value_name = "FRACTION", value_parser = share)]
    max_wrong: Option<f64>,
    /// Checks for each job, by default 0.15. With 1, small batches use strangers too
    #[arg(long, value_name = "FRACTION", value_parser = share)]
    check_budget: Option<f64>,
    /// The job type that judges a result; with --image, a command for that image, which is split at spaces
    #[arg(long, value_name = "JUDGE")]
    check_with: Option<String>,
    /// Take and pay for held results if the jobs turn out not to be repeatable, although nobody has checked them
    #[arg(long)]
    deliver_unchecked: bool,
}

fn share(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|share| (0.0..=1.0).contains(share)).ok_or("expected a number from 0 to 1, such as 0.05")
}

impl Args {
    /// `spec` must already have its image.
    pub fn add_to(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        self.add_workers(spec)?;
        let judge = match &self.check_with {
            Some(command) if spec.contains_key("image") => ("args", Some(command.split_whitespace().collect())),
            kind => ("type", kind.clone().map(Value::from)),
        };
        let unchecked = ("deliver_unchecked", self.deliver_unchecked.then_some(Value::Bool(true)));
        let options = [
            ("max_wrong", self.max_wrong.map(Value::from)),
            ("budget", self.check_budget.map(Value::from)),
            judge,
            unchecked,
        ];
        let is_asked = self.check || options.iter().any(|(_, value)| value.is_some());
        if is_asked && !spec.get("check").is_some_and(Value::is_object) {
            spec.insert("check".to_owned(), json!({}));
        }
        merge(spec, "check", options)
    }

    fn add_workers(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        let mut requirements = spec.get("requirements").and_then(Value::as_object).cloned().unwrap_or_default();
        let trusted = self.trusted.then_some(Value::Bool(true));
        merge(
            &mut requirements,
            "workers",
            [("trusted", trusted), ("only", texts(&self.only)), ("except", texts(&self.except))],
        )?;
        merge(spec, "requirements", [("workers", requirements.remove("workers"))])
    }
}

/// Replaces the names and short ids of the workers that a submission names.
pub async fn resolve_workers(spec: &mut Map<String, Value>, client: &Client) -> Result<(), Failure> {
    for list in ["/workers/only", "/workers/except"] {
        let workers = spec.get_mut("requirements").and_then(|all| all.pointer_mut(list)?.as_array_mut());
        for worker in workers.into_iter().flatten() {
            if let Some(text) = worker.as_str() {
                *worker = crate::connection::names::worker(client, text).await?.into();
            }
        }
    }
    Ok(())
}

/// Fails if the job's type has workers, and none of them is trusted. A person would wait for it in vain.
pub async fn ensure_trusted_worker(spec: &Map<String, Value>, client: &Client) -> Result<(), Failure> {
    let types = client.call(&crate::connection::client::Call::get("/job-types")).await?.body;
    let of_type = types["job_types"].as_array().into_iter().flatten().find(|it| Some(&it["type"]) == spec.get("type"));
    let offers = of_type.and_then(|it| it["offers"].as_array()).map_or(&[][..], Vec::as_slice);
    if offers.is_empty() || offers.iter().any(|offer| offer["trusted"] == true) {
        return Ok(());
    }
    Err(Failure::usage("--trusted: no trusted worker that could run it is online")
        .hint("ask an administrator to run `worker trust ID`, with an id of `worker list`"))
}
