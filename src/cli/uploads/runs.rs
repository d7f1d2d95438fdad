//! `file runs` and `file remove-run`: the files of runs that their clients have not fetched.

use std::io::IsTerminal as _;

use ciro_bodies::run_files::{RunFiles, RunFilesList};
use serde_json::json;

use crate::Remote;
use crate::connection::client::{Call, Client, fresh};
use crate::error::{Failure, printable};
use crate::terminal::output::{self, say};

const PATH: &str = "/files/runs";
const HEADINGS: [&str; 7] = ["id", "name", "client", "ended", "stored MiB", "kept MiB", "kept on"];

pub(super) async fn list(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let list = client.read::<RunFilesList>(&fresh(PATH)).await?.body;
    if remote.json {
        return output::json(&json!(list));
    }
    output::table(&HEADINGS, list.runs.iter().map(row).collect())?;
    say(&format!("a client with more than {} MiB in the store starts no further run", mib(list.max_unfetched_bytes)));
    Ok(())
}

fn row(run: &RunFiles) -> Vec<String> {
    vec![
        run.id.clone(),
        printable(&run.name),
        printable(run.client.as_deref().unwrap_or("-")),
        run.finished_at.clone(),
        mib(run.stored_bytes).to_string(),
        mib(run.kept_bytes).to_string(),
        printable(&run.kept_on.join(", ")),
    ]
}

pub(super) async fn remove(client: &Client, wanted: &[String], is_confirmed: bool) -> Result<(), Failure> {
    let list = client.read::<RunFilesList>(&fresh(PATH)).await?.body;
    let runs = wanted.iter().map(|wanted| named(&list.runs, wanted)).collect::<Result<Vec<_>, _>>()?;
    runs.iter().for_each(|run| say(&loss_of(run)));
    let is_asked = !is_confirmed && std::io::stdin().is_terminal();
    if !(is_confirmed || (is_asked && output::is_answered_yes("Type yes to delete these files: ")?)) {
        return Err(
            Failure::usage("the removal was not confirmed, and nothing was changed").hint("type yes, or add --yes")
        );
    }
    for run in &runs {
        client.call(&Call::delete(format!("/jobs/{}/files", run.id))).await?;
    }
    output::line(&format!("removed the files of {}", output::counted(runs.len() as u64, "run")))
}

fn named<'a>(runs: &'a [RunFiles], wanted: &str) -> Result<&'a RunFiles, Failure> {
    let found = Vec::from_iter(runs.iter().filter(|run| run.id == wanted || run.name == wanted));
    let problem = match found[..] {
        [run] => return Ok(run),
        [] => "no run with unfetched files has the id or name",
        _ => "several runs have the name",
    };
    Err(Failure::usage(format!("{problem} {}", printable(wanted))).hint("`file runs` lists them with their ids"))
}

fn loss_of(run: &RunFiles) -> String {
    let client = run.client.as_deref().unwrap_or("a caller without a token");
    let mut places = format!("{} MiB in the store", mib(run.stored_bytes));
    if !run.kept_on.is_empty() {
        places += &format!(", and {} MiB on {}", mib(run.kept_bytes), run.kept_on.join(", "));
    }
    printable(&format!(
        "{client} has not fetched {}, which ended at {}. The only copy of its files is lost: {places}",
        run.name, run.finished_at
    ))
}

fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}
