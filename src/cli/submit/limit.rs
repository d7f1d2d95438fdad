//! Refuses a job above its client's limit before its files are uploaded. The cluster would refuse it only afterwards.

use ciro_domain::basics::plural::counted;
use serde_json::{Map, Value, json};

use crate::cluster::share;
use crate::connection::client::Client;
use crate::error::Failure;

pub(super) async fn check(spec: &Map<String, Value>, client: &Client) -> Result<(), Failure> {
    let is_preemptible = spec.get("preemptible").is_some_and(|it| *it == true);
    let Some(resources) = spec.get("resources").filter(|_| !is_preemptible) else { return Ok(()) };
    let Some(own) = share::fetch(client).await.and_then(|shares| shares.own) else { return Ok(()) };
    for (key, unit, most) in [("gpus", "GPU", own.limit.gpus), ("cpus", "CPU", own.limit.cpus)] {
        if let Some((needed, most)) = resources[key].as_f64().zip(most.map(f64::from))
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
