//! `uninvite`: removes a person, cancels that person's waiting jobs, and says which tokens that has ended.

use std::io::IsTerminal as _;

use ciro_bodies::access::{AdmissionBody, AuditBody, TicketBody, TicketList, TokenBody};

use super::confirmation::confirm_dismissal;
use super::token::tokens;
use crate::Remote;
use crate::connection::client::{Call, Client, fresh, segment};
use crate::connection::pages::pages;
use crate::connection::typed::Typed;
use crate::error::{Failure, printable};
use crate::jobs::job_filters::change_each;
use crate::terminal::output::{self, say};

const COLUMNS: &[(&str, &str)] = &[("revoked token", "id"), ("name", "name"), ("rights", "rights")];

/// The actions of the audit that let somebody in, or let them stay.
const GRANTS: &[&str] = &[
    "token_create",
    "token_rotate",
    "token_renew",
    "invitation_create",
    "worker_invite",
    "worker_invite_trusted",
    "worker_admit",
    "worker_trust",
    "member_invite",
    "member_add",
];

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The name that was invited
    name: String,
    /// Do not ask before an administrator's token is revoked, or jobs lose their worker
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let (client, name) = (remote.client()?, args.name.as_str());
    // The caller's own token may be among those that end.
    let is_open = !client.read::<AdmissionBody>(&Call::get("/admission")).await?.closed;
    let (own, others): (Vec<_>, Vec<_>) = unrevoked(&client).await?.into_iter().partition(|it| it.client == name);
    let grants = grants_of(&client, name).await?;
    let lines = client.read::<TicketList>(&fresh("/invitations")).await?.body.invitations;
    let takes_admins = confirm_admins(&own, args.yes)?;
    confirm_dismissal(&client, &workers_of(&lines, name), args.yes).await?;
    let call = Call::delete(format!("/invitations/{}", segment(name)));
    client.call(&call.query_if("admins", takes_admins.then_some(true))).await?;
    if remote.json {
        output::json(&serde_json::json!({ "revoked_tokens": own }))?;
    } else if !own.is_empty() {
        output::list_of(&own, COLUMNS)?;
    }
    say(&format!("The lines and tokens of {name} are revoked, and the workers are dismissed."));
    cancel_waiting_jobs(&client, name).await;
    say_workers(&lines, name);
    for grant in &grants {
        let (action, target) = (&grant.action, printable(&grant.target));
        say(&format!("warning: {name} has run {action} for {target} as an administrator. Check whether it must end"));
    }
    let is_alike = |other: &str| other.trim().to_lowercase() == name.trim().to_lowercase();
    for token in others.iter().filter(|token| is_alike(&token.name) || is_alike(&token.client)) {
        let (id, of) = (printable(&token.id), serde_json::json!(token.client));
        say(&format!(
            "warning: the token {id} has this or a like name, but belongs to the client {of}. If that is the same \
             person, run `token revoke {id}`"
        ));
    }
    if is_open {
        say(
            "warning: the cluster is open, so the workers can still take part: run `worker admission closed`, and then this command again",
        );
    }
    Ok(())
}

/// They would go on spending the balance. It fails if the caller has just revoked its own token.
async fn cancel_waiting_jobs(client: &Client, name: &str) {
    let call = Call::post("/jobs/cancel").query("client", name).query("state", "pending");
    let done = match change_each(client, call, false).await {
        Ok(total) => format!("Cancelled: {}. Running jobs continue", output::counted(total.changed, "waiting job")),
        Err(failure) => format!("warning: no waiting job was cancelled: {}. All jobs continue", failure.message),
    };
    say(&format!("{done}, unless you run `job cancel-all --client {name}`. No file was deleted."));
}

fn workers_of<'a>(lines: &'a [TicketBody], name: &str) -> Vec<&'a str> {
    let own = lines.iter().filter(|line| line.role == "worker" && line.state == "used" && line.name == name);
    own.filter_map(|line| line.used_by.as_deref()).collect()
}

/// A machine may have joined again with another person's line. The removed person may still have its key.
fn say_workers(lines: &[TicketBody], name: &str) {
    let used = || lines.iter().filter(|line| line.role == "worker" && line.state == "used");
    for line in used().filter(|line| line.name == name) {
        let id = output::or_dash(line.used_by.as_deref());
        say(&format!("The worker {id} is dismissed, and not trusted."));
        for other in used().filter(|other| other.used_by == line.used_by && other.name != name) {
            let other = printable(&other.name);
            say(&format!("warning: it has also used a line of {other}. To keep it, run `worker admit {id}`"));
        }
    }
}

/// The entries of the audit in which one of the client's tokens, also a revoked one, has given access.
async fn grants_of(client: &Client, name: &str) -> Result<Vec<Typed<AuditBody>>, Failure> {
    let own = Vec::from_iter(tokens(client).await?.into_iter().filter(|it| it.client == name && is_admin(it)));
    if own.is_empty() {
        return Ok(vec![]);
    }
    let is_grant = |entry: &AuditBody| GRANTS.contains(&entry.action.as_str()) && entry.outcome == "done";
    let mut entries = Typed::<AuditBody>::all(pages(client, &fresh("/audit"), "entries", usize::MAX).await?.items)?;
    entries.retain(|entry| is_grant(entry) && own.iter().any(|token| token.id == entry.caller));
    Ok(entries)
}

async fn unrevoked(client: &Client) -> Result<Vec<Typed<TokenBody>>, Failure> {
    Ok(tokens(client).await?.into_iter().filter(|token| token.state != "revoked").collect())
}

fn is_admin(token: &TokenBody) -> bool {
    token.rights.iter().any(|right| right == "admin")
}

/// Returns whether the tokens include an administrator's.
fn confirm_admins(tokens: &[Typed<TokenBody>], is_confirmed: bool) -> Result<bool, Failure> {
    let admins = Vec::from_iter(tokens.iter().filter(|token| is_admin(token)).map(|token| printable(&token.id)));
    if admins.is_empty() || is_confirmed {
        return Ok(!admins.is_empty());
    }
    let finding = format!("this client has tokens with the right admin: {}", admins.join(", "));
    if std::io::stdin().is_terminal()
        && crate::terminal::output::is_answered_yes(&format!("{finding}\nType yes to revoke them too: "))?
    {
        return Ok(true);
    }
    Err(Failure::usage(format!("{finding}. Nothing was changed")).hint("add --yes to revoke them too"))
}
