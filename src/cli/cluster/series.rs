//! `metrics`: the series that a node keeps of the last day.

use serde_json::Value;

use crate::Remote;
use crate::connection::client::Call;
use crate::error::Failure;
use crate::terminal::output;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The series to show; without any, their names are listed
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Seconds between points
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds, default_value_t = 600)]
    step: u64,
}

pub async fn run(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let call = Call::get("/metrics/history").query("step", args.step).query("name", args.names.join(",") + ",");
    let answer = remote.client()?.call(&call).await?.body;
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    if remote.json {
        return output::json(&answer);
    }
    let Some(first) = args.names.first() else {
        return items(&answer["names"]).iter().try_for_each(|name| output::line(&output::cell(name)));
    };
    if let Some(unknown) = args.names.iter().find(|name| answer["series"][name].is_null()) {
        return Err(Failure::usage(format!("there is no series {unknown:?}")).hint("`metrics` lists the names"));
    }
    let row = |(place, point): (usize, Value)| {
        let at = ciro_submission::json_format::time(ciro_domain::Timestamp(point[0].as_u64().unwrap_or(0)));
        let values = args.names.iter().map(|name| (&**name, answer["series"][name][place][1].clone()));
        values.chain([("at", at.into())]).collect()
    };
    let rows: Vec<Value> = items(&answer["series"][first]).into_iter().enumerate().map(row).collect();
    let columns = ["at"].into_iter().chain(args.names.iter().map(String::as_str));
    output::list(&rows, &columns.map(|name| (name, name)).collect::<Vec<_>>())
}
