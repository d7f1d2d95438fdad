//! `worker admission|invite|admit|dismiss`: which workers may take part.

use ciro_bodies::access::AdmissionBody;
use serde_json::{Value, json};

use super::confirmation::confirm_dismissal;
use crate::Remote;
use crate::cluster::members::seconds;
use crate::connection::client::{Call, Client, fresh, segment};
use crate::connection::pages::pages;
use crate::connection::typed::Typed;
use crate::error::Failure;
use crate::error::printable;
use crate::terminal::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show which workers may take part, or open or close the cluster for unknown ones
    Admission {
        /// open: every worker may take part; closed: only admitted ones. Closing admits all workers that are registered
        /// and not banned, drained or uninvited
        #[arg(value_parser = ["open", "closed"])]
        state: Option<String>,
        /// When a cluster is closed again: also admit the workers that have come while it was open
        #[arg(long, short)]
        yes: bool,
    },
    /// Create an invitation: prints a secret with which one worker is admitted
    Invite {
        /// How long the invitation is valid: a number and s, m, h or d
        #[arg(long = "expires", value_name = "DURATION", default_value = "1h", value_parser = seconds)]
        valid: u64,
        /// The worker also becomes trusted, in an open cluster too
        #[arg(long)]
        trusted: bool,
    },
    /// Admit a worker to a closed cluster
    Admit {
        /// The worker's peer id, which its log names
        id: String,
    },
    /// Take a worker off the list of admitted ones. In a closed cluster, it may not take part any more
    Dismiss {
        /// The worker's peer id
        id: String,
        /// Do not ask if it runs a job
        #[arg(long, short)]
        yes: bool,
    },
}

/// Closing admits every registered worker, which then gets the secrets and data of waiting jobs. At the first closing,
/// there is no list by which a stranger could be told.
async fn ensure_no_newcomers(client: &Client) -> Result<(), Failure> {
    let admission = client.read::<AdmissionBody>(&fresh("/admission")).await?.body;
    if admission.closed || admission.workers.is_empty() {
        return Ok(());
    }
    let workers = pages(client, &fresh("/workers"), "workers", usize::MAX).await?.items;
    let stays_out =
        |worker: &Value| worker["drained"] == true || ["banned", "draining"].iter().any(|it| worker["state"] == *it);
    let ids = workers.iter().filter(|worker| !stays_out(worker)).map(|worker| output::cell(&worker["id"]));
    let newcomers = Vec::from_iter(ids.filter(|id| !admission.workers.contains(id)));
    if newcomers.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!("this would admit workers that nobody has invited: {}", newcomers.join(", ")))
        .hint("add --yes to admit them, or first run `worker drain ID` for each one that must stay out"))
}

pub async fn run(command: Command, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let path = |id: &str| format!("/admission/workers/{}", segment(id));
    match command {
        Command::Admission { state, yes } => {
            if state.as_deref() == Some("closed") && !yes {
                ensure_no_newcomers(client).await?;
            }
            let call = match state {
                Some(state) => Call::post("/admission").body(json!({ "closed": state == "closed" })).idempotent(),
                None => Call::get("/admission"),
            };
            show(&client.call(&call).await?.body, remote)
        }
        Command::Invite { valid, trusted } => {
            let body =
                if trusted { json!({ "ttl_secs": valid, "trusted": true }) } else { json!({ "ttl_secs": valid }) };
            // Nobody has the secret of an invitation whose answer was lost, so making another one is safe.
            let call = Call::post("/admission/invitations").body(body).idempotent();
            let answer = client.call(&call).await?.body;
            if remote.json {
                return output::json(&answer);
            }
            output::line(answer["invitation"].as_str().unwrap_or_default())
        }
        Command::Admit { id } => client.call(&Call::post(path(&id)).idempotent()).await.map(drop),
        Command::Dismiss { id, yes } => {
            let id = crate::connection::names::worker(client, &id).await?;
            let admission = client.read::<AdmissionBody>(&Call::get("/admission")).await;
            let is_open = admission.is_ok_and(|admission| !admission.closed);
            if !is_open {
                confirm_dismissal(client, &[&id], yes).await?;
            }
            client.call(&Call::delete(path(&id))).await?;
            if is_open {
                output::say(&format!(
                    "the cluster is open, so this has no effect now: `worker block {id}` keeps it out"
                ));
            }
            Ok(())
        }
    }
}

fn show(admission: &Value, remote: &Remote) -> Result<(), Failure> {
    if remote.json {
        return output::json(admission);
    }
    let AdmissionBody { closed, workers } = Typed::of(admission.clone())?.body;
    output::line(&headline(closed, workers.len()))?;
    workers.iter().try_for_each(|worker| output::line(&printable(worker)))
}

fn headline(is_closed: bool, admitted: usize) -> String {
    match (is_closed, admitted) {
        (true, 0) => "closed: no worker may take part".to_owned(),
        (true, 1) => "closed: only this worker may take part".to_owned(),
        (true, _) => format!("closed: only these {admitted} workers may take part"),
        (false, 0) => "open: every worker may take part".to_owned(),
        (false, _) => format!("open: every worker may take part; {admitted} would be admitted to a closed cluster"),
    }
}
