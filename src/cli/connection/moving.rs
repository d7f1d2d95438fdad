//! `move` and `cluster address`: one command that turns a machine's login and worker to a cluster at other addresses.
//!
//! The addresses come from the administrator, and each proves who answers there. Nothing is changed for a login or a
//! worker that the cluster does not know.

use super::client::{Call, Client};
use super::cluster_addresses::Addresses;
use super::login;
use super::login_file::{self, Login};
use crate::error::{Failure, Kind, printable};
use crate::terminal::output::{self, say};
use crate::{Remote, block_on, worker_program};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// What `cluster address` shows the administrator: https URLs for the login, and multiaddrs for the worker
    #[arg(value_name = "ADDRESS", required = true)]
    addresses: Vec<String>,
}

/// If one of login and worker cannot be moved, the other one still is.
pub fn run(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let addresses = Addresses::parse(&args.addresses)?;
    let mut outcomes = vec![];
    if let Some(old) = Login::stored().transpose() {
        outcomes.push(old.and_then(|old| block_on(move_login(old, &addresses.urls, remote))));
    }
    outcomes.extend(worker_program::move_workers(&addresses));
    if std::env::var_os("SUDO_USER").is_some() && nix::unistd::geteuid().is_root() {
        say("warning: with sudo, this does not move your own login. If you have one, repeat the command without sudo");
    }
    if outcomes.is_empty() {
        let hint = "a new person needs an invitation. For a worker with another configuration, run `ciro-worker move \
                    --config FILE`";
        return Err(Failure::usage("this account has no login and no worker").hint(hint));
    }
    let mut failures: Vec<Failure> = outcomes.into_iter().filter_map(Result::err).collect();
    let last = failures.pop();
    failures.iter().for_each(|failure| say(&failure.to_string()));
    last.map_or(Ok(()), Err)
}

async fn move_login(old: Login, urls: &[String], remote: &Remote) -> Result<(), Failure> {
    if urls.is_empty() {
        return Err(Addresses::lacks("login"));
    }
    let path = login_file::own_file()?;
    login::store(Login::new(urls.to_vec(), old.token), &path, remote).await.map_err(|failure| match failure.kind {
        Kind::Refused => Failure { message: format!("the login was not moved: {}", failure.message), ..failure }
            .hint("if it is newer than the cluster's backup, ask the administrator for a new invitation"),
        _ => failure,
    })
}

pub async fn show_address(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let answer = client.call(&Call::get("/cluster/addresses")).await?.body;
    if remote.json {
        return output::json(&answer);
    }
    let addresses = Addresses::of(&answer);
    let words = Vec::from_iter(addresses.urls.iter().chain(&addresses.multiaddrs).map(|it| for_shell(it)));
    output::line(&format!("ciro-coordinator move {}", words.join(" ")))?;
    say(
        "After a restore or a change of address, each person runs this command once on each machine. It has no secret. \
         With only the Python package, it begins with `ciro move`.",
    );
    addresses.warnings().for_each(|warning| say(&warning));
    Ok(())
}

fn for_shell(address: &str) -> String {
    let is_plain = address.chars().all(|letter| letter.is_ascii_alphanumeric() || "/:@._-".contains(letter));
    if is_plain { address.to_owned() } else { format!("'{}'", printable(address).replace('\'', "%27")) }
}
