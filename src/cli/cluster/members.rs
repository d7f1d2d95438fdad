//! `cluster list|invite|add|remove|promote|demote`: the members of the cluster.
//!
//! The consequences of a change are printed before it is requested.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::text_input::parse_duration;
use ciro_bodies::cluster::{ClusterBody, MemberBody};
use ciro_domain::basics::plural::counted_as;
use ciro_domain::membership::tolerated_failures;
use serde_json::{Value, json};

use crate::Remote;
use crate::connection::client::{Answer, Call, Client, segment};
use crate::connection::typed::Typed;
use crate::error::{Failure, Kind};
use crate::terminal::output;
use crate::terminal::output::{milliseconds, say};

const MEMBERS: &[(&str, &str)] =
    &[("id", "id"), ("role", "role"), ("log", "log"), ("state", "state"), ("address", "address")];

/// Columns for the answer of a follower, which does not know the progress of other members.
const MEMBERS_OF_FOLLOWER: &[(&str, &str)] = &[("id", "id"), ("role", "role"), ("address", "address")];

const INVITATIONS: &[(&str, &str)] =
    &[("id", "id"), ("state", "state"), ("voter", "voter"), ("expires", "expires_at"), ("used by", "used_by")];

/// Interval between checks of a change that is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the members, and how much of the log each has
    List,
    /// Create an invitation: prints a token with which one node can join once
    Invite {
        /// The node becomes a learner instead of a voter
        #[arg(long)]
        learner: bool,
        /// How long the invitation is valid: a number and s, m, h or d
        #[arg(long = "expires", value_name = "DURATION", default_value = "1h", value_parser = seconds)]
        ttl: u64,
    },
    /// List invitations, without their tokens
    Invitations,
    /// Revoke an invitation
    Revoke {
        /// The invitation's id, as shown by `cluster invitations`
        id: String,
    },
    /// Admit a node that was started with --join but without an invitation
    Add {
        /// Multiaddr that ends in /p2p/ and the node's peer id
        address: String,
        /// The node becomes a learner instead of a voter
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member, even the leader
    Remove {
        /// The member's peer id
        id: String,
        /// Make the change even if it is dangerous for the cluster
        #[arg(long)]
        force: bool,
    },
    /// Make a learner a voter when it has caught up
    Promote {
        /// The member's peer id
        id: String,
    },
    /// Make a voter a learner
    Demote {
        /// The member's peer id
        id: String,
        /// Make the change even if it is dangerous for the cluster
        #[arg(long)]
        force: bool,
    },
}

/// Parses `90s`, `15m`, `1h` or `7d` to seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    let wrong = || "expected a number and s, m, h or d, e.g. 1h".to_owned();
    parse_duration(text, 1_000).filter(|seconds| *seconds > 0).ok_or_else(wrong)
}

pub async fn run(command: Command, client: &Client, remote: &Remote) -> Result<(), Failure> {
    match command {
        Command::List => list(client, remote).await,
        Command::Invitations => {
            rows(client, &Call::get("/cluster/invitations"), "invitations", INVITATIONS, remote).await
        }
        Command::Invite { learner, ttl } => {
            let body = json!({ "learner": learner, "ttl_secs": ttl });
            // Nobody has the secret of an invitation whose answer was lost, so making another one is safe.
            let answer = client.call(&Call::post("/cluster/invitations").body(body).idempotent()).await?.body;
            warn(&answer);
            if remote.json { output::json(&answer) } else { output::line(answer["token"].as_str().unwrap_or_default()) }
        }
        Command::Revoke { id } => {
            client.call(&Call::delete(format!("/cluster/invitations/{}", segment(&id)))).await.map(drop)
        }
        Command::Add { address, learner } => {
            print_new_voter_count(client, address.rsplit('/').next().unwrap_or_default(), !learner).await?;
            change(client, &post(json!({ "address": address, "voter": !learner })), remote).await
        }
        Command::Promote { id } => {
            let id = crate::connection::names::member(client, &id).await?;
            print_new_voter_count(client, &id, true).await?;
            change(client, &post(json!({ "node_id": id, "voter": true })), remote).await
        }
        Command::Demote { id, force } => {
            let id = crate::connection::names::member(client, &id).await?;
            print_new_voter_count(client, &id, false).await?;
            change(client, &post(json!({ "node_id": id, "voter": false, "force": force })), remote).await
        }
        Command::Remove { id, force } => {
            let id = crate::connection::names::member(client, &id).await?;
            print_new_voter_count(client, &id, false).await?;
            let call = Call::delete(format!("/cluster/members/{}", segment(&id)));
            change(client, &if force { call.query("force", true) } else { call }, remote).await
        }
    }
}

async fn list(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let cluster: Typed<ClusterBody> = client.read(&Call::get("/cluster")).await?;
    if remote.json {
        return output::json(&json!({ "members": cluster.raw["members"] }));
    }
    table(&cluster.members, cluster.leader_id.as_deref())
}

/// The members, and how many of them the cluster can lose.
pub(crate) fn table(members: &[MemberBody], leader: Option<&str>) -> Result<(), Failure> {
    let leader_tells = members.iter().any(|member| member.lag.is_some());
    let rows: Vec<Value> = members.iter().map(|member| row(member, leader)).collect();
    output::list(&rows, if leader_tells { MEMBERS } else { MEMBERS_OF_FOLLOWER })?;
    let voters = members.iter().filter(|member| member.voter).count();
    output::line(&format!("\nVoters: {}.", fault_tolerance(voters)))?;
    if leader_tells { Ok(()) } else { output::line("Ask the leader how far each member has the log.") }
}

/// A member in words.
fn row(member: &MemberBody, leader: Option<&str>) -> Value {
    let leads = leader == Some(&member.id);
    let role = match (leads, member.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    let behind = milliseconds(member.behind_ms.unwrap_or_default());
    let log = match member.lag {
        None => "-".to_owned(),
        Some(0) => "complete".to_owned(),
        Some(lag) => format!("{} behind for {behind}", counted_as(lag, "entry", "entries")),
    };
    let state = match (leads, member.dead, member.silent_ms.map(milliseconds)) {
        (true, ..) => "leads".to_owned(),
        (false, Some(true), Some(silence)) => format!("dead: silent for {silence}"),
        (false, Some(true), None) => "dead, or not reachable from this node".to_owned(),
        (false, _, Some(silence)) => format!("seen {silence} ago"),
        (false, _, None) => "-".to_owned(),
    };
    let short_address = member.address.split("/p2p/").next().filter(|_| crate::terminal::screen::is_terminal());
    let address = short_address.unwrap_or(&member.address);
    json!({ "id": member.id, "role": role, "log": log, "state": state, "address": address })
}

/// If the change affects the number of voters, prints the new number and how many of them may fail.
async fn print_new_voter_count(client: &Client, id: &str, votes: bool) -> Result<(), Failure> {
    let voters = client.read::<ClusterBody>(&Call::get("/cluster")).await?.body.voters;
    let then = match (voters.iter().any(|voter| voter == id), votes) {
        (true, false) => voters.len() - 1,
        (false, true) => voters.len() + 1,
        _ => return Ok(()),
    };
    say(&format!("voters now: {}; then: {}", fault_tolerance(voters.len()), fault_tolerance(then)));
    Ok(())
}

fn fault_tolerance(voters: usize) -> String {
    match tolerated_failures(voters) {
        0 => format!("{voters}, of which none may fail"),
        spare => format!("{voters}, of which {spare} may fail"),
    }
}

/// Repeating a change is safe, and returns its progress.
fn post(body: Value) -> Call {
    Call::post("/cluster/members").body(body).idempotent()
}

/// Waits until the change is complete, at most for the patience. After that the cluster continues it alone.
async fn change(client: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let give_up = clock::instant() + remote.patience();
    let mut answer: Answer = client.call(call).await?;
    while answer.status == 202 && clock::instant() < give_up {
        tokio::time::sleep(POLL_INTERVAL).await;
        answer = client.call(call).await?;
    }
    let told = if remote.json { output::json(&answer.body) } else { output::thing(&answer.body) };
    match answer.status {
        202 => told.and(Err(Failure::new(Kind::Timeout, "the change is still in progress")
            .hint("`cluster status` shows it; repeat the command to continue waiting"))),
        _ => told,
    }
}

fn warn(answer: &Value) {
    for warning in answer["warnings"].as_array().into_iter().flatten() {
        say(&format!("warning: {}", output::cell(warning)));
    }
}

/// Prints a list that has no pages.
pub(crate) async fn rows(
    client: &Client,
    call: &Call,
    key: &str,
    columns: &[(&str, &str)],
    remote: &Remote,
) -> Result<(), Failure> {
    let answer = client.call(call).await?.body;
    if remote.json {
        return output::json(&json!({ key: answer[key] }));
    }
    output::list(answer[key].as_array().map(Vec::as_slice).unwrap_or_default(), columns)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{row, seconds};

    #[test]
    fn members_are_described_in_words() {
        let told = |member: serde_json::Value| {
            let row = row(&ciro_bodies::read(&member).unwrap(), Some("a"));
            ["role", "log", "state"].map(|key| row[key].as_str().unwrap().to_owned())
        };
        let leader = json!({"id": "a", "voter": true, "lag": 0, "silent_ms": 0, "dead": false, "behind_ms": 0});
        assert_eq!(told(leader), ["leader", "complete", "leads"]);
        let late = json!({"id": "b", "voter": true, "lag": 9, "silent_ms": 40, "dead": false, "behind_ms": 3_000});
        assert_eq!(told(late), ["voter", "9 entries behind for 3 s", "seen 40 ms ago"]);
        let dead = json!({"id": "c", "voter": false, "lag": 9, "silent_ms": 61_000, "dead": true, "behind_ms": 0});
        assert_eq!(told(dead)[2], "dead: silent for 1 min 1 s");
        assert_eq!(told(json!({"id": "c", "voter": false, "lag": null, "silent_ms": null})), ["learner", "-", "-"]);
    }

    #[test]
    fn times_are_numbers_with_a_unit() {
        assert_eq!(["90s", "15m", "1h", "7d"].map(|text| seconds(text).unwrap()), [90, 900, 3_600, 604_800]);
        for text in ["", "h", "1", "0s", "-1h", "1.5s", "1w", "99999999999999999999d", "1µ"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }
}
