//! The filters of `job list`, and the commands that change all jobs that match them.

use ciro_bodies::batches::Changed;
use serde_json::json;

use super::wait::STATES;
use crate::Remote;
use crate::connection::client::{Call, Client};
use crate::error::{Failure, Kind};
use crate::external::history;
use crate::terminal::output;
use crate::terminal::suggested::Suggested;

#[derive(Debug, clap::Args)]
pub struct Filters {
    /// Only jobs in this state, or in several with commas between them
    #[arg(long, value_parser = Suggested(STATES))]
    state: Option<String>,
    /// Only jobs of this type
    #[arg(long = "type", short = 't', value_name = "TYPE")]
    kind: Option<String>,
    /// Only jobs with exactly this name
    #[arg(long)]
    name: Option<String>,
    /// Only jobs with this text in their name, or with this tag, type or short id
    #[arg(long, short, value_name = "TEXT")]
    search: Option<String>,
    /// Only jobs that wait for this reason, such as price_too_low
    #[arg(long, value_name = "CODE")]
    reason: Option<String>,
    /// Only jobs of this worker
    #[arg(long, value_name = "ID")]
    pub worker: Option<String>,
    /// Only jobs of this client: its address on chain, or the client that its token names
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    /// Only jobs with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Only jobs submitted at or after this time: RFC 3339, a day in UTC, or an age such as 2h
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
            ("state", &self.state.as_ref().map(|states| states.replace("waiting", "pending"))),
            ("name", &self.name),
            ("search", &self.search),
            ("reason", &self.reason),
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
            [&self.name, &self.search, &self.until, &self.id, &self.error, &self.exit_code, &self.callback]
                .iter()
                .any(|it| it.is_some());
        self.state.as_ref().map_or(implies_all, |states| states.split(',').any(is_final))
    }
}

#[derive(Debug, clap::Args)]
pub struct BulkArgs {
    #[command(flatten)]
    pub filters: Filters,
    /// Only print how many jobs match
    #[arg(long)]
    dry_run: bool,
}

pub async fn change_all(client: &Client, path: &str, args: &BulkArgs, remote: &Remote) -> Result<(), Failure> {
    if args.filters.on(Call::post(path)).query.is_empty() {
        return Err(Failure::new(Kind::Refused, "no filter is given").hint("for all jobs, add --state all"));
    }
    let Total { matched, changed, refusal } =
        change_each(client, args.filters.on(Call::post(path)), args.dry_run).await?;
    let counts = json!({"matched": matched, "changed": changed});
    if remote.json { output::json(&counts) } else { output::thing(&counts) }?;
    refusal.map_or(Ok(()), |reason| Err(Failure::new(Kind::Refused, format!("some jobs were not changed: {reason}"))))
}

pub(crate) struct Total {
    matched: Option<u64>,
    pub changed: u64,
    /// The first reason for which a job was not changed.
    refusal: Option<String>,
}

/// Repeats a call that changes many jobs, until it has reached the last one.
pub(crate) async fn change_each(client: &Client, call: Call, is_dry_run: bool) -> Result<Total, Failure> {
    let first = call.idempotent().query("consistency", "linearizable").query("dry_run", is_dry_run);
    let (mut call, mut matched, mut changed, mut refusal) = (first.clone(), None, 0, None);
    let bar = output::progress(0, "changing");
    loop {
        let part: Changed = client.read(&call).await?.body;
        bar.set_length(*matched.get_or_insert(part.matched as u64));
        changed += part.changed as u64;
        bar.set_position(changed);
        refusal = refusal.or(part.first_refusal);
        let Some(cursor) = part.next_cursor else { break };
        call = first.clone().query("cursor", cursor);
    }
    bar.finish_and_clear();
    Ok(Total { matched, changed, refusal })
}
