//! The filters of `job list`, and the commands that change all jobs that match them.

use serde_json::json;

use super::client::{Call, Client};
use super::error::{Failure, Kind};
use super::suggested::Suggested;
use super::wait::STATES;
use super::{Remote, history, output};

#[derive(Debug, clap::Args)]
pub struct Filters {
    /// Only jobs in this state, or in several with commas between them
    #[arg(long, value_parser = Suggested(STATES))]
    state: Option<String>,
    /// Only jobs of this type
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Only jobs of the worker with this peer id
    #[arg(long, value_name = "ID")]
    worker: Option<String>,
    /// Only jobs of this client: its address on chain, or the client that its token names
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    /// Only jobs with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Only jobs submitted at or after this time: RFC 3339, or a day in UTC
    #[arg(long, value_name = "TIME", value_parser = history::time)]
    since: Option<String>,
    /// Only jobs that ended before this time
    #[arg(long, value_name = "TIME", value_parser = history::time)]
    until: Option<String>,
    /// Only failed jobs that can be retried, see `job retry`
    #[arg(long)]
    dead: bool,
    /// Only jobs whose id begins or ends with these 6 or more digits
    #[arg(long, value_name = "DIGITS")]
    id: Option<String>,
    /// Only jobs whose last error has this code
    #[arg(long, value_name = "CODE")]
    error: Option<String>,
    /// Only jobs whose command failed with this code
    #[arg(long, value_name = "NUMBER")]
    exit_code: Option<String>,
    /// Only jobs whose callback is in this state
    #[arg(long, value_name = "STATE", value_parser = Suggested(&["not_due", "waiting", "delivered", "given_up"]))]
    callback: Option<String>,
}

impl Filters {
    pub fn on(&self, call: Call) -> Call {
        let filters = [
            ("state", &self.state),
            ("dead", &self.dead.then(|| "true".to_owned())),
            ("type", &self.kind),
            ("worker", &self.worker),
            ("client", &self.client),
            ("tag", &self.tag),
            ("since", &self.since),
            ("until", &self.until),
            ("id", &self.id),
            ("error", &self.error),
            ("exit_code", &self.exit_code),
            ("callback", &self.callback),
        ];
        let given = filters.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        given.fold(call, |call, (name, value)| call.query(name, value))
    }

    pub fn may_be_archived(&self) -> bool {
        let is_final = |state| matches!(state, "all" | "completed" | "failed" | "cancelled");
        let implies_all =
            [&self.until, &self.id, &self.error, &self.exit_code, &self.callback].iter().any(|it| it.is_some());
        self.state.as_ref().map_or(implies_all, |states| states.split(',').any(is_final))
    }
}

#[derive(Debug, clap::Args)]
pub struct BulkArgs {
    #[command(flatten)]
    filters: Filters,
    /// Only print how many jobs match
    #[arg(long)]
    dry_run: bool,
}

pub async fn change_all(client: &Client, path: &str, args: &BulkArgs, remote: &Remote) -> Result<(), Failure> {
    let first = args
        .filters
        .on(Call::post(path).idempotent().query("consistency", "linearizable"))
        .query("dry_run", args.dry_run);
    let (mut call, mut matched, mut changed, mut refusal) = (first.clone(), None, 0, None);
    let bar = output::progress(0, "changing");
    loop {
        let part = client.call(&call).await?.body;
        bar.set_length(*matched.get_or_insert(part["matched"].as_u64().unwrap_or(0)));
        changed += part["changed"].as_u64().unwrap_or(0);
        bar.set_position(changed);
        refusal = refusal.or_else(|| part["first_refusal"].as_str().map(str::to_owned));
        let Some(cursor) = part["next_cursor"].as_str() else { break };
        call = first.clone().query("cursor", cursor);
    }
    bar.finish_and_clear();
    let counts = json!({"matched": matched, "changed": changed});
    if remote.json { output::json(&counts) } else { output::thing(&counts) }?;
    refusal.map_or(Ok(()), |reason| Err(Failure::new(Kind::Refused, format!("some jobs were not changed: {reason}"))))
}
