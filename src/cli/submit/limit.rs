//! Refuses a job above its client's limit before its files are uploaded. The cluster would refuse it only afterwards.

use ciro_domain::basics::plural::counted;
use serde_json::{Map, Value, json};

use crate::cluster::share;
use crate::connection::client::Client;
use crate::error::Failure;

pub(super) async fn check(spec: &Map<String, Value>, client: &Client) -> Result<(), Failure> {
    let is_preemptible = spec.get("preemptible").is_some_and(|it| *it == true);
    let Some(resources) = spec.get("resources").filter(|_| !is_preemptible) else { return Ok(()) };
    let Some(shares) = share::fetch(client).await else { return Ok(()) };
    for (key, unit) in [("gpus", "GPU"), ("cpus", "CPU")] {
        if let (Some(needed), Some(most)) = (resources[key].as_f64(), shares["own"]["limit"][key].as_f64())
            && needed > most
        {
            let [needed, most] = [needed, most].map(|count| counted(count, unit));
            let detail = format!("the job needs {needed}, and its client has a limit of {most}");
            let hint = "Ask for less, use --save-every with --preemptible, or ask an administrator for a higher limit.";
            return Err(Failure::problem(409, &json!({"code": "above_limit", "detail": detail, "hint": hint})));
        }
    }
    Ok(())
}
