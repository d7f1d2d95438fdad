//! `worker trust|distrust|block|pardon`: what the cluster thinks of a worker's key.

use crate::Remote;
use crate::connection::call::Call;
use crate::connection::client::{Client, fresh, segment};
use crate::error::Failure;
use crate::terminal::output::{self, say};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Trust a worker: it gets private jobs and secrets, and checks the results of others
    Trust {
        /// The worker's whole id, as `worker get` shows it. Without it, the trusted and the blocked workers are listed
        id: Option<String>,
    },
    /// Stop trusting a worker; its jobs that need trust go to others
    Distrust {
        /// The worker's peer id
        id: String,
    },
    /// Give a worker's jobs to others, and no new ones to its key
    Block {
        /// The worker's peer id
        id: String,
    },
    /// End a worker's ban or block, and raise its reputation to 500
    Pardon {
        /// The worker's peer id
        id: String,
    },
}

pub async fn run(mut command: Command, client: &Client, remote: &Remote) -> Result<(), Failure> {
    if let Command::Distrust { id } | Command::Block { id } | Command::Pardon { id } = &mut command {
        *id = crate::connection::names::worker(client, id).await?;
    }
    let (call, id, outcome) = match &command {
        Command::Trust { id: None } => return list(client, remote).await,
        Command::Trust { id: Some(id) } => (Call::post(format!("/trust/{}", segment(id))), id, "trusted"),
        Command::Distrust { id } => (Call::delete(format!("/trust/{}", segment(id))), id, "not trusted"),
        Command::Block { id } => (Call::post(format!("/workers/{}/block", segment(id))), id, "blocked"),
        Command::Pardon { id } => (Call::post(format!("/workers/{}/pardon", segment(id))), id, "pardoned"),
    };
    client.call(&call.idempotent()).await?;
    say(&format!("worker {id} is {outcome}"));
    let known = client.call(&Call::get(format!("/workers/{}", segment(id)))).await;
    if known.is_err_and(|failure| failure.has_code("unknown_worker")) {
        say("no worker with this id is registered now; the change holds when it registers");
    }
    Ok(())
}

async fn list(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let lists = client.call(&fresh("/trust")).await?.body;
    if remote.json {
        return output::json(&lists);
    }
    for name in ["trusted", "blocked"] {
        let ids = lists[name].as_array().map_or(&[][..], Vec::as_slice);
        output::line(&format!("{name}: {}", ids.len()))?;
        ids.iter().try_for_each(|id| output::line(&format!("  {}", output::cell(id))))?;
    }
    Ok(())
}
